//! The connected agents, and the liveness of their nodes.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use shoal_raft_store::{Change, State};
use shoal_transport::clock;
use shoal_types::{
    Generation, NodeId, TaskId, Timestamp,
    object::{Node, NodeState},
    wire::Farewell,
};
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};

use super::session::{Progress, Sending, Session};
use crate::{
    clock::Clock,
    dispatch::{Confirmed, Link},
    liveness::{Liveness, LivenessConfig},
};

/// How long to wait for the remaining messages and the end of a session that the agent has already closed.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long an existing session has to answer a probe. This is shorter than the connect timeout, because the newly connecting
/// agent waits for the result.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The sessions of the current term, at most one per node.
pub(crate) struct Sessions {
    clock: Clock,
    /// The timeouts for Docker's default heartbeat period.
    config: LivenessConfig,
    /// Whether this manager is the leader. Sessions can be opened only while it is.
    leading: watch::Sender<bool>,
    by_node: Mutex<HashMap<NodeId, Arc<Session>>>,
    next_id: AtomicU64,
    liveness: Mutex<Liveness>,
    /// Notified when [`Self::decide_liveness`] may have a new result.
    pub(crate) liveness_changed: Notify,
    /// Notified when [`Self::applied_by_others`] or [`Self::confirmed`] may have a new result.
    pub(crate) progressed: watch::Sender<()>,
    /// Notified when a session can take the assignments that it lacks.
    pub(crate) round_due: Notify,
}

impl Sessions {
    pub(super) fn new(clock: Clock, config: LivenessConfig) -> Self {
        Self {
            clock,
            config,
            leading: watch::Sender::new(false),
            by_node: Mutex::default(),
            next_id: AtomicU64::new(1),
            liveness: Mutex::new(Liveness::new(config, clock.steady())),
            liveness_changed: Notify::new(),
            progressed: watch::Sender::new(()),
            round_due: Notify::new(),
        }
    }

    /// Starts accepting sessions, and discards all earlier heartbeat data.
    pub(super) fn start(&self) {
        *self.liveness.lock() = Liveness::new(self.config, self.clock.steady());
        self.leading.send_replace(true);
    }

    /// Ends all sessions, and accepts no new ones.
    pub(super) fn stop(&self) {
        self.leading.send_replace(false);
        for (_, session) in self.by_node.lock().drain() {
            session.ended.cancel();
        }
    }

    pub(crate) fn leading(&self) -> watch::Receiver<bool> {
        self.leading.subscribe()
    }

    /// Starts `lead` for each term of this manager, and drops it when the term ends. Returns when `lead` does.
    pub(crate) async fn while_leading<F: Future<Output = ()>>(&self, lead: impl Fn() -> F) {
        let mut leading = self.leading();
        loop {
            let is_leading = *leading.borrow_and_update();
            tokio::select! {
                () = Box::pin(lead()), if is_leading => return,
                changed = leading.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Returns the period at which agents must send heartbeats.
    pub(crate) fn heartbeat_period(&self, state: &State) -> Duration {
        self.config.in_cluster(state).heartbeat
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<Arc<Session>> {
        self.by_node.lock().get(&node).cloned()
    }

    pub(crate) fn count(&self) -> u32 {
        u32::try_from(self.by_node.lock().len()).unwrap_or(u32::MAX)
    }

    pub(crate) fn all(&self) -> Vec<Arc<Session>> {
        self.by_node.lock().values().cloned().collect()
    }

    /// Returns the session of another live agent that uses the identity of `node`.
    ///
    /// An agent reconnects only after it has abandoned its previous session, so a session that still answers must belong to
    /// another machine. A session that has been silent for twice the heartbeat `period` is considered dead and is not probed.
    pub(crate) async fn duplicate(&self, node: NodeId, period: Duration) -> Option<Arc<Session>> {
        let session = self.get(node)?;
        // The agent in this process sends no heartbeats.
        if session.addr.is_some() && session.heard_at.lock().elapsed() > 2 * period {
            return None;
        }
        // Send a first probe. If the other machine has dropped the connection, it answers with a reset, which ends the session.
        session.probe();
        tokio::select! {
            () = session.ended.cancelled() => return None,
            () = sleep(CLOSE_TIMEOUT) => {}
        }
        let heard = session.heard.notified();
        session.probe();
        tokio::select! {
            () = session.ended.cancelled() => None,
            () = heard => Some(session.clone()),
            () = sleep(PROBE_TIMEOUT) => None,
        }
    }

    /// Opens a session for `node` and ends its previous one. Returns `None` if this manager is no longer the leader.
    pub(crate) fn open(
        &self,
        node: NodeId,
        addr: Option<String>,
        link: Link,
    ) -> Option<Arc<Session>> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let session = Arc::new(Session::new(id, node, addr.clone(), link));
        let mut sessions = self.by_node.lock();
        // `stop` clears `leading` before it takes this lock, so checking the flag here ensures that no session is added after
        // `stop`.
        if !*self.leading.borrow() {
            return None;
        }
        if let Some(previous) = sessions.insert(node, session.clone()) {
            previous.ended.cancel();
        }
        self.update_liveness(|liveness, now| liveness.opened(node, id, addr, now));
        self.round_due.notify_one();
        Some(session)
    }

    pub(crate) fn close(&self, session: &Session) {
        let (node, id) = (session.node, session.id);
        let mut sessions = self.by_node.lock();
        if sessions.get(&node).is_some_and(|current| current.id == id) {
            sessions.remove(&node);
        }
        drop(sessions);
        session.ended.cancel();
        self.update_liveness(|liveness, now| liveness.closed(node, id, now));
    }

    /// Records that `generation` was examined for changes that concern the agent, and whether any were sent.
    pub(crate) fn note_examined(&self, session: &Session, generation: Generation, is_sent: bool) {
        self.update_progress(session, |progress| {
            progress.examined = generation;
            if is_sent {
                progress.sent = generation;
            }
        });
    }

    /// Records that the connection has taken the session's last update.
    pub(crate) fn note_sent(&self, session: &Session) {
        if std::mem::replace(&mut *session.sending.lock(), Sending::Done) == Sending::Awaited {
            self.round_due.notify_one();
        }
    }

    /// Records that the agent has applied `generation`, and that its router still has open requests to `busy`.
    pub(crate) fn note_applied(
        &self,
        session: &Session,
        generation: Generation,
        busy: Vec<TaskId>,
    ) {
        self.update_progress(session, |progress| {
            progress.applied = generation;
            if progress.busy != busy {
                progress.busy = busy;
                self.progressed.send_replace(());
            }
        });
    }

    fn update_progress(&self, session: &Session, edit: impl FnOnce(&mut Progress)) {
        let mut progress = session.progress.lock();
        let (before, applied) = (progress.up_to_date(), progress.applied);
        edit(&mut progress);
        if progress.up_to_date() > before {
            self.progressed.send_replace(());
        }

        // A new session may acknowledge an earlier set before it has been sent one.
        if progress.sent > Generation::default() && !session.ended.is_cancelled() {
            let (is_behind, has_advanced) =
                (progress.applied < progress.sent, progress.applied > applied);
            self.liveness.lock().progressed(
                session.node,
                is_behind,
                has_advanced,
                self.clock.steady(),
            );
        }
    }

    /// Returns the generation that all live nodes except `node` have applied. A live node without a session counts as
    /// having applied nothing, because it may still be looking for the new leader.
    pub(crate) fn applied_by_others(&self, node: NodeId, state: &State) -> Generation {
        let sessions = self.by_node.lock();
        let is_live = |other: &&Arc<Node>| other.status.state != NodeState::Down;
        let others = state.nodes().filter(is_live).filter(|n| n.id != node);
        let applied = others.map(|other| match sessions.get(&other.id) {
            Some(session) => session.progress.lock().up_to_date(),
            None => Generation::default(),
        });
        applied.min().unwrap_or(Generation(u64::MAX))
    }

    /// Returns the generation that `node` has applied in its current session.
    pub(crate) fn applied_by(&self, node: NodeId) -> Generation {
        let applied = self
            .get(node)
            .map(|session| session.progress.lock().up_to_date());
        applied.unwrap_or_default()
    }

    /// Returns the generation that all live router nodes have applied.
    pub(crate) fn applied_by_routers(&self, state: &State) -> Generation {
        self.routers(state).0
    }

    /// Returns the progress that decides whether the tasks of `node` may stop.
    pub(crate) fn confirmed(&self, node: NodeId, state: &State) -> Confirmed {
        // Only nodes with routed tasks need the routers' progress.
        let has_routed = state
            .tasks_on(node)
            .any(|task| !task.extensions.routes.is_empty());
        let (by_routers, busy) = if has_routed {
            self.routers(state)
        } else {
            Default::default()
        };
        Confirmed {
            by_others: self.applied_by_others(node, state),
            by_routers,
            busy,
        }
    }

    /// Returns the generation that all live router nodes have applied, and the tasks that they report as busy. A live node
    /// without a session has applied nothing: its router may still serve the last table.
    fn routers(&self, state: &State) -> (Generation, BTreeSet<TaskId>) {
        let sessions = self.by_node.lock();
        let (mut applied, mut busy) = (Generation(u64::MAX), BTreeSet::<TaskId>::new());
        for node in state
            .router_nodes()
            .filter(|node| node.status.state != NodeState::Down)
        {
            let Some(session) = sessions.get(&node.id) else {
                return Default::default();
            };
            let progress = session.progress.lock();
            applied = applied.min(progress.up_to_date());
            busy.extend(&progress.busy);
        }
        (applied, busy)
    }

    /// Records the node's notice that it is about to disconnect.
    pub(crate) fn farewell(&self, node: NodeId, farewell: Farewell) {
        self.update_liveness(|liveness, now| liveness.farewell(node, farewell, now));
    }

    /// Records a sign of life from `node`.
    pub(crate) fn heard(&self, node: NodeId) {
        let now = self.clock.steady();
        if self.liveness.lock().heard(node, now) {
            self.liveness_changed.notify_one();
        }
    }

    fn update_liveness(&self, update: impl FnOnce(&mut Liveness, Timestamp)) {
        let now = self.clock.steady();
        update(&mut self.liveness.lock(), now);
        self.liveness_changed.notify_one();
    }

    /// Records that this process is running. It is called periodically, so that a stall of this process is not mistaken for a
    /// failure of the nodes.
    pub(crate) async fn pulse(&self) {
        loop {
            let period = self.liveness.lock().config().pulse();
            sleep(period).await;
            let now = self.clock.steady();
            self.liveness.lock().pulse(now);
        }
    }

    /// Returns the node status changes that are due now, and the time at which this method should be called again.
    pub(crate) fn decide_liveness(&self, state: &State) -> (Vec<Change>, Option<Timestamp>) {
        let (now, wall) = (self.clock.steady(), clock::now());
        let mut liveness = self.liveness.lock();
        liveness.pulse(now);
        liveness.configure(self.config.in_cluster(state), now);
        liveness.decide(state, now, wall)
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::Version;
    use tokio::time::Instant;

    use super::*;
    use crate::testing::{self, node_id};

    const PERIOD: Duration = Duration::from_secs(1);

    /// Opens a session of an agent at `addr`, and waits for `silence`.
    async fn silent(addr: Option<&str>, silence: Duration) -> (Sessions, Arc<Session>) {
        let sessions = Sessions::new(Clock::start(), LivenessConfig::default());
        sessions.start();
        let link = Link::new(node_id(1), false, true);
        let session = sessions.open(node_id(1), addr.map(ToOwned::to_owned), link);
        tokio::time::sleep(silence).await;
        (sessions, session.expect("the term has begun"))
    }

    #[tokio::test(start_paused = true)]
    async fn a_live_node_without_a_session_has_applied_nothing() {
        let (sessions, session) = silent(None, Duration::ZERO).await;
        sessions.note_examined(&session, Generation(5), false);
        let state = |there: NodeState| {
            let mut changes = testing::cluster_changes();
            changes.extend([1, 2].map(|n| {
                let mut node = testing::node(n);
                node.status.state = if n == 1 { NodeState::Ready } else { there };
                Change::CreateNode(Box::new(node))
            }));
            let mut state = State::default();
            let command = shoal_raft_store::Command {
                at: Timestamp::EPOCH,
                changes,
            };
            state.apply(Version(1), &command).expect("a new cluster");
            state
        };
        let known = |node, there| sessions.applied_by_others(node_id(node), &state(there));
        assert_eq!(known(2, NodeState::Ready), Generation(5));
        assert_eq!(known(1, NodeState::Ready), Generation(0));
        assert_eq!(known(1, NodeState::Disconnected), Generation(0));
        assert_eq!(known(1, NodeState::Down), Generation(u64::MAX));
    }

    /// Returns whether a second agent of the node is refused while the first one answers probes.
    async fn is_refused(sessions: &Sessions, session: &Session) -> bool {
        let answers = async {
            loop {
                session.outbox_filled.notified().await;
                if session.take_outbox().probe {
                    session.note_heard();
                }
            }
        };
        tokio::select! {
            duplicate = sessions.duplicate(session.node, PERIOD) => duplicate.is_some(),
            () = answers => unreachable!("it answers for ever"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_agent_is_accepted_at_once_after_a_partition() {
        let (sessions, _) = silent(Some("192.0.2.1"), 3 * PERIOD).await;
        let start = Instant::now();
        assert!(sessions.duplicate(node_id(1), PERIOD).await.is_none());
        assert_eq!(start.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_quick_reconnect_waits_until_the_old_session_times_out() {
        let (sessions, _) = silent(Some("192.0.2.1"), PERIOD).await;
        let start = Instant::now();
        assert!(sessions.duplicate(node_id(1), PERIOD).await.is_none());
        assert_eq!(start.elapsed(), CLOSE_TIMEOUT + PROBE_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_of_a_node_does_not_get_the_session_of_one_that_answers() {
        let (sessions, session) = silent(Some("192.0.2.1"), PERIOD).await;
        assert!(is_refused(&sessions, &session).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_of_the_leader_does_not_get_the_session_of_its_own_agent() {
        // An agent in the leader's process sends no heartbeats.
        let (sessions, session) = silent(None, 600 * PERIOD).await;
        assert!(is_refused(&sessions, &session).await);
    }
}
