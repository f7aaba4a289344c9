//! Handles managers' requests to join or leave the Raft group, or to change their address.

use std::{net::SocketAddr, time::Duration};

use shoal_raft_store::{Change, MembershipError, ProposeError, State};
use shoal_transport::{cluster, identity::Identity, stream::Stream};
use shoal_types::{
    NodeId, RaftId,
    object::ManagerStatus,
    wire::{MemberAnswer, MemberRequest, Purpose, RaftLane},
};
use tokio::time::{Instant, sleep};

use super::{
    address::MemberAddress,
    port::{CallError, Port, is_manager},
    standing::voter_status,
};
use crate::propose;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to retry after transient failures.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The timeout for connecting to a new manager's port.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn serve(
    port: &Port,
    caller: &Identity,
    remote: SocketAddr,
    stream: Stream,
) -> Result<(), CallError> {
    let respond = async |request| answer(port, caller.node, Some(remote), request).await;
    Ok(cluster::answer(stream, REQUEST_TIMEOUT, respond).await?)
}

/// Handles the request of node `caller`, if this manager is the leader. `remote` is the caller's
/// address; `None` within this process.
pub(crate) async fn answer(
    port: &Port,
    caller: NodeId,
    remote: Option<SocketAddr>,
    request: MemberRequest,
) -> MemberAnswer {
    if !port.leads() {
        return port.redirect();
    }
    let state = port.store.state();
    if !is_manager(&state, &caller) {
        // A refusal makes a new manager delete its Raft state, and an earlier attempt may have added it.
        if matches!(request, MemberRequest::Add { .. }) && port.is_removing(&state, caller) {
            return port.redirect();
        }
        return MemberAnswer::Refused {
            reason: format!("node {caller} is not a manager of this swarm"),
        };
    }
    let seen = |addr: String| match remote {
        Some(remote) => seen_from(&addr, remote),
        None => addr,
    };
    // A leaving manager does not wait for unreachable managers to return.
    let retry_timeout = match request {
        MemberRequest::Leave => RETRY_TIMEOUT / 5,
        _ => RETRY_TIMEOUT,
    };
    let end = Instant::now() + retry_timeout;
    let done = loop {
        let done = match request.clone() {
            MemberRequest::Add { raft, addr } => add(port, caller, raft, &seen(addr)).await,
            MemberRequest::Move { raft, addr } => relocate(port, caller, raft, &seen(addr)).await,
            MemberRequest::Leave => leave(port, caller).await,
        };
        match done {
            // Every request resumes the work of an earlier attempt.
            Err(Refusal { is_transient, .. })
                if is_transient && port.leads() && Instant::now() < end => {}
            done => break done,
        }
        sleep(RETRY_DELAY).await;
    };
    match done {
        Ok(()) => MemberAnswer::Done,
        // The request can be repeated: the next leader continues where this one stopped.
        Err(_) if !port.leads() || !port.store.leads() => port.redirect(),
        // A refusal ends a join permanently and deletes the new manager's state, so tell it to retry.
        Err(Refusal {
            reason,
            is_transient,
        }) if matches!(request, MemberRequest::Add { raft, .. } if is_transient || is_voter(port, caller, raft)) =>
        {
            tracing::warn!(node.id = %caller, reason, "failed to add the manager; it will retry");
            port.redirect()
        }
        Err(Refusal { reason, .. }) => {
            tracing::warn!(node.id = %caller, reason, "failed to change the raft group");
            MemberAnswer::Refused { reason }
        }
    }
}

fn is_voter(port: &Port, node: NodeId, raft: RaftId) -> bool {
    voter_status(&port.store.members(), node).is_some_and(|voter| voter.raft == raft)
}

async fn add(port: &Port, node: NodeId, raft: RaftId, addr: &str) -> Result<(), Refusal> {
    let address = MemberAddress::new(node, addr);
    let members = port.store.members();
    let of_node = |member: &&shoal_raft_store::Member| {
        MemberAddress::parse(&member.addr).is_some_and(|address| address.node == node)
    };
    if let Some(other) = members.iter().find(|m| m.id == raft && !of_node(m)) {
        let reason = format!("raft id {raft} belongs to the manager at {}", other.addr);
        return Err(reason.into());
    }
    // A voter must not be refused, because the group already counts on it.
    if !is_voter(port, node, raft) {
        check_reachable(port, &address, raft).await?;
    }
    // A manager that returns with an empty disk is a new member; its old member id will never answer.
    let before: Vec<RaftId> = members
        .iter()
        .filter(of_node)
        .map(|member| member.id)
        .filter(|id| *id != raft)
        .collect();
    for old in before {
        port.store.remove_member(old).await?;
    }
    port.store.add_member(raft, address.to_string()).await?;
    store_status(port, node, raft, addr).await?;
    tracing::info!(node.id = %node, %raft, addr, "added a manager to the raft group");
    Ok(())
}

async fn relocate(port: &Port, node: NodeId, raft: RaftId, addr: &str) -> Result<(), Refusal> {
    let address = MemberAddress::new(node, addr);
    let members = port.store.members();
    let Some(member) = members.iter().find(|member| member.id == raft) else {
        return Err(format!("raft member {raft} is not in the raft group").into());
    };
    if MemberAddress::parse(&member.addr).is_some_and(|known| known.node != node) {
        return Err(format!("raft id {raft} belongs to another manager").into());
    }
    if member.addr != address.to_string() {
        check_reachable(port, &address, raft).await?;
        port.store.set_address(raft, address.to_string()).await?;
    }
    store_status(port, node, raft, addr).await
}

/// Removes a leaving manager. If it never joined the Raft group, its node is removed too, even if
/// its agent has already connected.
async fn leave(port: &Port, node: NodeId) -> Result<(), Refusal> {
    let is_outside_group = |state: &State| state.node(&node).is_some_and(|n| n.manager.is_none());
    let never_joined = is_outside_group(&port.store.state());
    remove(port, node).await?;
    let state = port.store.state();
    if never_joined && is_outside_group(&state) && state.tasks_on(node).next().is_none() {
        let command = propose::command(vec![Change::RemoveNode { id: node }]);
        let removed = port.store.propose(command).await;
        removed.map_err(|error| Refusal::from(error.to_string()))?;
    }
    Ok(())
}

/// Removes the node's members from the Raft group, and records that it is no longer a manager.
pub(super) async fn remove(port: &Port, node: NodeId) -> Result<(), MembershipError> {
    for member in port.store.members() {
        if MemberAddress::parse(&member.addr).is_some_and(|address| address.node == node) {
            port.store.remove_member(member.id).await?;
        }
    }
    if let Err(error) = set_manager(port, node, None).await {
        // The roles are compared with the group repeatedly, so this is retried.
        tracing::warn!(node.id = %node, %error, "failed to record that the node is no longer a manager");
    }
    Ok(())
}

/// Checks that the leader can connect to the new member. An unreachable member would weaken the quorum.
async fn check_reachable(
    port: &Port,
    address: &MemberAddress,
    raft: RaftId,
) -> Result<(), Refusal> {
    let purpose = Purpose::Raft {
        to: raft,
        lane: RaftLane::Heartbeat,
    };
    let Some(tls) = &port.tls else {
        return Err("this swarm is in local mode and has no cluster port"
            .to_owned()
            .into());
    };
    let call = tls.connect(&address.addr, Some(address.node), purpose);
    let reached = tokio::time::timeout(CONNECT_TIMEOUT, call).await;
    let why = match reached {
        Ok(Ok(_stream)) => return Ok(()),
        Ok(Err(error)) => crate::error_chain(&error),
        Err(_elapsed) => format!("no answer within {} s", CONNECT_TIMEOUT.as_secs()),
    };
    Err(format!(
        "the leader cannot reach this manager at {}: {why}. Choose an address that the other managers can \
         reach with --advertise-addr, and allow TCP port 2377 in firewalls",
        address.addr
    ).into())
}

async fn store_status(port: &Port, node: NodeId, raft: RaftId, addr: &str) -> Result<(), Refusal> {
    let status = ManagerStatus {
        raft,
        addr: addr.to_owned(),
    };
    let state = port.store.state();
    if state.node(&node).and_then(|node| node.manager.as_ref()) == Some(&status) {
        return Ok(());
    }
    let stored = set_manager(port, node, Some(status)).await;
    stored.map_err(|error| Refusal {
        reason: error.to_string(),
        is_transient: true,
    })
}

pub(super) async fn set_manager(
    port: &Port,
    id: NodeId,
    manager: Option<ManagerStatus>,
) -> Result<(), ProposeError> {
    let command = propose::command(vec![Change::SetNodeManager { id, manager }]);
    port.store.propose(command).await.map(drop)
}

/// Why a membership change failed.
struct Refusal {
    reason: String,
    /// A retry may succeed: on a busy machine, the leader's lease can expire between two
    /// heartbeats, and members answer late.
    is_transient: bool,
}

impl From<String> for Refusal {
    fn from(reason: String) -> Self {
        Self {
            reason,
            is_transient: false,
        }
    }
}

impl From<MembershipError> for Refusal {
    fn from(error: MembershipError) -> Self {
        let is_transient = matches!(
            error,
            MembershipError::NotLeader { .. }
                | MembershipError::InProgress
                | MembershipError::NoQuorum { .. }
        );
        Self {
            reason: crate::error_chain(&error),
            is_transient,
        }
    }
}

/// Returns `addr`, with an unspecified IP address replaced by the caller's.
fn seen_from(addr: &str, remote: SocketAddr) -> String {
    match addr.parse::<SocketAddr>() {
        Ok(parsed) if parsed.ip().is_unspecified() => {
            SocketAddr::new(remote.ip(), parsed.port()).to_string()
        }
        _ => addr.to_owned(),
    }
}
