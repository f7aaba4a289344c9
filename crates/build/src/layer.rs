//! Writes a layer archive of files that are added on top of an image.

use std::{
    collections::{HashMap, HashSet},
    io::{self, Read, Write},
};

use rustix::fs::FileType;
use shoal_engine::{FileStatus, Tree};
use tar::{EntryType, Header};

use crate::path::prefixes;

/// The mode of directories that have no entry of their own.
const IMPLIED_MODE: u32 = 0o755;

/// The owner, mode and time of a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Metadata {
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// Seconds since the epoch.
    pub(crate) modified: i64,
}

impl Metadata {
    pub(crate) fn of(status: &FileStatus) -> Self {
        Self {
            mode: status.mode,
            uid: status.uid,
            gid: status.gid,
            modified: status.modified,
        }
    }
}

pub(crate) struct LayerWriter<'a, W: Write> {
    archive: tar::Builder<W>,
    over: &'a Tree,
    /// The resolved paths of requested directories.
    entered: HashMap<Vec<u8>, Vec<u8>>,
    written: HashSet<Vec<u8>>,
    /// The metadata of directories that do not exist yet.
    implied: Metadata,
    /// The archive becomes a layer, in which some names are reserved.
    is_for_image: bool,
}

impl<'a, W: Write> LayerWriter<'a, W> {
    pub(crate) fn new(out: W, over: &'a Tree, implied: (u32, u32), now: i64) -> Self {
        Self {
            archive: tar::Builder::new(out),
            over,
            entered: HashMap::new(),
            written: HashSet::new(),
            implied: Metadata {
                mode: IMPLIED_MODE,
                uid: implied.0,
                gid: implied.1,
                modified: now,
            },
            is_for_image: false,
        }
    }

    /// Rejects file names that are reserved in image layers.
    pub(crate) fn for_image(self) -> Self {
        Self {
            is_for_image: true,
            ..self
        }
    }

    pub(crate) fn finish(self) -> io::Result<W> {
        self.archive.into_inner()
    }

    /// Returns the resolved path of a directory. Follows links, and creates missing directories.
    pub(crate) fn enter(&mut self, path: &[u8]) -> io::Result<Vec<u8>> {
        if let Some(real) = self.entered.get(path) {
            return Ok(real.clone());
        }
        let real = self.over.resolve(path)?;
        for directory in prefixes(&real) {
            if self.written.contains(directory) {
                continue;
            }
            // The archive's directory replaces the one below it, so it must keep that directory's metadata.
            let metadata = match self.over.status(directory)? {
                Some(status) if status.kind == FileType::Directory => Metadata::of(&status),
                Some(_) => return Err(cannot_copy(directory, "is not a directory")),
                None => self.implied,
            };
            self.write_directory(directory, metadata)?;
        }
        self.entered.insert(path.to_vec(), real.clone());
        Ok(real)
    }

    /// Creates a directory or changes its metadata. A link to a directory is followed.
    pub(crate) fn directory(&mut self, path: &[u8], metadata: Metadata) -> io::Result<()> {
        let real = self.resolve_entry(path)?;
        match self.over.status(&real)?.map(|status| status.kind) {
            Some(FileType::Symlink) => self.enter(path).map(|_| ()),
            Some(FileType::Directory) | None => {
                self.entered.insert(path.to_vec(), real.clone());
                self.write_directory(&real, metadata)
            }
            Some(_) => Err(cannot_copy(&real, "is not a directory")),
        }
    }

    /// Writes a regular file and returns its resolved path.
    pub(crate) fn file(
        &mut self,
        path: &[u8],
        metadata: Metadata,
        size: u64,
        attributes: &[(String, Vec<u8>)],
        content: impl Read,
    ) -> io::Result<Vec<u8>> {
        let real = self.leaf(path)?;
        let mut header = header(metadata, EntryType::Regular);
        header.set_size(size);
        self.append(header, &real, b"", attributes, content.take(size))?;
        Ok(real)
    }

    /// Writes a hard link to a file of this layer. Other engines give the file the `metadata` of its last link.
    pub(crate) fn hard_link(
        &mut self,
        path: &[u8],
        metadata: Metadata,
        real_target: &[u8],
    ) -> io::Result<()> {
        let real = self.leaf(path)?;
        let header = header(metadata, EntryType::Link);
        self.append(header, &real, real_target, &[], io::empty())
    }

    pub(crate) fn link(
        &mut self,
        path: &[u8],
        metadata: Metadata,
        target: &[u8],
    ) -> io::Result<()> {
        let real = self.leaf(path)?;
        let header = header(metadata, EntryType::Symlink);
        self.append(header, &real, target, &[], io::empty())
    }

    /// Writes a device or a pipe.
    pub(crate) fn node(
        &mut self,
        path: &[u8],
        status: &FileStatus,
        metadata: Metadata,
    ) -> io::Result<()> {
        let real = self.leaf(path)?;
        let kind = match status.kind {
            FileType::BlockDevice => EntryType::Block,
            FileType::CharacterDevice => EntryType::Char,
            _ => EntryType::Fifo,
        };
        let mut header = header(metadata, kind);
        header.set_device_major(status.device.0)?;
        header.set_device_minor(status.device.1)?;
        self.append(header, &real, b"", &[], io::empty())
    }

    /// Resolves the destination of an entry that is not a directory.
    fn leaf(&mut self, path: &[u8]) -> io::Result<Vec<u8>> {
        let real = self.resolve_entry(path)?;
        let there = self.over.status(&real)?.map(|status| status.kind);
        if there == Some(FileType::Directory) {
            return Err(cannot_copy(&real, "is a directory"));
        }
        Ok(real)
    }

    fn resolve_entry(&mut self, path: &[u8]) -> io::Result<Vec<u8>> {
        let slash = path.iter().rposition(|byte| *byte == b'/');
        let (above, name) = match slash {
            Some(slash) => (&path[..slash], &path[slash + 1..]),
            None => (&b""[..], path),
        };
        let mut real = self.enter(above)?;
        if !real.is_empty() {
            real.push(b'/');
        }
        real.extend_from_slice(name);
        Ok(real)
    }

    fn write_directory(&mut self, real: &[u8], metadata: Metadata) -> io::Result<()> {
        self.written.insert(real.to_vec());
        let header = header(metadata, EntryType::Directory);
        let name = [real, b"/"].concat();
        self.append(header, &name, b"", &[], io::empty())
    }

    /// Values that do not fit into the header go into an extended header before it (pax(1)).
    fn append(
        &mut self,
        mut header: Header,
        name: &[u8],
        link: &[u8],
        attributes: &[(String, Vec<u8>)],
        content: impl Read,
    ) -> io::Result<()> {
        if self.is_for_image {
            check_name(name)?;
        }
        let fields = header.as_old_mut();
        let mut extended: Vec<(&str, &[u8])> = Vec::new();
        for (field, key, text) in [
            (&mut fields.name, "path", name),
            (&mut fields.linkname, "linkpath", link),
        ] {
            let length = text.len().min(field.len());
            field[..length].copy_from_slice(&text[..length]);
            if length < text.len() {
                extended.push((key, text));
            }
        }
        let attributes = attributes.iter();
        extended.extend(attributes.map(|(key, value)| (key.as_str(), &value[..])));
        if !extended.is_empty() {
            self.archive.append_pax_extensions(extended)?;
        }
        header.set_cksum();
        self.archive.append(&header, content)
    }
}

/// Refuses a path that a layer cannot hold: a name that begins with `.wh.` marks another file as removed.
fn check_name(path: &[u8]) -> io::Result<()> {
    let mut names = path.split(|byte| *byte == b'/');
    if names.any(|name| name.starts_with(b".wh.")) {
        let problem =
            "has a name that begins with .wh., which an image cannot hold; rename or exclude it";
        return Err(cannot_copy(path, problem));
    }
    Ok(())
}

fn cannot_copy(path: &[u8], problem: &str) -> io::Error {
    let path = String::from_utf8_lossy(path);
    io::Error::new(
        io::ErrorKind::InvalidInput,
        format!("cannot copy to /{path}: it {problem}"),
    )
}

fn header(metadata: Metadata, kind: EntryType) -> Header {
    let mut header = Header::new_ustar();
    header.set_entry_type(kind);
    header.set_mode(metadata.mode);
    header.set_uid(metadata.uid.into());
    header.set_gid(metadata.gid.into());
    header.set_mtime(u64::try_from(metadata.modified).unwrap_or(0));
    header.set_size(0);
    header
}
