//! The shared state of one agent's session.

use std::mem;

use parking_lot::Mutex;
use shoal_types::{Generation, NodeId, TaskId, TaskState, wire::Open};
use tokio::{sync::Notify, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::dispatch::{Link, Update};

/// The session of one agent. It ends when the same node opens a newer session.
pub(crate) struct Session {
    pub(crate) id: u64,
    pub(crate) node: NodeId,
    /// The agent's address; `None` for the agent in this process.
    pub(crate) addr: Option<String>,
    /// Only the dispatcher uses this.
    pub(crate) link: Mutex<Link>,
    pub(super) sending: Mutex<Sending>,
    pub(crate) ended: CancellationToken,
    /// Notified when the outbox has something to send.
    pub(crate) outbox_filled: Notify,
    /// Notified when a heartbeat needs an answer.
    pub(crate) heartbeat: Notify,
    outbox: Mutex<Outbox>,
    /// Notified when the agent has sent any message.
    pub(super) heard: Notify,
    pub(super) heard_at: Mutex<Instant>,
    pub(super) progress: Mutex<Progress>,
}

/// The progress of the last update of the assignments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sending {
    Done,
    Underway,
    /// The dispatcher waits with the next update.
    Awaited,
}

/// The messages that wait to be sent to an agent.
#[derive(Default)]
pub(crate) struct Outbox {
    pub(crate) update: Option<Update>,
    /// The node has been removed.
    pub(crate) is_dismissed: bool,
    /// Task states whose reports were committed.
    pub(crate) accepted: Vec<(TaskId, TaskState)>,
    /// Streams that the agent should open, with their tickets.
    pub(crate) streams: Vec<(u64, Open)>,
    /// The newest answered lease request, with the volumes for which it is granted.
    pub(crate) lease: Option<(u64, Vec<String>)>,
    /// The agent should send a heartbeat now.
    pub(crate) probe: bool,
}

/// Tracks which generations (versions) of its assignments an agent has been sent and has applied.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The newest generation that has been checked for changes that the agent needs.
    pub(super) examined: Generation,
    pub(super) sent: Generation,
    pub(super) applied: Generation,
    /// The former backends to which the node's router has open requests.
    pub(super) busy: Vec<TaskId>,
}

impl Progress {
    /// Returns the newest generation for which the agent has no changes left to apply.
    pub(super) fn up_to_date(&self) -> Generation {
        if self.applied >= self.sent {
            self.examined
        } else {
            self.applied
        }
    }
}

impl Session {
    pub(super) fn new(id: u64, node: NodeId, addr: Option<String>, link: Link) -> Self {
        Self {
            id,
            node,
            addr,
            link: Mutex::new(link),
            sending: Mutex::new(Sending::Done),
            ended: CancellationToken::new(),
            outbox_filled: Notify::new(),
            heartbeat: Notify::new(),
            outbox: Mutex::default(),
            heard: Notify::new(),
            heard_at: Mutex::new(Instant::now()),
            progress: Mutex::default(),
        }
    }

    /// Tells the agent that its report of `task` in `state` is committed.
    pub(crate) fn acknowledge(&self, task: TaskId, state: TaskState) {
        self.enqueue(|outbox| outbox.accepted.push((task, state)));
    }

    /// Returns whether the last update has been sent. If not, its end starts another round.
    pub(crate) fn takes_update(&self) -> bool {
        let mut sending = self.sending.lock();
        if *sending != Sending::Done {
            *sending = Sending::Awaited;
        }
        *sending == Sending::Done
    }

    pub(crate) fn send_update(&self, update: Update) {
        *self.sending.lock() = Sending::Underway;
        self.enqueue(|outbox| outbox.update = Some(update));
    }

    pub(crate) fn dismiss(&self) {
        self.enqueue(|outbox| outbox.is_dismissed = true);
    }

    /// Tells the agent the current heartbeat period, which it answers with a heartbeat.
    pub(crate) fn probe(&self) {
        self.enqueue(|outbox| outbox.probe = true);
    }

    pub(crate) fn grant_lease(&self, serial: u64, volumes: Vec<String>) {
        self.enqueue(|outbox| outbox.lease = Some((serial, volumes)));
    }

    pub(super) fn enqueue(&self, add: impl FnOnce(&mut Outbox)) {
        add(&mut self.outbox.lock());
        self.outbox_filled.notify_one();
    }

    pub(crate) fn take_outbox(&self) -> Outbox {
        mem::take(&mut self.outbox.lock())
    }

    /// Records that the agent has sent a message.
    pub(crate) fn note_heard(&self) {
        *self.heard_at.lock() = Instant::now();
        self.heard.notify_waiters();
    }
}
