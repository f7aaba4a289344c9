//! The in-memory state that the leader's loop shares with the agents' sessions. It is discarded when this manager loses
//! leadership.

mod reports;
mod session;
mod sessions;
mod tickets;

use std::sync::Arc;

use parking_lot::Mutex;
use shoal_raft_store::State;
use shoal_transport::stream::Stream;
use shoal_types::{
    NodeId,
    wire::{Assignments, Open},
};

use self::{reports::Reports, sessions::Sessions, tickets::Tickets};
use crate::{
    clock::Clock,
    dispatch::assignments::{SharedParts, assignments_with},
    liveness::LivenessConfig,
    routing::IdleServices,
};

pub(crate) use self::{reports::Report, session::Session};

pub(crate) struct Hub {
    pub(crate) clock: Clock,
    pub(crate) sessions: Sessions,
    pub(crate) reports: Reports,
    pub(crate) tickets: Tickets,
    pub(crate) idle: Mutex<IdleServices>,
    shared: Mutex<SharedParts>,
}

impl Hub {
    pub(crate) fn new(clock: Clock, config: LivenessConfig) -> Self {
        Self {
            clock,
            sessions: Sessions::new(clock, config),
            reports: Reports::default(),
            tickets: Tickets::default(),
            idle: Mutex::default(),
            shared: Mutex::default(),
        }
    }

    /// Starts a term of leadership. Every node must connect again.
    pub(crate) fn start_term(&self) {
        self.end_term();
        self.sessions.start();
    }

    pub(crate) fn end_term(&self) {
        self.sessions.stop();
        self.reports.clear();
        *self.idle.lock() = IdleServices::default();
        *self.shared.lock() = SharedParts::default();
    }

    /// Asks the agent of `node` to open a stream. Returns `None` if it is not connected, or does not answer in time.
    pub(crate) async fn open_stream(&self, node: NodeId, open: Open) -> Option<Stream> {
        let session = self.sessions.get(node)?;
        self.tickets.request(&session, open).await
    }

    /// Returns the assignments of `node`, computed from `state` or a newer state. The network data in them is shared between
    /// all nodes' assignments.
    pub(crate) fn assignments(&self, state: &Arc<State>, node: NodeId) -> Assignments {
        let mut shared = self.shared.lock();
        let state = shared.newest(state);
        assignments_with(&mut shared, &state, node)
    }
}
