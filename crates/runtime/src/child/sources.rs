//! Prepares detached mounts of host and image directories, and attaches them once the container's root exists.

use std::fs;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, setns};
use rustix::fs::{CWD, Mode, OFlags};
use rustix::mount::{self as rmount, OpenTreeFlags};

use super::directories::RootDirectories;
use super::failure::{ChildFailure, Context};
use super::in_root::{attach_to, open_directory, open_in_root, open_subpath};
use super::user_namespace::UserNamespace;
use super::{copy, layers, populate, target};
use crate::plan::{MountKind, MountPlan};
use crate::sys::mount::{CLONE, MountAttributes, set_attributes};

/// A host path as a detached mount, with its attributes set.
pub(super) struct Source {
    tree: OwnedFd,
    is_dir: bool,
    /// The directory itself, when the image's files are to be copied into it.
    fill: Option<OwnedFd>,
}

impl Source {
    pub(super) fn attach_to(&self, target: BorrowedFd<'_>) -> io::Result<()> {
        attach_to(self.tree.as_fd(), target)
    }

    /// Mounts the source at a path that does not exist yet.
    pub(super) fn attach_at(&self, path: &Path) -> io::Result<()> {
        if self.is_dir {
            fs::create_dir(path)?;
        } else {
            fs::File::create_new(path)?;
        }
        let place = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        attach_to(self.tree.as_fd(), place.as_fd())
    }
}

/// Returns the cloned host source of each mount that has one.
pub(super) fn sources(mounts: &[MountPlan]) -> Result<Vec<Option<Source>>, ChildFailure> {
    let source = |mount: &MountPlan| match &mount.kind {
        MountKind::Bind { source, recursive } => clone_source(source, *recursive, mount).map(Some),
        MountKind::Within {
            directory,
            path,
            recursive,
        } => clone_within(directory, path, *recursive, mount).map(Some),
        _ => Ok(None),
    };
    mounts.iter().map(source).collect()
}

/// Idmaps the sources that ask for it. Call it in the mount namespace in which they were cloned.
pub(super) fn idmap_sources(
    mounts: &[MountPlan],
    mut sources: Vec<Option<Source>>,
    users: Option<&UserNamespace>,
) -> Result<Vec<Option<Source>>, ChildFailure> {
    for (mount, source) in mounts.iter().zip(&mut sources) {
        let (true, Some(users), Some(source)) = (mount.remap, users, source) else {
            continue;
        };
        let what = format_args!("create an idmapped mount on {}", mount.target);
        match users.idmap(source.tree.as_fd()) {
            // tmpfs has no idmapped mounts before Linux 6.3. Its files then have the host's IDs, as in a bind mount.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => continue,
            mapped => mapped.context(what)?,
        }
        // The files are copied through another mount, because the container's may be read-only.
        if let Some(fill) = &mut source.fill {
            let tree = users.idmapped_clone(fill.as_fd()).context(what)?;
            *fill = copy::directory(tree.as_fd(), c".").context(what)?;
        }
    }
    Ok(sources)
}

/// Opens the sources that come from images, and populates empty volumes from the image. Call it after the root is mounted, and
/// before anything is mounted over it.
pub(super) fn complete_sources(
    mounts: &[MountPlan],
    sources: &mut [Option<Source>],
    root: BorrowedFd<'_>,
    view: &RootDirectories,
) -> Result<(), ChildFailure> {
    for (mount, source) in mounts.iter().zip(&mut *sources) {
        if let MountKind::Image { lower, path } = &mount.kind {
            *source = Some(set_up(layers::source(lower, path, view, mount)?, mount)?);
        }
    }
    for (mount, source) in mounts.iter().zip(&*sources) {
        if let Some(fill) = source.as_ref().and_then(|source| source.fill.as_ref()) {
            copy_up(root, &mount.target, fill.as_fd())?;
        }
    }
    Ok(())
}

/// Clones a bind source. A path below `/proc/PID/root` is resolved in that process's mount namespace, the only one in which
/// the kernel can clone it. Its links resolve as they do for that process, never to the host's files.
pub(super) fn clone_source(
    source: &Path,
    recursive: bool,
    mount: &MountPlan,
) -> Result<Source, ChildFailure> {
    let Some((namespace, path)) = split_proc_root(source) else {
        return clone_path(source, recursive, mount);
    };
    let what = format_args!("enter the mount namespace of {}", source.display());
    let home = fs::File::open("/proc/self/ns/mnt").context(what)?;
    let other = fs::File::open(namespace).context(what)?;
    setns(other, CloneFlags::CLONE_NEWNS).context(what)?;
    let cloned = clone_path(&path, recursive, mount);
    setns(home, CloneFlags::CLONE_NEWNS).context(what)?;
    cloned
}

/// The mount namespace that a path below `/proc/PID/root` is in, and the path there.
fn split_proc_root(source: &Path) -> Option<(PathBuf, PathBuf)> {
    let (process, path) = source
        .strip_prefix("/proc")
        .ok()?
        .to_str()?
        .split_once('/')?;
    let path = Path::new(path).strip_prefix("root").ok()?;
    process.parse::<u32>().ok()?;
    let namespace = PathBuf::from(format!("/proc/{process}/ns/mnt"));
    Some((namespace, Path::new("/").join(path)))
}

/// Clones a path below a directory. Others may write there, so links may not lead out of it.
fn clone_within(
    directory: &Path,
    path: &str,
    recursive: bool,
    mount: &MountPlan,
) -> Result<Source, ChildFailure> {
    let (target, shown) = (&mount.target, directory.display());
    let what = format_args!("find the subpath {path} in {shown} for the mount at {target}");
    let top = open_directory(directory).context(what)?;
    let found = match open_subpath(top.as_fd(), path) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            let text = format!("cannot mount {path} at {target}: {error}");
            return Err(ChildFailure::new(text));
        }
        found => found.context(what)?,
    };
    let flags = cloning(recursive) | OpenTreeFlags::AT_EMPTY_PATH;
    let tree = rmount::open_tree(&found, "", flags).context(what)?;
    let mut cloned = set_up(tree, mount)?;
    if mount.copy_up && cloned.is_dir {
        cloned.fill = Some(copy::directory(found.as_fd(), c".").context(what)?);
    }
    Ok(cloned)
}

fn cloning(recursive: bool) -> OpenTreeFlags {
    if recursive {
        CLONE | OpenTreeFlags::AT_RECURSIVE
    } else {
        CLONE
    }
}

fn clone_path(source: &Path, recursive: bool, mount: &MountPlan) -> Result<Source, ChildFailure> {
    let what = format_args!("bind mount {} on {}", source.display(), mount.target);
    let tree = match rmount::open_tree(CWD, source, cloning(recursive)) {
        Err(rustix::io::Errno::INVAL) if !recursive && crate::is_in_user_namespace() => {
            return Err(ChildFailure::new(format!(
                "failed to {what}: a user namespace cannot leave out the host's submounts; use a recursive bind mount"
            )));
        }
        result => result.context(what)?,
    };
    let mut cloned = set_up(tree, mount)?;
    if mount.copy_up && mount.kind.is_bind() {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        cloned.fill = Some(rustix::fs::open(source, flags, Mode::empty()).context(what)?);
    }
    Ok(cloned)
}

/// Sets the attributes of a cloned mount.
fn set_up(tree: OwnedFd, mount: &MountPlan) -> Result<Source, ChildFailure> {
    let what = format_args!("set up the mount on {}", mount.target);
    let is_dir = target::is_directory(&tree).context(what)?;
    let mut attributes = mount.attributes;
    let propagation = match std::mem::take(&mut attributes.propagation) {
        0 => MountAttributes::PRIVATE,
        kind => MountAttributes::new(0, kind),
    };
    set_attributes(tree.as_fd(), propagation, true).context(what)?;
    if mount.recursive_attributes {
        let below = MountAttributes {
            set: attributes.set & !mount.top_only,
            clear: attributes.clear & !mount.top_only,
            ..attributes
        };
        set_attributes(tree.as_fd(), below, true).context(what)?;
    }
    if !attributes.is_empty() {
        set_attributes(tree.as_fd(), attributes, false).context(what)?;
    }
    Ok(Source {
        tree,
        is_dir,
        fill: None,
    })
}

/// Returns the plan of a mount that the runtime itself adds.
pub(super) fn own_mount(target: &str) -> MountPlan {
    MountPlan {
        target: target.to_owned(),
        kind: MountKind::Cgroup,
        attributes: MountAttributes::default(),
        recursive_attributes: false,
        top_only: 0,
        copy_up: false,
        remap: false,
    }
}

/// Mounts a source at its target.
pub(super) fn place(
    root: BorrowedFd<'_>,
    source: &Source,
    target: &str,
) -> Result<(), ChildFailure> {
    let what = format_args!("bind mount on {target}");
    let directory = target::open(root, target, source.tree.as_fd())?;
    let is_alike = target::is_directory(&directory).context(what)? == source.is_dir;
    let hint = if is_alike {
        ""
    } else {
        " (cannot mount a directory on a file, or a file on a directory)"
    };
    attach_to(source.tree.as_fd(), directory.as_fd()).context(format_args!("{what}{hint}"))
}

/// Copies the image's directory at the mount's target into `volume`, if that is empty. Concurrent copies are serialized.
pub(crate) fn copy_up(
    root: BorrowedFd<'_>,
    target: &str,
    volume: BorrowedFd<'_>,
) -> Result<(), ChildFailure> {
    let what = format_args!("copy the image's files from {target} to its mount");
    let is_directory = |found: &OwnedFd| target::is_directory(found) == Ok(true);
    let of_image = match open_in_root(root, target) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        other => Some(other.context(what)?).filter(is_directory),
    };
    populate::populate(of_image.as_ref().map(AsFd::as_fd), volume).context(what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_procfs_path_can_refer_to_another_mount_namespace() {
        let of = |path: &str| {
            let (namespace, path) = split_proc_root(Path::new(path))?;
            Some(format!("{} {}", namespace.display(), path.display()))
        };
        let expected = "/proc/12/ns/mnt /dev/shm";
        assert_eq!(of("/proc/12/root/dev/shm").as_deref(), Some(expected));
        assert_eq!(of("/proc/12/root").as_deref(), Some("/proc/12/ns/mnt /"));
        for own in [
            "/proc/12/cwd/x",
            "/proc/self/root/x",
            "/proc/12/rooted",
            "/srv/proc",
        ] {
            assert_eq!(of(own), None, "{own}");
        }
    }
}
