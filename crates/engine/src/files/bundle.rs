//! Stores the files that a client sent in a single spool file. Many small files cost only their bytes, and their names never
//! reach the node's file system.

mod paths;

use std::{
    borrow::Cow,
    collections::HashMap,
    fs::File,
    io::{self, Read},
    os::unix::fs::FileExt,
    sync::{Arc, OnceLock},
};

use rustix::fs::FileType;
use shoal_image::archive::{Kind, Member, TarReader, plain};

use self::paths::{PathId, Paths, ROOT};
use super::{root::components, stat::FileStatus};

/// The maximum number of entries.
const NODES_MAX: usize = 2_000_000;
/// The maximum total size of paths, link targets and attributes, which are kept in memory.
const DESCRIBED_MAX: usize = 256 << 20;
/// `PATH_MAX` without the terminating NUL.
pub(super) const PATH_MAX: usize = 4095;
const CHUNK_SIZE: usize = 128 << 10;
/// The mode of parent directories that the client did not send.
const IMPLIED_MODE: u32 = 0o755;

/// The metadata of a new file.
#[derive(Debug, Clone, Default)]
pub struct NewFile {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Seconds since the epoch.
    pub modified: i64,
    pub attributes: Vec<(String, Vec<u8>)>,
}

/// Identifies the content of a file while it is being received.
pub type ContentId = u32;

pub struct Bundle {
    /// This bundle's spool, followed by those of earlier bundles whose contents it reuses.
    spools: Vec<Arc<File>>,
    end: u64,
    /// See [`DESCRIBED_MAX`].
    described: usize,
    paths: Paths,
    /// Indexed by [`PathId`].
    nodes: Vec<Node>,
    /// Indexed by [`ContentId`].
    contents: Vec<Content>,
    // Kept outside `Node`, because few files have them.
    targets: HashMap<PathId, Vec<u8>>,
    devices: HashMap<PathId, (u32, u32)>,
    attributes: HashMap<PathId, Vec<(String, Vec<u8>)>>,
    later_parts: HashMap<ContentId, Vec<Part>>,
}

#[derive(Clone, Copy)]
struct Node {
    mode: u32,
    uid: u32,
    gid: u32,
    modified: i64,
    what: NodeKind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum NodeKind {
    Directory,
    File(ContentId),
    Link,
    /// A device or a pipe.
    Other(FileType),
    Removed,
}

/// The offset and length of some bytes in a spool.
type Part = (u64, u64);

#[derive(Clone)]
struct Content {
    first_part: Part,
    /// Index in `spools`.
    spool: u32,
    names: u32,
    digest: OnceLock<[u8; 32]>,
}

fn implied() -> NewFile {
    NewFile {
        mode: IMPLIED_MODE,
        ..NewFile::default()
    }
}

impl Node {
    fn new(file: &NewFile, what: NodeKind) -> Self {
        Self {
            mode: file.mode,
            uid: file.uid,
            gid: file.gid,
            modified: file.modified,
            what,
        }
    }
}

fn invalid(path: &[u8], problem: &str) -> io::Error {
    let path = String::from_utf8_lossy(path);
    io::Error::new(io::ErrorKind::InvalidData, format!("{path:?} {problem}"))
}

impl Bundle {
    /// `spool` must be empty and used by nothing else.
    pub fn new(spool: File) -> Self {
        Self {
            spools: vec![Arc::new(spool)],
            end: 0,
            described: 0,
            paths: Paths::new(),
            nodes: vec![Node::new(&implied(), NodeKind::Directory)],
            contents: Vec::new(),
            targets: HashMap::new(),
            devices: HashMap::new(),
            attributes: HashMap::new(),
            later_parts: HashMap::new(),
        }
    }

    pub fn add_directory(&mut self, path: &[u8], file: NewFile) -> io::Result<()> {
        self.insert(path, file, NodeKind::Directory).map(drop)
    }

    /// Adds a regular file. Its content is added with [`Self::append`].
    pub fn add_file(&mut self, path: &[u8], file: NewFile) -> io::Result<ContentId> {
        let content = Content {
            first_part: (0, 0),
            spool: 0,
            names: 1,
            digest: OnceLock::new(),
        };
        self.add_content(path, file, content)
    }

    fn add_content(
        &mut self,
        path: &[u8],
        file: NewFile,
        content: Content,
    ) -> io::Result<ContentId> {
        let id = ContentId::try_from(self.contents.len()).map_err(io::Error::other)?;
        self.insert(path, file, NodeKind::File(id))?;
        self.contents.push(content);
        Ok(id)
    }

    /// Adds a file with the content that it has in an earlier bundle.
    pub(super) fn reuse(
        &mut self,
        path: &[u8],
        file: NewFile,
        earlier: Option<&Self>,
    ) -> io::Result<()> {
        let found = earlier.and_then(|earlier| Some((earlier, earlier.file(&real(path).ok()?)?.1)));
        let (earlier, old) =
            found.ok_or_else(|| invalid(path, "was not sent in an earlier build"))?;
        let content = earlier.contents[old as usize].clone();
        let spool = &earlier.spools[content.spool as usize];
        let known = self.spools.iter().position(|own| Arc::ptr_eq(own, spool));
        let index = known.unwrap_or_else(|| {
            self.spools.push(spool.clone());
            self.spools.len() - 1
        });
        let content = Content {
            spool: u32::try_from(index).map_err(io::Error::other)?,
            names: 1,
            ..content
        };
        let id = self.add_content(path, file, content)?;
        if let Some(parts) = earlier.later_parts.get(&old) {
            self.later_parts.insert(id, parts.clone());
        }
        Ok(())
    }

    pub fn add_link(&mut self, path: &[u8], file: NewFile, target: &[u8]) -> io::Result<()> {
        if target.len() > PATH_MAX {
            return Err(invalid(
                &real(path)?,
                "is a link to a path that is too long",
            ));
        }
        self.described += target.len();
        let id = self.insert(path, file, NodeKind::Link)?;
        self.targets.insert(id, target.to_vec());
        Ok(())
    }

    /// Adds a hard link to the file `first`.
    pub fn add_name(&mut self, path: &[u8], first: &[u8]) -> io::Result<()> {
        let Some((id, content)) = self.file(&real(first)?) else {
            return Err(invalid(path, "is a link to a file that was not sent"));
        };
        let node = self.nodes[id as usize];
        let file = NewFile {
            mode: node.mode,
            uid: node.uid,
            gid: node.gid,
            modified: node.modified,
            attributes: self.attributes.get(&id).cloned().unwrap_or_default(),
        };
        self.insert(path, file, NodeKind::File(content))?;
        self.contents[content as usize].names += 1;
        Ok(())
    }

    /// Records the SHA-256 of a complete content, so that no build step reads it for that.
    pub fn set_digest(&mut self, content: ContentId, digest: [u8; 32]) {
        self.contents[content as usize].digest = digest.into();
    }

    pub fn append(&mut self, content: ContentId, data: &[u8]) -> io::Result<()> {
        self.spools[0].write_all_at(data, self.end)?;
        let part = (self.end, data.len() as u64);
        self.end += part.1;
        let later = self
            .later_parts
            .get_mut(&content)
            .and_then(|parts| parts.last_mut());
        match later.unwrap_or(&mut self.contents[content as usize].first_part) {
            empty @ (_, 0) => *empty = part,
            (start, length) if *start + *length == part.0 => *length += part.1,
            _ => self.later_parts.entry(content).or_default().push(part),
        }
        Ok(())
    }

    /// Adds all entries of a tar archive, which may be compressed.
    pub fn add_archive(&mut self, archive: impl Read) -> io::Result<()> {
        let mut tar = TarReader::new(plain(archive)?);
        let mut buffer = vec![0; CHUNK_SIZE];
        while let Some(member) = tar.next().map_err(io::Error::other)? {
            self.add_member(&member, &mut tar, &mut buffer)?;
        }
        tar.drain().map_err(io::Error::other)
    }

    fn add_member(
        &mut self,
        member: &Member,
        tar: &mut TarReader<impl Read>,
        buffer: &mut [u8],
    ) -> io::Result<()> {
        let attributes = member.xattrs.iter().filter_map(|(name, value)| {
            let name = String::from_utf8(name.clone()).ok()?;
            Some((format!("SCHILY.xattr.{name}"), value.clone()))
        });
        let file = NewFile {
            mode: member.mode,
            uid: member.uid,
            gid: member.gid,
            modified: member.mtime.0,
            attributes: attributes.collect(),
        };
        let path = &member.path;
        let node = |this: &mut Self, kind| {
            let id = this.insert(path, file.clone(), NodeKind::Other(kind))?;
            this.devices.insert(id, member.device);
            Ok(())
        };
        match member.kind {
            Kind::Directory => self.add_directory(path, file),
            Kind::Symlink => self.add_link(path, file, &member.link),
            Kind::HardLink => self.add_name(path, &member.link),
            Kind::Char => node(self, FileType::CharacterDevice),
            Kind::Block => node(self, FileType::BlockDevice),
            Kind::Fifo => node(self, FileType::Fifo),
            Kind::File if member.extents.is_some() => Err(invalid(
                path,
                "is a sparse file: create the archive without --sparse",
            )),
            Kind::File => {
                let content = self.add_file(path, file)?;
                let mut data = tar.by_ref().take(member.size);
                loop {
                    match data.read(buffer)? {
                        0 if data.limit() > 0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                        0 => return Ok(()),
                        count => self.append(content, &buffer[..count])?,
                    }
                }
            }
        }
    }

    /// Adds or replaces an entry, and creates the directories around it that were not sent.
    fn insert(&mut self, path: &[u8], file: NewFile, what: NodeKind) -> io::Result<PathId> {
        let real = real(path)?;
        let attributes = file.attributes.iter();
        let attributes = attributes.map(|pair| size_of_val(pair) + pair.0.len() + pair.1.len());
        self.described += real.len() + attributes.sum::<usize>();
        if self.nodes.len().max(self.contents.len()) >= NODES_MAX || self.described > DESCRIBED_MAX
        {
            return Err(invalid(
                &real,
                "exceeds the limit on the number and size of entries",
            ));
        }
        let mut id = ROOT;
        for name in components(&real) {
            match self.nodes[id as usize].what {
                NodeKind::Directory => {}
                NodeKind::Removed => {
                    self.nodes[id as usize] = Node::new(&implied(), NodeKind::Directory);
                }
                _ => return Err(invalid(path, "has a parent that is not a directory")),
            }
            id = self.paths.child(id, name).unwrap_or_else(|| {
                self.nodes.push(Node::new(&file, NodeKind::Removed));
                self.paths.add(id, name)
            });
        }
        if what != NodeKind::Directory && (id == ROOT || self.children(id).next().is_some()) {
            return Err(invalid(&real, "is already a directory"));
        }
        self.nodes[id as usize] = Node::new(&file, what);
        if file.attributes.is_empty() {
            self.attributes.remove(&id);
        } else {
            self.attributes.insert(id, file.attributes);
        }
        Ok(id)
    }

    /// Removes a file or an empty directory.
    pub fn remove(&mut self, path: &[u8]) {
        if let Some(id) = self.find(path) {
            self.nodes[id as usize].what = NodeKind::Removed;
        }
    }

    fn exists(&self, id: PathId) -> bool {
        self.nodes[id as usize].what != NodeKind::Removed
    }

    fn children(&self, id: PathId) -> impl Iterator<Item = PathId> {
        self.paths.children(id).filter(|child| self.exists(*child))
    }

    fn find(&self, real: &[u8]) -> Option<PathId> {
        let id = components(real).try_fold(ROOT, |id, name| self.paths.child(id, name))?;
        self.exists(id).then_some(id)
    }

    /// Finds a regular file.
    fn file(&self, real: &[u8]) -> Option<(PathId, ContentId)> {
        let id = self.find(real)?;
        match self.nodes[id as usize].what {
            NodeKind::File(content) => Some((id, content)),
            _ => None,
        }
    }

    fn parts(&self, content: ContentId) -> impl Iterator<Item = Part> {
        let later = self.later_parts.get(&content).into_iter().flatten();
        std::iter::once(self.contents[content as usize].first_part).chain(later.copied())
    }

    pub(super) fn status(&self, real: &[u8]) -> Option<FileStatus> {
        let id = self.find(real)?;
        let node = self.nodes[id as usize];
        let (kind, content, device) = match node.what {
            NodeKind::Directory => (FileType::Directory, None, (0, 0)),
            NodeKind::File(content) => (FileType::RegularFile, Some(content), (0, 0)),
            NodeKind::Link => (FileType::Symlink, None, (0, 0)),
            NodeKind::Other(kind) => (kind, None, *self.devices.get(&id)?),
            NodeKind::Removed => return None,
        };
        Some(FileStatus {
            kind,
            mode: node.mode,
            uid: node.uid,
            gid: node.gid,
            size: content.map_or(0, |content| self.parts(content).map(|part| part.1).sum()),
            modified: node.modified,
            device,
            inode: (0, content.map_or(0, u64::from)),
            names: content.map_or(1, |content| self.contents[content as usize].names.into()),
        })
    }

    pub(super) fn names(&self, real: &[u8]) -> Vec<Vec<u8>> {
        let children = self.find(real).into_iter().flat_map(|id| self.children(id));
        let mut names: Vec<_> = children.map(|id| self.paths.name(id).to_vec()).collect();
        names.sort_unstable();
        names
    }

    pub(super) fn link(&self, real: &[u8]) -> Option<&[u8]> {
        let id = self.find(real)?;
        let is_link = self.nodes[id as usize].what == NodeKind::Link;
        self.targets.get(&id).filter(|_| is_link).map(Vec::as_slice)
    }

    pub(super) fn digest(&self, real: &[u8]) -> Option<&OnceLock<[u8; 32]>> {
        Some(&self.contents[self.file(real)?.1 as usize].digest)
    }

    pub(super) fn open(&self, real: &[u8]) -> io::Result<Reader> {
        let Some((id, content)) = self.file(real) else {
            let kind = self.find(real).map(|_| io::ErrorKind::InvalidInput);
            return Err(kind.unwrap_or(io::ErrorKind::NotFound).into());
        };
        Ok(Reader {
            spool: self.spools[self.contents[content as usize].spool as usize].clone(),
            parts: self.parts(content).collect(),
            attributes: self.attributes.get(&id).cloned().unwrap_or_default(),
        })
    }
}

/// The content of one file.
pub(super) struct Reader {
    spool: Arc<File>,
    parts: Vec<(u64, u64)>,
    pub(super) attributes: Vec<(String, Vec<u8>)>,
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some((at, left)) = self.parts.first_mut() {
            if *left == 0 {
                self.parts.remove(0);
                continue;
            }
            let most = usize::try_from(*left).map_or(buffer.len(), |left| left.min(buffer.len()));
            let count = self.spool.read_at(&mut buffer[..most], *at)?;
            if count == 0 && most > 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            *at += count as u64;
            *left -= count as u64;
            return Ok(count);
        }
        Ok(0)
    }
}

/// Normalizes a path lexically, relative to the root.
fn real(path: &[u8]) -> io::Result<Cow<'_, [u8]>> {
    if path.len() > PATH_MAX {
        return Err(invalid(
            &path[..64],
            "is the start of a path that is longer than 4095 bytes",
        ));
    }
    let names = path.split(|byte| *byte == b'/');
    if path.contains(&0) || names.clone().any(|name| name == b"..") {
        return Err(invalid(path, "leads out of the directory"));
    }
    let is_name = |name: &&[u8]| !matches!(*name, b"" | b".");
    if names.clone().all(|name| is_name(&name)) {
        return Ok(path.into());
    }
    Ok(names.filter(is_name).collect::<Vec<_>>().join(&b'/').into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::Tree;

    fn bundle() -> Bundle {
        Bundle::new(tempfile::tempfile().unwrap())
    }

    fn read(bundle: &Bundle, path: &[u8]) -> Vec<u8> {
        let mut all = Vec::new();
        bundle.open(path).unwrap().read_to_end(&mut all).unwrap();
        all
    }

    #[test]
    fn contents_may_come_in_pieces_between_each_other() {
        let mut bundle = bundle();
        let a = bundle.add_file(b"./d/a", NewFile::default()).unwrap();
        let b = bundle.add_file(b"b", NewFile::default()).unwrap();
        for (content, data) in [(a, "1"), (a, "2"), (b, "x"), (a, "3")] {
            bundle.append(content, data.as_bytes()).unwrap();
        }
        bundle.add_name(b"c", b"d/a").unwrap();
        assert_eq!(
            (read(&bundle, b"c"), read(&bundle, b"b")),
            (b"123".to_vec(), b"x".to_vec())
        );
        let status = bundle.status(b"d/a").unwrap();
        assert_eq!((status.size, status.names), (3, 2));
        assert_eq!(bundle.names(b""), [&b"b"[..], b"c", b"d"]);
        bundle.remove(b"b");
        assert!(bundle.status(b"b").is_none());
    }

    #[test]
    fn what_was_sent_before_is_there_when_the_rest_of_it_has_gone() {
        let mut first = bundle();
        for (path, data) in [("d/same", "1"), ("other", "2")] {
            let content = first.add_file(path.as_bytes(), NewFile::default());
            first.append(content.unwrap(), data.as_bytes()).unwrap();
        }
        let first = Tree::bundle(first);
        let digest = [7; 32];
        first.digest_cache(b"d/same").unwrap().set(digest).unwrap();
        let mut second = bundle();
        let other = second.add_file(b"other", NewFile::default()).unwrap();
        second.append(other, b"3").unwrap();
        second.keep(b"d/same", NewFile::default(), &first).unwrap();
        assert!(second.keep(b"d", NewFile::default(), &first).is_err());
        assert!(second.keep(b"new", NewFile::default(), &first).is_err());
        drop(first);
        assert_eq!(
            (read(&second, b"d/same"), read(&second, b"other")),
            (b"1".to_vec(), b"3".to_vec())
        );
        assert_eq!(second.digest(b"d/same").unwrap().get(), Some(&digest));
    }

    #[test]
    fn no_name_leads_elsewhere() {
        let mut bundle = bundle();
        let file = NewFile::default;
        assert!(bundle.add_file(b"../a", file()).is_err());
        assert!(bundle.add_file(b"a/../b", file()).is_err());
        bundle.add_file(b"/etc/a", file()).unwrap();
        assert!(bundle.status(b"etc/a").is_some());
        bundle.add_link(b"out", file(), b"/").unwrap();
        assert!(bundle.add_file(b"out/a", file()).is_err());
        assert!(bundle.add_name(b"x", b"out").is_err());
        assert!(bundle.add_file(b"etc", file()).is_err());
        assert!(bundle.add_directory(b"/", file()).is_ok());
    }
}
