//! The control protocol. After an upgrade the daemon talks to processes of an older build, so messages may only gain optional
//! fields.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use serde::{Deserialize, Serialize};
use shoal_measure::requests::Services;

use crate::table::Status;
use crate::traffic::{Counts, RouteKey};

pub(super) type Channel = shoal_process::Channel<Message>;
pub(super) type Frame = shoal_process::Frame<Message>;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Message {
    /// From a parent, on its child's standard input, with the [`Sockets`] followed by the child's control socket. For a worker,
    /// the body is the first table.
    Start,
    /// A worker's reply to `Start`.
    Started { error: Option<String> },
    /// The first message on a control connection, with the [`Sockets`] unless the sender is a retired worker.
    Hello,
    /// From the daemon. The body is the table in JSON. The holder replies with `Worker`, and a worker with `Applied`.
    Table,
    /// The PID of the holder's worker, or the reason why it has none.
    Worker { pid: Option<i32>, error: String },
    /// The worker's status after it has applied a table.
    Applied(Status),
    /// The worker's status has changed.
    Changed(Status),
    /// From the daemon. The worker replies with `Active`.
    TakeActive,
    /// The IDs of the routes that had requests since the last `TakeActive`.
    Active(Vec<String>),
    /// From the daemon: the worker stops accepting connections, and exits after its last one.
    Retire,
    /// From the daemon, only to a worker of the same build: an older worker would exit. The worker replies with `Traffic`.
    ReadTraffic,
    /// The counters of the routes that have had a request.
    Traffic(Vec<(RouteKey, Counts)>),
    /// Like `ReadTraffic`, only to a worker of the same build. The worker replies with `Requests`.
    TakeRequests,
    /// The requests that no earlier reply has had, by route ID.
    Requests { taken: Services, has_more: bool },
}

/// The resources that pass from one router process to the next.
#[derive(Debug)]
pub(super) struct Sockets {
    /// The listening sockets, which belong to the host's network namespace.
    pub(super) http: OwnedFd,
    pub(super) https: OwnedFd,
    /// The network namespace from which backends are reached.
    pub(super) namespace: OwnedFd,
}

impl Sockets {
    /// Takes the sockets from the front of the received descriptors.
    pub(super) fn take(fds: &mut impl Iterator<Item = OwnedFd>) -> Option<Self> {
        Some(Self {
            http: fds.next()?,
            https: fds.next()?,
            namespace: fds.next()?,
        })
    }

    pub(super) fn fds(&self) -> Vec<BorrowedFd<'_>> {
        vec![
            self.http.as_fd(),
            self.https.as_fd(),
            self.namespace.as_fd(),
        ]
    }
}
