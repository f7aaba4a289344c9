//! Raw system calls, and helpers that enter, create and pin network namespaces. This is the only module of the crate that
//! may use `unsafe`.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    net::{SocketAddr, UdpSocket},
    os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd},
    path::Path,
    thread,
};

use nix::{
    errno::Errno,
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, setns, unshare},
    sys::{
        socket::{AddressFamily, SockFlag, SockType, socket},
        stat::fstat,
        statfs::fstatfs,
    },
};
use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery};

/// Magic number of nsfs, the file system of namespace handles (linux/magic.h).
const NSFS_MAGIC: i64 = 0x6e73_6673;

/// The stack size of the helper threads, which make only a few system calls.
pub(crate) const STACK: usize = 256 << 10;

/// Runs `work` in the network namespace `ns`. The calling thread returns to its own namespace afterwards, even if `work` panics.
/// A separate thread would add about half a millisecond, and starting a container needs several calls.
pub(crate) fn in_namespace<T>(ns: BorrowedFd<'_>, work: impl FnOnce() -> T) -> io::Result<T> {
    struct Home(OwnedFd);
    impl Drop for Home {
        fn drop(&mut self) {
            if let Err(error) = setns(&self.0, CloneFlags::CLONE_NEWNET) {
                // The thread would apply the host's configuration to a container. Containers outlive the daemon.
                tracing::error!(%error, "failed to return from a network namespace");
                std::process::abort();
            }
        }
    }
    let home = current_namespace()?;
    // Fails if the thread lacks the privilege to return.
    setns(&home, CloneFlags::CLONE_NEWNET)?;
    setns(ns, CloneFlags::CLONE_NEWNET)?;
    let _home = Home(home);
    Ok(work())
}

/// Forks the calling process, which must have one thread. Returns `true` in the child.
pub(crate) fn fork_is_child() -> io::Result<bool> {
    if fs::read_dir("/proc/self/task")?.count() != 1 {
        return Err(io::Error::other(
            "a process with several threads cannot fork",
        ));
    }
    #[expect(unsafe_code, reason = "there is no safe way to fork")]
    // SAFETY: the process has one thread, so no lock is held and the child may call any function.
    let forked = unsafe { nix::unistd::fork() }?;
    Ok(forked.is_child())
}

/// Runs `work` in a new network namespace, which exists as long as a descriptor or a socket refers to it.
pub(crate) fn in_new_namespace<T: Send>(
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    on_own_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        work()
    })
}

/// Creates a network namespace and pins it with a bind mount on `path`, which must exist.
pub(crate) fn create_pinned(path: &Path) -> io::Result<()> {
    on_own_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        mount(
            Some("/proc/thread-self/ns/net"),
            path,
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        )?;
        Ok(())
    })
}

/// Removes the pin. The namespace exists for as long as anything else refers to it.
pub(crate) fn unpin(path: &Path) -> io::Result<()> {
    // EINVAL means that nothing is mounted, because the daemon exited after creating the file.
    match umount2(path, MntFlags::MNT_DETACH) {
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
        Err(errno) => return Err(errno.into()),
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Opens the namespace pinned at `path`; `None` when the file pins nothing.
pub(crate) fn open_pinned(path: &Path) -> io::Result<Option<OwnedFd>> {
    let file = File::open(path)?;
    let magic = fstatfs(&file)?.filesystem_type().0;
    Ok((magic == NSFS_MAGIC).then(|| file.into()))
}

/// Opens the namespace pinned at `path`, or creates and pins one.
pub(crate) fn pinned_or_new(path: &Path) -> io::Result<OwnedFd> {
    match open_pinned(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(Some(namespace)) => return Ok(namespace),
        _none => {}
    }
    fs::write(path, "")?;
    create_pinned(path)?;
    let missing = || io::Error::other("the new namespace is missing from its bind mount");
    open_pinned(path)?.ok_or_else(missing)
}

/// The calling thread's network namespace.
pub(crate) fn current_namespace() -> io::Result<OwnedFd> {
    Ok(File::open("/proc/thread-self/ns/net")?.into())
}

/// Writes a sysctl of the calling thread's network namespace, unless it already has that value.
pub(crate) fn set_sysctl(name: &str, value: &str) -> io::Result<()> {
    if sysctl(name)? == value {
        return Ok(());
    }
    OpenOptions::new()
        .write(true)
        .open(sysctl_path(name))?
        .write_all(value.as_bytes())
}

/// Reads a sysctl of the calling thread's network namespace.
pub(crate) fn sysctl(name: &str) -> io::Result<String> {
    Ok(fs::read_to_string(sysctl_path(name))?.trim_end().to_owned())
}

/// Returns whether the initial user namespace owns `namespace`; see `ioctl_nsfs(2)`.
pub(crate) fn belongs_to_initial_user_namespace(namespace: BorrowedFd<'_>) -> bool {
    /// The fixed inode number of the initial user namespace (`linux/proc_ns.h`).
    const INITIAL: u64 = 0xefff_fffd;
    #[expect(unsafe_code, reason = "nix does not wrap this ioctl")]
    // SAFETY: the request takes no argument, and returns a new descriptor that nothing else owns.
    let owner = unsafe {
        let fd = nix::libc::ioctl(namespace.as_raw_fd(), nix::libc::NS_GET_USERNS);
        (fd >= 0).then(|| OwnedFd::from_raw_fd(fd))
    };
    owner.is_some_and(|owner| fstat(owner).is_ok_and(|status| status.st_ino == INITIAL))
}

/// Enables the kernel's error messages (`NETLINK_EXT_ACK`), and stops it from echoing the request with each error
/// (`NETLINK_CAP_ACK`); see netlink(7). Both options are optional, so older kernels work too.
pub(crate) fn enable_netlink_errors(socket: &OwnedFd) {
    let enabled: libc::c_int = 1;
    let length = libc::socklen_t::try_from(size_of_val(&enabled)).expect("four bytes");
    let (fd, value) = (
        socket.as_raw_fd(),
        (&raw const enabled).cast::<libc::c_void>(),
    );
    for option in [libc::NETLINK_EXT_ACK, libc::NETLINK_CAP_ACK] {
        #[expect(unsafe_code, reason = "neither nix nor rustix wraps these options")]
        // SAFETY: the descriptor is open for the whole call, and the pointer and the length
        // describe `enabled`, which outlives it; the kernel only reads from it.
        let _ = unsafe { libc::setsockopt(fd, libc::SOL_NETLINK, option, value, length) };
    }
}

/// Opens a non-blocking socket that sends unfragmentable datagrams up to the interface's MTU, ignoring the known path MTU
/// (`IP_PMTUDISC_PROBE`, ip(7)).
pub(crate) fn path_probe(local: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(local)?;
    socket.set_nonblocking(true)?;
    if local.is_ipv4() {
        sockopt::set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?;
    } else {
        sockopt::set_ipv6_mtu_discover(&socket, Ipv6PathMtuDiscovery::PROBE)?;
    }
    Ok(socket)
}

/// Opens a socket for raw Ethernet frames of one type, on one interface in the calling thread's namespace (packet(7)).
pub(crate) fn frames(ethertype: u16, interface: u32) -> io::Result<OwnedFd> {
    // With protocol 0, the socket receives nothing until it is bound.
    let flags = SockFlag::SOCK_CLOEXEC;
    let socket = socket(AddressFamily::Packet, SockType::Raw, flags, None)?;
    let addr = libc::sockaddr_ll {
        sll_family: u16::try_from(libc::AF_PACKET).expect("a small number"),
        sll_protocol: ethertype.to_be(),
        sll_ifindex: i32::try_from(interface).map_err(io::Error::other)?,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    let length = libc::socklen_t::try_from(size_of_val(&addr)).expect("20 bytes");
    #[expect(unsafe_code, reason = "nix makes no address of this family")]
    // SAFETY: the descriptor is open for the whole call, and the pointer and the length describe `addr`,
    // which outlives it; the kernel only reads from it.
    let result = unsafe { libc::bind(socket.as_raw_fd(), (&raw const addr).cast(), length) };
    Errno::result(result)?;
    Ok(socket)
}

/// Returns the kernel's current path MTU to the peer of `socket`.
pub(crate) fn path_mtu(socket: &UdpSocket) -> io::Result<u32> {
    if socket.local_addr()?.is_ipv4() {
        Ok(sockopt::ip_mtu(socket)?)
    } else {
        Ok(sockopt::ipv6_mtu(socket)?)
    }
}

fn sysctl_path(name: &str) -> String {
    format!("/proc/sys/net/{name}")
}

fn on_own_thread<T, F>(work: F) -> io::Result<T>
where
    T: Send,
    F: FnOnce() -> io::Result<T> + Send,
{
    thread::scope(|scope| {
        thread::Builder::new()
            .name("shoal-netns".to_owned())
            .stack_size(STACK)
            .spawn_scoped(scope, work)?
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
