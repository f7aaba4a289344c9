//! Patch layers: only the files that differ from a base layer are unpacked.
//!
//! When one file of thousands changes, a build's `COPY` produces a new archive, and unpacking all
//! of it takes most of the build time. If the archive has every path of an earlier one, overlaying
//! the changed and new files on the earlier directory gives the same result. The layer's digest and
//! blob remain those of the whole archive, so push and save are unaffected.
//!
//! A base is always a complete layer, and is kept as long as a patch needs it. Hard links to the
//! base would be simpler, but programs would see the link count: gzip, for example, rejects such
//! files.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    fs::File,
    hash::{BuildHasher as _, RandomState},
    io::{self, BufReader, Read, Seek as _, SeekFrom},
};

use crate::{
    catalog::LayerRecord,
    digest::{Digest, Hasher},
    layers::PendingLayer,
    store::Inner,
    unpack::{Compression, Kind, Member, TarError, TarReader},
};

/// A smaller archive unpacks quickly, and is not worth a second directory in each mount.
const ARCHIVE_MIN: u64 = 256 << 10;
/// A patch is at most 1/`PART` of its archive. Otherwise the layer is fully unpacked and becomes
/// the next base.
const PART: u64 = 4;
const BLOCK: u64 = 512;
const BUFFER: usize = 64 << 10;

/// Where a member begins and ends in its archive, with its headers and padding.
type Span = (u64, u64);

struct Difference {
    /// The members that differ, and their parent directories.
    spans: BTreeSet<Span>,
    diff_id: Digest,
    /// Total size of the files in the new archive, in bytes.
    size: u64,
}

/// Unpacks an uncompressed archive as a patch of `base`, which the caller has pinned. Returns
/// `None` if it must be fully unpacked. Blocks.
pub(crate) fn unpack(
    inner: &Inner,
    mut archive: File,
    base: &LayerRecord,
) -> io::Result<Option<PendingLayer>> {
    let length = archive.metadata()?.len();
    if length < ARCHIVE_MIN || length > inner.limits.bytes {
        return Ok(None);
    }
    let mut blob = inner.blobs.open_blob(&base.blob.digest)?;
    let old = Compression::sniff(&mut blob)?.reader(BufReader::new(blob))?;
    let compared = compare(
        BufReader::with_capacity(BUFFER, old),
        BufReader::with_capacity(BUFFER, &archive),
        length / PART,
    );
    let Some(difference) = compared.map_err(io::Error::other)? else {
        return Ok(None);
    };
    let path = inner.blobs.temporary_path("patch");
    let mut patch = File::create_new(path.path())?;
    for (start, end) in difference.spans {
        archive.seek(SeekFrom::Start(start))?;
        io::copy(&mut (&archive).take(end - start), &mut patch)?;
    }
    patch.rewind()?;
    let pending = inner.unpack_layer(difference.diff_id.as_str(), patch, None, &|_| {});
    let mut pending = pending.map_err(io::Error::other)?;
    pending.unpacked.diff_id = difference.diff_id;
    pending.unpacked.size = difference.size;
    pending.base = Some(base.diff_id.clone());
    Ok(Some(pending))
}

/// Returns `None` unless `new` has all paths of `old` in the same order and with the same types,
/// and at most `most` bytes differ or are hidden.
fn compare(old: impl Read, new: impl Read, most: u64) -> Result<Option<Difference>, TarError> {
    let mut old = TarReader::new(old);
    let mut new = TarReader::new(HashingReader {
        inner: new,
        hasher: Hasher::default(),
        position: 0,
    });
    let mut buffers = [vec![0; BUFFER], vec![0; BUFFER]];
    let mut paths = Paths::default();
    let mut spans = BTreeSet::new();
    let (mut end, mut size, mut bytes) = (0, 0, 0);
    let mut expected = old.next()?;
    while let Some(member) = new.next()? {
        if !is_simple(&member) {
            return Ok(None);
        }
        let data_end = new.get_ref().position + member.size;
        let span = (end, data_end.next_multiple_of(BLOCK));
        end = span.1;
        size += member.size;
        if !paths.add(&member, span) {
            return Ok(None);
        }
        let mut hidden = 0;
        if let Some(before) = expected.take_if(|before| before.path == member.path) {
            if before.kind != member.kind || !is_simple(&before) {
                return Ok(None);
            }
            let is_same = before == member && same_data(&mut old, &mut new, &mut buffers)?;
            expected = old.next()?;
            if is_same {
                continue;
            }
            hidden = before.size;
        }
        bytes += hidden.max(span.1 - span.0);
        if bytes > most {
            return Ok(None);
        }
        spans.extend(paths.above(&member.path).chain([span]));
    }
    new.drain()?;
    // A whiteout for a removed path would also hide it in the layers below the base.
    Ok(expected.is_none().then(|| Difference {
        spans,
        diff_id: new.into_inner().hasher.finish(),
        size,
    }))
}

/// Whether a member is independent of the others: it is not a hard link or whiteout, and has no
/// default ACL.
fn is_simple(member: &Member) -> bool {
    let is_name = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && !name.starts_with(b".wh.");
    let mut names = without_slash(&member.path).split(|byte| *byte == b'/');
    names.all(is_name)
        && match member.kind {
            Kind::File | Kind::Symlink => member.extents.is_none(),
            Kind::Directory => member.xattrs.is_empty(),
            _ => false,
        }
}

fn without_slash(path: &[u8]) -> &[u8] {
    path.strip_suffix(b"/").unwrap_or(path)
}

/// Compares the data of two members of equal size.
fn same_data(
    old: &mut impl Read,
    new: &mut impl Read,
    [ours, theirs]: &mut [Vec<u8>; 2],
) -> io::Result<bool> {
    loop {
        let count = new.read(ours)?;
        old.read_exact(&mut theirs[..count])?;
        if count == 0 || ours[..count] != theirs[..count] {
            return Ok(count == 0);
        }
    }
}

/// The paths read from an archive so far.
#[derive(Default)]
struct Paths {
    directories: HashMap<Vec<u8>, Span>,
    /// Hashes are enough, because a collision only causes a full unpack.
    seen: HashSet<u64>,
    hasher: RandomState,
}

impl Paths {
    /// Returns `false` if the path is a duplicate, or its parent directory has not been seen.
    fn add(&mut self, member: &Member, span: Span) -> bool {
        let path = without_slash(&member.path);
        if member.kind == Kind::Directory {
            self.directories.insert(path.to_vec(), span);
        }
        let slash = path.iter().rposition(|byte| *byte == b'/');
        slash.is_none_or(|slash| self.directories.contains_key(&path[..slash]))
            && self.seen.insert(self.hasher.hash_one(path))
    }

    fn above(&self, path: &[u8]) -> impl Iterator<Item = Span> {
        let slashes = (0..path.len()).filter(|at| path[*at] == b'/');
        slashes.filter_map(|slash| self.directories.get(&path[..slash]).copied())
    }
}

/// Hashes and counts the bytes that are read.
struct HashingReader<R> {
    inner: R,
    hasher: Hasher,
    position: u64,
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.hasher.update(&buffer[..count]);
        self.position += count as u64;
        Ok(count)
    }
}
