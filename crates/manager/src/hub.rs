//! What the leader's loop and the sessions with agents share: who is connected, what agents report,
//! and when each was last heard.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use shoal_raft_store::{Change, State};
use shoal_transport::stream::Stream;
use shoal_types::{
    Generation, NodeId, TaskId, TaskState, TaskStatus, Timestamp,
    object::{Node, NodeDescription, NodeState},
    wire::{Assignments, Farewell, Open},
};
use tokio::{
    sync::{Notify, oneshot, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use crate::{
    clock::Clock,
    dispatch::{Networks, assignments_with},
    liveness::{Liveness, LivenessConfig},
};

/// What an agent said before it gave its session up, and that it did, is read within this.
const LAST_WORDS: Duration = Duration::from_millis(500);
/// An agent that lives answers a probe within this. The one that waits for it is patient for longer.
const PROBE_PATIENCE: Duration = Duration::from_secs(2);

pub(crate) struct Hub {
    pub(crate) clock: Clock,
    /// For a cluster with Docker's default heartbeat period.
    pub(crate) config: LivenessConfig,
    liveness: Mutex<Liveness>,
    /// Whether a term of this manager is under way. Sessions only begin within one, so that none is
    /// begun before the term that would end it.
    leading: watch::Sender<bool>,
    /// Liveness may want something new.
    pub(crate) contact: Notify,
    sessions: Mutex<HashMap<NodeId, Arc<Session>>>,
    next_session: AtomicU64,
    reports: Mutex<Reports>,
    pub(crate) reported: Notify,
    waiting: Mutex<HashMap<u64, Waiting>>,
    networks: Mutex<Networks>,
    /// Told when a node is further on with what it is to know.
    pub(crate) caught_up: watch::Sender<()>,
}

/// One agent's conversation. The newest of a node ends the one before.
pub(crate) struct Session {
    pub(crate) id: u64,
    pub(crate) node: NodeId,
    pub(crate) ended: CancellationToken,
    accepted: Mutex<Vec<(TaskId, TaskState)>>,
    openings: Mutex<Vec<(u64, Open)>>,
    /// The agent is to say something.
    probed: AtomicBool,
    /// Something waits to be sent: an acknowledgement, a probe, or something to be opened.
    pub(crate) acknowledged: Notify,
    /// The agent has said something.
    heard: Notify,
    heard_at: Mutex<Instant>,
    /// A heartbeat is to be answered.
    pub(crate) beaten: Notify,
    /// Where the agent calls from; `None` within this process.
    pub(crate) addr: Option<String>,
    /// The node counted as down when the session began, so that nobody has sent anything to its tasks.
    pub(crate) was_down: bool,
    knowledge: Mutex<Knowledge>,
}

/// How far an agent is with what its node is to know.
#[derive(Debug, Default)]
struct Knowledge {
    /// It is told everything of this generation that is for it.
    looked: Generation,
    /// The last set or change that it was sent.
    sent: Generation,
    /// What it has taken over.
    applied: Generation,
}

impl Knowledge {
    /// The node has taken over what it is to know by this generation.
    fn reach(&self) -> Generation {
        if self.applied >= self.sent {
            self.looked
        } else {
            self.applied
        }
    }
}

/// Somebody waits for a connection that an agent was asked for.
struct Waiting {
    node: NodeId,
    stream: oneshot::Sender<Stream>,
}

/// What agents told and is not committed: one status a task, however often it was reported.
#[derive(Default)]
struct Reports {
    statuses: BTreeMap<TaskId, Report>,
    descriptions: BTreeMap<NodeId, NodeDescription>,
}

pub(crate) struct Report {
    pub(crate) session: Arc<Session>,
    pub(crate) status: TaskStatus,
}

impl Hub {
    pub(crate) fn new(clock: Clock, config: LivenessConfig) -> Self {
        Self {
            clock,
            config,
            liveness: Mutex::new(Liveness::new(config, clock.steady())),
            leading: watch::channel(false).0,
            contact: Notify::new(),
            sessions: Mutex::default(),
            next_session: AtomicU64::new(1),
            reports: Mutex::default(),
            reported: Notify::new(),
            waiting: Mutex::default(),
            networks: Mutex::default(),
            caught_up: watch::Sender::new(()),
        }
    }

    /// A new term: every node has to be heard of anew, and old sessions are over.
    pub(crate) fn start_term(&self) {
        *self.liveness.lock() = Liveness::new(self.config, self.clock.steady());
        self.end_sessions();
        self.leading.send_replace(true);
    }

    pub(crate) fn end_term(&self) {
        self.leading.send_replace(false);
        self.end_sessions();
    }

    pub(crate) fn leading(&self) -> watch::Receiver<bool> {
        self.leading.subscribe()
    }

    fn end_sessions(&self) {
        for (_, session) in self.sessions.lock().drain() {
            session.ended.cancel();
        }
        *self.reports.lock() = Reports::default();
        *self.networks.lock() = Networks::default();
    }

    /// The session of another agent that speaks for `node`, when there is one. An agent asks for a session
    /// only when it has given the one before up: that one ends then, or is never heard again. One that goes
    /// on is another machine's with the same identity. `period` is that of heartbeats: after two without one the other side
    /// is gone, and whoever comes back after a partition need not wait.
    pub(crate) async fn rival(&self, node: NodeId, period: Duration) -> Option<Arc<Session>> {
        let session = self.sessions.lock().get(&node)?.clone();
        // An agent of this process lives as long as this does, and need not say so.
        if session.addr.is_some() && session.heard_at.lock().elapsed() > 2 * period {
            return None;
        }
        // To a machine that has forgotten the connection, this ends it.
        session.probe();
        tokio::select! {
            () = session.ended.cancelled() => return None,
            () = tokio::time::sleep(LAST_WORDS) => {}
        }
        let heard = session.heard.notified();
        session.probe();
        tokio::select! {
            () = session.ended.cancelled() => None,
            () = heard => Some(session.clone()),
            () = tokio::time::sleep(PROBE_PATIENCE) => None,
        }
    }

    /// Starts the node's session, and ends the one it had; `None` when the term is over.
    pub(crate) fn open_session(
        &self,
        node: NodeId,
        addr: Option<String>,
        was_down: bool,
    ) -> Option<Arc<Session>> {
        let session = Arc::new(Session {
            id: self.next_session.fetch_add(1, Ordering::Relaxed),
            node,
            ended: CancellationToken::new(),
            accepted: Mutex::default(),
            openings: Mutex::default(),
            probed: AtomicBool::new(false),
            acknowledged: Notify::new(),
            heard: Notify::new(),
            heard_at: Mutex::new(Instant::now()),
            beaten: Notify::new(),
            addr: addr.clone(),
            was_down,
            knowledge: Mutex::default(),
        });
        let mut sessions = self.sessions.lock();
        // The end of a term is announced before its sessions are ended under this lock.
        if !*self.leading.borrow() {
            return None;
        }
        if let Some(before) = sessions.insert(node, session.clone()) {
            before.ended.cancel();
        }
        let now = self.clock.steady();
        self.liveness.lock().opened(node, session.id, addr, now);
        drop(sessions);
        self.contact.notify_one();
        Some(session)
    }

    pub(crate) fn close_session(&self, session: &Session) {
        let mut sessions = self.sessions.lock();
        if sessions
            .get(&session.node)
            .is_some_and(|s| s.id == session.id)
        {
            sessions.remove(&session.node);
        }
        drop(sessions);
        session.ended.cancel();
        let now = self.clock.steady();
        self.liveness.lock().closed(session.node, session.id, now);
        self.contact.notify_one();
    }

    /// What `node` is to run and know, by `state` or a newer one. Networks are shared among the nodes' sets.
    pub(crate) fn assignments(&self, state: &Arc<State>, node: NodeId) -> Assignments {
        let mut networks = self.networks.lock();
        let state = networks.newest(state);
        assignments_with(&mut networks, &state, node)
    }

    /// What was sent to the agent of `session`, if anything, is all that it is to know by `generation`.
    pub(crate) fn note_told(&self, session: &Session, generation: Generation, is_sent: bool) {
        self.note(session, |knowledge| {
            knowledge.looked = generation;
            if is_sent {
                knowledge.sent = generation;
            }
        });
    }

    /// The agent has taken `generation` over.
    pub(crate) fn note_applied(&self, session: &Session, generation: Generation) {
        self.note(session, |knowledge| knowledge.applied = generation);
    }

    fn note(&self, session: &Session, edit: impl FnOnce(&mut Knowledge)) {
        let mut knowledge = session.knowledge.lock();
        let before = knowledge.reach();
        edit(&mut knowledge);
        if knowledge.reach() > before {
            self.caught_up.send_replace(());
        }
    }

    /// Every node but `node` has taken over what it is to know by this generation. One that lives and has no session knows
    /// nothing: it may be on its way to a new leader.
    pub(crate) fn known_beside(&self, node: NodeId, state: &State) -> Generation {
        let sessions = self.sessions.lock();
        let lives = |other: &&Arc<Node>| other.status.state != NodeState::Down;
        let others = state.nodes().filter(lives).filter(|other| other.id != node);
        let reached = others.map(|other| match sessions.get(&other.id) {
            Some(session) => session.knowledge.lock().reach(),
            None => Generation::default(),
        });
        reached.min().unwrap_or(Generation(u64::MAX))
    }

    /// How many agents have a session.
    pub(crate) fn session_count(&self) -> u32 {
        u32::try_from(self.sessions.lock().len()).unwrap_or(u32::MAX)
    }

    /// Asks the agent of `node` to connect and bring something; `None` when it has no session here.
    /// The connection arrives at the receiver, unless the session or the agent ends before.
    pub(crate) fn open(&self, node: NodeId, open: Open) -> Option<Opening<'_>> {
        let session = self.sessions.lock().get(&node)?.clone();
        // Nobody but the node itself may answer, and it cannot guess another's.
        let ticket = rand::random();
        let (stream, arrives) = oneshot::channel();
        self.waiting.lock().insert(ticket, Waiting { node, stream });
        session.openings.lock().push((ticket, open));
        session.acknowledged.notify_one();
        Some(Opening {
            hub: self,
            ticket,
            arrives,
        })
    }

    /// A connection that an agent was asked for.
    pub(crate) fn reply(&self, node: NodeId, ticket: u64, stream: Stream) {
        let mut waiting = self.waiting.lock();
        if waiting.get(&ticket).is_some_and(|w| w.node == node)
            && let Some(waiting) = waiting.remove(&ticket)
        {
            // Whoever asked may have gone.
            let _ = waiting.stream.send(stream);
        }
    }

    /// Whether the node's agent calls from another address than this one.
    pub(crate) fn speaks_elsewhere(&self, node: NodeId, addr: &str) -> bool {
        let sessions = self.sessions.lock();
        let session = sessions.get(&node);
        session.is_some_and(|session| session.addr.as_deref() != Some(addr))
    }

    /// The node said why it is about to fall silent.
    pub(crate) fn farewell(&self, node: NodeId, farewell: Farewell) {
        let now = self.clock.steady();
        self.liveness.lock().farewell(node, farewell, now);
        self.contact.notify_one();
    }

    pub(crate) fn heard(&self, node: NodeId) {
        let now = self.clock.steady();
        if self.liveness.lock().heard(node, now) {
            self.contact.notify_one();
        }
    }

    /// Notes that this manager runs, for as long as it is polled.
    pub(crate) async fn pulse(&self) {
        loop {
            let pulse = self.liveness.lock().config().pulse();
            tokio::time::sleep(pulse).await;
            let now = self.clock.steady();
            self.liveness.lock().pulse(now);
        }
    }

    pub(crate) fn decide_liveness(&self, state: &State) -> (Vec<Change>, Option<Timestamp>) {
        let (now, wall) = (self.clock.steady(), self.clock.wall());
        let mut liveness = self.liveness.lock();
        liveness.pulse(now);
        liveness.configure(self.config.in_cluster(state), now);
        liveness.decide(state, now, wall)
    }

    pub(crate) fn report(&self, session: &Arc<Session>, statuses: Vec<(TaskId, TaskStatus)>) {
        let mut reports = self.reports.lock();
        if session.ended.is_cancelled() {
            return;
        }
        for (task, status) in statuses {
            let session = session.clone();
            reports.statuses.insert(task, Report { session, status });
        }
        drop(reports);
        self.reported.notify_one();
    }

    pub(crate) fn describe(&self, node: NodeId, description: NodeDescription) {
        self.reports.lock().descriptions.insert(node, description);
        self.reported.notify_one();
    }

    /// Takes up to `limit` reports.
    pub(crate) fn take_reports(&self, limit: usize) -> BTreeMap<TaskId, Report> {
        let mut reports = self.reports.lock();
        if reports.statuses.len() <= limit {
            return std::mem::take(&mut reports.statuses);
        }
        let key = reports.statuses.keys().nth(limit).copied();
        let rest = key.map(|key| reports.statuses.split_off(&key));
        std::mem::replace(&mut reports.statuses, rest.unwrap_or_default())
    }

    pub(crate) fn take_descriptions(&self) -> BTreeMap<NodeId, NodeDescription> {
        std::mem::take(&mut self.reports.lock().descriptions)
    }

    /// Puts descriptions back that could not be committed, unless there are newer ones.
    pub(crate) fn give_back_descriptions(&self, descriptions: BTreeMap<NodeId, NodeDescription>) {
        let mut current = self.reports.lock();
        for (node, description) in descriptions {
            current.descriptions.entry(node).or_insert(description);
        }
    }

    /// Puts reports back that could not be committed, unless there are newer ones.
    pub(crate) fn give_back(&self, reports: BTreeMap<TaskId, Report>) {
        let mut current = self.reports.lock();
        for (task, report) in reports {
            if !report.session.ended.is_cancelled() {
                current.statuses.entry(task).or_insert(report);
            }
        }
    }
}

/// A connection that is on its way; dropping it gives it up.
pub(crate) struct Opening<'a> {
    hub: &'a Hub,
    ticket: u64,
    arrives: oneshot::Receiver<Stream>,
}

impl Opening<'_> {
    /// `None` when it did not come within `limit`.
    pub(crate) async fn arrived(mut self, limit: Duration) -> Option<Stream> {
        let arrived = tokio::time::timeout(limit, &mut self.arrives).await;
        arrived.ok()?.ok()
    }
}

impl Drop for Opening<'_> {
    fn drop(&mut self) {
        self.hub.waiting.lock().remove(&self.ticket);
    }
}

impl Session {
    /// The report that `task` is in `state` is committed.
    pub(crate) fn acknowledge(&self, task: TaskId, state: TaskState) {
        self.accepted.lock().push((task, state));
        self.acknowledged.notify_one();
    }

    /// Makes the agent say something.
    fn probe(&self) {
        self.probed.store(true, Ordering::Relaxed);
        self.acknowledged.notify_one();
    }

    /// The agent has said something.
    pub(crate) fn note_heard(&self) {
        *self.heard_at.lock() = Instant::now();
        self.heard.notify_waiters();
    }

    /// Whether the agent is to be made to say something.
    pub(crate) fn take_probe(&self) -> bool {
        self.probed.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn take_openings(&self) -> Vec<(u64, Open)> {
        std::mem::take(&mut self.openings.lock())
    }

    pub(crate) fn take_acknowledged(&self) -> Vec<(TaskId, TaskState)> {
        std::mem::take(&mut self.accepted.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, node_id};
    use shoal_types::Version;

    const PERIOD: Duration = Duration::from_secs(1);

    /// A hub with a session of an agent that calls from `addr`, after `silence`.
    async fn silent(addr: Option<&str>, silence: Duration) -> (Hub, Arc<Session>) {
        let hub = Hub::new(Clock::start(), LivenessConfig::default());
        hub.start_term();
        let session = hub.open_session(node_id(1), addr.map(ToOwned::to_owned), false);
        tokio::time::sleep(silence).await;
        (hub, session.expect("the term has begun"))
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_lives_and_is_not_connected_knows_nothing() {
        let (hub, session) = silent(None, Duration::ZERO).await;
        hub.note_told(&session, Generation(5), false);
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
        let known = |node, there| hub.known_beside(node_id(node), &state(there));
        assert_eq!(known(2, NodeState::Ready), Generation(5));
        assert_eq!(known(1, NodeState::Ready), Generation(0));
        assert_eq!(known(1, NodeState::Disconnected), Generation(0));
        assert_eq!(known(1, NodeState::Down), Generation(u64::MAX));
    }

    /// Whether another that asks for the session is refused, when the agent answers a probe.
    async fn is_refused(hub: &Hub, session: &Session) -> bool {
        let answers = async {
            loop {
                session.acknowledged.notified().await;
                if session.take_probe() {
                    session.note_heard();
                }
            }
        };
        tokio::select! {
            rival = hub.rival(session.node, PERIOD) => rival.is_some(),
            () = answers => unreachable!("it answers for ever"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn who_comes_back_after_a_partition_is_taken_at_once() {
        let (hub, _) = silent(Some("192.0.2.1"), 3 * PERIOD).await;
        let start = Instant::now();
        assert!(hub.rival(node_id(1), PERIOD).await.is_none());
        assert_eq!(start.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn who_lost_its_connection_a_moment_ago_waits_for_the_old_one_to_be_silent() {
        let (hub, _) = silent(Some("192.0.2.1"), PERIOD).await;
        let start = Instant::now();
        assert!(hub.rival(node_id(1), PERIOD).await.is_none());
        assert_eq!(start.elapsed(), LAST_WORDS + PROBE_PATIENCE);
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_of_a_node_does_not_get_the_session_of_one_that_answers() {
        let (hub, session) = silent(Some("192.0.2.1"), PERIOD).await;
        assert!(is_refused(&hub, &session).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_of_the_leader_does_not_get_the_session_of_its_own_agent() {
        // An agent in the leader's process sends no heartbeats.
        let (hub, session) = silent(None, 600 * PERIOD).await;
        assert!(is_refused(&hub, &session).await);
    }
}
