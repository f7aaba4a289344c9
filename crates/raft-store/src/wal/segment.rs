//! Segment files: their names, headers, creation and deletion.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use crate::{
    disk::DiskError,
    key::{DataKey, random},
    seal::{SALT_BYTES, Sealer},
};

/// The size of the file header: magic, format, sequence number, data key ID, the salt of the segment's key, CRC-32 and
/// padding.
pub(super) const FILE_HEADER_BYTES: usize = 80;
const KEY_AT: usize = 24;
const SALT_AT: usize = 40;
const CRC_AT: usize = SALT_AT + SALT_BYTES;
const MAGIC: &[u8; 8] = b"SHOALWAL";
/// Format 1 was not encrypted.
const FORMAT: u32 = 2;
/// The offset of the checksum in format 1.
const FIRST_CRC_AT: usize = 24;
const SUFFIX: &str = ".wal";

/// One file of the log. Files are numbered without gaps, and a number is never used twice.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) sequence: u64,
    pub(super) path: PathBuf,
    pub(super) file: File,
    /// `None` if the header is damaged.
    pub(super) sealer: Option<Sealer>,
}

impl Segment {
    pub(super) fn open(
        dir: &Path,
        sequence: u64,
        sealer: Option<Sealer>,
    ) -> Result<Self, DiskError> {
        let path = path_of(dir, sequence);
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(&path)
            .map_err(DiskError::io("open", &path))?;
        Ok(Self {
            sequence,
            path,
            file,
            sealer,
        })
    }

    pub(super) fn sealer(&self) -> &Sealer {
        let sealer = self.sealer.as_ref();
        sealer.expect("records of a segment are read and written only when its header is whole")
    }

    pub(super) fn read_all(&self) -> Result<Vec<u8>, DiskError> {
        let error = DiskError::io("read", &self.path);
        let length = match self.file.metadata() {
            Ok(metadata) => metadata.len(),
            Err(source) => return Err(error(source)),
        };
        let mut bytes = vec![0; usize::try_from(length).unwrap_or(usize::MAX)];
        self.file.read_exact_at(&mut bytes, 0).map_err(error)?;
        Ok(bytes)
    }
}

pub(super) fn path_of(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("{sequence:016x}{SUFFIX}"))
}

/// The contents of a log directory.
#[derive(Debug, Default)]
pub(super) struct Listed {
    /// The segments' sequence numbers, in order.
    pub(super) sequences: Vec<u64>,
    /// Temporary files left by interrupted operations.
    pub(super) unfinished: Vec<PathBuf>,
}

pub(super) fn list(dir: &Path) -> Result<Listed, DiskError> {
    let mut listed = Listed::default();
    for entry in fs::read_dir(dir).map_err(DiskError::io("read", dir))? {
        let path = entry.map_err(DiskError::io("read", dir))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.ends_with(".tmp") {
            listed.unfinished.push(path);
            continue;
        }
        let digits = name.strip_suffix(SUFFIX).filter(|d| d.len() == 16);
        match digits.and_then(|d| u64::from_str_radix(d, 16).ok()) {
            Some(sequence) => listed.sequences.push(sequence),
            None => return Err(DiskError::Foreign { path }),
        }
    }
    listed.sequences.sort_unstable();
    Ok(listed)
}

/// Returns the header of a new segment and the cipher for its records.
pub(super) fn new_header(sequence: u64, key: &DataKey) -> ([u8; FILE_HEADER_BYTES], Sealer) {
    let salt = random();
    let mut header = [0; FILE_HEADER_BYTES];
    header[..8].copy_from_slice(MAGIC);
    header[8..12].copy_from_slice(&FORMAT.to_le_bytes());
    header[16..KEY_AT].copy_from_slice(&sequence.to_le_bytes());
    header[KEY_AT..SALT_AT].copy_from_slice(&key.id());
    header[SALT_AT..CRC_AT].copy_from_slice(&salt);
    let crc = crc32fast::hash(&header[..CRC_AT]);
    header[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_le_bytes());
    (header, Sealer::of_segment(key, &salt))
}

/// Validates the header of the segment with this number, and returns the cipher for its records.
pub(super) fn check_header(
    bytes: &[u8],
    sequence: u64,
    key: &DataKey,
) -> Result<Sealer, HeaderError> {
    let Some(header) = bytes.first_chunk::<FILE_HEADER_BYTES>() else {
        return Err(HeaderError::Damaged);
    };
    let number = |at: usize| u32::from_le_bytes([0, 1, 2, 3].map(|i| header[at + i]));
    let is_whole = |crc_at: usize| number(crc_at) == crc32fast::hash(&header[..crc_at]);
    if &header[..8] != MAGIC {
        return Err(HeaderError::Damaged);
    }
    if !is_whole(CRC_AT) {
        let is_first = number(8) == 1 && is_whole(FIRST_CRC_AT);
        return Err(if is_first {
            HeaderError::Format { found: 1 }
        } else {
            HeaderError::Damaged
        });
    }
    if number(8) != FORMAT {
        return Err(HeaderError::Format { found: number(8) });
    }
    let padding = [&header[12..16], &header[CRC_AT + 4..]].concat();
    if header[16..KEY_AT] != sequence.to_le_bytes() || padding.iter().any(|b| *b != 0) {
        return Err(HeaderError::Damaged);
    }
    if header[KEY_AT..SALT_AT] != key.id() {
        return Err(HeaderError::OtherKey);
    }
    let salt = header[SALT_AT..].first_chunk();
    let salt = salt.expect("the header goes on behind the salt");
    Ok(Sealer::of_segment(key, salt))
}

/// Reads a segment's header. The result is shorter if the file is truncated.
pub(super) fn read_header(path: &Path) -> io::Result<Vec<u8>> {
    let mut header = Vec::new();
    let file = File::open(path)?;
    file.take(FILE_HEADER_BYTES as u64)
        .read_to_end(&mut header)?;
    Ok(header)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HeaderError {
    Damaged,
    Format {
        found: u32,
    },
    /// The header is intact, but its data key is not available.
    OtherKey,
}

/// Creates a file of `bytes` zeros and flushes it. Overwriting the zeros changes no metadata, so a flush needs one write
/// instead of two. (`fallocate` marks blocks as unwritten, and the first write to each costs a journal commit.)
pub(super) fn zeroed(path: &Path, bytes: u64) -> io::Result<File> {
    const CHUNK: usize = 1 << 20;
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)?;
    let zeros = vec![0; CHUNK.min(usize::try_from(bytes).unwrap_or(CHUNK))];
    let mut at = 0;
    while at < bytes {
        let length = (bytes - at).min(zeros.len() as u64);
        let part = usize::try_from(length).expect("no more than a chunk");
        file.write_all_at(&zeros[..part], at)?;
        at += length;
    }
    file.sync_all()?;
    Ok(file)
}
