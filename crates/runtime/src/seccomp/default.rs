//! Docker's default profile (moby/profiles, `seccomp/default.json`), written as a deny list.
//!
//! Docker lists the allowed calls. The complement is far shorter and shows the reason for each denial. A call in the
//! table that is in no list below is allowed.

use std::collections::BTreeSet;

use oci_spec::runtime::LinuxSeccompOperator as Operator;
use serde_json::{Value, json};

use super::rules::{Action, Condition, Rules};
use super::table::Programs;

/// Calls never allowed, whatever the capabilities.
const NEVER: &str = "\
_sysctl add_key afs_syscall create_module get_kernel_syms getpmsg io_uring_enter io_uring_register io_uring_setup \
kexec_file_load kexec_load keyctl migrate_pages move_pages nfsservctl open_tree_attr file_getattr file_setattr \
pivot_root putpmsg query_module request_key security swapoff swapon sysfs tuxcall uselib userfaultfd ustat vserver";

/// Calls never allowed that only 32-bit programs have. Newer calls have replaced them.
const NEVER_OLDER: &str = "\
bdflush break ftime gtty idle lock mpx nice oldfstat oldlstat oldolduname oldstat olduname pciconfig_iobase \
pciconfig_read pciconfig_write prof profil readdir sgetmask sigaction signal sigpending sigsuspend ssetmask stty ulimit vm86 vm86old";

/// Calls allowed to a container that has the capability (numbers: `<linux/capability.h>`).
const WITH_CAPABILITY: &[(u32, &str)] = &[
    (2, "open_by_handle_at"),                       // CAP_DAC_READ_SEARCH
    (16, "delete_module init_module finit_module"), // CAP_SYS_MODULE
    (17, "iopl ioperm"),                            // CAP_SYS_RAWIO
    (18, "chroot"),                                 // CAP_SYS_CHROOT
    (19, "kcmp pidfd_getfd process_madvise"),       // CAP_SYS_PTRACE
    (20, "acct"),                                   // CAP_SYS_PACCT
    (
        SYS_ADMIN,
        "\
        bpf clone clone3 fanotify_init fsconfig fsmount fsopen fspick lookup_dcookie lsm_get_self_attr lsm_list_modules \
        lsm_set_self_attr mount mount_setattr move_mount open_tree perf_event_open quotactl quotactl_fd setdomainname \
        sethostname setns syslog umount umount2 unshare",
    ),
    (22, "reboot"), // CAP_SYS_BOOT
    (
        23,
        "get_mempolicy mbind set_mempolicy set_mempolicy_home_node",
    ), // CAP_SYS_NICE
    (25, "settimeofday stime clock_settime clock_settime64"), // CAP_SYS_TIME
    (26, "vhangup"), // CAP_SYS_TTY_CONFIG
    (34, "syslog"), // CAP_SYSLOG
    (38, "perf_event_open"), // CAP_PERFMON
    (39, "bpf"),    // CAP_BPF
];
const SYS_ADMIN: u32 = 21;

/// Calls that are allowed only with certain arguments; their rules are built in [`rules`].
const BY_ARGUMENT: &str = "personality socket";

/// The `CLONE_NEW*` flags: all namespaces but time.
const NAMESPACE_FLAGS: u64 = 0x7e02_0000;

/// personality(2): query, Linux, `PER_LINUX32`, and both with `UNAME26`.
const PERSONALITIES: [u64; 5] = [0, 8, 0x2_0000, 0x2_0008, 0xffff_ffff];

/// Address families refused: `AF_X25`-like leftovers without a use in containers, `AF_ALG` (38) and `AF_VSOCK` (40),
/// which would reach the hypervisor. Everything from [`FAMILY_END`] on is unknown and refused too.
const REFUSED_FAMILIES: [u64; 9] = [12, 19, 20, 23, 25, 34, 37, 38, 40];
const FAMILY_END: u64 = 46;

/// The capabilities (as a mask) that change the profile.
pub(super) fn conditional_capabilities() -> u64 {
    WITH_CAPABILITY
        .iter()
        .fold(0, |mask, (capability, _)| mask | 1 << capability)
}

fn has(capabilities: u64, capability: u32) -> bool {
    capabilities & (1 << capability) != 0
}

/// Calls allowed to a container with these capabilities whatever the arguments. ptrace(2) and `process_vm`_*(2) are allowed as
/// on every kernel since 4.8, where seccomp is checked after ptrace.
fn allowed(capabilities: u64, older: Programs) -> Vec<&'static str> {
    let listed = |list: &str, name: &str| list.split_whitespace().any(|word| word == name);
    let withheld = |name: &str| {
        listed(NEVER, name)
            || listed(NEVER_OLDER, name)
            || listed(BY_ARGUMENT, name)
            || WITH_CAPABILITY.iter().any(|(_, list)| listed(list, name))
    };
    let names = Programs::Own.calls().chain(older.calls());
    let open = names.map(|(name, _)| name).filter(|name| !withheld(name));
    let lists = WITH_CAPABILITY.iter();
    let given = lists.filter(|(capability, _)| has(capabilities, *capability));
    let given = given.flat_map(|(_, list)| list.split_whitespace());
    let all: BTreeSet<&str> = open.chain(given).collect();
    all.into_iter().collect()
}

/// The profile's rules for a container with these capabilities.
pub(super) fn rules(capabilities: u64, older: Programs) -> Rules {
    let mut rules = Rules::none(Some(older));
    rules.push(&allowed(capabilities, older), Action::ALLOW, &[]);
    let argument = |operator, value, masked| Condition {
        argument: 0,
        operator,
        value,
        masked,
    };
    if !has(capabilities, SYS_ADMIN) {
        let no_namespaces = argument(Operator::ScmpCmpMaskedEq, NAMESPACE_FLAGS, 0);
        rules.push(&["clone"], Action::ALLOW, &[no_namespaces]);
        // Its flags are behind a pointer, which a filter cannot follow: the C library falls back to clone(2).
        rules.push(&["clone3"], Action::errno(libc::ENOSYS as u32), &[]);
    }
    for value in PERSONALITIES {
        rules.push(
            &["personality"],
            Action::ALLOW,
            &[argument(Operator::ScmpCmpEq, value, 0)],
        );
    }
    let denied = Action::errno(libc::EPERM as u32);
    for family in REFUSED_FAMILIES {
        rules.push(
            &["socket"],
            denied,
            &[argument(Operator::ScmpCmpEq, family, 0)],
        );
    }
    rules.push(
        &["socket"],
        Action::ALLOW,
        &[argument(Operator::ScmpCmpLt, FAMILY_END, 0)],
    );
    rules
}

/// Returns the profile as the calls of an OCI section, in which no rule denies what another allows.
pub(super) fn section(capabilities: u64) -> Vec<Value> {
    let allow = |names: &[&str]| json!({"names": names, "action": "SCMP_ACT_ALLOW"});
    let allow_for = |name: &str, op: &str, value: u64| {
        let argument = json!({"index": 0, "value": value, "valueTwo": 0, "op": op});
        json!({"names": [name], "action": "SCMP_ACT_ALLOW", "args": [argument]})
    };
    let mut calls = vec![allow(&allowed(capabilities, Programs::OLDER))];
    if !has(capabilities, SYS_ADMIN) {
        calls.push(allow_for("clone", "SCMP_CMP_MASKED_EQ", NAMESPACE_FLAGS));
        calls.push(
            json!({"names": ["clone3"], "action": "SCMP_ACT_ERRNO", "errnoRet": libc::ENOSYS}),
        );
    }
    let families = (0..FAMILY_END).filter(|family| !REFUSED_FAMILIES.contains(family));
    let personalities = PERSONALITIES.map(|value| allow_for("personality", "SCMP_CMP_EQ", value));
    calls.extend(personalities);
    calls.extend(families.map(|family| allow_for("socket", "SCMP_CMP_EQ", family)));
    calls
}

#[cfg(test)]
mod tests {
    use super::super::compile::{compile, tests::run};
    use super::*;

    const ALLOW: u32 = Action::ALLOW.0;
    const EPERM: u32 = Action::errno(1).0;
    const ENOSYS: u32 = Action::errno(38).0;
    /// Docker's fourteen default capabilities.
    const DEFAULT: u64 = 0xa804_25fb;

    fn answer(capabilities: u64, name: &str, first: u64) -> u32 {
        let own = answer_to(Programs::Own, capabilities, name, first);
        let section = crate::seccomp::section_of_default(capabilities);
        let filter = crate::seccomp::from_oci(&section).expect("compiles");
        let number = Programs::Own.number(name).expect("a known call");
        let arch = Programs::Own.audit_arch();
        let other = run(&filter.program, arch, number, [first, 0, 0, 0, 0, 0]);
        assert_eq!(other, own, "{name}({first:#x}) for another runtime");
        own
    }

    fn answer_to(programs: Programs, capabilities: u64, name: &str, first: u64) -> u32 {
        let older = match programs {
            Programs::Own => Programs::OLDER,
            other => other,
        };
        let program = compile(&rules(capabilities, older), Action::errno(1));
        let number = programs.number(name).expect("a known call");
        let args = [first, 0, 0, 0, 0, 0];
        run(&program, programs.audit_arch(), number, args)
    }

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn the_default_seccomp_profile_also_applies_to_32_bit_programs() {
        for (name, first, expected) in [
            ("mmap2", 0, ALLOW),
            ("socketcall", 0, ALLOW),
            ("set_thread_area", 0, ALLOW),
            ("clock_gettime64", 0, ALLOW),
            ("clock_settime64", 0, EPERM),
            ("mount", 0, EPERM),
            ("umount", 0, EPERM),
            ("vm86", 0, EPERM),
            ("clone", 0x1000_0000, EPERM),
            ("socket", 40, EPERM),
            ("personality", 8, ALLOW),
        ] {
            let found = answer_to(Programs::I386, DEFAULT, name, first);
            assert_eq!(found, expected, "{name}({first:#x})");
        }
    }

    #[test]
    fn the_default_seccomp_profile_covers_arm_syscalls() {
        let program = compile(&rules(DEFAULT, Programs::Arm), Action::errno(1));
        for (name, number, expected) in [
            ("read", 3, ALLOW),
            ("mount", 21, EPERM),
            ("mmap2", 192, ALLOW),
            ("pciconfig_write", 273, EPERM),
            ("openat", 322, ALLOW),
            ("clock_gettime64", 403, ALLOW),
            ("clone3", 435, ENOSYS),
            ("cacheflush", 0xf_0002, ALLOW),
            ("set_tls", 0xf_0005, ALLOW),
        ] {
            assert_eq!(Programs::Arm.number(name), Some(number), "{name}");
            assert_eq!(
                run(&program, 0x4000_0028, number, [0; 6]),
                expected,
                "{name}"
            );
        }
        assert_eq!(run(&program, 0x4000_0028, 5000, [0; 6]), ENOSYS);
    }

    #[test]
    fn the_default_seccomp_profile_matches_the_docker_documentation() {
        for (name, first, expected) in [
            ("read", 0, ALLOW),
            ("ptrace", 0, ALLOW),
            ("mount", 0, EPERM),
            ("init_module", 0, EPERM),
            ("bpf", 0, EPERM),
            ("keyctl", 0, EPERM),
            ("io_uring_setup", 0, EPERM),
            ("unshare", 0, EPERM),
            ("chroot", 0, ALLOW),
            ("clone", 0x11, ALLOW),
            ("clone", 0x1000_0000, EPERM),
            ("clone3", 0, ENOSYS),
            ("socket", 2, ALLOW),
            ("socket", 16, ALLOW),
            ("socket", 40, EPERM),
            ("socket", 38, EPERM),
            ("socket", 46, EPERM),
            ("personality", 0xffff_ffff, ALLOW),
            ("personality", 0x40000, EPERM),
        ] {
            assert_eq!(answer(DEFAULT, name, first), expected, "{name}({first:#x})");
        }
    }

    #[test]
    fn adding_a_capability_unblocks_the_related_syscalls() {
        assert_eq!(answer(DEFAULT | 1 << 21, "mount", 0), ALLOW);
        assert_eq!(answer(DEFAULT | 1 << 21, "clone3", 0), ALLOW);
        assert_eq!(answer(DEFAULT | 1 << 21, "clone", 0x1000_0000), ALLOW);
        assert_eq!(answer(DEFAULT | 1 << 16, "init_module", 0), ALLOW);
        assert_eq!(answer(DEFAULT & !(1 << 18), "chroot", 0), EPERM);
    }

    #[test]
    fn unsupported_syscalls_fail_with_enosys() {
        let program = compile(&rules(DEFAULT, Programs::OLDER), Action::errno(1));
        for number in [5000, 0x4000_0000, u32::MAX] {
            let own = Programs::Own.audit_arch();
            assert_eq!(run(&program, own, number, [0; 6]), ENOSYS);
        }
        assert!(program.len() < 600, "{} instructions", program.len());
    }

    #[test]
    fn the_default_seccomp_profile_contains_only_known_syscall_names() {
        if cfg!(target_arch = "x86_64") {
            let lists = WITH_CAPABILITY.iter().map(|(_, list)| *list).chain([
                NEVER,
                NEVER_OLDER,
                BY_ARGUMENT,
            ]);
            let is_call = |name: &str| {
                let mut all = [Programs::Own, Programs::I386, Programs::Arm].into_iter();
                all.any(|programs| programs.number(name).is_some())
            };
            let unknown: Vec<&str> = lists
                .flat_map(str::split_whitespace)
                .filter(|name| !is_call(name))
                .collect();
            assert_eq!(unknown, [""; 0]);
        }
    }
}
