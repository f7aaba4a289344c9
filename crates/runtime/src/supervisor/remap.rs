//! Creates the namespaces of a remapped container.
//!
//! A process in a user namespace can neither create idmapped mounts nor mount the image's layers. So a short-lived helper creates
//! the user namespace and the namespaces that it owns, and the container's process is cloned into the latter only. The mount, PID
//! and cgroup namespaces belong to the host's user namespace, so the container cannot change its mounts.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;

use nix::sched::{CloneFlags, setns, unshare};

use super::log::note;
use super::spawn::failed;
use crate::child::UserNamespace;
use crate::id_map::IdMap;
use crate::plan::Namespaces;
use crate::protocol::Failure;
use crate::sys::process::{self, Cloned, clone_child};

/// The namespaces that a container's user namespace owns, with their names in `/proc/PID/ns`.
const OWNED: [(CloneFlags, &str); 3] = [
    (CloneFlags::CLONE_NEWNET, "net"),
    (CloneFlags::CLONE_NEWIPC, "ipc"),
    (CloneFlags::CLONE_NEWUTS, "uts"),
];

/// Clones a container's process by calling `clone` with the flags of the namespaces to create. Also returns the user namespace
/// that the process must enter, if it has one.
pub(super) fn clone_with(
    namespaces: &Namespaces,
    clone: &dyn Fn(u64) -> Result<Cloned, Failure>,
) -> Result<(Cloned, Option<UserNamespace>), Failure> {
    let Some(ids) = &namespaces.remap else {
        return Ok((clone(namespaces.clone_flags)?, None));
    };
    let (mut owned, mut homes) = (CloneFlags::empty(), Vec::new());
    for (flag, name) in OWNED {
        if namespaces.owns(flag.bits()) {
            let home = File::open(format!("/proc/self/ns/{name}"));
            homes.push((
                home.map_err(|error| failed("open the supervisor's namespaces", error))?,
                flag,
            ));
            owned |= flag;
        }
    }
    let fd = join_new(ids, shared(namespaces, ids), owned)
        .map_err(|error| failed("create the container's user namespace", error))?;
    let cloned = clone(namespaces.clone_flags & !u64::from(owned.bits().cast_unsigned()));
    if !matches!(cloned, Ok(Cloned::Child))
        && let Err(errno) = homes.iter().try_for_each(|(home, flag)| setns(home, *flag))
    {
        // Later containers would share these namespaces. The next supervisor adopts the running containers.
        note(&format!(
            "failed to leave a container's namespaces: {errno}"
        ));
        process::exit_now(1);
    }
    let ids = ids.clone();
    Ok((cloned?, Some(UserNamespace { fd, ids })))
}

/// Opens the user namespace of a container whose other namespaces are joined, if it has the same mapping. Capabilities such as
/// `CAP_NET_RAW` apply to the joined namespaces only from there.
fn shared(namespaces: &Namespaces, ids: &IdMap) -> Option<File> {
    // The network namespace has the highest flag, and matters most.
    let (_, path) = namespaces.joined.iter().max_by_key(|(flag, _)| *flag)?;
    let process = path.parent()?.parent()?;
    let namespace = File::open(process.join("ns/user")).ok()?;
    for (name, ranges) in [("uid_map", &ids.users), ("gid_map", &ids.groups)] {
        let (theirs, ours) = (fs::read_to_string(process.join(name)).ok()?, ranges.lines());
        if !theirs.split_whitespace().eq(ours.split_whitespace()) {
            return None;
        }
    }
    Some(namespace)
}

/// Moves this process into new namespaces of the kinds `owned`. Returns the user namespace that owns them, which is `existing` or
/// a new one.
fn join_new(ids: &IdMap, existing: Option<File>, owned: CloneFlags) -> io::Result<OwnedFd> {
    let (mut ours, theirs) = UnixStream::pair()?;
    let is_new = existing.is_none();
    let flags = if is_new { libc::CLONE_NEWUSER } else { 0 };
    let Cloned::Parent { pid, pidfd } = clone_child(flags.cast_unsigned().into(), None)? else {
        drop(ours);
        help(theirs, existing, owned)
    };
    drop(theirs);
    let mut join = || -> io::Result<OwnedFd> {
        if is_new {
            fs::write(format!("/proc/{pid}/uid_map"), ids.users.lines())?;
            fs::write(format!("/proc/{pid}/gid_map"), ids.groups.lines())?;
        }
        ours.write_all(&[0])?;
        let mut errno = [0; 4];
        ours.read_exact(&mut errno)?;
        match i32::from_ne_bytes(errno) {
            0 => {}
            errno => return Err(io::Error::from_raw_os_error(errno)),
        }
        let namespace = File::open(format!("/proc/{pid}/ns/user"))?;
        if !owned.is_empty() {
            setns(&pidfd, owned)?;
        }
        Ok(namespace.into())
    };
    let joined = join();
    process::kill_and_reap(pidfd.as_fd());
    joined
}

/// The helper process. It creates the namespaces once the IDs are mapped, so that their files in `/proc` belong to the container's
/// root. It then reports the error number, and waits until it is killed or the supervisor exits.
fn help(mut supervisor: UnixStream, existing: Option<File>, owned: CloneFlags) -> ! {
    if process::set_not_dumpable().is_ok() && supervisor.read_exact(&mut [0]).is_ok() {
        let joined = existing.map_or(Ok(()), |user| setns(user, CloneFlags::CLONE_NEWUSER));
        let created = joined.and_then(|()| unshare(owned));
        let errno = created.err().map_or(0, |errno| errno as i32);
        if supervisor.write_all(&errno.to_ne_bytes()).is_ok() {
            let _ = supervisor.read_exact(&mut [0]);
        }
    }
    process::exit_now(0)
}
