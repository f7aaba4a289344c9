//! Serves one agent's session: admits the agent, sends its assignments and receives its reports.
//!
//! Assignments are computed from the newest state when the connection can take them, so a slow agent gets fewer sets
//! and never a backlog.
//!
//! A node that has sent a volume away gets a session only after the leader has committed that
//! report. A deposed or restored leader therefore does not start a task on that copy.

use std::{sync::Arc, time::Duration};

use rand::{RngExt, rng};
use shoal_raft_store::{State, Store};
use shoal_transport::session::{self, ReceiveError, Receiver, SendError, Sender};
use shoal_types::{
    Generation, NodeId,
    object::{Config, NodeDescription, NodeState, Secret, Task},
    spec::{PortConfig, PublishMode},
    wire::{
        AgentMessage, AssignmentChanges, Assignments, ManagerMessage, ManagerPeer,
        NetworkAssignment,
    },
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Instant, sleep_until, timeout},
};

use super::{assignments::empty_assignments, stops::Stops};
use crate::{
    cluster::address,
    hub::{Hub, Session},
    volumes::knows_sent_copies,
};

/// The time that an agent has to send its first message.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that a starting manager has to learn whether it is the leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a new session waits for the commit of its node's volumes.
const DESCRIPTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer status messages are truncated, because every one of them is replicated.
const MAX_TEXT_BYTES: usize = 4096;
/// Commits come in bursts. This delay lets one set cover a burst.
const COALESCE: Duration = Duration::from_millis(2);
/// The pause between two computations of a node's assignments, per connected node. One takes about this long, so the
/// leader's load stays bounded as the cluster grows.
const PAUSE_PER_NODE: Duration = Duration::from_micros(50);
/// The pause is also at least this multiple of the last computation's duration, so that the load does not grow
/// quadratically with a node's tasks.
const PAUSE_FACTOR: u32 = 3;

/// Why a session ended. None of these needs action, because the agent reconnects.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SessionEnd {
    #[error("the agent did not identify itself")]
    NoHello,
    #[error("refused: {reason}")]
    Refused { reason: String },
    #[error("refused: {}", not_a_member(*node))]
    Unknown { node: NodeId },
    #[error("another manager is the leader")]
    Elsewhere { leader: Option<ManagerPeer> },
    #[error("the agent closed the session")]
    Left,
    #[error("the node opened a newer session, or this manager lost its leadership")]
    Superseded,
    #[error("the store is shut down")]
    Stopped,
    #[error(transparent)]
    Send(#[from] SendError),
    #[error(transparent)]
    Receive(#[from] ReceiveError),
}

/// The node at the other end of a connection, as its certificate says.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) node: NodeId,
    /// The node's address; `None` within this process.
    pub(crate) addr: Option<String>,
}

type ToAgent<S> = Sender<ManagerMessage, S>;
type FromAgent<S> = Receiver<AgentMessage, S>;

/// Serves one agent until either side ends the session. `caller` is the identity in its certificate.
pub(crate) async fn serve<S>(store: &Store, hub: &Hub, caller: Caller, stream: S) -> SessionEnd
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (mut to_agent, mut from_agent) = session::open(stream);
    match welcome(store, hub, caller, &mut to_agent, &mut from_agent).await {
        Ok((session, period)) => {
            // The first half to finish ends the session. The other is dropped with its stream, so no partial message is
            // ever processed.
            let end = tokio::select! {
                end = receive_messages(hub, &session, from_agent) => end,
                end = send_messages(store, hub, &session, period, to_agent) => end,
                () = session.ended.cancelled() => SessionEnd::Superseded,
            };
            hub.sessions.close(&session);
            end
        }
        Err(SessionEnd::Unknown { node }) => dismiss(store, node, &mut to_agent).await,
        Err(end) => {
            let message = match &end {
                SessionEnd::Refused { reason } => ManagerMessage::Refused {
                    reason: reason.clone(),
                },
                SessionEnd::Elsewhere { leader } => ManagerMessage::Elsewhere {
                    leader: leader.clone(),
                },
                _ => return end,
            };
            let sent = to_agent.send(&message).await;
            sent.map_or_else(SessionEnd::from, |()| end)
        }
    }
}

/// Admits the agent. Returns its session and the heartbeat period.
async fn welcome<S: AsyncRead + AsyncWrite>(
    store: &Store,
    hub: &Hub,
    caller: Caller,
    to_agent: &mut ToAgent<S>,
    from_agent: &mut FromAgent<S>,
) -> Result<(Arc<Session>, Duration), SessionEnd> {
    let hello = timeout(HELLO_TIMEOUT, from_agent.receive())
        .await
        .map_err(|_elapsed| SessionEnd::NoHello)??;
    let Some(AgentMessage::Hello {
        node,
        mut description,
    }) = hello
    else {
        return Err(SessionEnd::NoHello);
    };
    if caller.node != node {
        return Err(SessionEnd::Refused {
            reason: format!("node {} may not open a session as node {node}", caller.node),
        });
    }
    must_lead(store, hub).await?;
    check_node(&store.state(), node, &description)?;
    hub.sessions.heard(node);
    let period = hub.sessions.heartbeat_period(&store.state());
    if let Some(duplicate) = hub.sessions.duplicate(node, period).await {
        let state = store.state();
        // The agent in this process has no address, so use the node's.
        let known = || state.node(&node).map(|node| node.status.addr.clone());
        let addr = duplicate.addr.clone().or_else(known).unwrap_or_default();
        return Err(SessionEnd::Refused {
            reason: in_use(node, &addr),
        });
    }
    let state = store.state();
    let known = state.node(&node);
    let was_down = known.is_some_and(|known| known.status.state == NodeState::Down);
    hub.note_boot(
        &state,
        node,
        description.extensions.has_rebooted,
        hub.time.now(hub.clock, store),
    );
    if std::mem::take(&mut description.extensions.has_rebooted) && was_down {
        end_kept_tasks(store, hub, node).await;
    }

    hub.note_faults(node, &description.extensions.faults);
    // Stored only now, because a refused agent's description may be another machine's.
    if known.is_some_and(|known| known.description != description) {
        let volumes = &description.extensions.volumes;
        hub.reports.add_description(node, description.clone());

        // After a restore of the managers, the node's volumes can show that a task must not start.
        let is_stored = |state: &State| {
            state
                .node(&node)
                .is_none_or(|known| known.description.extensions.volumes == *volumes)
        };
        let mut states = store.watch();
        drop(
            timeout(
                DESCRIPTION_TIMEOUT,
                states.wait_for(|state| is_stored(state)),
            )
            .await,
        );
    }

    // A leader that was deposed without noticing cannot commit the description.
    if !knows_sent_copies(&store.state(), node, &description) {
        return Err(SessionEnd::Elsewhere { leader: None });
    }

    let session = hub
        .sessions
        .open(node, caller.addr, was_down)
        .ok_or(SessionEnd::Superseded)?;
    let period = hub.sessions.heartbeat_period(&store.state());
    to_agent.send(&welcome_for(period)).await?;
    to_agent.send(&ManagerMessage::ServesImages).await?;
    to_agent.send(&ManagerMessage::WantsUsage).await?;
    to_agent.send(&ManagerMessage::WantsTraffic).await?;
    Ok((session, period))
}

/// Ends the tasks that a reboot has cost `node`. If this fails, the node reports them as failed.
async fn end_kept_tasks(store: &Store, hub: &Hub, node: NodeId) {
    let changes = crate::orchestrate::end_after_reboot(&store.state(), node);
    if changes.is_empty() {
        return;
    }

    let at = hub.time.now(hub.clock, store);
    let proposal = crate::propose::in_parts(store, shoal_raft_store::Command { at, changes });
    if let Ok(Err(error)) = timeout(DESCRIPTION_TIMEOUT, proposal).await {
        tracing::warn!(node.id = %node, %error, "failed to end the tasks of a rebooted node");
    }
}

/// Returns a request for heartbeats. The period has jitter, so that agents do not all send at once.
fn welcome_for(period: Duration) -> ManagerMessage {
    let heartbeat = period.mul_f64(rng().random_range(0.9..=1.0));
    ManagerMessage::Welcome { heartbeat }
}

/// Fails unless this manager is the leader. Waits briefly if no leader is known yet.
async fn must_lead(store: &Store, hub: &Hub) -> Result<(), SessionEnd> {
    let mut leading = hub.sessions.leading();
    let mut leadership = store.leadership();
    let outcome = timeout(LEADER_TIMEOUT, async {
        loop {
            if *leading.borrow_and_update() {
                // While the swarm is being created, it has no members yet.
                let mut states = store.watch();
                let made = states.wait_for(|state| state.cluster().is_some()).await;
                return made.map(drop).map_err(|_| SessionEnd::Stopped);
            }
            leadership.mark_unchanged();
            if let Some(leader) = address::leader(store) {
                return Err(SessionEnd::Elsewhere {
                    leader: Some(leader),
                });
            }
            // Both arms are cancel-safe.
            tokio::select! {
                changed = leading.changed() => changed.map_err(|_| SessionEnd::Stopped)?,
                changed = leadership.changed() => changed.map_err(|_| SessionEnd::Stopped)?,
            }
        }
    });
    outcome
        .await
        .unwrap_or(Err(SessionEnd::Elsewhere { leader: None }))
}

/// Refuses a node that is not a member, or whose release is too old for this one or for the cluster.
fn check_node(
    state: &State,
    node: NodeId,
    description: &NodeDescription,
) -> Result<(), SessionEnd> {
    state.node(&node).ok_or(SessionEnd::Unknown { node })?;
    description
        .check_release()
        .map_err(|old| SessionEnd::Refused {
            reason: old.to_string(),
        })?;
    let admitted = state.admit_node(node, description);
    admitted.map_err(|rejection| SessionEnd::Refused {
        reason: rejection.to_string(),
    })
}

/// Sends a removed node an empty set, which stops its tasks, and the reason. A node that has seen a newer state than
/// this manager ignores the set because of its generation.
async fn dismiss<S: AsyncWrite>(
    store: &Store,
    node: NodeId,
    to_agent: &mut ToAgent<S>,
) -> SessionEnd {
    let messages = [
        ManagerMessage::Assignments(empty_assignments(&store.state())),
        ManagerMessage::Refused {
            reason: not_a_member(node),
        },
    ];
    for message in messages {
        if let Err(error) = to_agent.send(&message).await {
            return error.into();
        }
    }
    SessionEnd::Unknown { node }
}

/// Returns the reason for refusing a node that the state does not list.
pub(crate) fn not_a_member(node: NodeId) -> String {
    format!("node {node} is not a member of this swarm; leave the swarm and join it again")
}

fn in_use(node: NodeId, addr: &str) -> String {
    format!(
        "another machine, at {addr}, is already connected as node {node}; if this data root was copied \
         from that machine, leave the swarm here with --force and join it again"
    )
}

async fn receive_messages<S: AsyncRead>(
    hub: &Hub,
    session: &Arc<Session>,
    mut from_agent: FromAgent<S>,
) -> SessionEnd {
    loop {
        let message = match from_agent.receive().await {
            Ok(Some(message)) => message,
            Ok(None) => return SessionEnd::Left,
            Err(error) => return error.into(),
        };
        session.note_heard();
        hub.sessions.heard(session.node);
        match message {
            // The agent in this process cannot outlive its manager, so it needs no answer.
            AgentMessage::Heartbeat if session.addr.is_none() => {}
            AgentMessage::Heartbeat => session.heartbeat.notify_one(),
            AgentMessage::Hello { description, .. } | AgentMessage::Description(description) => {
                hub.note_faults(session.node, &description.extensions.faults);
                hub.reports.add_description(session.node, description);
            }
            AgentMessage::Status(mut statuses) => {
                for (_, status) in &mut statuses {
                    clip(status.message.to_mut());
                    clip(&mut status.err);
                }
                hub.reports.add_statuses(session, statuses);
            }
            AgentMessage::Applied(generation) => {
                hub.sessions.note_applied(session, generation, Vec::new());
            }
            AgentMessage::Busy { generation, tasks } => {
                hub.sessions.note_applied(session, generation, tasks);
            }
            AgentMessage::Lease(request) => hub.replicas.request_lease(session, request),
            AgentMessage::Usage(usage) => hub.note_usage(session.node, *usage),
            AgentMessage::Traffic(report) => hub.note_traffic(report),
            AgentMessage::Wanted(services) => {
                hub.idle.lock().note_wanted(services);
                // This runs the leader's loop, which also decides sleep and wake.
                hub.sessions.liveness_changed.notify_one();
            }
        }
    }
}

async fn send_messages<S: AsyncWrite>(
    store: &Store,
    hub: &Hub,
    session: &Arc<Session>,
    mut period: Duration,
    mut to_agent: ToAgent<S>,
) -> SessionEnd {
    let mut states = store.watch();
    let mut caught_up = hub.sessions.progressed.subscribe();
    let mut sent: Option<Assignments> = None;
    let mut stops = Stops::default();
    let mut computed_at = Instant::now();
    let mut took = Duration::ZERO;
    // When to compute the assignments next, if the state has changed.
    let mut compute_at = Some(computed_at);
    loop {
        let mut messages = Vec::new();
        let outbox = session.take_outbox();
        if !outbox.accepted.is_empty() {
            messages.push(ManagerMessage::StatusAccepted(outbox.accepted));
        }
        let streams = outbox.streams.into_iter();
        messages.extend(streams.map(|(ticket, open)| ManagerMessage::Open { ticket, open }));
        if let Some((serial, volumes)) = outbox.lease {
            messages.push(ManagerMessage::Lease { serial, volumes });
        }
        if outbox.probe {
            messages.push(welcome_for(period));
        }
        if compute_at.is_some_and(|at| at <= Instant::now()) {
            (computed_at, compute_at) = (Instant::now(), None);
            let state = states.borrow_and_update().clone();
            if state.node(&session.node).is_none() {
                return dismiss(store, session.node, &mut to_agent).await;
            }
            let wanted = hub.sessions.heartbeat_period(&state);
            if wanted != period {
                period = wanted;
                messages.push(welcome_for(period));
            }
            let mut next = hub.assignments(&state, session.node);
            let generation = next.generation;
            caught_up.mark_unchanged();
            if sent.is_some() || !session.was_down {
                let confirmed = || hub.sessions.confirmed(session.node, &state);
                stops.hold_back(sent.as_ref(), &mut next, hub.clock.steady(), confirmed);
            }
            let message = assignment_message(sent.as_ref(), &next);
            hub.sessions
                .note_examined(session, generation, message.is_some());
            if let Some(message) = message {
                messages.push(message);
                sent = Some(next);
            }
            took = computed_at.elapsed();
        }
        for message in messages {
            if let Err(error) = to_agent.send(&message).await {
                return error.into();
            }
        }
        let stop_deadline = stops.end().filter(|_| compute_at.is_none());
        let stop_deadline = stop_deadline.map(|end| Instant::now() + end.since(hub.clock.steady()));
        let next_computation = || {
            let share = (PAUSE_PER_NODE * hub.sessions.count()).max(took + took * PAUSE_FACTOR);
            Some((computed_at + share).max(Instant::now() + COALESCE))
        };
        // All arms are cancel-safe: notifications and unseen states are kept for the next iteration.
        tokio::select! {
            changed = states.changed(), if compute_at.is_none() => {
                if changed.is_err() {
                    return SessionEnd::Stopped;
                }
                compute_at = next_computation();
            }
            () = sleep_until(compute_at.unwrap_or(computed_at)), if compute_at.is_some() => {}
            // The sender lives as long as the hub, so this cannot fail.
            _ = caught_up.changed(), if stop_deadline.is_some() => compute_at = next_computation(),
            () = sleep_until(stop_deadline.unwrap_or(computed_at)), if stop_deadline.is_some() => compute_at = stop_deadline,
            () = session.outbox_filled.notified() => {}
            () = session.heartbeat.notified() => {
                // The kernel of a stalled process still accepts data, so only an answer shows the agent that the
                // manager is alive.
                let answer = ManagerMessage::StatusAccepted(Vec::new());
                if let Err(error) = to_agent.send(&answer).await {
                    return error.into();
                }
            }
        }
    }
}

/// Returns the message that brings a node from `last`, the previous set of this session, to `next`.
pub fn assignment_message(
    last: Option<&Assignments>,
    next: &Assignments,
) -> Option<ManagerMessage> {
    // A node ignores the sets of a restored manager until the epoch is raised.
    match last.filter(|last| last.generation.epoch() == next.generation.epoch()) {
        None => Some(ManagerMessage::Assignments(next.clone())),
        Some(last) if same_content(last, next) => None,
        Some(last) => {
            let changes = AssignmentChanges::between(last, next, same_for_node);
            Some(ManagerMessage::Changes(Box::new(changes)))
        }
    }
}

/// Returns whether the sets are equal in everything that the node acts on. This ignores the generation and the tasks'
/// statuses.
fn same_content(a: &Assignments, b: &Assignments) -> bool {
    let Assignments {
        generation: Generation(_),
        tasks,
        networks,
        secrets,
        configs,
        role,
        managers,
        peers,
        data_path_port,
        containers,
        extensions,
    } = a;
    all_alike(tasks, &b.tasks, same_for_node)
        && all_alike(secrets, &b.secrets, Secret::eq)
        && all_alike(configs, &b.configs, Config::eq)
        && all_alike(networks, &b.networks, NetworkAssignment::eq)
        && *role == b.role
        && *managers == b.managers
        && *peers == b.peers
        && *data_path_port == b.data_path_port
        && *containers == b.containers
        && *extensions == b.extensions
}

/// Compares pointers first, because unchanged objects are shared.
fn all_alike<T>(a: &[Arc<T>], b: &[Arc<T>], alike: fn(&T, &T) -> bool) -> bool {
    let alike = |(a, b): (&Arc<T>, &Arc<T>)| Arc::ptr_eq(a, b) || alike(a, b);
    a.len() == b.len() && a.iter().zip(b).all(alike)
}

/// Returns whether two versions of a task are the same to its node. The spec never changes, and host ports are released
/// when the task ends.
fn same_for_node(a: &Task, b: &Task) -> bool {
    let has_ended = |task: &Task| task.status.state.is_terminal();
    let on_host = |port: &PortConfig| port.mode == PublishMode::Host;
    a.id == b.id
        && a.desired == b.desired
        && a.is_single_writer() == b.is_single_writer()
        && a.attachments == b.attachments
        && a.extensions == b.extensions
        && (has_ended(a) == has_ended(b) || !a.endpoint.ports.iter().any(on_host))
}

fn clip(text: &mut String) {
    if text.len() > MAX_TEXT_BYTES {
        text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use shoal_raft_store::{Change, Command};
    use shoal_types::{Desired, TaskState, Timestamp, Version, format::FeatureLevel};

    use super::*;
    use crate::testing;

    #[test]
    fn a_node_of_a_release_before_the_floor_is_refused_until_it_is_upgraded() {
        let mut old = testing::node(1);
        old.description.extensions.feature_level = FeatureLevel(FeatureLevel::FLOOR.0 - 1);
        // The node joined before the cluster had a level.
        let mut changes = testing::cluster_changes();
        if let Change::CreateCluster(cluster) = &mut changes[0] {
            cluster.extensions.feature_level = FeatureLevel::default();
        }
        changes.push(Change::CreateNode(Box::new(old.clone())));
        let (mut state, at) = (State::default(), Timestamp::EPOCH);
        state.apply(Version(1), &Command { at, changes }).unwrap();

        let refusal = check_node(&state, old.id, &old.description).unwrap_err();
        assert!(refusal.to_string().contains("install Shoal"), "{refusal}");
        assert!(check_node(&state, old.id, &testing::node(1).description).is_ok());
    }

    #[test]
    fn a_set_is_new_when_orders_change_but_not_for_what_the_node_reported() {
        let set = |edit: fn(&mut Task)| {
            let mut task = testing::task(1, 1);
            edit(&mut task);
            Assignments {
                tasks: vec![Arc::new(task)],
                ..Assignments::default()
            }
        };
        let same = |edit| same_content(&set(|_| {}), &set(edit));
        assert!(same(|task| task.status.state = TaskState::Running));
        assert!(same(|task| task.status.state = TaskState::Failed));
        assert!(!same(|task| task.desired = Desired::Shutdown));
        assert!(!same(|task| task.id = testing::task_id(2)));
        let port = |mode| PortConfig {
            name: String::new(),
            protocol: shoal_types::spec::Protocol::Tcp,
            target: 80,
            published: 80,
            mode,
        };
        let with_port = |state| {
            let mut task = testing::task(1, 1);
            task.endpoint.ports = vec![port(PublishMode::Host)];
            task.status.state = state;
            task
        };
        let (running, failed) = (with_port(TaskState::Running), with_port(TaskState::Failed));
        assert!(!same_for_node(&running, &failed), "its port is free now");
    }

    #[test]
    fn a_new_epoch_sends_the_complete_set_again() {
        let set = |epoch, version| Assignments {
            generation: Generation::of(epoch, shoal_types::Version(version)),
            ..Assignments::default()
        };

        assert_eq!(assignment_message(Some(&set(0, 5)), &set(0, 6)), None);
        assert_eq!(
            assignment_message(Some(&set(0, 5)), &set(1, 6)),
            Some(ManagerMessage::Assignments(set(1, 6)))
        );
    }
}
