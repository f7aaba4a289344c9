//! The session with a manager: assignment sets come in, and task statuses go out.
//!
//! Any message may be lost. A broken session is reopened with backoff, unaccepted statuses are sent
//! again, and the next set is complete. A set of an older generation comes from a former leader and
//! is ignored.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use shoal_backoff::Backoff;
use shoal_transport::{
    dial::{DialError, Dialer},
    session::{self, ReceiveError, SendError},
};
use shoal_types::{
    Desired, Generation, NodeId, ServiceId, TaskId,
    object::NodeDescription,
    text::error_chain,
    wire::{AgentMessage, Assignments, ChangesError, ManagerMessage, ManagerPeer, Open},
};
use tokio::{
    sync::{Notify, watch},
    time,
};
use tracing::{debug, info, warn};

use crate::{
    lease::Leases,
    network::per_node::{self, FindConfig},
    outbox::Outbox,
    usage::Reporter,
};

/// The shortest and the longest pause between connection attempts. A node counts as down after a few seconds, so the longest
/// is well below that.
const RETRY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(500));

/// A manager that misses this many heartbeats is considered hung. The agent must reach the next
/// leader before that leader marks the node down, after ten or more missed heartbeats.
const UNANSWERED: u32 = 4;

/// After this many consecutive replies without a leader, the agent tries managers other than the
/// local one. A node that was demoted while offline would never learn of the demotion from its own
/// manager.
const LEADERLESS: u32 = 4;

/// How long a manager may take to accept a session.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum SessionError {
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error(transparent)]
    Send(#[from] SendError),
    #[error(transparent)]
    Receive(#[from] ReceiveError),
    #[error("the manager closed the session")]
    Closed,
    #[error("the manager did not answer within {} s", WELCOME_TIMEOUT.as_secs())]
    Silent,
    #[error("the manager has not answered {UNANSWERED} heartbeats")]
    Hung,
    #[error(transparent)]
    Changes(#[from] ChangesError),
    #[error("the manager refused this node: {0}")]
    Refused(String),
    #[error("the manager is not the leader{}", if *known { "" } else { ", and no leader is known" })]
    Elsewhere { known: bool },
}

/// The newest assignment set that the node has applied.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Applied {
    pub(crate) generation: Generation,
    /// The tasks that have left the router's table and still have open requests.
    pub(crate) busy: Vec<TaskId>,
}

impl Applied {
    fn message(self) -> AgentMessage {
        let (generation, tasks) = (self.generation, self.busy);
        if tasks.is_empty() {
            AgentMessage::Applied(generation)
        } else {
            AgentMessage::Busy { generation, tasks }
        }
    }
}

/// Keeps a session open for as long as the node belongs to a swarm.
pub(crate) struct Session {
    pub(crate) node: NodeId,
    pub(crate) dialer: Dialer,
    pub(crate) description: watch::Receiver<NodeDescription>,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) assignments: watch::Sender<Option<Arc<Assignments>>>,
    /// The newest set as the manager sent it, which changes apply to. `assignments` has its localized form.
    pub(crate) received: Mutex<Arc<Assignments>>,
    pub(crate) find_config: Box<FindConfig>,
    pub(crate) applied: watch::Receiver<Applied>,
    /// Every change is sent as [`AgentMessage::Wanted`].
    pub(crate) wanted: watch::Receiver<Vec<ServiceId>>,
    pub(crate) leases: Arc<Leases>,
    /// Its reports are sent to managers that ask for them.
    pub(crate) usage: Option<Reporter>,
    /// Starts serving a manager's request for logs or the container API. Must not block.
    pub(crate) serve: Box<dyn Fn(u64, Open) + Send + Sync>,
    /// Receives whether the last set was ignored because it was older than the current one.
    pub(crate) set_ahead: Box<dyn Fn(bool) + Send + Sync>,
    /// Holds the dialer while the session's manager serves images.
    pub(crate) image_dialer: watch::Sender<Option<Dialer>>,
    /// The last session error, while there is no session.
    pub(crate) last_error: Arc<Mutex<Option<String>>>,
}

impl Session {
    /// Runs until it is dropped.
    pub(crate) async fn run(mut self) {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        let (mut moved, mut leaderless) = (false, 0);
        let mut logged = None;
        loop {
            let Err(error) = self.run_once(&mut backoff).await;
            self.outbox.session_lost();
            if let SessionError::Silent | SessionError::Hung = error {
                self.dialer.session_is_silent();
            }
            if let SessionError::Elsewhere { known: true } = error {
                // The first redirect is followed without a pause.
                debug!(error = %error, "redirected to the leader; reconnecting");
                if !std::mem::replace(&mut moved, true) {
                    continue;
                }
            }
            leaderless = match error {
                SessionError::Elsewhere { known: false } => leaderless + 1,
                _ => 0,
            };
            if leaderless >= LEADERLESS {
                self.dialer.ask_another_node();
            }
            // Logged once for each kind of error, because the text varies with the order in which managers are tried.
            let kind = std::mem::discriminant(&error);
            let error = error_chain(&error);
            let was_open = self.last_error.lock().replace(error.clone()).is_none();
            if logged.replace(kind) != Some(kind) || was_open {
                warn!(error, "session with the manager ended");
            }
            let pause = backoff.next_jittered(&mut rand::rng());
            time::sleep(pause).await;
            moved = false;
        }
    }

    async fn run_once(
        &mut self,
        backoff: &mut Backoff,
    ) -> Result<std::convert::Infallible, SessionError> {
        self.image_dialer.send_replace(None);
        let stream = self.dialer.dial().await?;
        let (mut to_manager, mut from_manager) =
            session::open::<AgentMessage, ManagerMessage, _>(stream);
        let description = self.description.borrow_and_update().clone();
        let node = self.node;
        let hello = AgentMessage::Hello { node, description };
        to_manager.send(&hello).await?;
        let period = loop {
            let answer = time::timeout(WELCOME_TIMEOUT, from_manager.receive()).await;
            match answer.map_err(|_elapsed| SessionError::Silent)?? {
                Some(ManagerMessage::Welcome { heartbeat }) => break heartbeat,
                // A removed node receives an empty set before the refusal.
                Some(ManagerMessage::Assignments(set)) => {
                    self.take(set);
                }
                Some(ManagerMessage::Refused { reason }) => {
                    return Err(SessionError::Refused(reason));
                }
                Some(ManagerMessage::Elsewhere { leader }) => return Err(self.elsewhere(leader)),
                Some(_) | None => return Err(SessionError::Closed),
            }
        };
        info!(
            heartbeat_ms = period.as_millis(),
            "session with the manager opened"
        );
        backoff.reset();
        *self.last_error.lock() = None;

        let mut heartbeat = beats(period);
        let mut unanswered = 0;
        // A manager in this process does not answer heartbeats.
        let mut answers = false;
        // The last acknowledgement that was sent to this manager.
        let mut known = Applied::default();
        self.wanted.mark_unchanged();
        let mut lease_requests = self.leases.requests.subscribe();
        let heartbeats = Arc::new(Notify::new());
        let mut reports = stream::pending().boxed();
        let mut wants_traffic = false;
        loop {
            let applied = self.applied.borrow_and_update().clone();
            if applied != known {
                known = applied.clone();
                to_manager.send(&applied.message()).await?;
            }
            let unsent = self.outbox.take_unsent();
            if !unsent.is_empty() {
                to_manager.send(&AgentMessage::Status(unsent)).await?;
            }
            // Every arm is cancel-safe: a partly read frame stays in the receiver's buffer, a
            // notification is stored as a permit, an interval keeps its schedule, and a watch
            // tracks the last version seen. All sending happens outside of the select.
            let outgoing = tokio::select! {
                message = from_manager.receive() => {
                    unanswered = 0;
                    match message?.ok_or(SessionError::Closed)? {
                        ManagerMessage::StatusAccepted(none) if none.is_empty() => answers = true,
                        ManagerMessage::Welcome { heartbeat: period } => {
                            let heartbeat_ms = period.as_millis();
                            info!(heartbeat_ms, "the manager set the heartbeat period");
                            heartbeat = beats(period);
                        }
                        ManagerMessage::WantsUsage => {
                            if let Some(usage) = self.usage.clone() {
                                reports = usage.reports(heartbeats.clone());
                            }
                        }
                        ManagerMessage::WantsTraffic => wants_traffic = true,
                        message => self.receive(message)?,
                    }
                    continue;
                }
                () = self.outbox.changed.notified() => continue,
                _ = heartbeat.tick() => {
                    if answers && unanswered >= UNANSWERED {
                        return Err(SessionError::Hung);
                    }
                    unanswered += 1;
                    heartbeats.notify_one();
                    AgentMessage::Heartbeat
                }
                Some(usage) = reports.next() => AgentMessage::Usage(Box::new(usage)),
                Ok(()) = lease_requests.changed() => {
                    let request = lease_requests.borrow_and_update().clone();
                    let Some(request) = request else { continue };
                    AgentMessage::Lease(request)
                }
                Ok(()) = self.applied.changed() => continue,
                Ok(()) = self.wanted.changed() => AgentMessage::Wanted(self.wanted.borrow_and_update().clone()),
                Ok(()) = self.description.changed() => {
                    AgentMessage::Description(self.description.borrow_and_update().clone())
                }
            };
            to_manager.send(&outgoing).await?;

            if wants_traffic
                && matches!(outgoing, AgentMessage::Usage(_))
                && let Some(usage) = &self.usage
            {
                let report = usage.requests.traffic.take_report();
                if !report.is_empty() {
                    to_manager.send(&AgentMessage::Traffic(report)).await?;
                }
            }
        }
    }

    /// Publishes a set, unless it is older than the current one.
    fn take(&self, set: Assignments) -> bool {
        let managers = set.managers.clone();
        let taken = self.assignments.send_if_modified(|current| {
            let next = succeed(current.as_deref(), set);
            let taken = next.is_some();
            if let Some(next) = next {
                let (next, previous) = (Arc::new(next), current.as_deref());
                let local = per_node::localize(&next, previous, self.node, &*self.find_config);
                *current = Some(local);
                *self.received.lock() = next;
            }
            taken
        });
        (self.set_ahead)(!taken);
        if let (true, Some(known)) = (taken, self.dialer.managers()) {
            known.set(managers);
        }
        taken
    }

    fn elsewhere(&self, leader: Option<ManagerPeer>) -> SessionError {
        let known = leader.is_some();
        if let Some(managers) = self.dialer.managers() {
            managers.prefer(leader);
        }
        SessionError::Elsewhere { known }
    }

    /// Handles a message that needs no reply.
    fn receive(&self, message: ManagerMessage) -> Result<(), SessionError> {
        match message {
            ManagerMessage::Assignments(set) => {
                let generation = set.generation;
                let taken = self.take(set);
                debug!(%generation, taken, "received the complete assignments");
            }
            ManagerMessage::Changes(changes) => {
                let current = self.received.lock().clone();
                let set = changes.apply(&current)?;
                debug!(generation = %set.generation, "received assignment changes");
                self.take(set);
            }
            ManagerMessage::StatusAccepted(tasks) => self.outbox.accepted(&tasks),
            ManagerMessage::Refused { reason } => return Err(SessionError::Refused(reason)),
            ManagerMessage::Elsewhere { leader } => return Err(self.elsewhere(leader)),
            ManagerMessage::Open { ticket, open } => (self.serve)(ticket, open),
            ManagerMessage::Lease { serial, volumes } => self.leases.answer(serial, &volumes),
            ManagerMessage::ServesImages => {
                self.image_dialer.send_replace(Some(self.dialer.clone()));
            }
            ManagerMessage::Welcome { .. }
            | ManagerMessage::WantsTraffic
            | ManagerMessage::WantsUsage => {}
        }
        Ok(())
    }
}

/// Ticks at once, and then every `period`.
fn beats(period: Duration) -> time::Interval {
    let mut beats = time::interval(period);
    beats.set_missed_tick_behavior(time::MissedTickBehavior::Delay);
    beats
}

/// Returns the set that replaces `current`, or `None` if `set` is older. A set of the same
/// generation may add information: a saved set has no secrets, and a stop request reaches the
/// task's node last. A stop request is never revoked.
pub fn succeed(current: Option<&Assignments>, mut set: Assignments) -> Option<Assignments> {
    let Some(current) = current else {
        return Some(set);
    };
    if set.generation < current.generation {
        return None;
    }
    let stopping = current
        .tasks
        .iter()
        .filter(|task| !task.desired.wants_run());
    let stopping: BTreeMap<TaskId, Desired> =
        stopping.map(|task| (task.id, task.desired)).collect();
    for task in &mut set.tasks {
        let before = stopping.get(&task.id);
        if let Some(before) = before.filter(|before| **before > task.desired) {
            Arc::make_mut(task).desired = *before;
        }
    }
    Some(set)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_transport::{dial, stream::Stream};
    use shoal_types::{TaskState, TaskStatus, object::Task, wire::AssignmentChanges};

    fn status(state: TaskState) -> TaskStatus {
        TaskStatus {
            state,
            ..TaskStatus::default()
        }
    }

    struct Manager {
        listener: dial::Listener,
    }

    type ToAgent = session::Sender<ManagerMessage, Stream>;
    type FromAgent = session::Receiver<AgentMessage, Stream>;

    impl Manager {
        async fn accept(&mut self) -> (ToAgent, FromAgent) {
            let (_purpose, stream) = self.listener.accept().await.expect("the agent dials");
            let (mut to_agent, mut from_agent) = session::open(stream);
            let hello = from_agent.receive().await.expect("readable");
            assert!(
                matches!(hello, Some(AgentMessage::Hello { .. })),
                "{hello:?}"
            );
            let welcome = ManagerMessage::Welcome {
                heartbeat: Duration::from_secs(1),
            };
            to_agent.send(&welcome).await.expect("sent");
            (to_agent, from_agent)
        }
    }

    async fn next_status(from_agent: &mut FromAgent) -> Vec<(TaskId, TaskStatus)> {
        loop {
            match from_agent.receive().await.expect("readable").expect("open") {
                AgentMessage::Status(statuses) => return statuses,
                AgentMessage::Heartbeat => {}
                other => panic!("{other:?}"),
            }
        }
    }

    type Seen = watch::Receiver<Option<Arc<Assignments>>>;

    fn start() -> (Manager, Arc<Outbox>, Seen, tokio::task::JoinHandle<()>) {
        let (dialer, listener) = dial::local();
        let outbox = Arc::new(Outbox::default());
        let (assignments, seen) = watch::channel(None);
        let (_description, description) = watch::channel(NodeDescription::default());
        let session = Session {
            node: NodeId::from_random([1; 17]),
            dialer,
            description,
            outbox: outbox.clone(),
            assignments,
            received: Mutex::default(),
            find_config: Box::new(|_| None),
            applied: watch::channel(Applied::default()).1,
            wanted: watch::channel(Vec::new()).1,
            leases: Arc::default(),
            usage: None,
            set_ahead: Box::new(|_| {}),
            serve: Box::new(|ticket, open| panic!("{ticket}: {open:?}")),
            image_dialer: watch::Sender::new(None),
            last_error: Arc::default(),
        };
        (
            Manager { listener },
            outbox,
            seen,
            tokio::spawn(session.run()),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn unaccepted_statuses_are_sent_again_in_the_next_session() {
        let (mut manager, outbox, _seen, running) = start();
        let task = TaskId::from_random([2; 17]);
        outbox.put(task, status(TaskState::Preparing));
        let (to_agent, mut from_agent) = manager.accept().await;
        assert_eq!(
            next_status(&mut from_agent).await,
            [(task, status(TaskState::Preparing))]
        );
        drop((to_agent, from_agent));
        outbox.put(task, status(TaskState::Running));
        let (mut to_agent, mut from_agent) = manager.accept().await;
        assert_eq!(
            next_status(&mut from_agent).await,
            [(task, status(TaskState::Running))]
        );
        to_agent
            .send(&ManagerMessage::StatusAccepted(vec![(
                task,
                TaskState::Running,
            )]))
            .await
            .expect("sent");
        outbox.put(TaskId::from_random([3; 17]), status(TaskState::Ready));
        let next = next_status(&mut from_agent).await;
        assert_eq!(
            next.len(),
            1,
            "accepted statuses are not repeated: {next:?}"
        );
        running.abort();
    }

    #[tokio::test(start_paused = true)]
    async fn a_manager_that_ceases_to_answer_is_left_and_one_that_never_did_is_not() {
        let (mut manager, _outbox, _seen, running) = start();
        let (to_agent, mut from_agent) = manager.accept().await;
        for _ in 0..10 * UNANSWERED {
            let heartbeat = from_agent.receive().await.expect("readable");
            assert_eq!(heartbeat, Some(AgentMessage::Heartbeat));
        }
        drop((to_agent, from_agent));
        let (mut to_agent, mut from_agent) = manager.accept().await;
        let answer = ManagerMessage::StatusAccepted(Vec::new());
        to_agent.send(&answer).await.expect("sent");
        let mut heartbeats = 0;
        while from_agent
            .receive()
            .await
            .is_ok_and(|message| message.is_some())
        {
            heartbeats += 1;
        }
        assert!(
            (UNANSWERED..=UNANSWERED + 1).contains(&heartbeats),
            "{heartbeats}"
        );
        manager.accept().await;
        running.abort();
    }

    #[tokio::test(start_paused = true)]
    async fn an_older_generation_is_ignored() {
        let (mut manager, _outbox, mut seen, running) = start();
        let (mut to_agent, _from_agent) = manager.accept().await;
        for generation in [5, 4, 6] {
            let set = Assignments {
                generation: Generation(generation),
                ..Assignments::default()
            };
            to_agent
                .send(&ManagerMessage::Assignments(set))
                .await
                .expect("sent");
        }
        let set = seen
            .wait_for(|s| s.as_ref().is_some_and(|s| s.generation == Generation(6)))
            .await
            .expect("the session lives")
            .clone();
        assert_eq!(set.map(|s| s.generation), Some(Generation(6)));
        running.abort();
    }

    #[tokio::test(start_paused = true)]
    async fn one_generation_may_be_told_in_steps() {
        let (mut manager, _outbox, mut seen, running) = start();
        let steps = [1, 2, 3].map(|data_path_port| Assignments {
            generation: Generation(5),
            data_path_port,
            ..Assignments::default()
        });
        let changes = AssignmentChanges::between(&steps[0], &steps[1], Task::eq);
        let [first, _, third] = steps.map(ManagerMessage::Assignments);
        // The last one after the session was lost.
        let sessions = [
            (vec![first, ManagerMessage::Changes(Box::new(changes))], 2),
            (vec![third], 3),
        ];
        for (messages, last) in sessions {
            let (mut to_agent, _from_agent) = manager.accept().await;
            for message in messages {
                to_agent.send(&message).await.expect("sent");
            }
            let is_last = |set: &Option<Arc<Assignments>>| {
                set.as_ref().is_some_and(|set| set.data_path_port == last)
            };
            assert!(seen.wait_for(is_last).await.is_ok());
        }
        running.abort();
    }

    #[test]
    fn no_order_to_stop_is_taken_back() {
        let set = |generation, desired| {
            let task = Task {
                desired,
                ..crate::task::tests::task()
            };
            Assignments {
                generation: Generation(generation),
                tasks: vec![Arc::new(task)],
                ..Assignments::default()
            }
        };
        let stopping = set(5, Desired::Shutdown);
        for (next, wanted) in [
            (set(5, Desired::Running), Some(set(5, Desired::Shutdown))),
            (set(6, Desired::Remove), Some(set(6, Desired::Remove))),
            (set(4, Desired::Running), None),
        ] {
            assert_eq!(succeed(Some(&stopping), next), wanted);
        }
        let began = succeed(Some(&set(5, Desired::Ready)), set(5, Desired::Running));
        assert_eq!(began, Some(set(5, Desired::Running)));
    }
}
