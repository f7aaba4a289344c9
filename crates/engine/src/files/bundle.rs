//! Files that a client sent, kept together in one file of the node: thousands of them cost no more than their bytes, and whatever
//! their names are, nothing else is written.

use std::{
    borrow::Cow,
    collections::{BTreeSet, HashMap},
    fs::File,
    io::{self, Read},
    os::unix::fs::FileExt,
    sync::{Arc, OnceLock},
};

use rustix::fs::FileType;
use shoal_image::archive::{Kind, Member, TarReader, plain};

use super::tree::{FileStatus, Tree};

/// More is no source of an image.
const NODES_MAX: usize = 2_000_000;
/// Bytes of all paths, targets of links and attributes, which are kept in memory.
const DESCRIBED_MAX: usize = 256 << 20;
/// As in `PATH_MAX`, less its final zero.
pub(super) const PATH_MAX: usize = 4095;
const PIECE: usize = 128 << 10;
/// Directories that nobody describes.
const IMPLIED_MODE: u32 = 0o755;

/// What is said of a file when it is added.
#[derive(Debug, Clone, Default)]
pub struct NewFile {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Seconds since the epoch.
    pub modified: i64,
    pub attributes: Vec<(String, Vec<u8>)>,
}

/// Names the content of a file while it comes.
pub type ContentId = usize;

pub struct Bundle {
    spool: Arc<File>,
    end: u64,
    /// See [`DESCRIBED_MAX`].
    described: usize,
    nodes: HashMap<Vec<u8>, Node, foldhash::fast::RandomState>,
    contents: Vec<Content>,
}

struct Node {
    file: NewFile,
    what: What,
}

enum What {
    Directory(BTreeSet<Vec<u8>>),
    File(ContentId),
    Link(Vec<u8>),
    /// A device or a pipe.
    Other(FileType, (u32, u32)),
}

/// The digest of a file's content, once it has been computed; shared by all bundles that have the file.
pub(super) type Remembered = Arc<OnceLock<[u8; 32]>>;

#[derive(Clone)]
struct Content {
    spool: Arc<File>,
    digest: Remembered,
    /// Where its parts are in the spool, and how long each is.
    parts: Vec<(u64, u64)>,
    names: u64,
}

fn invalid(path: &[u8], problem: &str) -> io::Error {
    let path = String::from_utf8_lossy(path);
    io::Error::new(io::ErrorKind::InvalidData, format!("{path:?} {problem}"))
}

impl Bundle {
    /// `spool` is empty, and nobody else's.
    pub fn new(spool: File) -> Self {
        let root = Node {
            file: NewFile {
                mode: IMPLIED_MODE,
                ..NewFile::default()
            },
            what: What::Directory(BTreeSet::new()),
        };
        Self {
            spool: Arc::new(spool),
            end: 0,
            described: 0,
            nodes: [(Vec::new(), root)].into_iter().collect(),
            contents: Vec::new(),
        }
    }

    pub fn add_directory(&mut self, path: &[u8], file: NewFile) -> io::Result<()> {
        let real = self.place(path)?;
        self.count(&real, &file, 0)?;
        let known = self.nodes.get_mut(&real);
        if let Some(Node {
            file: known,
            what: What::Directory(_),
        }) = known
        {
            *known = file;
            return Ok(());
        }
        self.insert(real, file, What::Directory(BTreeSet::new()))
    }

    /// Its bytes come by [`Self::append`].
    pub fn add_file(&mut self, path: &[u8], file: NewFile) -> io::Result<ContentId> {
        let real = self.place(path)?;
        let content = self.contents.len();
        self.contents.push(Content {
            spool: self.spool.clone(),
            digest: Remembered::default(),
            parts: Vec::new(),
            names: 1,
        });
        self.insert(real, file, What::File(content))?;
        Ok(content)
    }

    /// Adds a file with the content that it has in an earlier bundle.
    pub fn keep(&mut self, path: &[u8], file: NewFile, earlier: &Tree) -> io::Result<()> {
        let known = earlier.bundled().and_then(|earlier| {
            match earlier.nodes.get(&*real(path).ok()?)?.what {
                What::File(content) => Some(earlier.contents[content].clone()),
                _ => None,
            }
        });
        let known = known.ok_or_else(|| invalid(path, "was not sent before"))?;
        let real = self.place(path)?;
        let content = self.contents.len();
        self.contents.push(Content { names: 1, ..known });
        self.insert(real, file, What::File(content))
    }

    pub fn add_link(&mut self, path: &[u8], file: NewFile, target: &[u8]) -> io::Result<()> {
        let real = self.place(path)?;
        self.insert(real, file, What::Link(target.to_vec()))
    }

    /// Gives a file another name.
    pub fn add_name(&mut self, path: &[u8], first: &[u8]) -> io::Result<()> {
        let found = self.nodes.get(&*real(first)?);
        let Some(Node {
            file,
            what: What::File(content),
        }) = found
        else {
            return Err(invalid(path, "is a link to a file that was not sent"));
        };
        let (file, content) = (file.clone(), *content);
        let real = self.place(path)?;
        self.contents[content].names += 1;
        self.insert(real, file, What::File(content))
    }

    pub fn append(&mut self, content: ContentId, data: &[u8]) -> io::Result<()> {
        self.spool.write_all_at(data, self.end)?;
        let (at, length) = (self.end, data.len() as u64);
        self.end += length;
        let parts = &mut self.contents[content].parts;
        match parts.last_mut() {
            Some((start, known)) if *start + *known == at => *known += length,
            Some(_) => parts.push((at, length)),
            // Most files have no second part, for which a push would leave room.
            None => *parts = vec![(at, length)],
        }
        Ok(())
    }

    /// Adds all that is in an archive, packed or plain.
    pub fn add_archive(&mut self, archive: impl Read) -> io::Result<()> {
        let mut tar = TarReader::new(plain(archive)?);
        let mut buffer = vec![0; PIECE];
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
            let real = this.place(path)?;
            this.insert(real, file.clone(), What::Other(kind, member.device))
        };
        match member.kind {
            Kind::Directory => self.add_directory(path, file),
            Kind::Symlink => self.add_link(path, file, &member.link),
            Kind::HardLink => self.add_name(path, &member.link),
            Kind::Char => node(self, FileType::CharacterDevice),
            Kind::Block => node(self, FileType::BlockDevice),
            Kind::Fifo => node(self, FileType::Fifo),
            Kind::File if member.extents.is_some() => {
                Err(invalid(path, "is stored with holes: pack without --sparse"))
            }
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

    /// The path by names alone; the directories around it are made if they were not sent.
    fn place(&mut self, path: &[u8]) -> io::Result<Vec<u8>> {
        let real = real(path)?.into_owned();
        let (mut above, mut missing) = (split(&real).0, Vec::new());
        loop {
            match self.nodes.get(above).map(|node| &node.what) {
                Some(What::Directory(_)) => break,
                Some(_) => return Err(invalid(path, "is in something that is no directory")),
                None => missing.push(above),
            }
            above = split(above).0;
        }
        for directory in missing.into_iter().rev() {
            let file = NewFile {
                mode: IMPLIED_MODE,
                ..NewFile::default()
            };
            self.insert(directory.to_vec(), file, What::Directory(BTreeSet::new()))?;
        }
        Ok(real)
    }

    /// Counts what a file costs in memory.
    fn count(&mut self, real: &[u8], file: &NewFile, more: usize) -> io::Result<()> {
        let attributes = file.attributes.iter();
        let attributes = attributes.map(|pair| size_of_val(pair) + pair.0.len() + pair.1.len());
        self.described += real.len() + more + attributes.sum::<usize>();
        if self.nodes.len().max(self.contents.len()) >= NODES_MAX || self.described > DESCRIBED_MAX
        {
            return Err(invalid(real, "is one file too many"));
        }
        Ok(())
    }

    fn insert(&mut self, real: Vec<u8>, file: NewFile, what: What) -> io::Result<()> {
        let target = match &what {
            What::Link(target) if target.len() > PATH_MAX => {
                return Err(invalid(&real, "is a link to a path that is too long"));
            }
            What::Link(target) => target.len(),
            _ => 0,
        };
        self.count(&real, &file, target)?;
        let is_full =
            |node: &Node| matches!(&node.what, What::Directory(names) if !names.is_empty());
        if real.is_empty() || self.nodes.get(&real).is_some_and(is_full) {
            return Err(invalid(&real, "is a directory already"));
        }
        let (above, name) = split(&real);
        if let Some(Node {
            what: What::Directory(names),
            ..
        }) = self.nodes.get_mut(above)
        {
            names.insert(name.to_vec());
        }
        self.nodes.insert(real, Node { file, what });
        Ok(())
    }

    /// Takes a file away.
    pub fn remove(&mut self, path: &[u8]) {
        let (above, name) = split(path);
        if let Some(Node {
            what: What::Directory(names),
            ..
        }) = self.nodes.get_mut(above)
        {
            names.remove(name);
        }
        self.nodes.remove(path);
    }

    pub(super) fn status(&self, real: &[u8]) -> Option<FileStatus> {
        let Node { file, what } = self.nodes.get(real)?;
        let (kind, content, device) = match what {
            What::Directory(_) => (FileType::Directory, None, (0, 0)),
            What::File(content) => (FileType::RegularFile, Some(*content), (0, 0)),
            What::Link(_) => (FileType::Symlink, None, (0, 0)),
            What::Other(kind, device) => (*kind, None, *device),
        };
        let known = content.map(|content| &self.contents[content]);
        Some(FileStatus {
            kind,
            mode: file.mode,
            uid: file.uid,
            gid: file.gid,
            size: known.map_or(0, |known| {
                known.parts.iter().map(|(_, length)| length).sum()
            }),
            modified: file.modified,
            device,
            inode: (0, content.map_or(0, |content| content as u64)),
            names: known.map_or(1, |known| known.names),
        })
    }

    pub(super) fn names(&self, real: &[u8]) -> Vec<Vec<u8>> {
        match self.nodes.get(real).map(|node| &node.what) {
            Some(What::Directory(names)) => names.iter().cloned().collect(),
            _ => Vec::new(),
        }
    }

    pub(super) fn link(&self, real: &[u8]) -> Option<&[u8]> {
        match &self.nodes.get(real)?.what {
            What::Link(target) => Some(target),
            _ => None,
        }
    }

    pub(super) fn open(&self, real: &[u8]) -> io::Result<Reader> {
        match self.nodes.get(real) {
            Some(Node {
                file,
                what: What::File(content),
            }) => {
                let content = &self.contents[*content];
                Ok(Reader {
                    spool: content.spool.clone(),
                    parts: content.parts.clone(),
                    attributes: file.attributes.clone(),
                    digest: content.digest.clone(),
                })
            }
            Some(_) => Err(io::ErrorKind::InvalidInput.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

/// The content of one file.
pub(super) struct Reader {
    spool: Arc<File>,
    parts: Vec<(u64, u64)>,
    pub(super) attributes: Vec<(String, Vec<u8>)>,
    pub(super) digest: Remembered,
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

/// A path below the root, by its names alone.
fn real(path: &[u8]) -> io::Result<Cow<'_, [u8]>> {
    if path.len() > PATH_MAX {
        return Err(invalid(
            &path[..64],
            "begins a path of more than 4095 bytes",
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

fn split(real: &[u8]) -> (&[u8], &[u8]) {
    match real.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&real[..slash], &real[slash + 1..]),
        None => (b"", real),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let mut second = bundle();
        let other = second.add_file(b"other", NewFile::default()).unwrap();
        second.append(other, b"3").unwrap();
        second.keep(b"d/same", NewFile::default(), &first).unwrap();
        assert!(second.keep(b"d", NewFile::default(), &first).is_err());
        assert!(second.keep(b"new", NewFile::default(), &first).is_err());
        let digest = [7; 32];
        let _ = first
            .open(b"d/same")
            .unwrap()
            .remembered()
            .unwrap()
            .set(digest);
        drop(first);
        assert_eq!(
            (read(&second, b"d/same"), read(&second, b"other")),
            (b"1".to_vec(), b"3".to_vec())
        );
        let kept = second.open(b"d/same").unwrap();
        assert_eq!(kept.digest.get(), Some(&digest));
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
