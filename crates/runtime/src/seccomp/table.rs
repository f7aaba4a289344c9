//! System call names and numbers of the architectures a filter can be made for.

use std::collections::HashMap;
use std::sync::OnceLock;

use syscalls::{Sysno, arm, x86};

/// ARM's private calls, which the kernel's tables omit. Every program with a C library needs `set_tls`.
const ARM_PRIVATE: [(&str, u32); 3] = [
    ("breakpoint", PRIVATE_START + 1),
    ("cacheflush", PRIVATE_START + 2),
    ("set_tls", PRIVATE_START + 5),
];
pub(super) const PRIVATE_START: u32 = 0xf_0000;
/// All other calls have lower numbers.
const MAX_NUMBER: u32 = 1024;

/// The value of `seccomp_data.arch` for programs of this machine (`<linux/audit.h>`).
#[cfg(target_arch = "x86_64")]
pub(super) const AUDIT_ARCH: u32 = 0xC000_003E;
#[cfg(target_arch = "aarch64")]
pub(super) const AUDIT_ARCH: u32 = 0xC000_00B7;

/// An architecture whose programs a machine can run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Programs {
    /// The native architecture.
    Own,
    /// 32-bit programs on x86-64.
    I386,
    /// 32-bit programs on arm64.
    Arm,
}

impl Programs {
    /// The 32-bit programs that this machine runs.
    pub(super) const OLDER: Self = if cfg!(target_arch = "aarch64") {
        Self::Arm
    } else {
        Self::I386
    };

    /// The architecture's value of `seccomp_data.arch` (`<linux/audit.h>`).
    pub(super) fn audit_arch(self) -> u32 {
        match self {
            Self::Own => AUDIT_ARCH,
            Self::I386 => 0x4000_0003,
            Self::Arm => 0x4000_0028,
        }
    }

    /// All calls of the architecture as (name, number), ordered by number.
    pub(super) fn calls(self) -> impl Iterator<Item = (&'static str, u32)> {
        // The crate's own iterator omits the last call.
        let named = |number: u32| {
            let id = number as usize;
            let name = match self {
                Self::Own => Sysno::new(id)?.name(),
                Self::I386 => x86::Sysno::new(id)?.name(),
                Self::Arm => arm::Sysno::new(id)?.name(),
            };
            Some((name, number))
        };
        let public = (0..MAX_NUMBER).filter_map(named);
        let private = ARM_PRIVATE.into_iter().filter(|_| self == Self::Arm);
        let calls: Vec<_> = public.chain(private).collect();

        // Profiles use the names of libseccomp, which differ from those of the crate in two cases.
        calls.into_iter().map(|(name, number)| match name {
            "fstatat" => ("newfstatat", number),
            "r#break" => ("break", number),
            _ => (name, number),
        })
    }

    /// The number of the call `name`, if the architecture has it.
    pub(super) fn number(self, name: &str) -> Option<u32> {
        // A profile asks for hundreds of names.
        static NUMBERS: [OnceLock<HashMap<&str, u32>>; 3] = [const { OnceLock::new() }; 3];
        let numbers = NUMBERS[self as usize].get_or_init(|| self.calls().collect());
        numbers.get(name).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syscall_numbers_match_libc() {
        for (name, expected) in [
            ("read", libc::SYS_read),
            ("clone", libc::SYS_clone),
            ("clone3", libc::SYS_clone3),
            ("mount", libc::SYS_mount),
            ("personality", libc::SYS_personality),
            ("socket", libc::SYS_socket),
            ("newfstatat", libc::SYS_newfstatat),
            ("statx", libc::SYS_statx),
            ("mseal", libc::SYS_mseal),
        ] {
            let number = Programs::Own.number(name);
            assert_eq!(number.map(i64::from), Some(expected), "{name}");
        }
    }

    #[test]
    fn i386_syscall_names_resolve_to_the_correct_numbers() {
        for (name, expected) in [
            ("exit", 1),
            ("break", 17),
            ("socketcall", 102),
            ("mmap2", 192),
            ("set_thread_area", 243),
            ("openat", 295),
            ("socket", 359),
            ("semget", 393),
            ("sched_rr_get_interval_time64", 423),
            ("clone3", 435),
            ("file_setattr", 469),
        ] {
            assert_eq!(Programs::I386.number(name), Some(expected), "{name}");
        }
    }
}
