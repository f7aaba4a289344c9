//! A container's live output, without gaps when the supervisor is killed or upgraded.
//!
//! The supervisor sends frames over a socket, and writes the same frames to a replay file (`supervisor::replay`). When the
//! socket ends early, the reader attaches again and takes the frames in between from the file.

use std::fs::File;
use std::io::{self, Cursor};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::pin::Pin;

use futures_util::{StreamExt as _, stream};
use tokio::io::{AsyncRead, AsyncReadExt, BufReader};
use tokio::net::UnixStream;
use tokio_util::io::StreamReader;

use super::error::{OpenError, OperationError};
use super::runtime::{Runtime, unexpected};
use crate::protocol::{Reply, Request};
use crate::supervisor::replay::{END, HEADER};

/// The output of an attached container. A read fails if output was lost.
pub type ContainerOutput = Pin<Box<dyn AsyncRead + Send>>;

/// The supervisor's answer to an attach request.
enum AttachReply {
    Resumable(Source),
    /// The container has exited, or the supervisor keeps no replay file.
    Plain(UnixStream),
}

struct Source {
    socket: BufReader<UnixStream>,
    replay: File,
    /// The offset in the replay file of the first frame on the socket.
    start: u64,
    terminal: bool,
}

struct Reader {
    runtime: Runtime,
    id: String,
    streams: [bool; 2],
    source: Source,
    /// The offset of the next frame.
    position: u64,
    /// The run is over: only the frames in the replay file are left.
    is_over: bool,
}

impl Runtime {
    /// Streams the container's output from now on, in Docker's multiplexed frames: one byte for the stream (1 or 2), three
    /// zero bytes, a four-byte big-endian length, and the data. A terminal's output is not framed and counts as standard
    /// output.
    ///
    /// The stream ends once the container has exited and all output is read; [`Self::wait`] then returns immediately. A
    /// reader that stops reading blocks the container after 1 MB. Attaching before the start misses no output.
    pub async fn attach(
        &self,
        id: &str,
        stdout: bool,
        stderr: bool,
    ) -> Result<ContainerOutput, OperationError> {
        let streams = [stdout, stderr];
        let source = match self.request_output(id, streams).await? {
            AttachReply::Plain(socket) => return Ok(Box::pin(socket)),
            AttachReply::Resumable(source) => source,
        };
        let reader = Reader {
            runtime: self.clone(),
            id: id.to_owned(),
            streams,
            position: source.start,
            source,
            is_over: false,
        };
        let pieces = stream::try_unfold(reader, |mut reader| async move {
            let piece = reader.next_piece().await?;
            io::Result::Ok(piece.map(|piece| (piece, reader)))
        });
        Ok(Box::pin(StreamReader::new(pieces.fuse())))
    }

    async fn request_output(
        &self,
        id: &str,
        streams: [bool; 2],
    ) -> Result<AttachReply, OperationError> {
        let request = Request::Attach {
            id: id.to_owned(),
            stdout: streams[0],
            stderr: streams[1],
            resumable: true,
        };
        let (reply, mut fds) = self.inner.ask(&request).await?;
        let mut take = || fds.pop().ok_or(OpenError::Protocol);
        match reply {
            Reply::Descriptors => Ok(AttachReply::Plain(socket(take()?)?)),
            Reply::Attached { start, terminal } => Ok(AttachReply::Resumable(Source {
                replay: take()?.into(),
                socket: BufReader::new(socket(take()?)?),
                start,
                terminal,
            })),
            other => Err(unexpected(id, other)),
        }
    }
}

impl Reader {
    /// The next frame of a wanted stream, without its header for a terminal.
    async fn next_piece(&mut self) -> io::Result<Option<Cursor<Vec<u8>>>> {
        while let Some(frame) = self.next_frame().await? {
            self.position += frame.len() as u64;
            if self.streams[usize::from(frame[0] == 2)] {
                let mut piece = Cursor::new(frame);
                if self.source.terminal {
                    piece.set_position(HEADER as u64);
                }
                return Ok(Some(piece));
            }
        }
        Ok(None)
    }

    async fn next_frame(&mut self) -> io::Result<Option<Vec<u8>>> {
        loop {
            if self.position < self.source.start {
                return replayed(&self.source.replay, self.position).map(Some);
            }
            if self.is_over {
                return Ok(None);
            }
            match received(&mut self.source.socket).await {
                Ok(frame) => return Ok(Some(frame).filter(|frame| *frame != END)),
                Err(_disconnected) => self.resume().await?,
            }
        }
    }

    async fn resume(&mut self) -> io::Result<()> {
        let inode = |file: &File| file.metadata().map(|found| found.ino());
        match self.runtime.request_output(&self.id, self.streams).await {
            Ok(AttachReply::Resumable(next))
                if inode(&next.replay)? == inode(&self.source.replay)? =>
            {
                self.source = next;
            }
            // The container has exited, was removed, or is in its next run.
            Ok(_) | Err(OperationError::NotFound(_) | OperationError::State(_)) => {
                self.source.start = self.source.replay.metadata()?.len();
                self.is_over = true;
            }
            Err(error) => return Err(io::Error::other(error)),
        }
        if self.source.start < self.position {
            return Err(lost());
        }
        Ok(())
    }
}

async fn received(socket: &mut BufReader<UnixStream>) -> io::Result<Vec<u8>> {
    let mut header = [0; HEADER];
    socket.read_exact(&mut header).await?;
    let mut frame = empty_frame(header);
    socket.read_exact(&mut frame[HEADER..]).await?;
    Ok(frame)
}

fn replayed(file: &File, offset: u64) -> io::Result<Vec<u8>> {
    let read_header = || {
        let mut header = [0; HEADER];
        let read = file.read_exact_at(&mut header, offset);
        let is_valid = read.is_ok() && matches!(header[0], 1 | 2);
        is_valid.then_some(header).ok_or_else(lost)
    };
    let mut frame = empty_frame(read_header()?);
    let read = file.read_exact_at(&mut frame[HEADER..], offset + HEADER as u64);
    read.map_err(|_| lost())?;
    // The frame may have been freed while it was read.
    read_header()?;
    Ok(frame)
}

fn empty_frame(header: [u8; HEADER]) -> Vec<u8> {
    let [_, _, _, _, length @ ..] = header;
    let mut frame = vec![0; HEADER + u32::from_be_bytes(length) as usize];
    frame[..HEADER].copy_from_slice(&header);
    frame
}

fn lost() -> io::Error {
    io::Error::other("some of the container's output was lost while the supervisor restarted")
}

fn socket(fd: OwnedFd) -> Result<UnixStream, OperationError> {
    let socket = std::os::unix::net::UnixStream::from(fd);
    socket
        .set_nonblocking(true)
        .and_then(|()| UnixStream::from_std(socket))
        .map_err(|error| {
            OperationError::Step(format!("failed to read the container's output: {error}"))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaying_incomplete_container_output_causes_an_error() {
        let file = tempfile::tempfile().unwrap();
        let frame = [1, 0, 0, 0, 0, 0, 0, 2, b'h', b'i'];
        file.write_all_at(&frame, 100).unwrap();
        file.write_all_at(&frame[..9], 110).unwrap();
        assert_eq!(replayed(&file, 100).unwrap(), frame);
        assert!(replayed(&file, 0).is_err());
        assert!(replayed(&file, 110).is_err());
    }
}
