//! Mount targets in a container's root.
//!
//! An image chooses targets with `VOLUME` and redirects them with links. It must not replace files in `/proc`: the runtime
//! masks paths, and writes sysctls and the security profile there (CVE-2019-16884, CVE-2019-19921).
//!
//! Every mount target passes through this module, which resolves symbolic links inside the root. An
//! external runtime checks the targets itself.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Component, Path};

use rustix::fs::{FileType, OFlags, ResolveFlags};

use super::failure::{ChildFailure, Context};
use super::{in_root, procfs};

/// The files in `/proc` that runc allows as targets, for tools such as lxcfs and CRIU.
const ALLOWED_IN_PROC: [&str; 11] = [
    "/proc/cpuinfo",
    "/proc/diskstats",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/net/dev",
    "/proc/slabinfo",
    "/proc/stat",
    "/proc/swaps",
    "/proc/sys/crypto/fips_enabled",
    "/proc/sys/kernel/ns_last_pid",
    "/proc/uptime",
];

/// Checks that the mount `tree` may be attached at `target`, and opens the target, creating it if needed.
pub(super) fn open(
    root: BorrowedFd<'_>,
    target: &str,
    tree: BorrowedFd<'_>,
) -> Result<OwnedFd, ChildFailure> {
    let what = format_args!("create the mount point {target}");
    let is_directory = is_directory(tree).context(what)?;
    // Most targets contain no link, so they need not be resolved. `create` fails on a link before it creates anything.
    if is_plain(Path::new(target))
        && let Ok(opened) = in_root::create(root, Path::new(target), is_directory)
    {
        return Ok(opened);
    }
    let resolved = in_root::resolve(root, target).context(what)?;
    let is_allowed = || {
        let mut allowed = ALLOWED_IN_PROC.iter();
        allowed.any(|path| in_root::resolve(root, path).is_ok_and(|path| path == resolved))
    };
    if let Some(reason) = refusal(
        Path::new(target),
        &resolved,
        procfs::contains(tree),
        is_allowed,
    ) {
        let link = if resolved == Path::new(target) {
            String::new()
        } else {
            format!(" (which leads to {})", resolved.display())
        };
        let message = format!("{target:?}{link} cannot be mounted because {reason}");
        return Err(ChildFailure::new(message));
    }
    in_root::create(root, &resolved, is_directory).context(what)
}

/// Whether `target` is outside `/proc`, provided that it contains no link.
fn is_plain(target: &Path) -> bool {
    let has_parent = target.components().any(|part| part == Component::ParentDir);
    target.is_absolute() && !has_parent && !target.starts_with("/proc")
}

/// Opens `target` itself if it is a link into `/proc`, so that a file can be mounted over the link.
pub(super) fn open_link_into_proc(root: BorrowedFd<'_>, target: &str) -> Option<OwnedFd> {
    if !in_root::resolve(root, target).ok()?.starts_with("/proc") {
        return None;
    }
    let flags = OFlags::PATH | OFlags::NOFOLLOW;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS;
    in_root::open_with(root, Path::new(target), flags, resolve).ok()
}

pub(super) fn is_directory(file: impl AsFd) -> rustix::io::Result<bool> {
    Ok(FileType::from_raw_mode(rustix::fs::fstat(file)?.st_mode).is_dir())
}

/// Returns why nothing may be mounted at `target`, which leads to `resolved`.
fn refusal(
    target: &Path,
    resolved: &Path,
    source_is_procfs: bool,
    is_allowed_in_proc: impl FnOnce() -> bool,
) -> Option<&'static str> {
    let is = |path: &Path, other: &str| path == Path::new(other);
    if (is(target, "/proc") || is(target, "/sys")) && resolved != target {
        Some("it must be an ordinary directory, not a link")
    } else if is(resolved, "/") && resolved != target {
        Some("it would cover the container's root")
    } else if is(resolved, "/proc") {
        (!source_is_procfs).then_some("it is not of type proc")
    } else if resolved.starts_with("/proc") && !is_allowed_in_proc() {
        Some("it is inside /proc")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_mount_point_cannot_be_inside_proc_or_outside_the_container_root() {
        let directory = tempfile::tempdir().unwrap();
        let top = directory.path();
        std::fs::create_dir_all(top.join("proc")).unwrap();
        for (link, to) in [
            ("data", "/proc/self/attr"),
            ("relative", "x/../../../proc"),
            ("up", "../.."),
            ("sys", "/elsewhere"),
            ("loop", "loop"),
            ("dangling", "/../var/lib"),
        ] {
            symlink(to, top.join(link)).unwrap();
        }
        let root = in_root::open_directory(top).unwrap();
        let procfs = in_root::open_directory(Path::new("/proc")).unwrap();
        for (target, expected) in [
            ("/proc", "not of type proc"),
            ("/proc/", "not of type proc"),
            ("/relative", "not of type proc"),
            ("/a/../proc/sys", "inside /proc"),
            ("//./proc/sys", "inside /proc"),
            ("proc/sys", "inside /proc"),
            ("/data", "inside /proc"),
            ("/data/x/y", "inside /proc"),
            ("/up", "cover the container's root"),
            ("/sys", "ordinary directory"),
            ("/loop", "too many levels"),
        ] {
            let failure = open(root.as_fd(), target, root.as_fd()).unwrap_err();
            assert!(failure.message.contains(expected), "{target}: {failure:?}");
        }
        for target in ["/process", "/host/proc", "/proc/meminfo", "/dangling/x"] {
            open(root.as_fd(), target, root.as_fd()).unwrap();
        }
        assert!(top.join("var/lib/x").is_dir());
        open(root.as_fd(), "/proc", procfs.as_fd()).unwrap();
    }
}
