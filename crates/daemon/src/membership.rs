//! The node's addresses in a swarm, as the API asks for it and changes it.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use shoal_engine_api::engine::{
    ActiveSwarm, EngineError, InitRequest, JoinRequest, Result, SwarmState, Tokens,
};
use shoal_manager::{InitOptions, Leader, new_unlock_key};
use shoal_transport::token::JoinToken;
use shoal_types::{NodeId, object::UnlockKey};

use super::{
    address,
    advertise::Addresses,
    engine::{Engine, failed},
    member::MemberError,
    node::{InitError, JoinError, JoinParams, LeaveError, PendingJoin},
    swarm,
};

impl Engine {
    pub(crate) fn swarm_state(&self) -> SwarmState {
        if self.node.is_locked() {
            return SwarmState::Locked;
        }
        let Some(member) = self.node.member() else {
            return match self.node.pending_join() {
                None => SwarmState::Inactive,
                Some(PendingJoin::Retrying(why)) => SwarmState::Pending(why),
                Some(PendingJoin::Failed(why)) => SwarmState::Error(why),
            };
        };
        let node = member.node();
        let connector = member.connector.as_ref();
        let Some(manager) = member.manager() else {
            let managers = self.node.agent().assignments().managers.clone();
            let addr = self.node.agent().description().data_addr;
            return SwarmState::Active(Box::new(ActiveSwarm {
                node,
                node_addr: member
                    .record()
                    .advertised()
                    .map(|addr| addr.ip())
                    .ok()
                    .or(addr)
                    .map_or_else(String::new, |ip| ip.to_string()),
                control: None,
                leader: None,
                managers: managers.into_iter().map(|m| (m.node, m.addr)).collect(),
                trust_root: connector.map_or_else(String::new, |connector| {
                    swarm::pem(connector.credentials().root_certificate())
                }),
                tokens: Tokens::default(),
                reachability: BTreeMap::new(),
                trouble: self.node.agent().trouble(),
            }));
        };
        let state = manager.control().local_state();
        let known = state.node(&node);
        let addr = known.map(|node| node.status.addr.clone());
        // Not those of a cluster that is no more, whose role is all that is left of it.
        let managers = state.nodes().filter(|node| node.manager.is_some());
        let managers = managers
            .map(|node| {
                let reached = node.manager.as_ref().map(|manager| manager.addr.clone());
                let addr = reached.filter(|addr| !addr.is_empty());
                (node.id, addr.unwrap_or_else(|| node.status.addr.clone()))
            })
            .collect();
        let trouble = member.no_quorum();
        let trust = state.cluster().map(|cluster| &cluster.trust);
        let (trust_root, tokens) = match (trust, connector) {
            (Some(trust), Some(_)) => (swarm::pem(&trust.root_certificate), swarm::tokens(trust)),
            _ => (String::new(), Tokens::default()),
        };
        SwarmState::Active(Box::new(ActiveSwarm {
            node,
            node_addr: addr.unwrap_or_default(),
            control: Some(Arc::new(manager.control())),
            leader: match manager.leader() {
                // The one before is named until there is another.
                _ if trouble.is_some() => None,
                Leader::Here => Some(node),
                Leader::At(leader) => Some(leader.node),
                Leader::Unknown => None,
            },
            managers,
            trust_root,
            tokens,
            reachability: manager.reachability(),
            trouble,
        }))
    }

    pub(crate) async fn init_swarm(&self, request: InitRequest) -> Result<NodeId> {
        let addresses = Addresses {
            listen: Some(listening(request.listen.as_deref())?),
            advertise: request.advertise,
            data_path: request.data_path,
        };
        if request.force_new_cluster {
            let node = self.node.clone();
            let forced = tokio::spawn(async move { node.force_new_cluster(addresses).await });
            let forced = forced.await.map_err(failed("force a new cluster"))?;
            return forced.map_err(|error| match error {
                InitError::Member(MemberError::Address(error)) => {
                    EngineError::Invalid(error.to_string())
                }
                InitError::NoSwarm
                | InitError::Member(MemberError::NoManager | MemberError::Local) => {
                    EngineError::Unavailable(error.to_string())
                }
                other => failed("force a new cluster")(other),
            });
        }
        let edit = move |options: &mut InitOptions| {
            options.availability = request.availability;
            let cluster = &mut options.cluster;
            cluster.subnet_prefix = request.subnet_prefix;
            cluster.data_path_port = request.data_path_port;
            cluster.task_history_limit = request.task_history_limit;
            cluster.trust.certificate_life = request.certificate_life;
            cluster.heartbeat_period = request.heartbeat_period;
            cluster.snapshots = request.snapshots;
            cluster.unlock_key = request.autolock.then(new_unlock_key);
            cluster.labels = request.labels;
            if !request.address_pools.is_empty() {
                cluster.address_pools = request.address_pools;
            }
        };
        let node = self.node.clone();
        // In a task of its own: a client that hangs up must not leave half a swarm.
        let initialised = tokio::spawn(async move { node.init(addresses, edit).await });
        let initialised = initialised.await.map_err(failed("initialise the swarm"))?;
        initialised.map_err(|error| match error {
            InitError::AlreadyMember => EngineError::Unavailable(error.to_string()),
            InitError::Address(error) => EngineError::Invalid(error.to_string()),
            InitError::Member(error @ MemberError::InMemory) => {
                EngineError::Invalid(error.to_string())
            }
            InitError::Init(error @ shoal_manager::InitError::Invalid { .. }) => {
                EngineError::Invalid(error.to_string())
            }
            other => failed("initialise the swarm")(other),
        })
    }

    pub(crate) async fn join_swarm(&self, request: JoinRequest) -> Result<()> {
        let token = request.token.parse::<JoinToken>();
        let params = JoinParams {
            addresses: Addresses {
                listen: Some(listening(request.listen.as_deref())?),
                advertise: request.advertise,
                data_path: request.data_path,
            },
            remotes: request.remotes,
            token: token.map_err(|error| EngineError::Invalid(error.to_string()))?,
            availability: request.availability,
        };
        let node = self.node.clone();
        // In a task of its own: a client that hangs up must not leave half a member.
        let joined = tokio::spawn(async move { node.join(params).await });
        let joined = joined.await.map_err(failed("join the swarm"))?;
        joined.map_err(|error| match error {
            JoinError::AlreadyMember
            | JoinError::Failed(_)
            | JoinError::Unreachable(_)
            | JoinError::Pending(_) => EngineError::Unavailable(error.to_string()),
            JoinError::Address(_) | JoinError::Refused(_) => {
                EngineError::Invalid(error.to_string())
            }
            JoinError::Member(MemberError::Refused(reason)) => EngineError::Invalid(reason),
            JoinError::Member(error @ MemberError::InMemory) => {
                EngineError::Invalid(error.to_string())
            }
            other => failed("join the swarm")(other),
        })
    }

    pub(crate) async fn unlock_swarm(&self, key: UnlockKey) -> Result<()> {
        let node = self.node.clone();
        // In a task of its own: a client that hangs up must not leave half a member.
        let unlocked = tokio::spawn(async move { node.unlock(key).await });
        let unlocked = unlocked.await.map_err(failed("unlock the swarm"))?;
        if unlocked.map_err(failed("unlock the swarm"))? {
            return Ok(());
        }
        // Docker's words.
        let reason = "swarm could not be unlocked: invalid key provided".to_owned();
        Err(EngineError::Unauthorized(reason))
    }

    pub(crate) async fn leave_swarm(&self, force: bool) -> Result<()> {
        let node = self.node.clone();
        // In a task of its own: a client that hangs up must not leave half a swarm.
        let left = tokio::spawn(async move { node.leave(force).await });
        let left = left.await.map_err(failed("leave the swarm"))?;
        left.map_err(|error| match error {
            LeaveError::NotMember | LeaveError::Manager { .. } => {
                EngineError::Unavailable(error.to_string())
            }
            LeaveError::Directory(_) => failed("leave the swarm")(error),
        })
    }
}

fn listening(text: Option<&str>) -> Result<SocketAddr> {
    let found = text.map_or(Ok(address::DEFAULT_LISTEN), address::listening);
    found.map_err(|error| EngineError::Invalid(error.to_string()))
}
