//! A client that is attached to a container: its socket, and its queue of unsent output.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::os::unix::net::UnixStream;

use super::replay;
use crate::state::Stream;

/// A client is sent exactly the frames of the replay file, and then [`replay::END`].
pub(super) struct Client {
    pub(super) socket: UnixStream,
    pub(super) queue: VecDeque<u8>,
    /// The client is waiting for epoll to report that its socket is writable.
    pub(super) waits: bool,
    /// `None` once the container has exited. The client is then dropped when its queue is empty.
    pub(super) container: Option<u64>,
}

impl Client {
    pub(super) fn push(&mut self, stream: Stream, bytes: &[u8]) {
        self.queue.extend(replay::header(stream, bytes.len()));
        self.queue.extend(bytes);
    }

    /// Sends queued output until the socket would block.
    pub(super) fn send(&mut self) -> io::Result<()> {
        while !self.queue.is_empty() {
            match (&self.socket).write(self.queue.as_slices().0) {
                Ok(count) => drop(self.queue.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        // Free the memory that a burst of output needed.
        self.queue = VecDeque::new();
        Ok(())
    }
}
