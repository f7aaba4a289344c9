//! The root directory of a layer during unpacking. Nothing is ever created outside it.
//!
//! The kernel resolves every directory (`openat2(2)` with `RESOLVE_IN_ROOT`): an absolute link
//! starts at the layer's root, `..` stops there, a loop is `ELOOP`. The last component of a path
//! is never followed: it is a checked name in an open directory.

use std::{
    collections::BTreeSet,
    os::fd::{AsFd as _, AsRawFd as _, OwnedFd},
};

use rustix::{
    fs::{self, AtFlags, FileType, Mode, OFlags, ResolveFlags, Timespec, Timestamps, XattrFlags},
    io::Errno,
    process::{Gid, Uid},
};
use shoal_fs::remove_tree_at;

use super::{error::EntryProblem, member::Member, xattrs};

/// The flags that open a directory without following a link.
pub(crate) const DIRECTORY: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);

/// The attribute with which a directory hides its contents in lower layers
/// (Documentation/filesystems/overlayfs.rst, "whiteouts and opaque directories").
const OPAQUE: &str = "trusted.overlay.opaque";
/// A file system that is itself an overlay refuses that attribute and whiteout devices. These attributes replace them, and only
/// the `vfs` storage driver uses such layers. In a user namespace, overlayfs itself reads the first one.
const USER_OPAQUE: &str = "user.overlay.opaque";
const USER_WHITEOUT: &str = "user.overlay.whiteout";
/// The maximum path length: `PATH_MAX` without the terminating NUL.
const PATH_LENGTH_MAX: usize = 4095;
const NAME_LENGTH_MAX: usize = 255;
/// Docker's mode for directories that the archive omits and no lower layer has.
const IMPLIED_MODE: Mode = Mode::from_raw_mode(0o755);
/// The maximum number of implied directories that are recorded. No builder omits so many.
const IMPLIED_MAX: usize = 50_000;

/// Name and value of an extended attribute.
pub(crate) type Xattr = (Vec<u8>, Vec<u8>);

/// A path from an archive, split into names that are safe to use one by one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EntryPath(Vec<Vec<u8>>);

impl EntryPath {
    /// Ignores leading slashes and `.`, and rejects `..`: no builder writes it, and the file would
    /// not end up where its name indicates.
    pub(crate) fn parse(path: &[u8]) -> Result<Self, EntryProblem> {
        if path.len() > PATH_LENGTH_MAX {
            return Err(EntryProblem::PathTooLong);
        }
        if path.contains(&0) {
            return Err(EntryProblem::ZeroByte);
        }
        let mut names = Vec::new();
        for name in path.split(|&b| b == b'/') {
            match name {
                b"" | b"." => {}
                b".." => return Err(EntryProblem::Outside),
                name if name.len() > NAME_LENGTH_MAX => return Err(EntryProblem::PathTooLong),
                name => names.push(name.to_vec()),
            }
        }
        Ok(Self(names))
    }

    /// Returns the path with single slashes, and none at either end.
    pub(crate) fn joined(&self) -> Vec<u8> {
        self.0.join(&b'/')
    }

    /// The directory and the last name; `None` for the root itself.
    pub(crate) fn split(&self) -> Option<(&[Vec<u8>], &[u8])> {
        self.0
            .split_last()
            .map(|(name, parents)| (parents, name.as_slice()))
    }
}

/// The open root of a layer.
pub(crate) struct LayerRoot {
    root: OwnedFd,
    /// The most recently used directory, cached because the members of a directory are consecutive
    /// in an archive.
    last: Option<(Vec<Vec<u8>>, OwnedFd)>,
    /// Directories for which the archive has had no entry so far.
    pub(crate) implied: BTreeSet<Vec<u8>>,
}

impl LayerRoot {
    pub(crate) fn open(path: &std::path::Path) -> Result<Self, Errno> {
        Ok(Self {
            root: fs::open(path, DIRECTORY, Mode::empty())?,
            last: None,
            implied: BTreeSet::new(),
        })
    }

    /// Opens a directory below the root, creating missing directories.
    pub(crate) fn directory(&mut self, names: &[Vec<u8>]) -> Result<OwnedFd, EntryProblem> {
        if let Some((cached, directory)) = &self.last
            && cached == names
        {
            return directory
                .try_clone()
                .map_err(|error| EntryProblem::Io("open directory", error));
        }
        let directory = match self.existing_directory(names) {
            Ok(directory) => directory,
            Err(Errno::NOENT | Errno::NOTDIR) => self.make_directories(names)?,
            Err(errno) => return Err(EntryProblem::Parent(errno)),
        };
        let copy = directory
            .try_clone()
            .map_err(|error| EntryProblem::Io("open directory", error))?;
        self.last = Some((names.to_vec(), copy));
        Ok(directory)
    }

    /// Opens a directory, without following a link in the last component.
    pub(crate) fn own_directory(&self, path: &[u8]) -> Result<OwnedFd, Errno> {
        let path = if path.is_empty() { b"." } else { path };
        self.open_within(path, DIRECTORY)
    }

    pub(crate) fn is_opaque(&self) -> bool {
        is_opaque(&self.root)
    }

    fn make_directories(&mut self, names: &[Vec<u8>]) -> Result<OwnedFd, EntryProblem> {
        let mut at = self.existing_directory(&[]).map_err(EntryProblem::Parent)?;
        for depth in 0..names.len() {
            at = match self.existing_directory(&names[..=depth]) {
                Ok(next) => next,
                Err(Errno::NOENT | Errno::NOTDIR) => {
                    let name = names[depth].as_slice();
                    // After a whiteout, the new directory must hide the contents of lower layers.
                    let hides_lower = is_whiteout(&at, name);
                    if hides_lower {
                        self.displace(&at, name)?;
                    }
                    match fs::mkdirat(&at, name, IMPLIED_MODE) {
                        Ok(()) => {}
                        // The name is taken by a file of this layer or a dangling link.
                        Err(Errno::EXIST) => return Err(EntryProblem::Parent(Errno::NOTDIR)),
                        Err(errno) => return Err(EntryProblem::Parent(errno)),
                    }
                    let made = fs::openat(&at, name, DIRECTORY, Mode::empty())
                        .map_err(EntryProblem::Parent)?;
                    // The umask must not affect an image's contents.
                    fs::fchmod(&made, IMPLIED_MODE).map_err(EntryProblem::Parent)?;
                    if hides_lower {
                        set_opaque(&made)?;
                    } else if self.implied.len() < IMPLIED_MAX {
                        self.implied.insert(names[..=depth].join(&b'/'));
                    }
                    made
                }
                Err(errno) => return Err(EntryProblem::Parent(errno)),
            };
        }
        Ok(at)
    }

    /// Opens an existing directory.
    pub(crate) fn existing_directory(&self, names: &[Vec<u8>]) -> Result<OwnedFd, Errno> {
        let path = if names.is_empty() {
            b".".to_vec()
        } else {
            names.join(&b'/')
        };
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        self.open_within(&path, flags)
    }

    fn open_within(&self, path: &[u8], flags: OFlags) -> Result<OwnedFd, Errno> {
        let within = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV;
        loop {
            match fs::openat2(&self.root, path, flags, Mode::empty(), within) {
                // The kernel could not rule out a race with a rename, so retry.
                Err(Errno::AGAIN | Errno::INTR) => {}
                other => return other,
            }
        }
    }

    /// Removes any existing entry called `name`. Returns `true` if it was a whiteout.
    pub(crate) fn displace(&mut self, parent: &OwnedFd, name: &[u8]) -> Result<bool, EntryProblem> {
        let was_whiteout = match fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(_) => is_whiteout(parent, name),
            Err(Errno::NOENT) => return Ok(false),
            Err(errno) => return Err(EntryProblem::Kernel("inspect", errno)),
        };
        // The cached directory may be the one being removed, or be reached through it.
        self.last = None;
        remove_tree_at(parent, name).map_err(|errno| EntryProblem::Kernel("replace", errno))?;
        Ok(was_whiteout)
    }

    /// Creates the directory `name` if needed, and applies the member's metadata.
    pub(crate) fn make_directory(
        &mut self,
        parent: &OwnedFd,
        name: &[u8],
        member: &Member,
    ) -> Result<(), EntryProblem> {
        let is_directory = fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)
            .is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Directory);
        let mut hides_lower = false;
        if !is_directory {
            hides_lower = self.displace(parent, name)?;
            fs::mkdirat(parent, name, Mode::RWXU)
                .map_err(|errno| EntryProblem::Kernel("create directory", errno))?;
        }
        let directory = fs::openat(parent, name, DIRECTORY, Mode::empty())
            .map_err(|errno| EntryProblem::Kernel("open directory", errno))?;
        if hides_lower {
            set_opaque(&directory)?;
        }
        finish(&directory, member)
    }

    /// Applies the member's metadata to the root itself.
    pub(crate) fn finish_root(&self, member: &Member) -> Result<(), EntryProblem> {
        finish(&self.root, member)
    }

    /// Hides `name` of lower layers.
    pub(crate) fn whiteout(parent: &OwnedFd, name: &[u8]) -> Result<(), EntryProblem> {
        match fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            // A whiteout applies only to lower layers, so this layer's own entry stays (OCI
            // image-spec, layer.md). If it is a directory, it becomes opaque.
            Ok(stat) if FileType::from_raw_mode(stat.st_mode) == FileType::Directory => {
                let directory = fs::openat(parent, name, DIRECTORY, Mode::empty())
                    .map_err(|errno| EntryProblem::Kernel("open directory", errno))?;
                set_opaque(&directory)
            }
            Ok(_) => Ok(()),
            Err(Errno::NOENT) => create_whiteout(parent, name)
                .map_err(|errno| EntryProblem::Kernel("create whiteout", errno)),
            Err(errno) => Err(EntryProblem::Kernel("inspect", errno)),
        }
    }
}

/// Whether `name` is an overlay whiteout.
fn is_whiteout(parent: &OwnedFd, name: &[u8]) -> bool {
    let Ok(stat) = fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) else {
        return false;
    };
    match FileType::from_raw_mode(stat.st_mode) {
        FileType::CharacterDevice => stat.st_rdev == 0,
        FileType::RegularFile if stat.st_size == 0 => {
            let file = fs::openat(
                parent,
                name,
                OFlags::RDONLY | OFlags::CLOEXEC,
                Mode::empty(),
            );
            file.is_ok_and(|file| is_set(&file, USER_WHITEOUT))
        }
        _ => false,
    }
}

fn create_whiteout(parent: &OwnedFd, name: &[u8]) -> Result<(), Errno> {
    match fs::mknodat(parent, name, FileType::CharacterDevice, Mode::empty(), 0) {
        Err(Errno::PERM) if is_on_overlay(parent) => {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let file = fs::openat(parent, name, flags, Mode::RUSR | Mode::WUSR)?;
            fs::fsetxattr(file, USER_WHITEOUT, b"y", XattrFlags::empty())
        }
        created => created,
    }
}

/// Whether a file is on overlayfs (`OVERLAYFS_SUPER_MAGIC`).
fn is_on_overlay(file: &OwnedFd) -> bool {
    fs::fstatfs(file).is_ok_and(|status| status.f_type == 0x794c_7630)
}

fn is_set(file: &OwnedFd, attribute: &str) -> bool {
    let mut value = [0; 1];
    fs::fgetxattr(file, attribute, &mut value) == Ok(1) && value == *b"y"
}

/// Marks a directory as opaque, which hides its contents in lower layers.
pub(crate) fn set_opaque(directory: &OwnedFd) -> Result<(), EntryProblem> {
    let name = if is_on_overlay(directory) || shoal_process::is_in_user_namespace() {
        USER_OPAQUE
    } else {
        OPAQUE
    };
    fs::fsetxattr(directory, name, b"y", XattrFlags::empty())
        .map_err(|errno| EntryProblem::Kernel("mark directory opaque", errno))
}

fn owner_problem(member: &Member, errno: Errno) -> EntryProblem {
    if errno == Errno::INVAL && shoal_process::is_in_user_namespace() {
        EntryProblem::UnmappedOwner(member.uid, member.gid)
    } else {
        EntryProblem::Kernel("set owner", errno)
    }
}

/// Sets owner, mode, attributes and time of an open file or directory.
pub(crate) fn finish(file: &OwnedFd, member: &Member) -> Result<(), EntryProblem> {
    let (uid, gid) = (Uid::from_raw(member.uid), Gid::from_raw(member.gid));
    fs::fchown(file, Some(uid), Some(gid)).map_err(|errno| owner_problem(member, errno))?;
    // After the owner: chown(2) clears set-id bits and file capabilities.
    fs::fchmod(file, Mode::from_raw_mode(member.mode))
        .map_err(|errno| EntryProblem::Kernel("set mode", errno))?;
    // Skip the default ACL, because files created in the directory would inherit it.
    let lists = |name: &[u8]| name == xattrs::DEFAULT;
    for (name, value) in member.xattrs.iter().filter(|(name, _)| !lists(name)) {
        set_xattr(name, || {
            fs::fsetxattr(file, name.as_slice(), value, XattrFlags::empty())
        })?;
    }
    fs::futimens(file, &timestamps(member.mtime))
        .map_err(|errno| EntryProblem::Kernel("set time", errno))
}

/// Sets owner, mode and time of something that cannot be opened: a link, device or pipe.
pub(crate) fn finish_special(
    parent: &OwnedFd,
    name: &[u8],
    member: &Member,
    is_symlink: bool,
) -> Result<(), EntryProblem> {
    let (uid, gid) = (Uid::from_raw(member.uid), Gid::from_raw(member.gid));
    fs::chownat(
        parent,
        name,
        Some(uid),
        Some(gid),
        AtFlags::SYMLINK_NOFOLLOW,
    )
    .map_err(|errno| owner_problem(member, errno))?;
    if !is_symlink {
        // This follows links, but the entry was just created and the directory is private.
        fs::chmodat(
            parent,
            name,
            Mode::from_raw_mode(member.mode),
            AtFlags::empty(),
        )
        .map_err(|errno| EntryProblem::Kernel("set mode", errno))?;
    }
    for (attribute, value) in &member.xattrs {
        // No system call sets an attribute relative to an open directory. The name itself is not
        // followed.
        let directory = format!("/proc/self/fd/{}/", parent.as_raw_fd());
        let path = [directory.as_bytes(), name].concat();
        set_xattr(attribute, || {
            fs::lsetxattr(
                path.as_slice(),
                attribute.as_slice(),
                value,
                XattrFlags::empty(),
            )
        })?;
    }
    fs::utimensat(
        parent.as_fd(),
        name,
        &timestamps(member.mtime),
        AtFlags::SYMLINK_NOFOLLOW,
    )
    .map_err(|errno| EntryProblem::Kernel("set time", errno))
}

pub(crate) fn timestamps((seconds, nanos): (i64, u32)) -> Timestamps {
    let time = Timespec {
        tv_sec: seconds,
        tv_nsec: nanos.into(),
    };
    Timestamps {
        last_access: time,
        last_modification: time,
    }
}

/// Sets an attribute, if archives may set it and the filesystem supports it.
pub(crate) fn set_xattr(
    name: &[u8],
    set: impl FnOnce() -> Result<(), Errno>,
) -> Result<(), EntryProblem> {
    let shown = String::from_utf8_lossy(name);
    if !xattrs::is_safe(name) {
        tracing::debug!(name = %shown, "skipping an extended attribute of a layer entry");
        return Ok(());
    }
    match set() {
        // Not fatal, as in Docker: most images run without their attributes.
        Err(errno @ (Errno::NOTSUP | Errno::PERM)) => {
            tracing::warn!(name = %shown, %errno, "failed to set an extended attribute of a layer entry");
            Ok(())
        }
        done => done.map_err(|errno| EntryProblem::Kernel("set extended attribute", errno)),
    }
}

/// Whether a directory hides its contents in lower layers.
pub(crate) fn is_opaque(directory: &OwnedFd) -> bool {
    is_set(directory, OPAQUE) || is_set(directory, USER_OPAQUE)
}

/// Whether a layer hides all below it.
pub(crate) fn hides_all(layer: &std::path::Path) -> bool {
    fs::open(layer, DIRECTORY, Mode::empty()).is_ok_and(|root| is_opaque(&root))
}

/// Returns the attributes of a directory, except overlay's own.
pub(crate) fn read_xattrs(directory: &OwnedFd) -> Result<Vec<Xattr>, Errno> {
    // The kernel's maximum (`XATTR_LIST_MAX`, `XATTR_SIZE_MAX`).
    let mut names = vec![0; 64 << 10];
    let length = match fs::flistxattr(directory, &mut names) {
        Ok(length) => length,
        Err(Errno::NOTSUP) => 0,
        Err(errno) => return Err(errno),
    };
    let mut found = Vec::new();
    for name in names[..length].split(|&b| b == 0) {
        if name.is_empty() || !xattrs::is_safe(name) {
            continue;
        }
        let mut value = vec![0; 64 << 10];
        let length = fs::fgetxattr(directory, name, &mut value)?;
        value.truncate(length);
        found.push((name.to_vec(), value));
    }
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_tar_entry_cannot_escape_the_layer_root() {
        let names = |path: &[u8]| EntryPath::parse(path).unwrap().0;
        assert_eq!(names(b"/a//./b/"), vec![b"a".to_vec(), b"b".to_vec()]);
        assert!(EntryPath::parse(b"./").unwrap().split().is_none());
        assert!(matches!(
            EntryPath::parse(b"a/../b"),
            Err(EntryProblem::Outside)
        ));
        assert!(matches!(
            EntryPath::parse(&[b'a'; 256]),
            Err(EntryProblem::PathTooLong)
        ));
        assert!(matches!(
            EntryPath::parse(b"a\0b"),
            Err(EntryProblem::ZeroByte)
        ));
    }

    proptest! {
        /// Whatever links and names an archive has, the marker file is never created outside the
        /// root.
        #[test]
        fn unpacking_never_creates_files_outside_the_layer_directory(
            links in proptest::collection::vec(("[ab]", "(/|\\.\\./|[ab]/){0,4}(outside|[ab])?"), 0..5),
            path in "(/|\\.\\./|\\./|[ab]/|outside/){0,6}[ab]",
        ) {
            let dir = tempfile::tempdir().unwrap();
            let root_path = dir.path().join("root");
            let outside = dir.path().join("outside");
            std::fs::create_dir(&root_path).unwrap();
            std::fs::create_dir(&outside).unwrap();
            for (name, target) in links {
                let _ = std::os::unix::fs::symlink(target, root_path.join(name));
            }
            let mut root = LayerRoot::open(&root_path).unwrap();
            if let Ok(path) = EntryPath::parse(path.as_bytes())
                && let Some((parents, name)) = path.split()
                && let Ok(parent) = root.directory(parents)
            {
                let _ = root.displace(&parent, name);
                fs::mkdirat(&parent, name, Mode::RWXU).unwrap();
            }
            prop_assert_eq!(std::fs::read_dir(&outside).unwrap().count(), 0);
            prop_assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
        }
    }
}
