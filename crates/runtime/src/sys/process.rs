//! Creates, monitors and confines processes.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::fcntl::AtFlags;
use nix::sys::signal::{SigSet, SigmaskHow, sigprocmask};
use rustix::process::{
    DumpableBehavior, Gid, Signal, Uid, WaitId, WaitIdOptions, pidfd_send_signal,
    set_dumpable_behavior, waitid,
};
use rustix::thread::{self, CapabilitySet};

use super::check;

/// Overwrites this process's arguments with `title`, truncated to fit. The process must have one thread and no further use for
/// its arguments.
pub(crate) fn set_title(title: &[u8]) -> io::Result<()> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    // Fields 48 and 49 of proc_pid_stat(5).
    let bound = |number| crate::process_info::field::<usize>(&stat, number).filter(|at| *at != 0);
    let (Some(start), Some(end)) = (bound(48), bound(49)) else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let room = end.saturating_sub(start);
    let length = title.len().min(room.saturating_sub(1));
    // SAFETY: between these addresses are the process's own arguments, on its stack, where the kernel has put them; nobody
    // else reads or writes there.
    unsafe {
        let arguments = std::slice::from_raw_parts_mut(start as *mut u8, room);
        arguments.fill(0);
        arguments[..length].copy_from_slice(&title[..length]);
    }
    Ok(())
}

/// The result of `clone3` in the parent or the child.
pub(crate) enum Cloned {
    Parent { pid: u32, pidfd: OwnedFd },
    Child,
}

/// Clones this process as fork(2) does, into new namespaces `flags` and, when given, straight into a v2 cgroup.
///
/// The caller has one thread only (the supervisor), so the child may allocate and take locks.
/// Errors: clone(2); `EBADF` or `EOPNOTSUPP` when the cgroup cannot be joined.
pub(crate) fn clone_child(flags: u64, cgroup: Option<BorrowedFd<'_>>) -> io::Result<Cloned> {
    const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;
    let mut pidfd: RawFd = -1;
    // SAFETY: an all-zero `clone_args` is a valid value of this plain C structure.
    let mut args: libc::clone_args = unsafe { std::mem::zeroed() };
    args.flags = flags | libc::CLONE_PIDFD as u64;
    args.pidfd = std::ptr::from_mut(&mut pidfd) as u64;
    // A sibling inherits the signal of this process, and the kernel accepts no other.
    if flags & libc::CLONE_PARENT as u64 == 0 {
        args.exit_signal = libc::SIGCHLD as u64;
    }
    if let Some(cgroup) = cgroup {
        args.flags |= CLONE_INTO_CGROUP;
        args.cgroup = cgroup.as_raw_fd() as u64;
    }
    // SAFETY: `args` outlives the call and has the size passed; without CLONE_VM the child has its own copy of the memory.
    let pid = check(unsafe {
        libc::syscall(
            libc::SYS_clone3,
            &raw mut args,
            size_of::<libc::clone_args>(),
        )
    })?;
    if pid == 0 {
        return Ok(Cloned::Child);
    }
    // SAFETY: the kernel has just created this descriptor for us (CLONE_PIDFD), and it has no other
    // owner.
    let pidfd = unsafe { OwnedFd::from_raw_fd(pidfd) };
    Ok(Cloned::Parent {
        pid: u32::try_from(pid).expect("a pid is positive"),
        pidfd,
    })
}

/// fork(2) for the container's own init; the caller has one thread. Returns the child's pid, or `None` in the child.
pub(crate) fn fork() -> io::Result<Option<i32>> {
    // SAFETY: the calling process is single-threaded, so no lock can be held by a thread that does not exist in the child.
    let pid = check(unsafe { libc::fork() })?;
    Ok((pid != 0).then(|| i32::try_from(pid).expect("a pid fits an int")))
}

/// Exits immediately, without destructors or exit handlers (those belong to the parent).
pub(crate) fn exit_now(code: i32) -> ! {
    // SAFETY: _exit(2) has no preconditions.
    unsafe { libc::_exit(code) }
}

/// Closes every descriptor from `first` on, inherited ones too.
pub(crate) fn close_from(first: u32) -> io::Result<()> {
    // SAFETY: only called in a freshly cloned child that never returns, so no owner of a closed descriptor is dropped later,
    // and by a supervisor that has not opened anything yet, so that none has an owner.
    check(unsafe { libc::syscall(libc::SYS_close_range, first, u32::MAX, 0) }).map(drop)
}

/// Closes every descriptor from 3 on except those in `keep`.
pub(crate) fn close_all_but(keep: &[BorrowedFd<'_>]) -> io::Result<()> {
    close_from_all_but(3, keep)
}

/// Closes every descriptor from `first` on except those in `keep`, which must not be below `first`.
pub(crate) fn close_from_all_but(first: u32, keep: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut numbers: Vec<u32> = keep.iter().map(|fd| fd.as_raw_fd() as u32).collect();
    numbers.sort_unstable();
    let mut first = first;
    for number in numbers.into_iter().chain([u32::MAX]) {
        let last = if number == u32::MAX {
            number
        } else {
            number.saturating_sub(1)
        };
        if first <= last {
            // SAFETY: only called in a freshly cloned child that never returns, so no owner of a closed descriptor is
            // dropped later.
            check(unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) })?;
        }
        first = first.max(number.saturating_add(1));
    }
    Ok(())
}

/// Marks every descriptor from `first` on close-on-exec.
pub(crate) fn cloexec_from(first: u32) -> io::Result<()> {
    const CLOSE_RANGE_CLOEXEC: u32 = 4;
    // SAFETY: changes descriptor flags only.
    check(unsafe { libc::syscall(libc::SYS_close_range, first, u32::MAX, CLOSE_RANGE_CLOEXEC) })
        .map(drop)
}

/// Returns the waitpid(2) status of a process from its pidfd, even if it is not a child
/// (`PIDFD_INFO_EXIT`, Linux 6.15). Returns `None` if it is not reaped yet or the kernel lacks support.
pub(crate) fn pidfd_exit_status(pidfd: BorrowedFd<'_>) -> Option<i32> {
    #[repr(C)]
    #[derive(Default)]
    struct PidfdInfo {
        mask: u64,
        cgroup_id: u64,
        pids: [u32; 3],
        credentials: [u32; 8],
        exit_code: i32,
    }
    const PIDFD_INFO_EXIT: u64 = 1 << 3;
    // _IOWR(0xFF, 11, struct pidfd_info) with the structure's first published size, 64 bytes.
    const PIDFD_GET_INFO: libc::c_ulong = 0xC040_FF0B;
    const { assert!(size_of::<PidfdInfo>() == 64) };

    let mut info = PidfdInfo {
        mask: PIDFD_INFO_EXIT,
        ..PidfdInfo::default()
    };
    // SAFETY: `info` has the size encoded in the request and outlives the call.
    let result = unsafe { libc::ioctl(pidfd.as_raw_fd(), PIDFD_GET_INFO, &raw mut info) };
    (result == 0 && info.mask & PIDFD_INFO_EXIT != 0).then_some(info.exit_code)
}

/// Reaps a child without blocking. Returns its exit code, 128 plus the number of the signal that killed it, or `None` if
/// it is still running.
pub(crate) fn wait(child: BorrowedFd<'_>) -> io::Result<Option<i32>> {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
    let status = waitid(WaitId::PidFd(child), options)?;
    Ok(status.map(|status| {
        let signal = status.terminating_signal().map(|signal| 128 + signal);
        status.exit_status().or(signal).unwrap_or(255)
    }))
}

/// Kills a child and blocks until it is reaped.
pub(crate) fn kill_and_reap(child: BorrowedFd<'_>) {
    let _ = pidfd_send_signal(child, Signal::KILL);
    let _ = waitid(WaitId::PidFd(child), WaitIdOptions::EXITED);
}

/// Replaces this process's standard input, output and error, in that order.
pub(crate) fn set_stdio(input: impl AsFd, output: impl AsFd, errors: impl AsFd) -> io::Result<()> {
    rustix::stdio::dup2_stdin(input)?;
    rustix::stdio::dup2_stdout(output)?;
    Ok(rustix::stdio::dup2_stderr(errors)?)
}

/// Gives the process its own session keyring, so that it cannot see our keys. Succeeds on kernels without
/// keyrings.
pub(crate) fn new_session_keyring(name: &str) -> io::Result<()> {
    const KEYCTL_JOIN_SESSION_KEYRING: libc::c_long = 1;
    let name = CString::new(name).map_err(|_| io::Error::from_raw_os_error(libc::EINVAL))?;
    // SAFETY: `name` is a NUL-terminated string that outlives the call.
    let result =
        unsafe { libc::syscall(libc::SYS_keyctl, KEYCTL_JOIN_SESSION_KEYRING, name.as_ptr()) };
    match check(result) {
        Err(error) if error.raw_os_error() == Some(libc::ENOSYS) => Ok(()),
        other => other.map(drop),
    }
}

/// Capability sets as bit masks by capability number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct CapabilitySets {
    pub(crate) bounding: u64,
    pub(crate) effective: u64,
    pub(crate) permitted: u64,
    pub(crate) inheritable: u64,
    pub(crate) ambient: u64,
}

impl CapabilitySets {
    /// Gives all of `capabilities` to a process, as Docker's `--privileged`.
    pub(crate) fn grant(&mut self, capabilities: u64) {
        (self.bounding, self.permitted, self.effective) =
            (capabilities, capabilities, capabilities);
    }
}

/// Drops all capabilities except `keep` from the bounding set.
pub(crate) fn drop_bounding(keep: u64) -> io::Result<()> {
    for capability in capabilities_in(!keep) {
        match thread::remove_capability_from_bounding_set(capability) {
            // The first number beyond the kernel's last capability.
            Err(rustix::io::Errno::INVAL) => break,
            other => other?,
        }
    }
    Ok(())
}

/// Returns the capabilities of a bit mask one at a time, in ascending order.
fn capabilities_in(mask: u64) -> impl Iterator<Item = CapabilitySet> {
    let bits = (0..64)
        .map(|number| 1_u64 << number)
        .filter(move |bit| mask & bit != 0);
    bits.map(CapabilitySet::from_bits_retain)
}

/// Sets the thread's effective, permitted, inheritable and ambient sets.
pub(crate) fn set_capabilities(sets: CapabilitySets) -> io::Result<()> {
    let base = thread::CapabilitySets {
        effective: CapabilitySet::from_bits_retain(sets.effective),
        permitted: CapabilitySet::from_bits_retain(sets.permitted),
        inheritable: CapabilitySet::from_bits_retain(sets.inheritable),
    };
    thread::set_capabilities(None, base)?;
    for capability in capabilities_in(sets.ambient) {
        thread::configure_capability_in_ambient_set(capability, true)?;
    }
    Ok(())
}

/// Hides `/proc/<pid>` of this process (its executable above all) from everyone without `CAP_SYS_PTRACE` on the host.
pub(crate) fn set_not_dumpable() -> io::Result<()> {
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Loads a seccomp filter for this process. Each instruction is one classic BPF instruction as the kernel lays it out.
pub(crate) fn load_seccomp(program: &[u64], flags: u32) -> io::Result<()> {
    const SECCOMP_SET_MODE_FILTER: libc::c_uint = 1;
    let filter = libc::sock_fprog {
        len: u16::try_from(program.len())
            .map_err(|_| io::Error::from_raw_os_error(libc::EINVAL))?,
        filter: program.as_ptr().cast_mut().cast(),
    };
    const { assert!(size_of::<libc::sock_filter>() == size_of::<u64>()) };
    // SAFETY: `program` holds `len` instructions of eight bytes with the alignment of u64; the kernel copies them.
    check(unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            SECCOMP_SET_MODE_FILTER,
            flags,
            &raw const filter,
        )
    })
    .map(drop)
}

/// Sets the supplementary groups, then the group, then the user: the only order that works for a non-root user.
pub(crate) fn set_ids(uid: u32, gid: u32, groups: &[u32]) -> io::Result<()> {
    let (uid, gid) = (Uid::from_raw_unchecked(uid), Gid::from_raw_unchecked(gid));
    let groups: Vec<Gid> = groups
        .iter()
        .copied()
        .map(Gid::from_raw_unchecked)
        .collect();
    // These calls act on this only thread.
    thread::set_thread_groups(&groups)?;
    thread::set_thread_res_gid(gid, gid, gid)?;
    Ok(thread::set_thread_res_uid(uid, uid, uid)?)
}

/// Sets the owner of the files that this thread creates (setfsuid(2)), and keeps the capabilities that this would drop.
pub(crate) fn set_file_owner(uid: u32, gid: u32) -> io::Result<()> {
    let capabilities = thread::capabilities(None)?;
    // These calls return the previous IDs and report no errors.
    let _ = nix::unistd::setfsgid(gid.into());
    let _ = nix::unistd::setfsuid(uid.into());
    Ok(thread::set_capabilities(None, capabilities)?)
}

/// The open file limit (`<sys/resource.h>`), with the same type for every C library.
pub(crate) const RLIMIT_NOFILE: u32 = 7;

/// Sets a resource limit of this process by its number in `<sys/resource.h>`.
pub(crate) fn set_rlimit(resource: u32, soft: u64, hard: u64) -> io::Result<()> {
    set_rlimit_of(0, resource, soft, hard)
}

/// Sets a resource limit of the process `pid`; 0 is this one.
fn set_rlimit_of(pid: u32, resource: u32, soft: u64, hard: u64) -> io::Result<()> {
    let limit = libc::rlimit64 {
        rlim_cur: soft,
        rlim_max: hard,
    };
    // SAFETY: `limit` outlives the call.
    check(unsafe {
        libc::syscall(
            libc::SYS_prlimit64,
            pid,
            resource,
            &raw const limit,
            std::ptr::null_mut::<libc::rlimit64>(),
        )
    })
    .map(drop)
}

/// Sets a resource limit of the process `pid`. Caps it at this process's hard limit if raising it is not permitted.
pub(crate) fn set_rlimit_capped(pid: u32, resource: u32, soft: u64, hard: u64) -> io::Result<()> {
    match set_rlimit_of(pid, resource, soft, hard) {
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => {
            let (_, own) = rlimit(resource)?;
            set_rlimit_of(pid, resource, soft.min(own), hard.min(own))
        }
        other => other,
    }
}

/// The soft and the hard limit of this process for a resource.
pub(crate) fn rlimit(resource: u32) -> io::Result<(u64, u64)> {
    let mut limit = libc::rlimit64 {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: `limit` outlives the call; pid 0 is ourselves.
    check(unsafe {
        libc::syscall(
            libc::SYS_prlimit64,
            0,
            resource,
            std::ptr::null::<libc::rlimit64>(),
            &raw mut limit,
        )
    })?;
    Ok((limit.rlim_cur, limit.rlim_max))
}

/// Returns the signal with this number, including real-time signals. Returns `None` if it does not exist or the
/// C library reserves it.
pub fn signal(number: i32) -> Option<Signal> {
    let is_real_time = (libc::SIGRTMIN()..=libc::SIGRTMAX()).contains(&number);
    // SAFETY: it is only sent to containers, so it cannot interfere with this process's C library.
    let real_time = || is_real_time.then(|| unsafe { Signal::from_raw_unchecked(number) });
    Signal::from_named_raw(number).or_else(real_time)
}

/// Puts every signal back to its default action and unblocks all of them: both survive execve(2) otherwise.
pub(crate) fn reset_signals() {
    // SAFETY: SIG_DFL is a valid disposition; failures (SIGKILL) are harmless.
    unsafe {
        for signal in 1..=libc::SIGRTMAX() {
            // A raw call, because the C library skips its two reserved signals. All zeros means the default action.
            let default = [0_u64; 4];
            libc::syscall(
                libc::SYS_rt_sigaction,
                signal,
                default.as_ptr(),
                0_usize,
                8_usize,
            );
        }
    }
    set_signal_mask(&SigSet::empty());
}

/// Undoes [`ignore_sigpipe`] and [`block_signals`]. This restores the defaults if those were the only changes since all
/// signals were reset.
pub(crate) fn restore_signals() {
    // SAFETY: SIG_DFL is a valid disposition.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
    set_signal_mask(&SigSet::empty());
}

/// Makes a write to a closed pipe or socket fail instead of killing this process.
pub(crate) fn ignore_sigpipe() {
    // SAFETY: SIG_IGN is a valid disposition of a signal that can be ignored.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_IGN) };
}

/// Blocks all signals, so that they can be taken with [`wait_signal`].
pub(crate) fn block_signals() {
    set_signal_mask(&SigSet::all());
}

fn set_signal_mask(blocked: &SigSet) {
    // This fails only for invalid arguments.
    let _ = sigprocmask(SigmaskHow::SIG_SETMASK, Some(blocked), None);
}

/// Waits for the next blocked signal.
pub(crate) fn wait_signal() -> io::Result<i32> {
    let all = SigSet::all();
    // SAFETY: the set outlives the call, and no siginfo is requested.
    let signal = unsafe { libc::sigwaitinfo(all.as_ref(), std::ptr::null_mut()) };
    check(signal).map(|_| signal)
}

/// Brings up the loopback interface of the current network namespace, which gives it 127.0.0.1 and `::1`.
pub(crate) fn loopback_up() -> io::Result<()> {
    // SAFETY: plain socket and ioctl calls on a zeroed `ifreq` that holds the NUL-terminated name "lo".
    unsafe {
        let socket = check(libc::socket(
            libc::AF_INET,
            libc::SOCK_DGRAM | libc::SOCK_CLOEXEC,
            0,
        ))? as i32;
        let socket = OwnedFd::from_raw_fd(socket);
        let mut request: libc::ifreq = std::mem::zeroed();
        for (slot, byte) in request.ifr_name.iter_mut().zip(*b"lo") {
            *slot = byte as libc::c_char;
        }
        request.ifr_ifru.ifru_flags = (libc::IFF_UP | libc::IFF_RUNNING) as libc::c_short;
        check(libc::ioctl(
            socket.as_raw_fd(),
            libc::SIOCSIFFLAGS,
            &raw mut request,
        ))
        .map(drop)
    }
}

/// Executes an open file (execveat(2)). Returns only when it failed.
pub(crate) fn execute(file: BorrowedFd<'_>, args: &[CString], env: &[CString]) -> io::Error {
    let Err(errno) = nix::unistd::execveat(file, c"", args, env, AtFlags::AT_EMPTY_PATH);
    errno.into()
}
