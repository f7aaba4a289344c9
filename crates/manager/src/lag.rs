//! Finds the nodes that send heartbeats, but do not apply their assignments.

use std::time::Duration;

use shoal_types::{Timestamp, object::Node};

const MIN_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_TIMEOUT: Duration = Duration::from_mins(2);
const TIMEOUT_PER_NETWORK: Duration = Duration::from_millis(600);

/// Returns how long a node may send heartbeats without applying any of its new assignments. After
/// a boot or a recovery, a router joins the networks of all projects before it reports progress.
pub(crate) fn timeout(networks: usize) -> Duration {
    let count = u32::try_from(networks).unwrap_or(u32::MAX);
    TIMEOUT_PER_NETWORK
        .saturating_mul(count)
        .clamp(MIN_TIMEOUT, MAX_TIMEOUT)
}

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
    pub(crate) fn lags(self, node: &Node, heard: Timestamp, timeout: Duration) -> bool {
        match self {
            Self::Empty => false,
            Self::Since(since) if heard.since(since) >= timeout => true,
            Self::Since(_) | Self::Unknown => node.is_lagging(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_gets_more_time_to_join_many_networks() {
        let (node, backlog) = (crate::testing::node(1), Backlog::Since(Timestamp::EPOCH));
        for (networks, seconds, lags) in [
            (3, 20, true),
            (100, 45, false),
            (100, 60, true),
            (5000, 120, true),
        ] {
            let heard = Timestamp::EPOCH.after(Duration::from_secs(seconds));
            assert_eq!(
                backlog.lags(&node, heard, timeout(networks)),
                lags,
                "{networks} networks, {seconds} s"
            );
        }
    }
}
