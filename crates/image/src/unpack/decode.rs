//! Decompresses an archive on its own thread and hashes the output.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read, Seek as _, SeekFrom},
    sync::mpsc::{Receiver, SyncSender, sync_channel},
};

use bzip2::bufread::MultiBzDecoder;
use flate2::bufread::MultiGzDecoder;
use liblzma::{
    bufread::XzDecoder,
    stream::{CONCATENATED, Stream},
};

use crate::digest::{Digest, Hasher};

/// The number and size of the recycled buffers: enough that a burst does not block either thread.
const CHUNKS: usize = 6;
const CHUNK: usize = 256 * 1024;
/// The memory that `xz -9` needs, plus a margin. A limit is needed because the file dictates the
/// decoder's memory use.
const XZ_MEMORY: u64 = 96 << 20;
const INPUT_BUFFER: usize = 128 * 1024;

/// The compression format of an archive, detected from its first bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compression {
    None,
    Gzip,
    Zstd,
    Bzip2,
    Xz,
}

impl Compression {
    /// Detects the format from the first bytes, and restores the file position.
    pub(crate) fn sniff(file: &mut File) -> io::Result<Self> {
        let start = file.stream_position()?;
        let mut magic = Vec::new();
        Read::by_ref(file).take(6).read_to_end(&mut magic)?;
        file.seek(SeekFrom::Start(start))?;
        Ok(Self::of(&magic))
    }

    pub(crate) fn of(magic: &[u8]) -> Self {
        match magic {
            [0x1f, 0x8b, ..] => Self::Gzip,
            // A zstd frame, or a skippable frame before it (RFC 8878 §3.1).
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Self::Zstd,
            [b'B', b'Z', b'h', ..] => Self::Bzip2,
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Self::Xz,
            _ => Self::None,
        }
    }

    /// Returns a decompressing reader.
    pub(crate) fn reader<'a>(self, input: impl BufRead + 'a) -> io::Result<Box<dyn Read + 'a>> {
        Ok(match self {
            Self::None => Box::new(input),
            // Layers by pigz and estargz consist of several members.
            Self::Gzip => Box::new(MultiGzDecoder::new(input)),
            Self::Zstd => Box::new(zstd::stream::read::Decoder::with_buffer(input)?),
            Self::Bzip2 => Box::new(MultiBzDecoder::new(input)),
            Self::Xz => {
                let stream = Stream::new_stream_decoder(XZ_MEMORY, CONCATENATED)?;
                Box::new(XzDecoder::new_stream(input, stream))
            }
        })
    }

    /// Whether registries and other engines accept layers in this format.
    pub(crate) fn is_for_layers(self) -> bool {
        matches!(self, Self::Gzip | Self::Zstd)
    }
}

/// The outcome of decompression.
pub(super) enum Decoded {
    /// The whole archive was read, and has this digest.
    Whole(Digest),
    /// The reader was dropped.
    Abandoned,
    /// The output exceeded the limit.
    TooLarge,
}

/// The decoder's end of the buffers.
pub(super) struct Feed {
    full: SyncSender<Vec<u8>>,
    empty: Receiver<Vec<u8>>,
}

/// The writer's end of the buffers, which reads the decompressed bytes.
pub(super) struct ChunkReader {
    full: Receiver<Vec<u8>>,
    empty: SyncSender<Vec<u8>>,
    chunk: Vec<u8>,
    at: usize,
}

pub(super) fn channel() -> (ChunkReader, Feed) {
    let (full_out, full_in) = sync_channel(CHUNKS);
    let (empty_out, empty_in) = sync_channel(CHUNKS);
    for _ in 0..CHUNKS {
        let _ = empty_out.try_send(Vec::new());
    }
    let reader = ChunkReader {
        full: full_in,
        empty: empty_out,
        chunk: Vec::new(),
        at: 0,
    };
    (
        reader,
        Feed {
            full: full_out,
            empty: empty_in,
        },
    )
}

pub(super) fn decode(
    archive: File,
    compression: Compression,
    limit: u64,
    feed: &Feed,
    progress: &(dyn Fn(u64) + Sync),
) -> io::Result<Decoded> {
    let counted = Counted {
        inner: archive,
        read: 0,
        progress,
    };
    let mut input = compression.reader(BufReader::with_capacity(INPUT_BUFFER, counted))?;
    let mut hasher = Hasher::default();
    let mut total = 0_u64;
    loop {
        let Ok(mut chunk) = feed.empty.recv() else {
            return Ok(Decoded::Abandoned);
        };
        chunk.resize(CHUNK, 0);
        let n = fill(&mut input, &mut chunk)?;
        if n == 0 {
            return Ok(Decoded::Whole(hasher.finish()));
        }
        total += n as u64;
        if total > limit {
            return Ok(Decoded::TooLarge);
        }
        hasher.update(&chunk[..n]);
        chunk.truncate(n);
        if feed.full.send(chunk).is_err() {
            return Ok(Decoded::Abandoned);
        }
    }
}

fn fill(input: &mut impl Read, buf: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buf.len() {
        match input.read(&mut buf[filled..]) {
            Ok(0) => break,
            Ok(n) => filled += n,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

impl Read for ChunkReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.at == self.chunk.len() {
            // The decoder has finished or failed. The caller gets any error from the decoder.
            let Ok(next) = self.full.recv() else {
                return Ok(0);
            };
            let used = std::mem::replace(&mut self.chunk, next);
            // The first buffer returned is the initial empty one.
            let _ = self.empty.try_send(used);
            self.at = 0;
        }
        let n = buf.len().min(self.chunk.len() - self.at);
        buf[..n].copy_from_slice(&self.chunk[self.at..self.at + n]);
        self.at += n;
        Ok(n)
    }
}

struct Counted<'a> {
    inner: File,
    read: u64,
    progress: &'a (dyn Fn(u64) + Sync),
}

impl Read for Counted<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buf)?;
        self.read += n as u64;
        (self.progress)(self.read);
        Ok(n)
    }
}
