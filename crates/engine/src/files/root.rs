//! Accesses a container's file tree from outside, as the container sees it.
//!
//! Symbolic links are resolved here, one component at a time, as the kernel would inside the container. The kernel only gets
//! paths without links (`openat2(2)` with `RESOLVE_BENEATH` and `RESOLVE_NO_SYMLINKS`), so concurrent changes in the container
//! cannot lead outside of its root.

use std::{
    os::fd::{AsFd, AsRawFd, OwnedFd},
    path::Path,
};

use rustix::{
    fs::{
        self, AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, Stat, StatxAttributes, StatxFlags,
    },
    io::{Errno, fcntl_dupfd_cloexec},
};
use shoal_runtime::{ContainerRoot, IdMap};

/// The kernel's limit on symbolic links in one path (path_resolution(7)).
const LINKS_MAX: u32 = 40;

/// A path relative to the root that contains no symbolic links. The empty path is the root.
pub(crate) type RealPath = Vec<u8>;

/// One of the container's mounts.
pub(super) struct Mount {
    pub(super) at: RealPath,
    /// The directory or file that covers the target. `None` if the kernel has already mounted it, or if there is no source.
    pub(super) source: Option<OwnedFd>,
    pub(super) read_only: bool,
    /// Set if the owners in `source` are host IDs of this mapping.
    remap: Option<IdMap>,
}

pub(super) struct Root {
    directory: OwnedFd,
    mounts: Vec<Mount>,
    /// Set if the owners below `directory` are host IDs of this mapping, as they are while a remapped container runs.
    pub(super) remap: Option<IdMap>,
}

impl From<ContainerRoot> for Root {
    fn from(root: ContainerRoot) -> Self {
        Self {
            remap: root.remap,
            ..Self::new(root.directory)
        }
    }
}

impl Root {
    pub(super) fn new(directory: OwnedFd) -> Self {
        Self {
            directory,
            mounts: Vec::new(),
            remap: None,
        }
    }

    /// Adds a mount. Outer mounts must be added before inner ones.
    pub(super) fn mount(
        &mut self,
        target: &[u8],
        source: Option<OwnedFd>,
        read_only: bool,
    ) -> Result<(), Errno> {
        let at = self.follow(target, true, true)?;
        self.mounts.push(Mount {
            at,
            source,
            read_only,
            remap: None,
        });
        Ok(())
    }

    /// Opens the mounts of a running container. When it stops, the kernel detaches them from its
    /// root, and their files would seem to have been deleted.
    pub(super) fn keep_mounts(&mut self) {
        for mount in &mut self.mounts {
            mount.source = open_beneath(&self.directory, &mount.at).ok();
            mount.remap.clone_from(&self.remap);
        }
    }

    /// Declares that the source of the latest mount is a host directory, which the container sees through `ids`.
    pub(super) fn remap_last_mount(&mut self, ids: &IdMap) {
        if let Some(mount) = self.mounts.last_mut() {
            mount.remap = Some(ids.clone());
        }
    }

    /// Returns the mapping from the container's IDs to the owners that the host sees at `path`, if they differ.
    pub(super) fn remap_at(&self, path: &[u8]) -> Option<&IdMap> {
        match self.mount_of(path) {
            Some(mount) if mount.source.is_some() => mount.remap.as_ref(),
            _ => self.remap.as_ref(),
        }
    }

    /// Returns the mount that contains `path`, or `None` for the root file system.
    pub(super) fn mount_of(&self, path: &[u8]) -> Option<&Mount> {
        let around = self
            .mounts
            .iter()
            .filter(|mount| below(path, &mount.at).is_some());
        // Of two mounts on the same path, the later one wins.
        around.max_by_key(|mount| mount.at.len())
    }

    /// Opens `path` only for `stat` and [`reopen`], which has no side effects even on a device.
    pub(super) fn find(&self, path: &[u8]) -> Result<OwnedFd, Errno> {
        let mounted = self.mounts.iter().filter_map(|mount| {
            let rest = below(path, &mount.at)?;
            Some((mount.source.as_ref()?, rest))
        });
        let (base, rest) = mounted
            .min_by_key(|(_, rest)| rest.len())
            .unwrap_or((&self.directory, path));
        open_beneath(base, rest)
    }

    /// Whether `path` is a mount point. The kernel protects a mount point only within its own namespace, so replacing it from
    /// here would succeed and detach the container's mount.
    pub(super) fn is_mount(&self, path: &[u8]) -> bool {
        let is_mounted = |found: OwnedFd| {
            let stat = fs::statx(found, "", AtFlags::EMPTY_PATH, StatxFlags::empty());
            stat.is_ok_and(|stat| stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
        };
        let covers = |mount: &Mount| mount.at == path && mount.source.is_some();
        self.mounts.iter().any(covers) || self.find(path).is_ok_and(is_mounted)
    }

    /// Resolves a path, following symbolic links.
    pub(super) fn resolve(&self, path: &[u8]) -> Result<RealPath, Errno> {
        self.follow(path, true, false)
    }

    /// Like [`Self::resolve`], but follows a link in the last component only if a slash follows it.
    pub(super) fn resolve_entry(&self, path: &[u8]) -> Result<RealPath, Errno> {
        self.follow(path, false, false)
    }

    /// Like [`Self::resolve`], but the end of the path need not exist.
    pub(super) fn resolve_missing(&self, path: &[u8]) -> Result<RealPath, Errno> {
        self.follow(path, true, true)
    }

    fn follow(&self, path: &[u8], last: bool, missing: bool) -> Result<RealPath, Errno> {
        follow_links(path, |next, is_last| {
            if is_last && !last {
                return Ok(None);
            }
            let found = match self.find(next) {
                Err(Errno::NOENT) if missing || self.leads_to_mount(next) => return Ok(None),
                found => found?,
            };
            if kind(&fs::fstat(&found)?) != FileType::Symlink {
                return Ok(None);
            }
            Ok(Some(fs::readlinkat(&found, "", Vec::new())?.into_bytes()))
        })
    }

    /// Creates a directory and its missing parents, as the container's start would.
    pub(super) fn create_directories(&self, path: &[u8]) -> Result<(), Errno> {
        const MODE: Mode = Mode::from_raw_mode(0o755);
        let mut parent = RealPath::new();
        let real = self.resolve_missing(path)?;
        for name in components(&real) {
            let next = join(&parent, name);
            if matches!(self.find(&next), Err(Errno::NOENT)) {
                if self.mount_of(&next).is_some_and(|mount| mount.read_only) {
                    return Err(Errno::ROFS);
                }
                fs::mkdirat(self.find(&parent)?, name, MODE)?;
                // Overrides the umask.
                fs::fchmod(reopen(&self.find(&next)?, OFlags::DIRECTORY)?, MODE)?;
            }
            parent = next;
        }
        Ok(())
    }

    /// Flushes the file systems of all writable mounts.
    pub(super) fn flush_mounts(&self) -> Result<(), Errno> {
        let mut devices = std::collections::BTreeSet::new();
        for mount in self.mounts.iter().filter(|mount| !mount.read_only) {
            let found = self.find(&mount.at);
            // A mounted file cannot be replaced, so only directories are written to.
            if let Ok(directory) = found.and_then(|found| reopen(&found, OFlags::DIRECTORY))
                && devices.insert(fs::fstat(&directory)?.st_dev)
            {
                fs::syncfs(directory)?;
            }
        }
        Ok(())
    }

    /// Whether `path` is a parent of a mount point. It may not exist until the container first starts.
    fn leads_to_mount(&self, path: &[u8]) -> bool {
        self.mounts
            .iter()
            .any(|mount| below(&mount.at, path).is_some())
    }
}

/// Resolves `path` one component at a time, without ever leaving the root. `link` gets the path so far and whether it ends in the
/// last component, and returns the target if that component is a symbolic link to follow.
pub(super) fn follow_links<E: From<Errno>>(
    path: &[u8],
    link: impl Fn(&[u8], bool) -> Result<Option<Vec<u8>>, E>,
) -> Result<RealPath, E> {
    let reversed = |path: &[u8]| -> Vec<Vec<u8>> {
        let names = path.rsplit(|byte| *byte == b'/');
        names.map(<[u8]>::to_vec).collect()
    };
    let mut real = RealPath::new();
    let mut rest = reversed(path);
    let mut links = 0;
    while let Some(name) = rest.pop() {
        match &name[..] {
            b"" | b"." => continue,
            b".." => {
                let end = real.iter().rposition(|byte| *byte == b'/');
                real.truncate(end.unwrap_or(0));
                continue;
            }
            _ => {}
        }
        let next = join(&real, &name);
        let Some(target) = link(&next, rest.is_empty())? else {
            real = next;
            continue;
        };
        links += 1;
        if links > LINKS_MAX {
            return Err(Errno::LOOP.into());
        }
        if target.starts_with(b"/") {
            real.clear();
        }
        rest.extend(reversed(&target));
    }
    Ok(real)
}

/// Opens a path below `directory` with `O_PATH`. Fails if a parent component is a symbolic link.
fn open_beneath(directory: &OwnedFd, real: &[u8]) -> Result<OwnedFd, Errno> {
    if real.is_empty() {
        return fcntl_dupfd_cloexec(directory, 0);
    }
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let within = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_MAGICLINKS;
    loop {
        match fs::openat2(directory, real, flags, Mode::empty(), within) {
            // The kernel detected a concurrent rename; retry.
            Err(Errno::AGAIN | Errno::INTR) => {}
            other => return other,
        }
    }
}

/// Like [`open_beneath`], but a parent that is not a directory counts as missing.
pub(crate) fn open_below(directory: &OwnedFd, real: &[u8]) -> Result<OwnedFd, Errno> {
    match open_beneath(directory, real) {
        Err(Errno::NOTDIR) => Err(Errno::NOENT),
        other => other,
    }
}

/// Reopens a descriptor with other flags. The result is the same file even if it was renamed.
pub(crate) fn reopen(found: &OwnedFd, flags: OFlags) -> Result<OwnedFd, Errno> {
    fs::openat(
        CWD,
        by_number(found),
        flags | OFlags::CLOEXEC,
        Mode::empty(),
    )
}

/// Returns a path to a descriptor, for system calls that do not accept `O_PATH` descriptors. It does not work for symbolic links.
pub(crate) fn by_number(found: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", found.as_fd().as_raw_fd())
}

/// Returns the sorted entries of a directory.
pub(crate) fn names(directory: &OwnedFd) -> Result<Vec<Vec<u8>>, Errno> {
    let mut names = Vec::new();
    for entry in fs::Dir::new(reopen(directory, OFlags::RDONLY | OFlags::DIRECTORY)?)? {
        let entry = entry?;
        let name = entry.file_name().to_bytes();
        if !matches!(name, b"." | b"..") {
            names.push(name.to_vec());
        }
    }
    names.sort_unstable();
    Ok(names)
}

/// Splits a path into its non-empty components.
pub(super) fn components(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    let names = path.split(|byte| *byte == b'/');
    names.filter(|name| !name.is_empty())
}

pub(super) fn kind(stat: &Stat) -> FileType {
    FileType::from_raw_mode(stat.st_mode)
}

pub(crate) fn join(directory: &[u8], name: &[u8]) -> RealPath {
    let mut path = directory.to_vec();
    if !path.is_empty() {
        path.push(b'/');
    }
    path.extend_from_slice(name);
    path
}

/// Returns `path` relative to `directory`, or `None` if it is not inside.
fn below<'a>(path: &'a [u8], directory: &[u8]) -> Option<&'a [u8]> {
    if directory.is_empty() {
        return Some(path);
    }
    match path.strip_prefix(directory)? {
        [] => Some(&[]),
        [b'/', rest @ ..] => Some(rest),
        _ => None,
    }
}

pub(crate) fn open(path: &Path) -> Result<OwnedFd, Errno> {
    fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())
}

#[cfg(test)]
pub(super) mod tests {
    use std::{os::unix::fs::symlink, path::Path};

    use proptest::prelude::*;

    use super::*;

    pub(in crate::files) fn open(path: &Path) -> OwnedFd {
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        fs::open(path, flags, Mode::empty()).unwrap()
    }

    #[test]
    fn links_lead_where_the_container_would_find_them() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        std::fs::create_dir_all(path.join("usr/bin")).unwrap();
        std::fs::write(path.join("usr/bin/sh"), "").unwrap();
        symlink("/usr/bin", path.join("bin")).unwrap();
        symlink("../../../../bin/sh", path.join("usr/up")).unwrap();
        symlink("loop", path.join("loop")).unwrap();
        let root = Root::new(open(path));
        assert_eq!(root.resolve(b"/bin/sh"), Ok(b"usr/bin/sh".to_vec()));
        assert_eq!(root.resolve(b"usr/./up"), Ok(b"usr/bin/sh".to_vec()));
        assert_eq!(root.resolve(b"/../.."), Ok(Vec::new()));
        assert_eq!(root.resolve_entry(b"/bin"), Ok(b"bin".to_vec()));
        assert_eq!(root.resolve_entry(b"/bin/"), Ok(b"usr/bin".to_vec()));
        assert_eq!(root.resolve(b"/loop"), Err(Errno::LOOP));
        assert_eq!(root.resolve(b"/none/x"), Err(Errno::NOENT));
        assert_eq!(
            root.resolve_missing(b"/bin/none/x"),
            Ok(b"usr/bin/none/x".to_vec())
        );
        // A component that has become a link is not followed implicitly.
        assert_eq!(root.find(b"bin/sh").unwrap_err(), Errno::LOOP);
    }

    #[test]
    fn mounts_cover_what_the_root_has_there() {
        let directory = tempfile::tempdir().unwrap();
        let (root, volume) = (
            directory.path().join("root"),
            directory.path().join("volume"),
        );
        std::fs::create_dir_all(root.join("data/hidden")).unwrap();
        std::fs::create_dir_all(volume.join("shown")).unwrap();
        symlink("data", root.join("link")).unwrap();
        let mut root = Root::new(open(&root));
        root.mount(b"/link", Some(open(&volume)), true).unwrap();
        root.mount(b"/not/yet/there", Some(open(&volume)), false)
            .unwrap();
        assert_eq!(root.resolve(b"/link/shown"), Ok(b"data/shown".to_vec()));
        assert_eq!(root.resolve(b"/data/hidden"), Err(Errno::NOENT));
        assert_eq!(
            root.resolve(b"/not/yet/there/shown/..").unwrap(),
            b"not/yet/there"
        );
        assert!(root.mount_of(b"data/shown").unwrap().read_only);
        assert!(!root.mount_of(b"not/yet/there").unwrap().read_only);
        assert!(root.mount_of(b"data2").is_none());
        assert!(root.is_mount(b"data") && !root.is_mount(b"data/shown"));
        assert!(Root::new(open(Path::new("/"))).is_mount(b"proc"));
    }

    proptest! {
        #[test]
        fn no_path_leads_outside(
            links in proptest::collection::vec(("[ab]", "(/|\\.\\./|[ab]/){0,4}(outside|[ab])?"), 0..5),
            path in "(/|\\.\\./|\\./|[ab]/|outside/){0,6}(secret)?",
        ) {
            let directory = tempfile::tempdir().unwrap();
            let (inside, outside) = (directory.path().join("root"), directory.path().join("outside"));
            std::fs::create_dir(&inside).unwrap();
            std::fs::create_dir(&outside).unwrap();
            std::fs::write(outside.join("secret"), "").unwrap();
            for (name, target) in links {
                let _ = symlink(target, inside.join(name));
            }
            let root = Root::new(open(&inside));
            if let Ok(real) = root.resolve(path.as_bytes()) {
                let found = std::fs::read_link(by_number(&root.find(&real).unwrap())).unwrap();
                prop_assert!(found.starts_with(&inside), "{found:?}");
            }
        }
    }
}
