//! A running manager: its store, its background tasks, and the handle on them.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use shoal_raft_store::{
    Change, Command, DataKey, MembershipError, ProposeError, RaftTuning, StorageError, Store,
    StoreConfig,
};
use shoal_transport::{
    clock,
    cluster::{ClusterTls, Incoming},
    stream::Stream,
};
use shoal_types::{
    ClusterId, NodeId, RaftId, TaskId,
    object::{Cluster, ManagerStatus},
    wire::{
        Farewell, JoinAnswer, LogOptions, ManagerPeer, MemberAnswer, MemberRequest, Open, Purpose,
        RenewRequest,
    },
};
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    alerts, backups, certify,
    clock::Clock,
    cluster::{self, ImageRead, MemberAddress, NoQuorum, Port, TlsPeers},
    control::{Claims, Control},
    dispatch::{self, Caller, SessionEnd, reports, rounds},
    executor,
    hub::Hub,
    init::{self, InitError, InitOptions},
    liveness::LivenessConfig,
    problems, propose, reconcile, recovery, transfer,
};

const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone)]
pub struct ManagerConfig {
    /// The store's own directory.
    pub dir: PathBuf,
    /// The id of this node.
    pub node: NodeId,
    /// This manager's id in the Raft group.
    pub raft: RaftId,
    /// This manager has run before, so an empty `dir` means that its state was lost.
    pub has_state: bool,
    pub tuning: Tuning,
    /// The key that encrypts the state on disk.
    pub key: DataKey,
    /// The TLS configuration for connections to other managers; `None` in local mode.
    pub cluster: Option<ClusterTls>,
    /// Opens the store without the other members, to recover from a lost quorum. See [`Manager::take_over`].
    pub alone: bool,
    /// Runs Git and the deployments of followed projects.
    pub follow: Option<Arc<dyn crate::FollowIo>>,
}

/// Timeouts and sizes. The defaults suit most clusters.
#[derive(Debug, Clone, Default)]
pub struct Tuning {
    pub raft: RaftTuning,
    pub liveness: LivenessConfig,
}

#[derive(Debug, thiserror::Error)]
#[error("failed to open the cluster state")]
pub struct OpenError(#[from] shoal_raft_store::OpenError);

/// A handle to a running manager. Clones share the same manager.
#[derive(Clone)]
pub struct Manager(Arc<Inner>);

struct Inner {
    node: NodeId,
    raft: RaftId,
    port: Arc<Port>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Manager {
    /// Opens the store and starts the manager's background tasks.
    pub fn open(config: ManagerConfig) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(async move {
            let store_config = StoreConfig {
                dir: config.dir,
                raft: config.raft,
                has_state: config.has_state,
                tuning: config.tuning.raft,
                key: config.key,
            };
            let peers = config
                .cluster
                .clone()
                .map(|tls| Arc::new(TlsPeers::new(tls)));
            let alone = config.alone;
            let store = executor::with_raft(async move {
                match peers {
                    Some(peers) if alone => Store::open_alone(store_config, peers).await,
                    Some(peers) => Store::open_with_peers(store_config, peers).await,
                    None => Store::open(store_config).await,
                }
            })
            .await?;
            let hub = Arc::new(Hub::new(Clock::start(), config.tuning.liveness));
            hub.backups.node.get_or_init(|| config.node);
            if let Some(io) = config.follow {
                hub.follow.io.get_or_init(|| io);
            }
            let port = Arc::new(Port {
                store,
                hub,
                tls: config.cluster,
                refused: Mutex::default(),
                quorum: watch::Sender::default(),
                claims: Claims::default(),
            });
            let stop = CancellationToken::new();
            let tasks = TaskTracker::new();
            let controllers = executor::controllers();
            tasks.spawn_on(
                reconcile::run(port.store.clone(), port.hub.clone(), stop.clone()),
                &controllers,
            );
            let (store, hub) = (port.store.clone(), port.hub.clone());
            let dispatcher = stop.clone().run_until_cancelled_owned(async move {
                let lead = || rounds::run(&store, &hub);
                hub.sessions.while_leading(lead).await;
            });
            tasks.spawn_on(dispatcher, &controllers);
            tasks.spawn(reports::run(
                port.store.clone(),
                port.hub.clone(),
                stop.clone(),
            ));
            tasks.spawn_on(
                crate::volume_usage::run(port.store.clone(), port.hub.clone(), stop.clone()),
                &controllers,
            );
            tasks.spawn_on(
                problems::run(
                    port.store.clone(),
                    port.hub.clone(),
                    port.tls
                        .as_ref()
                        .map(ClusterTls::outdated_peers)
                        .unwrap_or_default(),
                    stop.clone(),
                ),
                &controllers,
            );
            tasks.spawn(cluster::keep_roles(port.clone(), stop.clone()));
            tasks.spawn(cluster::watch_quorum(port.clone(), stop.clone()));
            let manager = Self(Arc::new(Inner {
                node: config.node,
                raft: config.raft,
                port,
                stop,
                tasks,
            }));

            manager.spawn_controller(|own| {
                transfer::run(own.0.port.store.clone(), own.0.port.hub.clone())
            });
            manager.spawn_controller(|own| alerts::run(own.0.port.clone(), own.node()));
            manager.spawn_controller(|own| crate::measure::run(own.control(), own.node()));
            manager.spawn_controller(|own| crate::timeline::run(own.control()));
            manager.spawn_controller(|own| backups::run(own.control(), own.node()));
            manager.spawn_controller(|own| certify::run(own.control(), own.0.port.hub.clone()));
            Ok(manager)
        })
    }

    /// Starts a task that changes other objects than nodes, and so must pause during an import.
    fn spawn_controller<F>(&self, run: fn(&Self) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let manager = self.clone();
        let task = async move {
            let Inner { port, stop, .. } = &*manager.0;
            let controller = recovery::outside_import(&port.store, || run(&manager));
            stop.run_until_cancelled(controller).await;
        };
        self.0.tasks.spawn_on(task, &executor::controllers());
    }

    /// Creates a cluster with this manager as its only node. If there is a cluster already, returns its id.
    pub fn init(&self, options: InitOptions) -> BoxFuture<'_, Result<ClusterId, InitError>> {
        Box::pin(async move {
            init::check(&options)?;
            let store = &self.0.port.store;
            store.bootstrap().await?;
            if let Some(cluster) = store.state().cluster() {
                return Ok(cluster.id);
            }
            let id = options.cluster.id;
            if !options.manager_addr.is_empty() {
                let address = MemberAddress::new(self.0.node, &options.manager_addr);
                let stored = store.set_address(self.0.raft, address.to_string()).await;
                stored.map_err(InitError::Address)?;
            }
            let at = clock::now();
            let changes = init::first_changes(options, self.0.node, self.0.raft, at)?;
            match store.propose(Command { at, changes }).await {
                Ok(_applied) => Ok(id),
                Err(error) => match store.state().cluster() {
                    // A concurrent call created the cluster first.
                    Some(cluster) => Ok(cluster.id),
                    None => Err(InitError::Propose(error)),
                },
            }
        })
    }

    /// Completes a recovery with [`ManagerConfig::alone`]: records this manager, at `addr`, as the only one. Agents
    /// then connect here, and other managers must join the Raft group again.
    pub fn take_over<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, Result<(), TakeOverError>> {
        Box::pin(async move {
            let store = &self.0.port.store;
            let mut leadership = store.leadership();
            let leads = leadership.wait_for(|now| now.is_leader());
            let leads = tokio::time::timeout(TAKE_OVER_TIMEOUT, leads).await;
            if !matches!(leads, Ok(Ok(_))) {
                return Err(TakeOverError::NoLeader);
            }
            drop(leads);
            let address = MemberAddress::new(self.0.node, addr);
            let stored = store.set_address(self.0.raft, address.to_string()).await;
            stored.map_err(TakeOverError::Address)?;
            let state = store.state();
            let cluster = state.cluster().ok_or(TakeOverError::NoCluster)?;
            let managers = state.nodes().filter(|node| node.manager.is_some());
            let others = managers.filter(|node| node.id != self.0.node);
            let forget = others.map(|node| Change::SetNodeManager {
                id: node.id,
                manager: None,
            });
            let mut changes: Vec<Change> = forget.collect();
            changes.push(Change::SetNodeManager {
                id: self.0.node,
                manager: Some(ManagerStatus {
                    raft: self.0.raft,
                    addr: addr.to_owned(),
                }),
            });
            changes.push(Change::UpdateCluster {
                version: cluster.meta.version,
                cluster: Box::new(Cluster {
                    epoch: cluster.epoch.saturating_add(1),
                    ..(**cluster).clone()
                }),
            });
            let proposed = store.propose(propose::command(changes)).await;
            proposed.map(drop).map_err(TakeOverError::Propose)
        })
    }

    pub fn control(&self) -> Control {
        let port = &self.0.port;
        Control {
            store: port.store.clone(),
            quorum: port.quorum.subscribe(),
            claims: port.claims.clone(),
            hub: port.hub.clone(),
            lease: None,
        }
    }

    /// Returns the id of this manager's node.
    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// Serves the agent of this node, over a stream within this process.
    pub fn serve_local(&self, purpose: Purpose, stream: Stream) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let port = &self.0.port;
            match purpose {
                Purpose::Reply { ticket } => port.hub.tickets.redeem(self.0.node, ticket, stream),
                Purpose::Session => {
                    let caller = Caller {
                        node: self.0.node,
                        addr: None,
                    };
                    // A session may be dropped at any await, like one whose connection is lost.
                    let end = tokio::select! {
                        end = dispatch::serve(&port.store, &port.hub, caller, stream) => end,
                        () = self.0.stop.cancelled() => SessionEnd::Stopped,
                    };
                    cluster::log_session(self.0.node, &end);
                }
                other => {
                    tracing::warn!(purpose = ?other, "ignored an in-process connection of an unexpected type");
                }
            }
        })
    }

    /// Serves a connection on the cluster port to its end, except for API and image requests.
    pub fn serve(&self, incoming: Incoming) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            tokio::select! {
                () = self.0.port.serve(incoming) => {}
                () = self.0.stop.cancelled() => {}
            }
        })
    }

    /// Serves a connection with [`Purpose::Image`]. Returns the request if this node's image store must answer it.
    pub fn serve_image(&self, caller: NodeId, stream: Stream) -> BoxFuture<'_, Option<ImageRead>> {
        Box::pin(async move {
            let served = cluster::serve_image(&self.0.port, self.0.node, caller, stream);
            match self.0.stop.run_until_cancelled(served).await? {
                Ok(read) => read,
                Err(error) => {
                    let error = crate::error_chain(&error);
                    tracing::debug!(node.id = %caller, error, "failed to serve an image request");
                    None
                }
            }
        })
    }

    /// Handles this node's own membership request without a connection. A leader whose address has changed could not
    /// reach itself at the stored one.
    pub fn answer_member(&self, request: MemberRequest) -> BoxFuture<'_, MemberAnswer> {
        let Inner { port, node, .. } = &*self.0;
        Box::pin(cluster::answer_member(port, *node, None, request))
    }

    /// Renews this node's own certificate without a connection, if this manager is the leader.
    pub fn answer_renewal(&self, request: RenewRequest) -> BoxFuture<'_, JoinAnswer> {
        let Inner { port, node, .. } = &*self.0;
        Box::pin(cluster::answer_renewal(port, *node, request))
    }

    /// Records that this node is about to disconnect, if this manager is the leader.
    pub fn answer_farewell(&self, farewell: Farewell) -> BoxFuture<'_, MemberAnswer> {
        Box::pin(cluster::answer_farewell(
            &self.0.port,
            self.0.node,
            farewell,
        ))
    }

    /// Returns whether the Raft group has other members.
    pub fn has_others(&self) -> bool {
        self.0.port.store.members().len() > 1
    }

    /// Whether the caller may use the managers' API over the cluster port.
    pub fn may_use_api(&self, incoming: &Incoming) -> bool {
        let state = self.0.port.store.state();
        let caller = incoming.identity.as_ref();
        caller.is_some_and(|caller| cluster::is_manager(&state, &caller.node))
            && cluster::check_revoked(&state, incoming).is_ok()
    }

    /// Returns the leader, as far as this manager knows.
    pub fn leader(&self) -> Leader {
        let store = &self.0.port.store;
        if store.leadership().borrow().is_leader() {
            return Leader::Here;
        }
        cluster::leader(store).map_or(Leader::Unknown, Leader::At)
    }

    /// Returns the unreachable managers while there is no quorum.
    pub fn no_quorum(&self) -> Option<Arc<NoQuorum>> {
        self.0.port.quorum.borrow().clone()
    }

    /// Returns whether each manager is reachable, as seen by the leader, or by this manager if there is no quorum.
    /// Empty on a follower.
    pub fn reachability(&self) -> BTreeMap<NodeId, bool> {
        let store = &self.0.port.store;
        if let Some(lost) = self.no_quorum() {
            let missing = lost.missing.iter().map(|missing| (missing.node, false));
            return missing.collect();
        }
        if !store.leadership().borrow().is_leader() {
            return BTreeMap::new();
        }
        let state = store.state();
        let health = store.health();
        let managers = state.nodes().filter_map(|node| {
            let raft = node.manager.as_ref()?.raft;
            let reachable = health.iter().any(|m| m.id == raft && m.reachable);
            Some((node.id, reachable))
        });
        managers.collect()
    }

    /// Waits until there is a leader, or for `limit`.
    pub fn wait_leader(&self, limit: Duration) -> BoxFuture<'_, Leader> {
        Box::pin(async move {
            let known = tokio::time::timeout(limit, self.next_leader(&Leader::Unknown)).await;
            known.unwrap_or(Leader::Unknown)
        })
    }

    /// Waits until the leader is no longer `leader`.
    pub fn no_longer<'a>(&'a self, leader: &'a Leader) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.next_leader(leader).await;
        })
    }

    /// Returns the leader once it differs from `old`, or when the store stops.
    async fn next_leader(&self, old: &Leader) -> Leader {
        let mut leadership = self.0.port.store.leadership();
        loop {
            leadership.mark_unchanged();
            let leader = self.leader();
            if leader != *old || leadership.changed().await.is_err() {
                return leader;
            }
        }
    }

    /// Opens a stream of [`shoal_types::wire::LogFrame`]s from the task's node. Works only on the leader.
    pub fn task_logs<'a>(
        &'a self,
        task: &'a TaskId,
        options: LogOptions,
    ) -> BoxFuture<'a, Result<Stream, LogsError>> {
        Box::pin(async move {
            let port = &self.0.port;
            let state = port.store.state();
            let known = state.task(task).ok_or(LogsError::NoTask { task: *task })?;
            let Some(node) = known.node else {
                return Err(LogsError::NotPlaced { task: *task });
            };
            let task = *task;
            let open = Open::Logs { task, options };
            let silent = || {
                let hostname = state.node(&node).map(|n| n.description.hostname.clone());
                LogsError::Silent {
                    task,
                    node,
                    hostname: hostname.unwrap_or_default(),
                }
            };
            port.hub.open_stream(node, open).await.ok_or_else(silent)
        })
    }

    /// Opens a connection to the container API of `node`. Works only on the leader.
    pub fn containers_of(&self, node: NodeId) -> BoxFuture<'_, Result<Stream, ContainersError>> {
        Box::pin(async move {
            let port = &self.0.port;
            let state = port.store.state();
            let description = state.node(&node).map(|node| &node.description);
            let hostname = description.map_or_else(|| node.to_string(), |d| d.hostname.clone());
            let stream = port.hub.open_stream(node, Open::Containers).await;
            stream.ok_or(ContainersError::Silent { hostname })
        })
    }

    /// Waits until this manager's storage fails, and returns the error.
    pub fn failed(&self) -> BoxFuture<'_, StorageError> {
        self.0.port.store.failed()
    }

    /// Stops the sessions, the background tasks and the store. All acknowledged writes are on disk afterwards.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.0.stop.cancel();
            self.0.port.hub.end_term();
            // This spares the other managers the election timeout.
            if let Err(error) = self.0.port.store.hand_over().await {
                tracing::warn!(%error, "failed to transfer the leadership");
            }
            self.0.tasks.close();
            self.0.tasks.wait().await;
            self.0.port.store.shutdown().await;
        })
    }
}

/// The leader of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Leader {
    Here,
    At(ManagerPeer),
    Unknown,
}

/// Why a manager could not recover the cluster alone.
#[derive(Debug, thiserror::Error)]
pub enum TakeOverError {
    #[error("timed out waiting for this manager to become the leader")]
    NoLeader,
    #[error("this manager has no swarm state to recover from")]
    NoCluster,
    #[error("failed to set this manager's address in the raft group")]
    Address(#[source] MembershipError),
    #[error("failed to record this node as the swarm's only manager")]
    Propose(#[source] ProposeError),
}

/// Why a task's logs are unavailable.
#[derive(Debug, thiserror::Error)]
pub enum LogsError {
    #[error("task {task} not found")]
    NoTask { task: TaskId },
    #[error("task {task} has not been scheduled")]
    NotPlaced { task: TaskId },
    #[error(
        "node {hostname} ({node}) does not answer, so the output of task {task} cannot be read"
    )]
    Silent {
        task: TaskId,
        node: NodeId,
        hostname: String,
    },
}

/// Why the containers of a node cannot be reached.
#[derive(Debug, thiserror::Error)]
pub enum ContainersError {
    #[error("the request needs node {hostname}, which does not answer")]
    Silent { hostname: String },
}
