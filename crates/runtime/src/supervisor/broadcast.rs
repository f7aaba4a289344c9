//! Attaches clients to containers, and sends them the output.
//!
//! A batch is queued after it has been logged. A client that stops reading blocks its container, whose pipes fill up. A client
//! that disconnects is dropped.

use std::collections::VecDeque;
use std::io;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use rustix::event::epoll;

use super::attached::Client;
use super::container::Stage;
use super::replay::END;
use super::server::{Server, Source};
use crate::protocol::{Failure, Reply};
use crate::state::Stream;

/// The queue size in bytes above which the container's output is no longer read.
const LIMIT: usize = 1 << 20;
/// The queue size at which reading resumes.
const RESUME: usize = LIMIT / 2;

impl Server {
    /// Registers a client of a container. The reply carries the other end of its socket.
    pub(super) fn attach(&mut self, id: &str) -> Result<(Reply, Vec<OwnedFd>), Failure> {
        let failed =
            |error: io::Error| Failure::Step(format!("failed to attach to the container: {error}"));
        let owner = self.key(id)?;
        let container = self.containers.get_mut(&owner).ok_or(Failure::NotFound)?;
        let (ours, theirs) = UnixStream::pair().map_err(failed)?;
        match container.stage {
            Stage::Creating => {
                return Err(Failure::state("the container is still being created"));
            }
            // Dropping our end closes the client's stream.
            Stage::Exited => return Ok((Reply::Descriptors, vec![theirs.into()])),
            _ => {}
        }
        // Unread input would turn the end of the stream into a connection reset.
        let prepared = ours
            .set_nonblocking(true)
            .and_then(|()| ours.shutdown(Shutdown::Read));
        prepared.map_err(failed)?;
        let terminal = container.record.terminal;
        let (start, file) = container.output.share_replay().map_err(failed)?;
        let key = self.next_key;
        self.next_key += 1;
        // epoll always reports a hangup.
        let nothing = epoll::EventFlags::empty();
        epoll::add(&self.epoll, &ours, Source::Client(key).pack(), nothing)
            .map_err(|errno| failed(errno.into()))?;
        container.clients.push(key);
        let client = Client {
            socket: ours,
            queue: VecDeque::new(),
            waits: false,
            container: Some(owner),
        };
        self.clients.insert(key, client);
        let fds = vec![theirs.into(), file.into()];
        Ok((Reply::Attached { start, terminal }, fds))
    }

    /// Sends the latest batch to the container's clients.
    pub(super) fn broadcast(&mut self, owner: u64, stream: Stream) {
        let Some(container) = self.containers.get(&owner) else {
            return;
        };
        if self.journal.batch().is_empty() {
            return;
        }
        let keys = container.clients.clone();
        for key in keys {
            if let Some(client) = self.clients.get_mut(&key) {
                client.push(stream, self.journal.batch());
                // Skip the write while the socket is full.
                if !client.waits {
                    self.send_to(key);
                }
            }
        }
        self.apply_backpressure(owner);
    }

    pub(super) fn client_ready(&mut self, key: u64, flags: epoll::EventFlags) {
        let owner = self.clients.get(&key).and_then(|client| client.container);
        if flags.intersects(epoll::EventFlags::HUP | epoll::EventFlags::ERR) {
            self.forget_client(key);
        } else {
            self.send_to(key);
        }
        if let Some(owner) = owner {
            self.apply_backpressure(owner);
        }
    }

    fn send_to(&mut self, key: u64) {
        let Some(client) = self.clients.get_mut(&key) else {
            return;
        };
        let sent = client.send();
        let waits = !client.queue.is_empty();
        if sent.is_err() || !waits && client.container.is_none() {
            return self.forget_client(key);
        }
        if waits != client.waits {
            client.waits = waits;
            let flags = if waits {
                epoll::EventFlags::OUT
            } else {
                epoll::EventFlags::empty()
            };
            let source = Source::Client(key).pack();
            let _ = epoll::modify(&self.epoll, &client.socket, source, flags);
        }
    }

    fn forget_client(&mut self, key: u64) {
        let client = self.clients.remove(&key);
        let owner = client.and_then(|client| client.container);
        if let Some(container) = owner.and_then(|owner| self.containers.get_mut(&owner)) {
            container.clients.retain(|other| *other != key);
            if container.clients.is_empty() {
                container.output.release_replay();
            }
        }
    }

    /// Suspends or resumes reading a container's output, depending on its slowest client.
    fn apply_backpressure(&mut self, owner: u64) {
        let Some(container) = self.containers.get_mut(&owner) else {
            return;
        };
        let limit = if container.held_back { RESUME } else { LIMIT };
        let mut clients = container
            .clients
            .iter()
            .filter_map(|key| self.clients.get(key));
        let held_back = clients.any(|client| client.queue.len() > limit);
        if held_back != container.held_back {
            container.held_back = held_back;
            self.listen_to(owner);
        }
    }

    /// Disconnects the clients of an exited container once their queues are empty.
    pub(super) fn release_clients(&mut self, owner: u64) {
        let Some(container) = self.containers.get_mut(&owner) else {
            return;
        };
        for key in std::mem::take(&mut container.clients) {
            if let Some(client) = self.clients.get_mut(&key) {
                client.container = None;
                client.queue.extend(END);
                self.send_to(key);
            }
        }
    }
}
