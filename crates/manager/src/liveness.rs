//! Which nodes are alive, as seen by the leader.
//!
//! Any message from an agent proves that its node is alive. A connected node may be silent for a while, because it may
//! only be busy. A disconnected node gets time to reconnect. After a change of leader, all timeouts are extended by
//! half. If the leader itself was stalled (a stopped process, a paused VM, no CPU time), the timeouts of live nodes
//! restart when the stall ends. All times here are monotonic.
//!
//! A node can announce its disconnection. If its daemon restarts, it keeps its tasks for a minute. If it shuts down or
//! leaves, it loses them at once.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use shoal_raft_store::{Change, State};
use shoal_types::{
    NodeCause, NodeId, Timestamp,
    object::{Cluster, Node, NodeState, NodeStatus},
    wire::Farewell,
};

use crate::lag::{self, Backlog};

/// The time that a node has to reconnect after its daemon shut down cleanly: long enough to install
/// another build and start it on a busy machine. Its containers keep running meanwhile.
pub(crate) const RESTART: Duration = Duration::from_mins(1);

/// The agents' heartbeat period and timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LivenessConfig {
    /// The heartbeat period requested from agents.
    pub heartbeat: Duration,
    /// A node with a session is marked down after this long without a message.
    pub silence: Duration,
    /// A node without a session is marked down after this long.
    pub reconnect: Duration,
}

impl Default for LivenessConfig {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_secs(1),
            // Covers a five-second network outage, the next heartbeat, and the time to recover.
            silence: Duration::from_secs(7),
            reconnect: Duration::from_secs(4),
        }
    }
}

#[derive(Debug)]
pub struct Liveness {
    config: LivenessConfig,
    leader_since: Timestamp,
    /// The last time at which the leader is known to have been running.
    pulse: Timestamp,
    nodes: BTreeMap<NodeId, Contact>,
}

#[derive(Debug)]
struct Contact {
    heard: Timestamp,
    /// The node's current session; `None` once it has ended.
    session: Option<u64>,
    /// When the last session ended.
    closed: Timestamp,
    addr: Option<String>,
    /// The node's disconnection notice. Only a new session clears it; later messages do not.
    farewell: Option<Farewell>,
    backlog: Backlog,
}

impl LivenessConfig {
    /// Scales all durations in proportion to the cluster's heartbeat period.
    #[must_use]
    pub fn in_cluster(self, state: &State) -> Self {
        let default = Cluster::HEARTBEAT_PERIOD;
        let period = state.cluster().map(|cluster| cluster.heartbeat_period);
        let share = period.unwrap_or(default).div_duration_f64(default);
        Self {
            heartbeat: self.heartbeat.mul_f64(share),
            silence: self.silence.mul_f64(share),
            reconnect: self.reconnect.mul_f64(share),
        }
    }

    /// Returns how often the leader must record that it is running. The interval is short enough
    /// even if the timeouts are reduced later.
    pub fn pulse(&self) -> Duration {
        let (min, max) = (Duration::from_millis(1), Duration::from_secs(1));
        (self.silence / 8).clamp(min, max)
    }

    /// Returns the time that a node has to connect to a new leader.
    fn grace(&self) -> Duration {
        self.silence * 3 / 2
    }
}

impl Contact {
    /// Returns the time at which the node is marked down unless a message arrives first.
    fn deadline(&self, config: &LivenessConfig) -> Timestamp {
        let silent = self.heard.after(config.silence);
        match (self.farewell, self.session) {
            (Some(Farewell::Restart), _) => self.closed.after(RESTART),
            (Some(Farewell::Shutdown | Farewell::Leave), _) => self.closed,
            (None, Some(_)) => silent,
            // A session that ended because the node was silent does not extend the deadline.
            (None, None) => silent.min(self.closed.after(config.reconnect)),
        }
    }

    fn state(&self) -> NodeState {
        match (self.farewell, self.session) {
            (None, Some(_)) => NodeState::Ready,
            _ => NodeState::Disconnected,
        }
    }
}

/// Returns the status message shown to users for a node in this state.
pub(crate) fn message(state: NodeState, farewell: Option<Farewell>) -> &'static str {
    let cause = match (state, farewell) {
        (NodeState::Down, Some(Farewell::Shutdown)) => NodeCause::ShutDown,
        (NodeState::Down, Some(Farewell::Leave)) => NodeCause::Left,
        (NodeState::Down, Some(Farewell::Restart)) => NodeCause::RestartTimedOut,
        (NodeState::Down, None) => NodeCause::HeartbeatFailure,
        (NodeState::Disconnected, Some(_)) => NodeCause::Restarting,
        (NodeState::Disconnected, None) => NodeCause::Reconnecting,
        (NodeState::Ready | NodeState::Unknown, _) => return "",
    };
    cause.message()
}

/// Returns the remaining time to wait for a restarting daemon, from the status that the previous
/// leader recorded.
fn restarts_for(status: &NodeStatus, wall: Timestamp) -> Duration {
    let is_restarting = is_noted(status, Farewell::Restart);
    let left = RESTART.saturating_sub(wall.since(status.since));
    if is_restarting { left } else { Duration::ZERO }
}

/// Returns whether `status` already reflects the node's disconnection notice.
pub(crate) fn is_noted(status: &NodeStatus, farewell: Farewell) -> bool {
    match farewell {
        Farewell::Restart => {
            status.state == NodeState::Disconnected && status.cause() == Some(NodeCause::Restarting)
        }
        Farewell::Shutdown | Farewell::Leave => status.state == NodeState::Down,
    }
}

impl Liveness {
    pub fn new(config: LivenessConfig, now: Timestamp) -> Self {
        Self {
            config,
            leader_since: now,
            pulse: now,
            nodes: BTreeMap::new(),
        }
    }

    pub(crate) fn config(&self) -> &LivenessConfig {
        &self.config
    }

    /// Replaces the timeouts. They restart for nodes that have not timed out, because agents have
    /// not yet received the new heartbeat period. A node that has timed out stays down until it
    /// sends a message.
    pub fn configure(&mut self, config: LivenessConfig, now: Timestamp) {
        if config == self.config {
            return;
        }
        for contact in self.nodes.values_mut() {
            if now < contact.deadline(&self.config) {
                contact.heard = now;
                contact.closed = now;
            } else {
                contact.heard = contact.heard.min(now.before(config.silence));
            }
        }
        self.config = config;
    }

    /// Records `session` as the node's current session.
    pub fn opened(&mut self, node: NodeId, session: u64, addr: Option<String>, now: Timestamp) {
        let contact = Contact {
            heard: now,
            session: Some(session),
            closed: now,
            addr,
            farewell: None,
            backlog: Backlog::Unknown,
        };
        self.nodes.insert(node, contact);
    }

    /// Records the node's notice that it is about to disconnect.
    pub fn farewell(&mut self, node: NodeId, farewell: Farewell, now: Timestamp) {
        let contact = self.nodes.entry(node).or_insert(Contact {
            heard: now,
            session: None,
            closed: now,
            addr: None,
            farewell: None,
            backlog: Backlog::Unknown,
        });
        contact.closed = now;
        contact.farewell = Some(farewell);
    }

    /// Records a message from the node. Returns whether its deadline had passed, so that it may be
    /// marked down.
    pub fn heard(&mut self, node: NodeId, now: Timestamp) -> bool {
        let Some(contact) = self.nodes.get_mut(&node) else {
            return false;
        };
        let deadline = contact.deadline(&self.config);
        contact.heard = contact.heard.max(now);
        now >= deadline
    }

    /// Records whether the node has assignments left to apply, and whether it has just applied some.
    pub(crate) fn progressed(
        &mut self,
        node: NodeId,
        is_behind: bool,
        has_advanced: bool,
        now: Timestamp,
    ) {
        if let Some(contact) = self.nodes.get_mut(&node) {
            contact.backlog.record(is_behind, has_advanced, now);
        }
    }

    /// Records that the leader is running. Must be called at least every [`LivenessConfig::pulse`].
    /// A longer gap means that the leader was stalled and has not yet read the messages sent
    /// meanwhile.
    pub fn pulse(&mut self, now: Timestamp) {
        let before = std::mem::replace(&mut self.pulse, now);
        let pause = now.since(before);
        if pause < self.config.silence / 2 {
            return;
        }
        tracing::warn!(
            ?pause,
            "this manager was stalled; extending the nodes' heartbeat deadlines"
        );
        if before < self.leader_since.after(self.config.grace()) {
            self.leader_since = now;
        }
        for contact in self.nodes.values_mut() {
            contact.backlog.restart(now);
            if before < contact.deadline(&self.config) {
                contact.heard = now;
                contact.closed = now;
            }
        }
    }

    /// Records the end of `session`, unless the node already has a newer one.
    pub fn closed(&mut self, node: NodeId, session: u64, now: Timestamp) {
        if let Some(contact) = self.nodes.get_mut(&node)
            && contact.session == Some(session)
        {
            contact.session = None;
            contact.closed = now;
        }
    }

    /// Returns the status changes that are due, and the time at which to decide again. `now` is
    /// monotonic, as in the other methods; `wall` is the timestamp for new statuses.
    pub fn decide(
        &self,
        state: &State,
        now: Timestamp,
        wall: Timestamp,
    ) -> (Vec<Change>, Option<Timestamp>) {
        let mut changes = Vec::new();
        let mut wake_at: Option<Timestamp> = None;
        let lag_timeout = lag::timeout(state.networks().count());
        for node in state.nodes() {
            let contact = self.nodes.get(&node.id);
            let (alive, deadline) = match contact {
                None => {
                    let grace_end = self.leader_since.after(self.config.grace());
                    // The previous leader recorded the time, and its clock may be ahead of ours.
                    let restarted = now
                        .after(restarts_for(&node.status, wall))
                        .min(self.leader_since.after(RESTART));
                    (node.status.state, grace_end.max(restarted))
                }
                Some(contact) => (contact.state(), contact.deadline(&self.config)),
            };
            // A node that was marked down before it disconnected is ready again only with a new session.
            let stays_down =
                node.status.state == NodeState::Down && alive == NodeState::Disconnected;
            let wanted = if now >= deadline || stays_down {
                NodeState::Down
            } else {
                alive
            };
            if wanted != NodeState::Down {
                wake_at = Some(wake_at.map_or(deadline, |earlier| earlier.min(deadline)));
            }
            let addr = match contact.map(|contact| (&contact.addr, contact.session)) {
                Some((Some(addr), _)) => addr.clone(),
                // The leader's own agent has no remote address.
                Some((None, Some(_))) => own_addr(node),
                _ => node.status.addr.clone(),
            };
            let farewell = contact.and_then(|contact| contact.farewell);
            let has_new_notice = farewell.is_some_and(|farewell| !is_noted(&node.status, farewell))
                && wanted != NodeState::Down;
            let lags = wanted == NodeState::Ready
                && contact.map_or_else(
                    || node.is_lagging(),
                    |contact| contact.backlog.lags(node, contact.heard, lag_timeout),
                );
            if has_new_notice
                || lags != node.is_lagging()
                || wanted != node.status.state
                || addr != node.status.addr
            {
                let message = if lags {
                    NodeCause::Lagging.message()
                } else {
                    message(wanted, farewell)
                };
                let since = if wanted == node.status.state && !has_new_notice {
                    node.status.since
                } else {
                    wall
                };
                changes.push(Change::SetNodeStatus {
                    id: node.id,
                    status: NodeStatus {
                        state: wanted,
                        message: message.to_owned(),
                        addr,
                        since,
                    },
                });
            }
        }
        (changes, wake_at)
    }
}

/// Returns the IP address at which other managers reach this node, or its stored address if there is none.
fn own_addr(node: &Node) -> String {
    let reached = node.manager.as_ref().map(|manager| &manager.addr);
    let reached = reached.and_then(|addr| addr.parse::<SocketAddr>().ok());
    reached.map_or_else(|| node.status.addr.clone(), |addr| addr.ip().to_string())
}

#[cfg(test)]
mod tests {
    use shoal_raft_store::Command;
    use shoal_types::{RaftId, Version, object::ManagerStatus};

    use super::*;
    use crate::testing;

    const CONFIG: LivenessConfig = LivenessConfig {
        heartbeat: Duration::from_secs(1),
        silence: Duration::from_secs(5),
        reconnect: Duration::from_secs(3),
    };

    #[test]
    fn five_seconds_of_standing_still_are_no_death() {
        let (mut state, node) = (state(), testing::node_id(1));
        let config = LivenessConfig::default();
        let mut liveness = Liveness::new(config, at(0));
        liveness.opened(node, 1, None, at(1));
        // Stopped right before a heartbeat was due, and late with it by a tenth afterwards.
        let stopped = config.heartbeat + Duration::from_secs(5);
        let late = at(1).after(stopped + config.heartbeat / 10);
        assert_eq!(status(&liveness, &mut state, late), NodeState::Ready);
        // Neither does it help or harm when the connection was given up meanwhile.
        liveness.closed(node, 1, at(5));
        assert_eq!(status(&liveness, &mut state, late), NodeState::Disconnected);
        // A dead one is known to be dead in time for its tasks to run elsewhere within eight seconds.
        assert_eq!(status(&liveness, &mut state, at(8)), NodeState::Down);
    }

    #[test]
    fn a_node_lags_from_twenty_seconds_without_progress_until_it_catches_up() {
        let (mut state, node) = (state(), testing::node_id(1));
        let mut liveness = Liveness::new(CONFIG, at(0));
        liveness.opened(node, 1, None, at(0));

        for (second, is_behind, has_advanced, lags) in [
            (1, true, false, false),
            (19, true, true, false),
            (38, true, false, false),
            (39, true, false, true),
            (40, true, true, true),
            (41, false, true, false),
        ] {
            liveness.heard(node, at(second));
            liveness.progressed(node, is_behind, has_advanced, at(second));
            assert_eq!(status(&liveness, &mut state, at(second)), NodeState::Ready);
            assert_eq!(state.node(&node).unwrap().is_sick(), lags, "at {second}");
        }
    }

    #[test]
    fn a_leader_is_where_other_managers_reach_it() {
        let mut node = testing::node(1);
        "192.0.2.1".clone_into(&mut node.status.addr);
        assert_eq!(own_addr(&node), "192.0.2.1");
        node.manager = Some(ManagerStatus {
            raft: RaftId(1),
            addr: "192.0.2.9:2377".to_owned(),
        });
        assert_eq!(own_addr(&node), "192.0.2.9");
    }

    #[test]
    fn times_are_in_proportion_to_the_period_of_the_cluster() {
        let base = LivenessConfig::default();
        let mut state = State::default();
        assert_eq!(base.in_cluster(&state), base);
        let mut changes = testing::cluster_changes();
        let Some(Change::CreateCluster(cluster)) = changes.first_mut() else {
            panic!("the cluster comes first: {changes:?}");
        };
        cluster.heartbeat_period = Duration::from_secs(1);
        let command = Command {
            at: Timestamp::EPOCH,
            changes,
        };
        state.apply(Version(1), &command).unwrap();
        let tuned = LivenessConfig {
            heartbeat: Duration::from_millis(200),
            silence: Duration::from_millis(1400),
            reconnect: Duration::from_millis(800),
        };
        assert_eq!(base.in_cluster(&state), tuned);
    }

    #[test]
    fn shorter_times_give_nobody_up_before_agents_have_heard_of_them() {
        let (mut state, node) = (state(), testing::node_id(1));
        let long = LivenessConfig {
            heartbeat: Duration::from_secs(10),
            silence: Duration::from_secs(70),
            reconnect: Duration::from_secs(40),
        };
        let mut liveness = Liveness::new(long, at(0));
        liveness.opened(node, 1, None, at(1));
        assert_eq!(status(&liveness, &mut state, at(40)), NodeState::Ready);
        liveness.configure(CONFIG, at(40));
        assert_eq!(status(&liveness, &mut state, at(44)), NodeState::Ready);
        assert_eq!(status(&liveness, &mut state, at(45)), NodeState::Down);
        // Nobody is taken back for longer ones.
        liveness.configure(long, at(46));
        assert_eq!(status(&liveness, &mut state, at(46)), NodeState::Down);
    }

    fn state() -> State {
        let mut state = State::default();
        let command = Command {
            at: Timestamp::EPOCH,
            changes: vec![Change::CreateNode(Box::new(testing::node(1)))],
        };
        state.apply(Version(1), &command).unwrap();
        state
    }

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_unix(1000 + seconds, 0)
    }

    fn status(liveness: &Liveness, state: &mut State, now: Timestamp) -> NodeState {
        let (changes, _) = liveness.decide(state, now, now);
        if !changes.is_empty() {
            let version = Version(state.version().0 + 1);
            state.apply(version, &Command { at: now, changes }).unwrap();
        }
        state.node(&testing::node_id(1)).unwrap().status.state
    }

    #[test]
    fn a_late_heartbeat_is_not_a_death() {
        let (mut state, node) = (state(), testing::node_id(1));
        let mut liveness = Liveness::new(CONFIG, at(0));
        liveness.opened(node, 1, None, at(1));
        assert_eq!(status(&liveness, &mut state, at(5)), NodeState::Ready);
        liveness.heard(node, at(5));
        assert_eq!(status(&liveness, &mut state, at(9)), NodeState::Ready);
        assert_eq!(status(&liveness, &mut state, at(10)), NodeState::Down);
        liveness.heard(node, at(11));
        assert_eq!(status(&liveness, &mut state, at(11)), NodeState::Ready);
    }

    #[test]
    fn nobody_is_given_up_for_a_pause_of_the_leader_itself() {
        let (mut state, node) = (state(), testing::node_id(1));
        let mut liveness = Liveness::new(CONFIG, at(0));
        liveness.opened(node, 1, None, at(1));
        liveness.pulse(at(1));
        liveness.pulse(at(60));
        assert_eq!(status(&liveness, &mut state, at(60)), NodeState::Ready);
        for second in 61..65 {
            liveness.pulse(at(second));
        }
        assert_eq!(status(&liveness, &mut state, at(64)), NodeState::Ready);
        assert_eq!(status(&liveness, &mut state, at(65)), NodeState::Down);
        // Who was given up before the pause is not alive because of it.
        liveness.pulse(at(65));
        liveness.pulse(at(100));
        assert_eq!(status(&liveness, &mut state, at(100)), NodeState::Down);
        assert!(liveness.heard(node, at(101)), "it is worth a look at once");
        assert!(!liveness.heard(node, at(102)));
        assert_eq!(status(&liveness, &mut state, at(102)), NodeState::Ready);
    }

    #[test]
    fn a_node_that_lost_its_session_has_time_to_come_back() {
        let (mut state, node) = (state(), testing::node_id(1));
        let mut liveness = Liveness::new(CONFIG, at(0));
        liveness.opened(node, 1, None, at(1));
        liveness.opened(node, 2, None, at(2));
        liveness.closed(node, 1, at(2));
        assert_eq!(status(&liveness, &mut state, at(2)), NodeState::Ready);
        liveness.closed(node, 2, at(3));
        assert_eq!(
            status(&liveness, &mut state, at(4)),
            NodeState::Disconnected
        );
        assert_eq!(status(&liveness, &mut state, at(6)), NodeState::Down);
        assert_eq!(status(&liveness, &mut state, at(7)), NodeState::Down);
        liveness.opened(node, 3, None, at(8));
        assert_eq!(status(&liveness, &mut state, at(8)), NodeState::Ready);
    }

    #[test]
    fn a_node_whose_daemon_restarts_is_waited_for_by_the_next_leader_too() {
        let (mut state, node) = (state(), testing::node_id(1));
        let mut liveness = Liveness::new(CONFIG, at(0));
        liveness.opened(node, 1, None, at(1));
        assert_eq!(status(&liveness, &mut state, at(1)), NodeState::Ready);
        liveness.farewell(node, Farewell::Restart, at(2));
        let shown = |state: &State| state.node(&node).unwrap().status.clone();
        assert!(!is_noted(&shown(&state), Farewell::Restart));
        assert_eq!(
            status(&liveness, &mut state, at(2)),
            NodeState::Disconnected
        );
        assert!(is_noted(&shown(&state), Farewell::Restart));
        liveness.closed(node, 1, at(3));
        assert_eq!(
            status(&liveness, &mut state, at(62)),
            NodeState::Disconnected
        );

        // One that has heard nothing of it but what the state says.
        let next = Liveness::new(CONFIG, at(30));
        assert_eq!(status(&next, &mut state, at(61)), NodeState::Disconnected);
        let mut later = state.clone();
        assert_eq!(status(&next, &mut later, at(62)), NodeState::Down);

        assert_eq!(status(&liveness, &mut state, at(63)), NodeState::Down);
        liveness.opened(node, 2, None, at(70));
        assert_eq!(status(&liveness, &mut state, at(70)), NodeState::Ready);
    }

    #[test]
    fn a_node_that_goes_for_good_is_down_at_once_though_it_still_speaks() {
        for farewell in [Farewell::Shutdown, Farewell::Leave] {
            let (mut state, node) = (state(), testing::node_id(1));
            let mut liveness = Liveness::new(CONFIG, at(0));
            liveness.opened(node, 1, None, at(1));
            liveness.farewell(node, farewell, at(2));
            assert_eq!(status(&liveness, &mut state, at(2)), NodeState::Down);
            assert!(is_noted(&state.node(&node).unwrap().status, farewell));
            liveness.heard(node, at(3));
            liveness.closed(node, 1, at(3));
            assert_eq!(status(&liveness, &mut state, at(3)), NodeState::Down);
        }
    }

    #[test]
    fn a_new_leader_waits_longer_before_it_gives_a_node_up() {
        let mut state = state();
        let liveness = Liveness::new(CONFIG, at(0));
        assert_eq!(status(&liveness, &mut state, at(7)), NodeState::Ready);
        let (_, wake_at) = liveness.decide(&state, at(7), at(7));
        assert_eq!(wake_at, Some(at(0).after(CONFIG.grace())));
        assert_eq!(status(&liveness, &mut state, at(8)), NodeState::Down);
    }
}
