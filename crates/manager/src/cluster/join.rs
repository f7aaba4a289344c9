//! Issues certificates: to new nodes with a join token, and to members that renew theirs.

use std::{net::SocketAddr, time::Duration};

use shoal_raft_store::{Change, Command, ProposeError, Rejection, State};
use shoal_transport::{
    ca::Authority,
    clock::{self, Utc},
    cluster,
    identity::Identity,
    stream::Stream,
    token::same_secret,
};
use shoal_types::{
    NodeCause, NodeId, Timestamp,
    nat::{LayoutError, Site},
    object::{Node, NodeState, Trust},
    spec::Role,
    wire::{Accepted, JoinAnswer, JoinRequest, RenewRequest},
};

use super::{
    address,
    port::{CallError, Port},
};
use crate::dispatch;

/// The time that a node has to send its request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Certificates are backdated by an hour, and nothing else depends on closer agreement of the clocks.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_mins(30);

pub(super) async fn join(port: &Port, remote: SocketAddr, stream: Stream) -> Result<(), CallError> {
    let respond = async |request: JoinRequest| {
        let node = request.node;
        let answer = decide_join(port, remote, request).await;
        if let JoinAnswer::Refused { reason } = &answer {
            tracing::warn!(%remote, node.id = %node, reason, "refused a node's request to join");
        }
        answer
    };
    Ok(cluster::answer(stream, REQUEST_TIMEOUT, respond).await?)
}

async fn decide_join(port: &Port, remote: SocketAddr, request: JoinRequest) -> JoinAnswer {
    if !port.leads() {
        return elsewhere(port);
    }
    let state = port.store.state();
    let now = clock::now();
    let role = match check_join(&state, &request, remote, now) {
        Ok(role) => role,
        Err(error) => return refused(error.to_string()),
    };
    let mut node = Node::new(request.node, role, request.description, now);
    node.spec.availability = request.availability;
    node.status.addr = remote.ip().to_string();
    node.extensions.joined_behind_nat =
        std::mem::take(&mut node.description.extensions.joins_behind_nat);
    let created = port.store.propose(Command {
        at: now,
        changes: vec![Change::CreateNode(Box::new(node))],
    });
    if let Err(error) = created.await {
        return match error {
            // The node retries with a new id.
            ProposeError::NotLeader { .. } | ProposeError::Timeout => elsewhere(port),
            ProposeError::Rejected(Rejection::Exists { .. }) => {
                refused(JoinError::IdInUse(request.node).to_string())
            }
            other => refused(format!("failed to add the node: {other}")),
        };
    }
    let answer = issue(
        &port.store.state(),
        request.node,
        role,
        &request.signing_request,
    );
    if let JoinAnswer::Accepted(_) = &answer {
        tracing::info!(%remote, node.id = %request.node, role = role.as_str(), "node joined the swarm");
    }
    answer
}

#[derive(Debug, thiserror::Error)]
enum JoinError {
    #[error("the swarm is not initialised yet")]
    NoCluster,
    #[error("{}", shoal_types::wire::INVALID_JOIN_TOKEN)]
    Token,
    #[error(transparent)]
    Release(#[from] shoal_types::release::Unsupported),
    #[error(
        "the clocks of this node ({}) and of the swarm ({}) are {minutes} minutes apart; synchronise them, for example \
         with an NTP client, and join again",
        Utc(*.node),
        Utc(*.swarm)
    )]
    Clocks {
        node: Timestamp,
        swarm: Timestamp,
        minutes: u64,
    },
    #[error(
        "node id {0} is already in use in this swarm; run `docker swarm leave` on this node, then join again"
    )]
    IdInUse(NodeId),
    #[error(
        "{}. Run \"modprobe wireguard\" and restart the daemon, or turn encryption off with \
         \"shoal swarm update --encrypt=false\" on a manager",
        shoal_types::NO_WIREGUARD
    )]
    NoWireGuard,
    #[error(
        "{0}. If the nodes do have routes to each other, open their data path ports first \
         (by default 4789-4790/udp), or pass --data-path-addr in a private network"
    )]
    Layout(#[from] LayoutError),
    #[error(
        "node {node} ({hostname}) is already in this swarm with the address {addr}; give this node another address with \
         --advertise-addr or --data-path-addr"
    )]
    AddressInUse {
        node: NodeId,
        hostname: String,
        addr: std::net::IpAddr,
    },
}

/// Returns the role that the request's secret grants.
fn check_join(
    state: &State,
    request: &JoinRequest,
    remote: SocketAddr,
    now: Timestamp,
) -> Result<Role, JoinError> {
    let cluster = state.cluster().ok_or(JoinError::NoCluster)?;
    let role = role_of(&cluster.trust, &request.secret).ok_or(JoinError::Token)?;
    request.description.check_release()?;
    let difference = now.since(request.now).max(request.now.since(now));
    if difference > MAX_CLOCK_DIFFERENCE {
        return Err(JoinError::Clocks {
            node: request.now,
            swarm: now,
            minutes: difference.as_secs() / 60,
        });
    }
    if state.node(&request.node).is_some() {
        return Err(JoinError::IdInUse(request.node));
    }
    if state.encrypts_traffic() && request.description.extensions.tunnel_key.is_none() {
        return Err(JoinError::NoWireGuard);
    }
    if let Some(data_addr) = request.description.data_addr {
        let is_behind_nat = request.description.extensions.joins_behind_nat;
        let site = Site {
            name: &request.description.hostname,
            data_addr,
            outside: is_behind_nat.then(|| remote.ip().to_canonical()),
            is_manager: role == Role::Manager,
        };
        let others = state
            .nodes()
            .filter(|node| node.status.cause() != Some(NodeCause::Left))
            .filter_map(|node| Site::of(node));
        site.check(&others.collect::<Vec<_>>())?;

        let taken = state.nodes().find(|other| {
            other.description.data_addr == Some(data_addr) && other.status.state == NodeState::Ready
        });
        if let Some(other) = taken {
            return Err(JoinError::AddressInUse {
                node: other.id,
                hostname: other.description.hostname.clone(),
                addr: data_addr,
            });
        }
    }
    Ok(role)
}

pub(super) fn role_of(trust: &Trust, secret: &[u8; 16]) -> Option<Role> {
    if trust.root_key.is_empty() {
        return None;
    }
    if same_secret(&trust.worker_secret, secret) {
        Some(Role::Worker)
    } else if same_secret(&trust.manager_secret, secret) {
        Some(Role::Manager)
    } else {
        None
    }
}

/// Renews a member's certificate regardless of its dates, if the member has a join token.
pub(super) async fn rejoin(
    port: &Port,
    caller: &Identity,
    stream: Stream,
) -> Result<(), CallError> {
    let respond = async |request: JoinRequest| answer_rejoin(port, caller.node, request).await;
    Ok(cluster::answer(stream, REQUEST_TIMEOUT, respond).await?)
}

async fn answer_rejoin(port: &Port, caller: NodeId, request: JoinRequest) -> JoinAnswer {
    if !port.leads() {
        return elsewhere(port);
    }
    let state = port.store.state();
    let Some(granted) = state
        .cluster()
        .and_then(|c| role_of(&c.trust, &request.secret))
    else {
        return refused(JoinError::Token.to_string());
    };

    let signing_request = request.signing_request;
    match answer_renewal(port, caller, RenewRequest { signing_request }).await {
        JoinAnswer::Accepted(issued)
            if issued.role == Role::Manager && granted != Role::Manager =>
        {
            refused(
                "this node is a manager: use the token from \"shoal swarm join-token manager\""
                    .to_owned(),
            )
        }
        answer => answer,
    }
}

pub(super) async fn renew(port: &Port, caller: &Identity, stream: Stream) -> Result<(), CallError> {
    let respond = async |request| answer_renewal(port, caller.node, request).await;
    Ok(cluster::answer(stream, REQUEST_TIMEOUT, respond).await?)
}

/// Issues a new certificate to node `caller`, if this manager is the leader.
pub(crate) async fn answer_renewal(
    port: &Port,
    caller: NodeId,
    request: RenewRequest,
) -> JoinAnswer {
    if !port.leads() {
        return elsewhere(port);
    }
    // Confirm the leadership, because a former leader could return the roots of an earlier phase of a rotation.
    let Ok(state) = port.store.read().await else {
        return elsewhere(port);
    };
    if port.is_removing(&state, caller) {
        // The node retries, and keeps its Raft state until then.
        return elsewhere(port);
    }
    match state.node(&caller) {
        Some(node) => issue(&state, caller, node.spec.role, &request.signing_request),
        None => refused(dispatch::not_a_member(caller)),
    }
}

fn issue(state: &State, node: NodeId, role: Role, signing_request: &[u8]) -> JoinAnswer {
    let Some(cluster) = state.cluster().filter(|c| !c.trust.root_key.is_empty()) else {
        return refused("this swarm has no certificate authority".to_owned());
    };
    let identity = Identity {
        node,
        role,
        cluster: cluster.id,
    };
    let now = clock::now();
    let life = cluster.trust.certificate_life;
    let authority = Authority::open(&cluster.trust.root_certificate, &cluster.trust.root_key);
    let issued = authority.and_then(|a| a.issue(signing_request, &identity, now, life));
    match issued {
        Ok(certificate) => JoinAnswer::Accepted(Box::new(Accepted {
            cluster: cluster.id,
            role,
            certificate,
            root_certificate: cluster.trusted_roots().concat(),
            managers: dispatch::managers(state),
        })),
        Err(error) => refused(crate::error_chain(&error)),
    }
}

fn refused(reason: String) -> JoinAnswer {
    JoinAnswer::Refused { reason }
}

fn elsewhere(port: &Port) -> JoinAnswer {
    let leader = address::leader(&port.store);
    JoinAnswer::Elsewhere { leader }
}

#[cfg(test)]
mod tests {
    use shoal_types::{Version, format::FeatureLevel, spec::Availability};

    use super::*;
    use crate::testing;

    #[test]
    fn a_node_of_a_release_before_the_floor_cannot_join() {
        let mut changes = testing::cluster_changes();
        let Change::CreateCluster(cluster) = &mut changes[0] else {
            panic!("the first change creates the cluster");
        };
        cluster.trust.root_key = vec![1];
        let secret = cluster.trust.worker_secret;
        let (mut state, at) = (State::default(), Timestamp::EPOCH);
        state.apply(Version(1), &Command { at, changes }).unwrap();

        let join = |level| {
            let mut description = testing::node(2).description;
            description.data_addr = None;
            description.extensions.feature_level = level;
            let request = JoinRequest {
                secret,
                node: testing::node_id(2),
                signing_request: Vec::new(),
                availability: Availability::Active,
                description,
                now: at,
            };
            check_join(&state, &request, SocketAddr::from(([10, 0, 0, 2], 1)), at)
        };
        assert_eq!(join(FeatureLevel::FLOOR).unwrap(), Role::Worker);
        let refusal = join(FeatureLevel(FeatureLevel::FLOOR.0 - 1)).unwrap_err();
        assert!(matches!(refusal, JoinError::Release(_)), "{refusal}");
    }
}
