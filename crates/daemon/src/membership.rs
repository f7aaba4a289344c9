//! Implements the API's swarm operations on a [`Node`].

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use futures_util::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture, stream};
use shoal_api_types::wire::{Diagnosis, ErrorCode};
use shoal_engine::datapath::rootless;
use shoal_engine_api::swarm::{
    ActiveSwarm, BoxDuplex, Control, ControlError, Forward, InitRequest, JoinRequest, LogRecords,
    Membership, Result, SwarmError, SwarmState, Tokens,
};
use shoal_manager::{InitOptions, Leader, new_unlock_key};
use shoal_transport::token::JoinToken;
use shoal_types::{
    NodeId, TaskId,
    metrics::RouteTraffic,
    object::UnlockKey,
    text::error_chain,
    wire::{LogOptions, NetworkAssignment},
};
use tokio::runtime::Handle;

use super::{
    address::{self, AddressError},
    advertise::Addresses,
    exposure,
    member::MemberError,
    node::{InitError, JoinError, JoinParams, LeaveError, Node, PendingJoin},
    swarm,
};

/// The node's membership, for the API.
pub(crate) struct SwarmMembership {
    pub(crate) node: Arc<Node>,
    /// The machine's addresses when the daemon started. Empty with `--vxlan-nodes-only`.
    unfiltered: Vec<IpAddr>,
    /// The daemon's main runtime.
    runtime: Handle,
}

impl Membership for SwarmMembership {
    fn swarm(&self) -> SwarmState {
        if self.node.is_locked() {
            return SwarmState::Locked;
        }
        // Read first, so that a join which completes meanwhile is not reported as inactive.
        let pending_join = self.node.pending_join();
        let Some(member) = self.node.member() else {
            return match pending_join {
                None => SwarmState::Inactive,
                Some(PendingJoin::Retrying(why)) => SwarmState::Pending(why),
                Some(PendingJoin::Failed(why)) => SwarmState::Error(why),
            };
        };
        let node = member.node();
        let connector = member.connector.as_ref();
        let Some(manager) = member.manager() else {
            let managers = self.node.agent().assignments().managers.clone();
            let advertised = member.record().advertised().ok().map(|addr| addr.ip());
            let addr = advertised.or_else(|| self.node.agent().description().data_addr);
            return SwarmState::Active(Box::new(ActiveSwarm {
                node,
                node_addr: addr.map_or_else(String::new, |ip| ip.to_string()),
                control: None,
                leader: None,
                managers: managers.into_iter().map(|m| (m.node, m.addr)).collect(),
                trust_root: connector.map_or_else(String::new, |connector| {
                    swarm::pem(connector.credentials().root_certificate())
                }),
                rotating_roots: BTreeMap::new(),
                tokens: Tokens::default(),
                reachability: BTreeMap::new(),
                trouble: self.node.agent().trouble(),
                lost_addr: None,
            }));
        };
        let state = manager.control().local_state();
        let known = state.node(&node);
        let addr = known.map(|node| node.status.addr.clone());
        // After `--force-new-cluster`, former managers keep their role but have no manager status.
        let managers = state.nodes().filter(|node| node.manager.is_some());
        let managers = managers
            .map(|node| {
                let reached = node.manager.as_ref().map(|manager| manager.addr.clone());
                let addr = reached.filter(|addr| !addr.is_empty());
                (node.id, addr.unwrap_or_else(|| node.status.addr.clone()))
            })
            .collect();
        let trouble = manager.no_quorum().map(|lost| lost.to_string());
        let cluster = state.cluster();
        let (trust_root, tokens) = match (cluster, connector) {
            (Some(cluster), Some(_)) => (
                swarm::pem(cluster.desired_root()),
                swarm::tokens(&cluster.trust),
            ),
            _ => (String::new(), Tokens::default()),
        };
        SwarmState::Active(Box::new(ActiveSwarm {
            node,
            node_addr: addr.unwrap_or_default(),
            control: Some(manager.control()),
            leader: match manager.leader() {
                // Without a quorum, the last known leader is stale.
                _ if trouble.is_some() => None,
                Leader::Here => Some(node),
                Leader::At(leader) => Some(leader.node),
                Leader::Unknown => None,
            },
            managers,
            trust_root,
            rotating_roots: cluster.map_or_else(BTreeMap::new, |c| swarm::rotating_roots(c)),
            tokens,
            reachability: manager.reachability(),
            trouble: trouble.or_else(|| member.certificate_problem()),
            lost_addr: member.record().lost_addr(),
        }))
    }

    fn control(&self) -> Option<Control> {
        Some(self.node.manager()?.control())
    }

    fn init(&self, request: InitRequest) -> BoxFuture<'_, Result<NodeId>> {
        self.init_swarm(request).boxed()
    }

    fn join(&self, request: JoinRequest) -> BoxFuture<'_, Result<()>> {
        self.join_swarm(request).boxed()
    }

    fn unlock(&self, key: UnlockKey) -> BoxFuture<'_, Result<()>> {
        let node = self.node.clone();
        Box::pin(async move {
            let unlocked = self.detached("unlock the swarm", async move { node.unlock(key).await });
            if unlocked.await?.map_err(failed("unlock the swarm"))? {
                return Ok(());
            }
            // Docker's message.
            let reason = "swarm could not be unlocked: invalid key provided".to_owned();
            Err(SwarmError::Unauthorized(reason))
        })
    }

    fn leave(&self, force: bool) -> BoxFuture<'_, Result<()>> {
        let node = self.node.clone();
        Box::pin(async move {
            let left = self.detached("leave the swarm", async move { node.leave(force).await });
            left.await?.map_err(|error| match error {
                LeaveError::NotMember | LeaveError::Manager { .. } => unavailable(error),
                LeaveError::Directory(_) => failed("leave the swarm")(error),
            })
        })
    }

    fn forward(&self) -> BoxFuture<'_, Result<Forward>> {
        Box::pin(async {
            let Some(member) = self.node.member() else {
                return Ok(Forward::Here);
            };
            let manager = member.manager().ok_or_else(no_leader)?;
            if manager.leader() == Leader::Here {
                return Ok(Forward::Here);
            }
            if let Some(lost) = manager.no_quorum() {
                return Ok(Forward::Nobody(lost.to_string()));
            }
            match member.leader_api().await {
                Ok(None) => Ok(Forward::Here),
                Ok(Some(stream)) => Ok(Forward::To(Box::new(stream))),
                Err(MemberError::NoLeader) => {
                    let cause = member.certificate_problem();
                    Err(cause.map_or_else(no_leader, SwarmError::Unavailable))
                }
                Err(error) => Err(SwarmError::Unavailable(error_chain(&error))),
            }
        })
    }

    fn containers_of(&self, node: NodeId) -> BoxFuture<'_, Result<BoxDuplex>> {
        Box::pin(async move {
            let manager = self.node.manager().ok_or_else(no_leader)?;
            let stream = manager.containers_of(node).await.map_err(unavailable)?;
            Ok(Box::new(stream) as BoxDuplex)
        })
    }

    fn assigned_networks(&self) -> Vec<Arc<NetworkAssignment>> {
        self.node.agent().assignments().networks.clone()
    }

    fn volume_need(&self, name: &str) -> Option<String> {
        let set = self.node.agent().assignments();
        set.extensions.needed_volumes.get(name).cloned()
    }

    fn task_logs(&self, task: TaskId, options: LogOptions) -> BoxFuture<'_, Result<LogRecords>> {
        Box::pin(async move {
            let (engine, container) = (self.node.agent().engine(), task.container());
            let has_logs = engine.has_logs(container).await;
            if has_logs.map_err(failed("look for the task's container"))? {
                return Ok(self
                    .node
                    .agent()
                    .task_logs(task, options)
                    .err_into()
                    .boxed());
            }
            let member = self.node.member();
            match member.and_then(|member| Some((member.manager()?, member.node()))) {
                Some((manager, here)) => swarm::task_logs(&manager, here, task, options).await,
                // A task without a container has no output.
                None => Ok(stream::empty().boxed()),
            }
        })
    }

    fn router_log(
        &self,
        tail: Option<u64>,
        follow: bool,
    ) -> stream::BoxStream<'static, std::io::Result<Vec<u8>>> {
        self.node.agent().router_log(tail, follow)
    }

    fn route_traffic(&self) -> BoxFuture<'_, Vec<RouteTraffic>> {
        self.node.agent().route_traffic()
    }

    fn traffic_warnings(&self) -> Vec<String> {
        let agent = self.node.agent();
        let set = agent.assignments();
        let is_plain = match self.control() {
            // A manager that has just joined may have no state yet.
            Some(control) => control
                .local_state()
                .cluster()
                .is_some_and(|cluster| !cluster.extensions.encrypt_traffic),
            None => set.networks.iter().any(|network| !network.encrypted),
        };
        if !is_plain {
            return Vec::new();
        }

        let peers: Vec<IpAddr> = set.peers.iter().map(|peer| peer.addr).collect();
        let mut warnings = exposure::warnings(&agent.description(), &peers, &self.unfiltered);
        warnings.extend(
            set.extensions
                .behind_nat
                .iter()
                .copied()
                .map(exposure::nat_warning),
        );
        warnings
    }

    fn fault(&self) -> Option<shoal_types::object::NodeFault> {
        self.node.agent().faults().into_iter().next()
    }

    fn doctor(&self) -> BoxFuture<'_, Diagnosis> {
        Box::pin(async {
            let shoal_node_agent::Diagnosis { findings, warnings } =
                self.node.agent().doctor().await;
            let fault = self.fault().filter(|fault| fault.kind.is_critical());
            Diagnosis {
                findings,
                sickness: fault.map(|fault| fault.message).unwrap_or_default(),
                warnings,
                ..Diagnosis::default()
            }
        })
    }
}

impl SwarmMembership {
    pub(crate) fn new(node: Arc<Node>, vxlan_nodes_only: bool) -> Self {
        let mut unfiltered = Vec::new();
        if !vxlan_nodes_only {
            unfiltered.extend(address::host_addresses().into_iter().map(|(_, ip)| ip));
        }
        Self {
            node,
            unfiltered,
            runtime: Handle::current(),
        }
    }

    /// Runs an operation in a task of its own, so that a client's disconnect cannot cancel it halfway.
    /// The sessions that it starts must not stay on the threads of requests.
    async fn detached<T: Send + 'static>(
        &self,
        action: &'static str,
        operation: impl Future<Output = T> + Send + 'static,
    ) -> Result<T> {
        self.runtime.spawn(operation).await.map_err(failed(action))
    }

    async fn init_swarm(&self, request: InitRequest) -> Result<NodeId> {
        let mut addresses = if rootless::is_active() {
            // No other node could reach this one, so the swarm is in local mode.
            Addresses::default()
        } else {
            Addresses {
                listen: Some(listening(request.listen.as_deref())?),
                advertise: request.advertise,
                data_path: request.data_path,
            }
        };
        addresses.advertise_listener();
        if request.force_new_cluster {
            let node = self.node.clone();
            let force = async move { node.force_new_cluster(addresses).await };
            let forced = self.detached("force a new cluster", force).await?;
            return forced.map_err(|error| match error {
                InitError::Member(MemberError::Address(error)) => address_error(&error),
                InitError::NoSwarm
                | InitError::Member(MemberError::NoManager | MemberError::Local) => {
                    unavailable(error)
                }
                InitError::Member(error) => member_error("force a new cluster", error),
                other => failed("force a new cluster")(other),
            });
        }
        let encrypts =
            exposure::encrypts(&self.node.agent().description(), request.encrypt_traffic)
                .map_err(|reason| SwarmError::Invalid(reason.to_owned()))?;

        let edit = move |options: &mut InitOptions| {
            options.availability = request.availability;
            let cluster = &mut options.cluster;
            cluster.subnet_prefix = request.subnet_prefix;
            cluster.data_path_port = request.data_path_port;
            cluster.task_history_limit = request.task_history_limit;
            cluster.trust.certificate_life = request.certificate_life;
            cluster.heartbeat_period = request.heartbeat_period;
            cluster.snapshots = request.snapshots;
            cluster.extensions.raft_ticks = request.raft_ticks;
            cluster.unlock_key = request.autolock.then(new_unlock_key);
            cluster.labels = request.labels;
            cluster.extensions.encrypt_traffic = encrypts;
            let own = &options.description.extensions.host_subnets;
            if !request.address_pools.is_empty() {
                cluster.address_pools = request.address_pools;
            } else if let Some(pool) = crate::overlay_pool::replacement(own, request.subnet_prefix)
            {
                cluster.address_pools = vec![pool];
            }
        };
        let node = self.node.clone();
        let init = async move { node.init(addresses, edit).await };
        let initialised = self.detached("initialise the swarm", init).await?;
        initialised.map_err(|error| match error {
            InitError::AlreadyMember => unavailable(error),
            InitError::Address(error) => address_error(&error),
            InitError::Member(error @ MemberError::InMemory) => invalid(error),
            InitError::Init(error @ shoal_manager::InitError::Invalid { .. }) => invalid(error),
            InitError::Member(error) => member_error("initialise the swarm", error),
            other => failed("initialise the swarm")(other),
        })
    }

    async fn join_swarm(&self, request: JoinRequest) -> Result<()> {
        if rootless::is_active() {
            let message = "a rootless daemon cannot join a swarm, because other nodes cannot reach \
                its networks: run the daemon as root";
            return Err(SwarmError::Invalid(message.to_owned()));
        }

        let token = request.token.parse::<JoinToken>();
        let mut params = JoinParams {
            addresses: Addresses {
                listen: Some(listening(request.listen.as_deref())?),
                advertise: request.advertise,
                data_path: request.data_path,
            },
            remotes: request.remotes,
            token: token.map_err(invalid)?,
            availability: request.availability,
        };
        // A worker that listens on loopback still needs a reachable address for its containers.
        let listen = params.addresses.listen;
        if self.node.member().is_none() && listen.is_some_and(|addr| !addr.ip().is_loopback()) {
            params.addresses.advertise_listener();
        }
        let node = self.node.clone();
        let joined = self
            .detached("join the swarm", async move { node.join(params).await })
            .await?;
        joined.map_err(|error| match error {
            JoinError::AlreadyMember
            | JoinError::Failed(_)
            | JoinError::Unreachable(_)
            | JoinError::Pending(_) => unavailable(error),
            JoinError::Address(_) => invalid(error),
            JoinError::Refused(reason) | JoinError::Member(MemberError::Refused(reason)) => {
                join_refused(reason)
            }
            JoinError::Member(error @ MemberError::InMemory) => invalid(error),
            JoinError::Member(error) => member_error("join the swarm", error),
            JoinError::Directory(_) => failed("join the swarm")(error),
        })
    }
}

fn invalid(error: impl ToString) -> SwarmError {
    SwarmError::Invalid(error.to_string())
}

fn unavailable(error: impl ToString) -> SwarmError {
    SwarmError::Unavailable(error.to_string())
}

fn address_error(error: &AddressError) -> SwarmError {
    match error {
        AddressError::None | AddressError::Several { .. } => {
            invalid(error).with_code(ErrorCode::AdvertiseAddressRequired)
        }
        _ => invalid(error),
    }
}

fn member_error(action: &'static str, error: MemberError) -> SwarmError {
    match &error {
        MemberError::Listen { source, .. } if source.kind() == std::io::ErrorKind::AddrInUse => {
            failed(action)(error).with_code(ErrorCode::ListenAddressInUse)
        }
        _ => failed(action)(error),
    }
}

fn join_refused(reason: String) -> SwarmError {
    if reason == shoal_types::wire::INVALID_JOIN_TOKEN {
        return SwarmError::Invalid(reason).with_code(ErrorCode::InvalidJoinToken);
    }
    SwarmError::Invalid(reason)
}

fn listening(text: Option<&str>) -> Result<SocketAddr> {
    let found = text.map_or(Ok(address::DEFAULT_LISTEN), address::listening);
    found.map_err(invalid)
}

fn no_leader() -> SwarmError {
    SwarmError::Unavailable(ControlError::NoLeader { leader: None }.to_string())
}

fn failed<E>(action: &'static str) -> impl FnOnce(E) -> SwarmError
where
    E: std::error::Error + Send + Sync + 'static,
{
    move |source| SwarmError::Failed {
        what: action.to_owned(),
        source: Box::new(source),
    }
}
