//! Messages and file descriptors over a Unix stream socket.
//!
//! A frame is the length of the message, the length of the body (both 32 bits, big-endian), the message in JSON, and the body.

use std::io;
use std::marker::PhantomData;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net;

use serde::{Serialize, de::DeserializeOwned};
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::UnixStream;

use crate::descriptors::{RecvFlags, SendFlags, receive_with_fds, send_with_fds};

const HEADER: usize = 8;
/// The largest message. It also bounds the memory that a compromised worker can make the daemon allocate.
const MAX_MESSAGE: usize = 4 << 20;
/// The largest table.
const MAX_BODY: usize = 256 << 20;
const MAX_FDS: usize = 8;
pub struct Frame<M> {
    pub message: M,
    pub body: Vec<u8>,
    pub fds: Vec<OwnedFd>,
}

/// A connection that carries messages of type `M`.
#[derive(Debug)]
pub struct Channel<M> {
    stream: UnixStream,
    max_message: usize,
    max_body: usize,
    /// The frame that is being received, of which `filled` bytes have arrived.
    buffer: Vec<u8>,
    filled: usize,
    fds: Vec<OwnedFd>,
    messages: PhantomData<M>,
}

impl<M: Serialize + DeserializeOwned> Channel<M> {
    /// Creates the end that sends tables. It accepts no body.
    pub fn to_child(stream: UnixStream) -> Self {
        Self {
            max_body: 0,
            ..Self::to_parent(stream)
        }
    }

    /// Creates the end that receives tables.
    pub fn to_parent(stream: UnixStream) -> Self {
        Self {
            stream,
            max_message: MAX_MESSAGE,
            max_body: MAX_BODY,
            buffer: Vec::new(),
            filled: 0,
            fds: Vec::new(),
            messages: PhantomData,
        }
    }

    /// Accepts messages that are as large as a table, and no body.
    #[must_use]
    pub fn with_large_messages(self) -> Self {
        Self {
            max_message: MAX_BODY,
            max_body: 0,
            ..self
        }
    }

    pub async fn send(
        &mut self,
        message: &M,
        body: &[u8],
        fds: &[BorrowedFd<'_>],
    ) -> io::Result<()> {
        let json = serde_json::to_vec(message)?;
        let length = |part: &[u8]| u32::try_from(part.len()).map_err(|_| too_large());
        let mut head = [length(&json)?.to_be_bytes(), length(body)?.to_be_bytes()].concat();
        head.extend(json);
        let mut sent = 0;
        if !fds.is_empty() {
            let send = || send_with_fds(&self.stream, &head, fds, SendFlags::empty());
            sent = self.stream.async_io(Interest::WRITABLE, send).await?;
        }
        self.stream.write_all(&head[sent..]).await?;
        self.stream.write_all(body).await
    }

    /// Receives the next frame. The end of the stream is an error. This method is cancel-safe.
    pub async fn receive(&mut self) -> io::Result<Frame<M>> {
        self.fill(HEADER).await?;
        let length = |at: usize| {
            let bytes = self.buffer[at..at + 4].iter();
            bytes.fold(0, |length, byte| (length << 8) | usize::from(*byte))
        };
        let (message, body) = (length(0), length(4));
        if message > self.max_message || body > self.max_body {
            return Err(too_large());
        }
        self.fill(HEADER + message + body).await?;
        self.filled = 0;
        let mut body = std::mem::take(&mut self.buffer);
        let fds = std::mem::take(&mut self.fds);
        let parsed = serde_json::from_slice(&body[HEADER..HEADER + message])?;
        body.drain(..HEADER + message);
        Ok(Frame {
            message: parsed,
            body,
            fds,
        })
    }

    /// Like [`Self::receive`], but waits forever if there is no channel.
    pub async fn receive_from(channel: Option<&mut Self>) -> io::Result<Frame<M>> {
        match channel {
            Some(channel) => channel.receive().await,
            None => std::future::pending().await,
        }
    }

    /// Waits until the peer has closed its end, and discards everything before that.
    pub async fn closed(&mut self) {
        // An error also means that the peer is gone.
        let _ = tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await;
    }

    /// Reads until the frame has `length` bytes. It never reads further, so descriptors stay with their frame.
    async fn fill(&mut self, length: usize) -> io::Result<()> {
        self.buffer.resize(length.max(self.buffer.len()), 0);
        while self.filled < length {
            let (space, fds) = (&mut self.buffer[self.filled..length], &mut self.fds);
            let read = || receive_with_fds(&self.stream, space, fds, RecvFlags::empty());
            match self.stream.async_io(Interest::READABLE, read).await? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                _ if self.fds.len() > MAX_FDS => return Err(too_large()),
                count => self.filled += count,
            }
        }
        Ok(())
    }
}

/// Registers a connected socket with the current runtime.
pub fn stream(socket: OwnedFd) -> io::Result<UnixStream> {
    let socket = net::UnixStream::from(socket);
    socket.set_nonblocking(true)?;
    UnixStream::from_std(socket)
}

/// Returns the error for a message that the protocol does not allow at this point.
pub fn unexpected() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "unexpected control message")
}

fn too_large() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the control message is too large",
    )
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use futures_util::FutureExt;

    use super::*;

    fn pair() -> (Channel<u8>, Channel<u8>) {
        let (parent, child) = UnixStream::pair().expect("a socket pair");
        (Channel::to_child(parent), Channel::to_parent(child))
    }

    #[tokio::test]
    async fn descriptors_stay_with_their_frame_and_receiving_can_be_cancelled() {
        let (mut parent, mut child) = pair();
        let body = vec![7; 1 << 20];
        let file = tempfile::tempfile().expect("a file");
        let send = async {
            parent.send(&1, &body, &[]).await?;
            parent.send(&2, &[], &[file.as_fd()]).await
        };
        let receive = async {
            let mut frames = Vec::new();
            while frames.len() < 2 {
                frames.extend(child.receive().now_or_never());
                tokio::task::yield_now().await;
            }
            frames.into_iter().map(|frame| frame.expect("a frame"))
        };
        let (sent, frames) = tokio::join!(send, receive);
        sent.expect("both frames are sent");
        let frames: Vec<_> = frames.map(|f| (f.message, f.body, f.fds.len())).collect();
        assert!(frames == [(1, body, 0), (2, Vec::new(), 1)]);
    }

    #[tokio::test]
    async fn a_child_cannot_send_a_body_or_many_descriptors() {
        let file = tempfile::tempfile().expect("a file");
        for (body, count) in [(&b"x"[..], 0), (&[][..], MAX_FDS + 1)] {
            let (mut parent, mut child) = pair();
            let fds = vec![file.as_fd(); count];
            child.send(&1, body, &fds).await.expect("sent");
            let error = parent.receive().await.err().map(|error| error.kind());
            assert_eq!(error, Some(io::ErrorKind::InvalidData));
        }
    }
}
