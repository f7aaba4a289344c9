//! The file trees that builds read: images, client files and directories of the node.
//!
//! Image layers are read in place, following the rules of overlayfs (Documentation/filesystems/overlayfs.rst). Nothing is
//! mounted, so nothing needs to be cleaned up.

mod index;

use std::{
    collections::HashMap,
    fs::File,
    io::{self, BufWriter, Read, Write},
    os::fd::OwnedFd,
    path::Path,
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use rustix::{
    fs::{self, AtFlags, FileType, OFlags},
    io::Errno,
};
use shoal_fs::attributes::PAX_PREFIX;
use tokio::io::AsyncRead;

use self::index::{Found, Index};
use super::{
    access::Watchdog,
    bundle::{self, Bundle, NewFile, PATH_MAX},
    owner,
    pack::{Form, attributes, is_opaque, is_portable, is_whiteout, pack},
    root::{Root, follow_links, join, kind, names, open, open_below, reopen},
    stat::FileStatus,
    stream::{Blocking, CHUNK_SIZE},
    unpack::{Rules, unpack},
};
use crate::{engine::Engine, error::EngineError, spawn::blocking};

/// Up to this many layers, asking each one is cheaper than an index.
const UNINDEXED_MAX: usize = 8;

/// An immutable file tree. Symbolic links resolve as if the tree were the root directory, and never lead outside of it.
///
/// A *real* path has no symbolic links and no leading or trailing slash. The root's real path is empty.
pub struct Tree {
    /// The files of a client. If `None`, the tree consists of layers.
    bundle: Option<Bundle>,
    /// Topmost first.
    layers: Vec<OwnedFd>,
    /// Further layers on top of `layers`.
    index: Index,
    /// The names of all layers, topmost first.
    lower: Vec<String>,
    /// Caches the layers that contribute to each directory.
    parts: Mutex<HashMap<Vec<u8>, Arc<[usize]>>>,
}

impl Engine {
    /// Opens the tree of these image layers, topmost first.
    pub fn tree(&self, lower: &[String]) -> io::Result<Tree> {
        let directory = self.inner.tools.images.layers_dir();
        let layers = lower.iter().map(|name| open(&directory.join(name)));
        Ok(Tree {
            lower: lower.to_vec(),
            ..Tree::new(layers.collect::<Result<_, _>>()?)
        })
    }

    /// As [`Self::tree`], but reuses `earlier` if `lower` only adds layers to it.
    pub fn tree_after(&self, mut earlier: Tree, lower: &[String]) -> io::Result<Tree> {
        let added = lower.strip_suffix(&earlier.lower[..]);
        let Some(added) = added.filter(|_| earlier.layers.len() > UNINDEXED_MAX) else {
            return self.tree(lower);
        };
        let directory = self.inner.tools.images.layers_dir();
        for name in added.iter().rev() {
            if !earlier.push(open(&directory.join(name))?)? {
                return self.tree(lower);
            }
            earlier.lower.insert(0, name.clone());
        }
        Ok(earlier)
    }
}

impl Tree {
    fn new(layers: Vec<OwnedFd>) -> Self {
        Self {
            bundle: None,
            layers,
            index: Index::default(),
            lower: Vec::new(),
            parts: Mutex::default(),
        }
    }

    pub fn bundle(bundle: Bundle) -> Self {
        Self {
            bundle: Some(bundle),
            ..Self::nothing()
        }
    }

    /// Puts a layer on top. Returns `false`, and changes nothing, if it is large or hides files below it.
    fn push(&mut self, layer: OwnedFd) -> io::Result<bool> {
        let is_directory =
            |path: &[u8]| Ok(self.status(path)?.map(|is| is.kind == FileType::Directory));
        let Some(paths) = index::indexable_paths(&layer, is_directory)? else {
            return Ok(false);
        };
        self.index.push(layer, paths);
        Ok(true)
    }

    /// Returns an empty tree.
    pub fn nothing() -> Self {
        Self::new(Vec::new())
    }

    /// Removes a file from a client's tree.
    pub fn forget(&mut self, path: &[u8]) {
        if let Some(bundle) = &mut self.bundle {
            bundle.remove(path);
        }
    }

    /// Returns the cache for the digest of a file's content, if a later build may reuse the file.
    pub fn digest_cache(&self, real: &[u8]) -> Option<&OnceLock<[u8; 32]>> {
        self.bundle.as_ref()?.digest(real)
    }

    fn find(&self, real: &[u8]) -> io::Result<Option<Found>> {
        match self.index.find(real)? {
            None => self.find_unindexed(real),
            found => Ok(found),
        }
    }

    fn find_unindexed(&self, real: &[u8]) -> io::Result<Option<Found>> {
        let above = real.iter().rposition(|byte| *byte == b'/').unwrap_or(0);
        let layers = match real {
            b"" => (0..self.layers.len()).collect(),
            _ => self.parts_of(&real[..above])?,
        };
        Ok(look_up(&self.layers, &layers, real)?)
    }

    fn parts_of(&self, directory: &[u8]) -> io::Result<Arc<[usize]>> {
        if let Some(known) = self.parts.lock().get(directory) {
            return Ok(known.clone());
        }
        let found = self.find_unindexed(directory)?;
        let parts: Arc<[usize]> = found.map_or_else(Vec::new, |found| found.parts).into();
        self.parts.lock().insert(directory.to_vec(), parts.clone());
        Ok(parts)
    }

    fn must_find(&self, real: &[u8]) -> io::Result<Found> {
        self.find(real)?.ok_or_else(|| Errno::NOENT.into())
    }

    /// Resolves a path. Missing components count as directories.
    pub fn resolve(&self, path: &[u8]) -> io::Result<Vec<u8>> {
        self.follow(path, true)
    }

    /// Like [`Self::resolve`], but follows a link in the last component only if a slash follows it.
    pub fn resolve_entry(&self, path: &[u8]) -> io::Result<Vec<u8>> {
        self.follow(path, false)
    }

    fn follow(&self, path: &[u8], last: bool) -> io::Result<Vec<u8>> {
        follow_links(path, |next, is_last| {
            if next.len() > PATH_MAX {
                let text = format!("a path is longer than the limit of {PATH_MAX} bytes");
                return Err(io::Error::new(io::ErrorKind::InvalidFilename, text));
            }
            if is_last && !last {
                return Ok(None);
            }
            self.link(next)
        })
    }

    fn link(&self, real: &[u8]) -> io::Result<Option<Vec<u8>>> {
        if let Some(bundle) = &self.bundle {
            return Ok(bundle.link(real).map(<[u8]>::to_vec));
        }
        match self.find(real)? {
            Some(found) if kind(&found.stat) == FileType::Symlink => {
                let target = fs::readlinkat(&found.file, "", Vec::new())?;
                Ok(Some(target.into_bytes()))
            }
            _ => Ok(None),
        }
    }

    /// Returns the metadata at a real path, or `None` if it does not exist.
    pub fn status(&self, real: &[u8]) -> io::Result<Option<FileStatus>> {
        if let Some(bundle) = &self.bundle {
            return Ok(bundle.status(real));
        }
        let Some(Found { stat, .. }) = self.find(real)? else {
            return Ok(None);
        };
        Ok(Some(FileStatus {
            kind: kind(&stat),
            mode: stat.st_mode & 0o7777,
            uid: stat.st_uid,
            gid: stat.st_gid,
            size: u64::try_from(stat.st_size).unwrap_or(0),
            modified: stat.st_mtime,
            device: (fs::major(stat.st_rdev), fs::minor(stat.st_rdev)),
            inode: (stat.st_dev, stat.st_ino),
            #[allow(clippy::useless_conversion, reason = "it is a u32 on aarch64")]
            names: stat.st_nlink.into(),
        }))
    }

    /// Returns the sorted entries of a directory.
    pub fn names(&self, real: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        if let Some(bundle) = &self.bundle {
            return Ok(bundle.names(real));
        }
        let found = self.must_find(real)?;
        if found.parts.len() == 1 && self.layers.len() == 1 {
            return Ok(names(&found.file)?);
        }
        let mut all: Vec<_> = self.index.names(real).collect();
        for &number in &*self.parts_of(real)? {
            all.extend(names(&open_below(&self.layers[number], real)?)?);
        }
        all.sort_unstable();
        all.dedup();
        let mut left = Vec::with_capacity(all.len());
        for name in all {
            if self.find(&join(real, &name))?.is_some() {
                left.push(name);
            }
        }
        Ok(left)
    }

    /// Opens a regular file for reading.
    pub fn open(&self, real: &[u8]) -> io::Result<FileContent> {
        if let Some(bundle) = &self.bundle {
            return Ok(FileContent(Content::Bundled(bundle.open(real)?)));
        }
        let found = self.must_find(real)?;
        if kind(&found.stat) != FileType::RegularFile {
            return Err(Errno::INVAL.into());
        }
        let file = reopen(&found.file, OFlags::RDONLY)?;
        Ok(FileContent(Content::Own(file.into())))
    }

    /// Reads up to `most` bytes of a file, following symbolic links. Returns `None` if it does not exist.
    pub fn read(&self, path: &[u8], most: u64) -> io::Result<Option<Vec<u8>>> {
        let real = self.resolve(path)?;
        if self.status(&real)?.is_none() {
            return Ok(None);
        }
        let mut text = Vec::new();
        self.open(&real)?.take(most).read_to_end(&mut text)?;
        Ok(Some(text))
    }

    /// Returns the target of a symbolic link.
    pub fn target(&self, real: &[u8]) -> io::Result<Vec<u8>> {
        self.link(real)?.ok_or_else(|| Errno::INVAL.into())
    }

    /// Resolves `user[:group]`, given by name or number. Returns `None` if a name is unknown in this tree.
    pub fn owner(&self, user: &str) -> Option<(u32, u32)> {
        let list = |path: &[u8]| {
            let text = self.read(path, owner::LIST_MAX).ok().flatten()?;
            Some(String::from_utf8_lossy(&text).into_owned())
        };
        let passwd = list(b"etc/passwd").unwrap_or_default();
        owner::listed(&passwd, &list(b"etc/group").unwrap_or_default(), user)
    }
}

/// Returns the merged view of the layers at one path. `numbers` must be the layers that contribute to its directory.
pub(super) fn look_up(
    layers: &[OwnedFd],
    numbers: &[usize],
    real: &[u8],
) -> Result<Option<Found>, Errno> {
    let mut found: Option<Found> = None;
    for &number in numbers {
        let entry = match open_below(&layers[number], real) {
            Err(Errno::NOENT) => continue,
            entry => entry?,
        };
        let stat = fs::fstat(&entry)?;
        // A single layer may be any directory of the node, so it has no whiteouts.
        let hides = layers.len() > 1;
        if hides && is_whiteout(&entry, &stat) {
            break;
        }
        let is_directory = kind(&stat) == FileType::Directory;
        if !is_directory && found.is_some() {
            break;
        }
        let is_last = !is_directory || hides && is_opaque(&entry);
        let known = found.get_or_insert(Found {
            file: entry,
            stat,
            parts: Vec::new(),
        });
        known.parts.extend(is_directory.then_some(number));
        if is_last {
            break;
        }
    }
    Ok(found)
}

/// The content and extended attributes of a file.
pub struct FileContent(Content);

enum Content {
    Own(File),
    Bundled(bundle::Reader),
}

impl FileContent {
    /// Returns the portable extended attributes, with the names that they have in tar archives.
    pub fn attributes(&self) -> io::Result<Vec<(String, Vec<u8>)>> {
        match &self.0 {
            Content::Own(file) => attributes(file),
            Content::Bundled(reader) => {
                let mut all = reader.attributes.clone();
                all.retain(|(key, _)| is_portable(key.strip_prefix(PAX_PREFIX).unwrap_or(key)));
                Ok(all)
            }
        }
    }
}

impl Read for FileContent {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.0 {
            Content::Own(file) => file.read(buffer),
            Content::Bundled(reader) => reader.read(buffer),
        }
    }
}

/// Unpacks a tar archive, which may be compressed, into a directory of the node. Nothing is written outside of it.
pub fn unpack_archive(directory: &Path, archive: impl Read) -> Result<(), EngineError> {
    let opened = open(directory).map_err(|errno| EngineError::failed(io::Error::from(errno)))?;
    let root = Root::new(opened);
    Ok(unpack(&root, Vec::new(), archive, Rules::default())?)
}

impl Bundle {
    /// Adds a file with the content that it has in an earlier build's tree.
    pub fn keep(&mut self, path: &[u8], file: NewFile, earlier: &Tree) -> io::Result<()> {
        self.reuse(path, file, earlier.bundle.as_ref())
    }

    /// Reads a tree from a streamed archive.
    pub async fn receive(
        spool: File,
        archive: impl AsyncRead + Unpin + Send + 'static,
    ) -> io::Result<Self> {
        let archive = Blocking::new(archive, Watchdog::default());
        blocking(move || {
            let mut bundle = Self::new(spool);
            bundle.add_archive(archive)?;
            Ok(bundle)
        })
        .await
    }
}

/// Removes these files and directories from a layer, in order, if they are empty. Does not follow symbolic links.
pub(crate) fn remove_empty(layer: &Path, paths: &[Vec<u8>]) -> io::Result<()> {
    let layer = open(layer)?;
    for path in paths {
        let slash = path.iter().rposition(|byte| *byte == b'/');
        let (above, name) = match slash {
            Some(slash) => (&path[..slash], &path[slash + 1..]),
            None => (&b""[..], &path[..]),
        };
        let Ok(above) = open_below(&layer, above) else {
            continue;
        };
        let Ok(stat) = fs::statat(&above, name, AtFlags::SYMLINK_NOFOLLOW) else {
            continue;
        };
        let flags = match kind(&stat) {
            FileType::Directory => AtFlags::REMOVEDIR,
            FileType::RegularFile if stat.st_size == 0 => AtFlags::empty(),
            _ => continue,
        };
        match fs::unlinkat(&above, name, flags) {
            Ok(()) | Err(Errno::NOENT | Errno::NOTEMPTY) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

/// Packs a container's writable layer as an image layer.
pub(crate) fn pack_layer(layer: &Path, file: &mut File, latest: Option<i64>) -> io::Result<()> {
    let mut out = BufWriter::with_capacity(CHUNK_SIZE, file);
    let root = Root::new(open(layer)?);
    pack(&root, b"", None, Form::Layer { latest }, &mut out)?;
    out.flush()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_what_is_empty_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        for name in ["layer/a/b/c", "layer/d/e", "outside/empty"] {
            std::fs::create_dir_all(path(name)).unwrap();
        }
        symlink(path("outside"), path("layer/link")).unwrap();
        std::fs::write(path("layer/d/full"), "x").unwrap();
        let all = ["a/b/c", "a/b", "a", "d", "d/full", "link/empty", "none"];
        let all = all.map(|path| path.as_bytes().to_vec());
        remove_empty(&path("layer"), &all).unwrap();
        assert!(!path("layer/a").exists() && path("layer/d/e").exists());
        assert!(path("layer/d/full").exists());
        assert!(path("outside/empty").exists());
    }

    #[test]
    fn layers_are_read_as_overlayfs_shows_them() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        for name in ["low/usr/bin", "low/gone", "low/app", "top/usr", "top/app"] {
            std::fs::create_dir_all(path(name)).unwrap();
        }
        symlink("usr/bin", path("low/bin")).unwrap();
        std::fs::write(path("low/usr/bin/sh"), "old").unwrap();
        std::fs::write(path("low/app/a"), "a").unwrap();
        std::fs::write(path("top/app/b"), "b").unwrap();
        std::fs::write(path("top/usr/new"), "").unwrap();
        fs::mknodat(
            open(&path("top")).unwrap(),
            "gone",
            FileType::CharacterDevice,
            fs::Mode::empty(),
            0,
        )
        .unwrap();
        let layers = ["top", "low"].map(|name| open(&path(name)).unwrap());
        let tree = Tree::new(layers.into());
        assert_eq!(tree.resolve(b"/bin/sh").unwrap(), b"usr/bin/sh");
        assert_eq!(tree.resolve(b"/bin/../../x/y").unwrap(), b"x/y");
        assert_eq!(tree.resolve_entry(b"/bin").unwrap(), b"bin");
        assert!(tree.status(b"gone").unwrap().is_none());
        assert!(tree.status(b"usr/bin/sh/x").unwrap().is_none());
        assert_eq!(tree.names(b"").unwrap(), [&b"app"[..], b"bin", b"usr"]);
        assert_eq!(tree.names(b"app").unwrap(), [b"a", b"b"]);
        let mut text = String::new();
        let mut file = tree.open(b"usr/bin/sh").unwrap();
        file.read_to_string(&mut text).unwrap();
        assert_eq!(text, "old");
    }

    #[test]
    fn attributes_are_read_whatever_their_length() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let value = vec![7; 2000];
        let set = fs::fsetxattr(&file, "user.key", &value, fs::XattrFlags::empty());
        if set != Err(Errno::NOTSUP) {
            set.unwrap();
            let found = attributes(file.as_file()).unwrap();
            assert_eq!(found, [("SCHILY.xattr.user.key".to_owned(), value)]);
        }
    }
}
