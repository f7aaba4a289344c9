//! The format of a snapshot file: a header with its key, a head record, one record per object, and a final record with the
//! object count.
//!
//! Each snapshot has its own key, which is stored in the header, wrapped by the member's data key. Another member receives
//! the encrypted records unchanged, together with the key. Nothing is re-encrypted in transit, and no plaintext is ever
//! written to disk.

use std::{
    fs::{File, OpenOptions},
    io::{self, BufReader, Read, Seek, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use shoal_state::{State, StoredObject};
use shoal_transport::codec;
use shoal_types::{Timestamp, Version};

use crate::{
    disk::DiskError,
    key::{DataKey, KEY_ID_BYTES},
    record::{self, FrameError, HEADER_BYTES, Location},
    seal::{FileKey, Nonces, SALT_BYTES, Sealer, WRAPPED_BYTES, WrappedKey},
    stored::SnapshotHead,
};

/// The size of the file header: magic, format, data key ID, wrapping salt, wrapped key, CRC-32 and padding.
pub(super) const FILE_HEADER_BYTES: usize = 120;
const MAGIC: &[u8; 8] = b"SHOALSNP";
/// Format 1 had no header and was not encrypted.
const FORMAT: u32 = 2;
const KEY_AT: usize = 16;
const SALT_AT: usize = KEY_AT + KEY_ID_BYTES;
const WRAPPED_AT: usize = SALT_AT + SALT_BYTES;
const CRC_AT: usize = WRAPPED_AT + WRAPPED_BYTES;

/// Distinguishes snapshot records from log records.
const CONTEXT: u64 = u64::from_le_bytes(*b"snapshot");
/// The size of the write buffer.
const WRITE_BYTES: usize = 1 << 20;
/// No record is larger; a length field that claims more is damage.
const MAX_RECORD_BYTES: usize = codec::MAX_ENCODED_BYTES + 64;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Part<O> {
    Head(SnapshotHead),
    Object(O),
    End {
        objects: u64,
    },
    /// Follows the head. Older snapshots do not have it.
    Clock(Timestamp),
}

pub(super) fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
}

/// Returns the header of a file whose records are encrypted with `key`.
pub(super) fn header(key: &FileKey, data_key: &DataKey) -> [u8; FILE_HEADER_BYTES] {
    let WrappedKey { id, salt, wrapped } = key.wrap(data_key);
    let mut header = [0; FILE_HEADER_BYTES];
    header[..8].copy_from_slice(MAGIC);
    header[8..12].copy_from_slice(&FORMAT.to_le_bytes());
    header[KEY_AT..SALT_AT].copy_from_slice(&id);
    header[SALT_AT..WRAPPED_AT].copy_from_slice(&salt);
    header[WRAPPED_AT..CRC_AT].copy_from_slice(&wrapped);
    let crc = crc32fast::hash(&header[..CRC_AT]);
    header[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_le_bytes());
    header
}

/// Reads the key from the header of the snapshot at `path`.
pub(super) fn key_of(path: &Path, data_key: &DataKey) -> Result<FileKey, DiskError> {
    let damaged = |reason: &str| DiskError::Damaged {
        path: path.to_owned(),
        offset: 0,
        reason: reason.to_owned(),
    };
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_HEADER_BYTES as u64).read_to_end(&mut bytes))
        .map_err(DiskError::io("read", path))?;
    let header = bytes.first_chunk::<FILE_HEADER_BYTES>();
    let header = header.ok_or_else(|| damaged("the file is truncated"))?;
    let number = |at: usize| u32::from_le_bytes([0, 1, 2, 3].map(|i| header[at + i]));
    let padding = [&header[12..KEY_AT], &header[CRC_AT + 4..]].concat();
    if &header[..8] != MAGIC
        || number(CRC_AT) != crc32fast::hash(&header[..CRC_AT])
        || padding.iter().any(|b| *b != 0)
    {
        return Err(damaged("the file header is invalid"));
    }
    if number(8) != FORMAT {
        return Err(DiskError::Format {
            path: path.to_owned(),
            found: number(8),
        });
    }
    let wrapped = WrappedKey {
        id: part(header, KEY_AT),
        salt: part(header, SALT_AT),
        wrapped: part(header, WRAPPED_AT),
    };
    match wrapped.unwrap(data_key) {
        Ok(Some(key)) => Ok(key),
        Ok(None) => Err(DiskError::OtherKey {
            path: path.to_owned(),
        }),
        Err(error) => Err(damaged(&error.to_string())),
    }
}

fn part<const N: usize>(header: &[u8], at: usize) -> [u8; N] {
    let part = header[at..].first_chunk();
    *part.expect("the header has all its parts")
}

/// Writes `state` after the header and flushes it. Objects are encoded one at a time, which bounds the memory use.
pub(super) fn write(
    file: &mut File,
    key: &FileKey,
    head: &SnapshotHead,
    state: &State,
) -> io::Result<()> {
    let mut buffer = Vec::new();
    let mut number = 0;
    let mut offset = 0;
    let mut nonces = Nonces::new();
    let sealer = key.sealer();
    let mut put = |buffer: &mut Vec<u8>, part: &Part<StoredObject>| {
        number += 1;
        let place = Location {
            context: CONTEXT,
            offset,
        };
        let size = record::append(buffer, place, number, part, &sealer, nonces.next())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        offset += size as u64;
        io::Result::Ok(())
    };
    put(&mut buffer, &Part::Head(head.clone()))?;
    put(&mut buffer, &Part::Clock(state.clock()))?;
    let mut objects = 0;
    for object in state.objects() {
        put(&mut buffer, &Part::Object(object))?;
        objects += 1;
        if buffer.len() >= WRITE_BYTES {
            file.write_all(&buffer)?;
            buffer.clear();
        }
    }
    put(&mut buffer, &Part::End { objects })?;
    file.write_all(&buffer)?;
    file.sync_all()
}

/// Reads and verifies a whole snapshot.
pub(super) fn read(path: &Path, key: &FileKey) -> Result<(SnapshotHead, State), DiskError> {
    let mut reader = Reader::open(path, key)?;
    let Part::Head(head) = reader.part()? else {
        return Err(reader.damaged("the header is missing"));
    };
    let version = Version(head.last.map_or(0, |last| last.index));
    let mut error = None;
    let mut objects = 0;
    let mut clock = Timestamp::default();
    let rows = std::iter::from_fn(|| {
        error = loop {
            match reader.part() {
                Ok(Part::Object(object)) => {
                    objects += 1;
                    return Some(object);
                }
                Ok(Part::Clock(at)) => clock = at,
                Ok(Part::End { objects: claimed }) if claimed == objects => return None,
                Ok(Part::End { objects: claimed }) => {
                    break Some(
                        reader.damaged(format!("found {objects} objects, expected {claimed}")),
                    );
                }
                Ok(Part::Head(_)) => break Some(reader.damaged("the head record appears twice")),
                Err(error) => break Some(error),
            }
        };
        None
    });
    let state = State::restore(version, rows);
    match error {
        Some(error) => Err(error),
        None => Ok((head, state.with_clock(clock))),
    }
}

struct Reader {
    path: PathBuf,
    file: BufReader<File>,
    sealer: Sealer,
    /// The read offset, counted from the end of the header.
    offset: u64,
    number: u64,
    frame: Vec<u8>,
}

impl Reader {
    fn open(path: &Path, key: &FileKey) -> Result<Self, DiskError> {
        let mut file = File::open(path).map_err(DiskError::io("open", path))?;
        file.seek(io::SeekFrom::Start(FILE_HEADER_BYTES as u64))
            .map_err(DiskError::io("read", path))?;
        Ok(Self {
            path: path.to_owned(),
            file: BufReader::with_capacity(1 << 18, file),
            sealer: key.sealer(),
            offset: 0,
            number: 0,
            frame: Vec::new(),
        })
    }

    fn part(&mut self) -> Result<Part<StoredObject>, DiskError> {
        let mut header = [0; HEADER_BYTES];
        self.fill(&mut header)?;
        let size = record::claimed_size(&header);
        if size > MAX_RECORD_BYTES {
            return Err(self.damaged(FrameError::Checksum));
        }
        let mut frame = std::mem::take(&mut self.frame);
        frame.clear();
        frame.extend(header);
        frame.resize(size.max(HEADER_BYTES), 0);
        self.fill(&mut frame[HEADER_BYTES..])?;
        let value = match record::parse(&frame, CONTEXT) {
            Ok(Some(parsed)) if parsed.batch == self.number + 1 => {
                let place = Location {
                    context: CONTEXT,
                    offset: self.offset,
                };
                match parsed.open(&self.sealer, place) {
                    Ok(opened) => codec::decode(&opened).map_err(|source| DiskError::Record {
                        path: self.path.clone(),
                        offset: self.at(),
                        source,
                    }),
                    Err(error) => Err(self.damaged(error)),
                }
            }
            Ok(_) => Err(self.damaged("records are missing")),
            Err(error) => Err(self.damaged(error)),
        };
        self.number += 1;
        self.offset += size as u64;
        self.frame = frame;
        value
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), DiskError> {
        self.file.read_exact(bytes).map_err(|error| {
            if error.kind() == io::ErrorKind::UnexpectedEof {
                self.damaged("the file is truncated")
            } else {
                DiskError::io("read", &self.path)(error)
            }
        })
    }

    /// Returns the read offset, counted from the start of the file.
    fn at(&self) -> u64 {
        FILE_HEADER_BYTES as u64 + self.offset
    }

    fn damaged(&self, reason: impl ToString) -> DiskError {
        DiskError::Damaged {
            path: self.path.clone(),
            offset: self.at(),
            reason: reason.to_string(),
        }
    }
}
