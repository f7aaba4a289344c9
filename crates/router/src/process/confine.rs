//! Removes the worker's privileges and its access to files, and limits its resources.

use std::fs;
use std::io;
use std::path::Path;

use nix::sys::prctl;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::{self, Gid, Uid};

use super::spawn::Hooks;

/// The worker's user and group ID. Debian and systemd leave it unassigned, whereas other programs run as `nobody`.
const ID: u32 = 65_533;
/// The smallest memory limit. On larger machines, the limit is a quarter of the memory.
const MIN_MEMORY: u64 = 1 << 30;
const MEMORY_PER_CONNECTION: u64 = 128 << 10;

/// Confines the calling process, which must have one thread. Returns the number of connections that its limits allow.
pub(super) fn confine(root: &Path, hooks: Hooks) -> io::Result<usize> {
    // The daemon's protection from the OOM killer is inherited. Best effort, because a container may forbid the change.
    let _ = fs::write("/proc/self/oom_score_adj", "0");
    let connections = set_limits().map_err(failed("set resource limits"))?;
    let enter = unistd::chroot(root).and_then(|()| unistd::chdir("/"));
    enter.map_err(failed("change the root directory"))?;
    drop_privileges().map_err(failed("drop privileges"))?;
    (hooks.filter_system_calls)()?;
    Ok(usize::try_from(connections).unwrap_or(usize::MAX))
}

fn set_limits() -> nix::Result<u64> {
    let memory = (nix::sys::sysinfo::sysinfo()?.ram_total() / 4).max(MIN_MEMORY);
    let memory = memory.min(getrlimit(Resource::RLIMIT_DATA)?.1);
    let (_, files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_DATA, memory, memory)?;
    setrlimit(Resource::RLIMIT_NOFILE, files, files)?;
    // A core dump would write private keys to disk.
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    Ok(max_connections(memory, files))
}

/// Each connection needs two descriptors. A quarter of both limits is reserved for tables, pools and threads.
fn max_connections(memory: u64, files: u64) -> u64 {
    (memory / MEMORY_PER_CONNECTION).min(files / 2) / 4 * 3
}

/// Changing all user IDs clears the capabilities (capabilities(7)).
fn drop_privileges() -> nix::Result<()> {
    let (user, group) = (Uid::from_raw(ID), Gid::from_raw(ID));
    unistd::setgroups(&[])?;
    unistd::setresgid(group, group, group)?;
    unistd::setresuid(user, user, user)?;
    prctl::set_dumpable(false)?;
    prctl::set_no_new_privs()
}

fn failed(action: &'static str) -> impl Fn(nix::Error) -> io::Error {
    move |errno| io::Error::other(format!("failed to {action}: {}", errno.desc()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scarcer_resource_limits_the_connections() {
        assert_eq!(max_connections(MIN_MEMORY, 1 << 20), 6144);
        assert_eq!(max_connections(MIN_MEMORY, 1024), 384);
    }
}
