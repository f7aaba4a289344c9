//! Serves one agent's session: admits the agent, sends its assignments and receives its reports.
//!
//! The [dispatcher](super::rounds) computes the assignments. A session only passes messages on, so
//! that it answers heartbeats however large the cluster is.
//!
//! A node that has sent a volume away gets a session only after the leader has committed that
//! report. A deposed or restored leader therefore does not start a task on that copy.

use std::{sync::Arc, time::Duration};

use rand::{RngExt, rng};
use shoal_raft_store::{State, Store};
use shoal_transport::session::{self, ReceiveError, Receiver, SendError, Sender};
use shoal_types::{
    NodeId,
    format::FeatureLevel,
    object::{NodeDescription, NodeState},
    wire::{AgentMessage, ManagerMessage, ManagerPeer},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};

use super::{
    assignments::empty_assignments,
    link::{Link, Update},
};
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
        Ok(session) => {
            // The first half to finish ends the session. The other is dropped with its stream, so no partial message is
            // ever processed.
            let end = tokio::select! {
                end = receive_messages(hub, &session, from_agent) => end,
                end = send_messages(store, hub, &session, to_agent) => end,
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

/// Admits the agent.
async fn welcome<S: AsyncRead + AsyncWrite>(
    store: &Store,
    hub: &Hub,
    caller: Caller,
    to_agent: &mut ToAgent<S>,
    from_agent: &mut FromAgent<S>,
) -> Result<Arc<Session>, SessionEnd> {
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

    let level = description.extensions.feature_level;
    let link = Link::new(node, was_down, level >= FeatureLevel::PEER_CHANGES);
    let session = hub
        .sessions
        .open(node, caller.addr, link)
        .ok_or(SessionEnd::Superseded)?;
    let period = hub.sessions.heartbeat_period(&store.state());
    to_agent.send(&welcome_for(period)).await?;
    to_agent.send(&ManagerMessage::ServesImages).await?;
    to_agent.send(&ManagerMessage::WantsUsage).await?;
    to_agent.send(&ManagerMessage::WantsTraffic).await?;
    Ok(session)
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
    mut to_agent: ToAgent<S>,
) -> SessionEnd {
    loop {
        let mut messages = Vec::new();
        let outbox = session.take_outbox();
        if outbox.is_dismissed {
            return dismiss(store, session.node, &mut to_agent).await;
        }
        if !outbox.accepted.is_empty() {
            messages.push(ManagerMessage::StatusAccepted(outbox.accepted));
        }
        let streams = outbox.streams.into_iter();
        messages.extend(streams.map(|(ticket, open)| ManagerMessage::Open { ticket, open }));
        if let Some((serial, volumes)) = outbox.lease {
            messages.push(ManagerMessage::Lease { serial, volumes });
        }
        if outbox.probe {
            messages.push(welcome_for(hub.sessions.heartbeat_period(&store.state())));
        }
        let has_update = outbox.update.is_some();
        messages.extend(outbox.update.map(Update::into_message));

        for message in messages {
            if let Err(error) = to_agent.send(&message).await {
                return error.into();
            }
        }
        if has_update {
            hub.sessions.note_sent(session);
        }

        // Both arms are cancel-safe: a notification is kept for the next iteration.
        tokio::select! {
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

fn clip(text: &mut String) {
    if text.len() > MAX_TEXT_BYTES {
        text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use shoal_raft_store::{Change, Command};
    use shoal_types::{Timestamp, Version, format::FeatureLevel};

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
}
