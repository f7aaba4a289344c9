//! Finds the nodes that send heartbeats, but do not apply their assignments.

use std::time::Duration;

use shoal_types::{Timestamp, object::Node};

/// A node lags if it sends heartbeats for this long without applying any of its new assignments.
const MAX_LAG: Duration = Duration::from_secs(20);

/// Whether a node has applied the assignments of its current session.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Backlog {
    Unknown,
    Empty,
    /// The node has made no progress since this time.
    Since(Timestamp),
}

impl Backlog {
    pub(crate) fn record(&mut self, is_behind: bool, has_advanced: bool, now: Timestamp) {
        *self = match *self {
            _ if !is_behind => Self::Empty,
            Self::Since(since) if !has_advanced => Self::Since(since),
            _ => Self::Since(now),
        };
    }

    /// Discounts the time before `now`, in which the leader itself was stalled.
    pub(crate) fn restart(&mut self, now: Timestamp) {
        if let Self::Since(since) = self {
            *since = now;
        }
    }

    /// A node that has lagged must catch up, even if it reconnects or the leader changes.
    pub(crate) fn lags(self, node: &Node, heard: Timestamp) -> bool {
        match self {
            Self::Empty => false,
            Self::Since(since) if heard.since(since) >= MAX_LAG => true,
            Self::Since(_) | Self::Unknown => node.is_lagging(),
        }
    }
}
