//! The latest output of a container with attached clients, in a file that outlives the supervisor.
//!
//! The file holds the same frames that the clients are sent, so a client's position in its stream is an offset in the file.
//! A client that loses its socket reads the gap from the file (`client::attach`). Old frames are replaced by a hole, which
//! reads as an invalid frame: a client that is too far behind finds out.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};

use crate::state::Stream;

/// The length of a frame's header.
pub(crate) const HEADER: usize = 8;
/// The last frame on a client's socket: the container has exited.
pub(crate) const END: [u8; HEADER] = [0xff, 0, 0, 0, 0, 0, 0, 0];
/// Bytes that are retained: more than a client's queue holds.
const RETAINED: u64 = 2 << 20;
/// Bytes that are freed at once.
const STEP: u64 = 512 << 10;

/// The header of a frame in Docker's multiplexed stream.
pub(super) fn header(stream: Stream, length: usize) -> [u8; HEADER] {
    let length = u32::try_from(length).expect("a batch is far below 4 GiB");
    let mut header = [stream as u8 + 1, 0, 0, 0, 0, 0, 0, 0];
    header[4..].copy_from_slice(&length.to_be_bytes());
    header
}

pub(super) struct Replay {
    pub(super) file: File,
    /// The offset of the next frame.
    pub(super) position: u64,
    /// An earlier supervisor created the file, and its clients may reconnect at any time.
    pub(super) is_adopted: bool,
    /// Everything before this offset is a hole.
    freed: u64,
}

impl Replay {
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        Self::open(path, false)
    }

    pub(super) fn adopt(path: &Path) -> Option<Self> {
        Self::open(path, true).ok()
    }

    fn open(path: &Path, is_adopted: bool) -> io::Result<Self> {
        let mut options = fs::OpenOptions::new();
        let options = options.read(true).write(true).mode(0o600);
        let file = options.create(!is_adopted).truncate(false).open(path)?;
        Ok(Self {
            position: file.metadata()?.len(),
            file,
            is_adopted,
            freed: 0,
        })
    }

    /// Writes a frame at `offset`. If there is no room, the whole file becomes a hole.
    pub(super) fn write(&mut self, offset: u64, stream: Stream, bytes: &[u8]) {
        let body = offset + HEADER as u64;
        self.position = body + bytes.len() as u64;
        let written = self.file.write_all_at(bytes, body).and_then(|()| {
            self.file
                .write_all_at(&header(stream, bytes.len()), offset)?;
            self.free_old_frames()
        });
        if written.is_err() {
            let _ = self.file.set_len(0);
            let _ = self.file.set_len(self.position);
        }
    }

    fn free_old_frames(&mut self) -> io::Result<()> {
        let end = self.position.saturating_sub(RETAINED) / STEP * STEP;
        if end > self.freed {
            let start = std::mem::replace(&mut self.freed, end);
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            fallocate(&self.file, flags, start, end - start)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn discarding_old_output_does_not_move_newer_output_in_the_buffer() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("replay");
        assert!(Replay::adopt(&path).is_none());
        let mut replay = Replay::create(&path).unwrap();
        let batch = vec![b'x'; 64 << 10];
        for _ in 0..100 {
            replay.write(replay.position, Stream::Stderr, &batch);
        }
        let bytes = fs::read(&path).unwrap();
        let last = bytes.len() - batch.len() - HEADER;
        assert_eq!(bytes[..HEADER], [0; HEADER]);
        assert_eq!(bytes[last..][..HEADER], [2, 0, 0, 0, 0, 1, 0, 0]);
        assert!(fs::metadata(&path).unwrap().blocks() * 512 < RETAINED + 2 * STEP);
        assert_eq!(Replay::adopt(&path).unwrap().position, replay.position);
    }
}
