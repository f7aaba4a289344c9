//! A node with a real engine and a scripted membership.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, future::BoxFuture, stream};
use rand::random;
use shoal_api_types::wire::Diagnosis;
use shoal_engine::{LogRecord, Registration, runtime::Stream as OutputStream};
use shoal_engine_api::{
    Backend, NodeInfo,
    swarm::{
        ActiveSwarm, BoxDuplex, Control, Forward, InitRequest, JoinRequest, LogRecords, Membership,
        Result, SwarmError, SwarmState, Tokens,
    },
};
use shoal_types::{
    NodeId, TaskId, Timestamp,
    object::UnlockKey,
    wire::{LogOptions, NetworkAssignment},
};
use tokio::sync::watch;

use super::TestCluster;

pub struct MemoryNode {
    cluster: Mutex<Option<Arc<TestCluster>>>,
    engine: shoal_engine::Engine,
    containers: Mutex<Vec<Registration>>,
    _dir: tempfile::TempDir,
    /// The number of open log streams.
    pub open_logs: Arc<AtomicUsize>,
    /// Overrides the node's swarm state.
    pub place: Mutex<Option<SwarmState>>,
    /// Locates the leader. `None` means that this node is the leader.
    pub guide: Mutex<Option<Guide>>,
    /// The number of leader lookups.
    pub asked: AtomicUsize,
    /// Which managers the node considers reachable.
    pub reachability: Mutex<BTreeMap<NodeId, bool>>,
    pub networks: Mutex<Vec<Arc<NetworkAssignment>>>,
    /// The join requests that the node has received.
    pub joins: Mutex<Vec<JoinRequest>>,
    pub join_error: Mutex<Option<SwarmError>>,
}

pub type Guide = Box<dyn Fn() -> Result<Forward> + Send + Sync>;

pub const TRUST_ROOT: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

/// Returns the swarm state of a worker.
pub fn worker(node: NodeId, managers: Vec<String>) -> SwarmState {
    let managers = managers
        .into_iter()
        .map(|addr| (NodeId::from_random(random()), addr));
    SwarmState::Active(Box::new(ActiveSwarm {
        node,
        node_addr: "127.0.0.3".into(),
        control: None,
        leader: None,
        managers: managers.collect(),
        reachability: BTreeMap::new(),
        trouble: None,
        lost_addr: None,
        trust_root: TRUST_ROOT.to_owned(),
        rotating_roots: BTreeMap::new(),
        tokens: Tokens::default(),
    }))
}

/// Keeps a counter incremented until it is dropped.
pub(super) struct Counted(Arc<AtomicUsize>);

impl Counted {
    pub(super) fn new(counter: &Arc<AtomicUsize>) -> Self {
        counter.fetch_add(1, Ordering::SeqCst);
        Self(counter.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl MemoryNode {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self {
            cluster: Mutex::default(),
            engine: super::engine::open(dir.path()),
            containers: Mutex::default(),
            _dir: dir,
            open_logs: Arc::default(),
            place: Mutex::default(),
            guide: Mutex::default(),
            asked: AtomicUsize::new(0),
            reachability: Mutex::default(),
            networks: Mutex::default(),
            joins: Mutex::default(),
            join_error: Mutex::default(),
        }
    }

    pub fn cluster(&self) -> Option<Arc<TestCluster>> {
        self.cluster.lock().unwrap().clone()
    }

    pub fn set_cluster(&self, cluster: TestCluster) {
        *self.cluster.lock().unwrap() = Some(Arc::new(cluster));
    }

    pub fn stands(&self, place: SwarmState) {
        *self.place.lock().unwrap() = Some(place);
    }

    /// Waits for the cluster's only task, and gives it a running container on this node.
    pub async fn run_task(&self) {
        let cluster = self.cluster().unwrap();
        cluster.running(1).await;
        let state = cluster.now();
        let mut containers = self.containers.lock().unwrap();
        containers.clear();
        containers.extend(
            state
                .tasks()
                .filter_map(|task| super::engine::run(&self.engine, task)),
        );
    }

    pub fn backend(self: &Arc<Self>) -> Backend {
        let info = NodeInfo {
            id: "engine-1".into(),
            hostname: "reef".into(),
            kernel_version: "6.1.0".into(),
            operating_system: "Test OS".into(),
            machine: "x86_64".into(),
            cpus: 2,
            memory_bytes: 4 << 30,
            cgroup_version: 2,
            version: "0.1.0".into(),
            commit: "abcdef".into(),
            ..NodeInfo::default()
        };
        Backend::new(self.engine.clone(), self.clone(), watch::channel(info).1)
    }

    pub fn guided(&self, guide: impl Fn() -> Result<Forward> + Send + Sync + 'static) {
        *self.guide.lock().unwrap() = Some(Box::new(guide));
    }

    fn output(&self, request: LogOptions) -> LogRecords {
        let counted = Counted::new(&self.open_logs);
        let line = |n: i64, stream, text: &str| {
            Ok(LogRecord {
                at: Timestamp::from_unix(1_700_000_000 + n, 0),
                stream,
                bytes: Bytes::copy_from_slice(text.as_bytes()),
            })
        };
        let lines = [
            line(1, OutputStream::Stdout, "one\n"),
            line(2, OutputStream::Stderr, "two\n"),
            line(3, OutputStream::Stdout, "three\n"),
        ];
        let wanted = lines.into_iter().filter(move |line| match line {
            Ok(line) => match line.stream {
                OutputStream::Stdout => request.stdout,
                OutputStream::Stderr => request.stderr,
            },
            Err(_) => true,
        });
        let wanted: Vec<_> = wanted.collect();
        let skip = request.tail.map_or(0, |n| {
            wanted
                .len()
                .saturating_sub(usize::try_from(n).unwrap_or(usize::MAX))
        });
        let lines = stream::iter(wanted.into_iter().skip(skip));
        let lines: Box<dyn Stream<Item = _> + Send + Unpin> = if request.follow {
            Box::new(lines.chain(stream::pending()))
        } else {
            Box::new(lines)
        };
        lines
            .map(move |line| {
                let _held = &counted;
                line
            })
            .boxed()
    }
}

impl Membership for MemoryNode {
    fn volume_need(&self, _: &str) -> Option<String> {
        None
    }

    fn route_traffic(&self) -> BoxFuture<'_, Vec<shoal_types::metrics::RouteTraffic>> {
        std::future::ready(Vec::new()).boxed()
    }

    fn traffic_warnings(&self) -> Vec<String> {
        Vec::new()
    }

    fn fault(&self) -> Option<shoal_types::object::NodeFault> {
        None
    }

    fn doctor(&self) -> BoxFuture<'_, Diagnosis> {
        let diagnosis = Diagnosis {
            has_left: false,
            sickness: String::new(),
            findings: vec!["network n: route to 10.0.1.0/24 is missing".into()],
            warnings: Vec::new(),
        };
        std::future::ready(diagnosis).boxed()
    }

    fn swarm(&self) -> SwarmState {
        if let Some(place) = self.place.lock().unwrap().clone() {
            return place;
        }
        let Some(cluster) = self.cluster() else {
            return SwarmState::Inactive;
        };
        let state = cluster.now();
        let managers = state.nodes().filter_map(|node| {
            let manager = node.manager.as_ref()?;
            Some((node.id, manager.addr.clone()))
        });
        let trust = &state.cluster().unwrap().trust;
        let token = |secret: &[u8; 16]| {
            let secret = u128::from_be_bytes(*secret);
            format!("SWMTKN-1-{}-{secret:032x}", "0".repeat(50))
        };
        SwarmState::Active(Box::new(ActiveSwarm {
            trouble: None,
            lost_addr: None,
            node: cluster.node,
            node_addr: state.node(&cluster.node).unwrap().status.addr.clone(),
            leader: cluster.leader(),
            managers: managers.collect(),
            control: Some(cluster.control()),
            reachability: self.reachability.lock().unwrap().clone(),
            trust_root: TRUST_ROOT.to_owned(),
            rotating_roots: BTreeMap::new(),
            tokens: Tokens {
                worker: token(&trust.worker_secret),
                manager: token(&trust.manager_secret),
            },
        }))
    }

    fn init(&self, request: InitRequest) -> BoxFuture<'_, Result<NodeId>> {
        async move {
            let cluster = TestCluster::start(request.task_history_limit, None).await;
            let node = cluster.node;
            self.set_cluster(cluster);
            Ok(node)
        }
        .boxed()
    }

    fn join(&self, request: JoinRequest) -> BoxFuture<'_, Result<()>> {
        async move {
            if matches!(self.swarm(), SwarmState::Active(_)) {
                let taken = "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join \
                             another one.";
                return Err(SwarmError::Unavailable(taken.to_owned()));
            }
            let (managers, node) = (request.remotes.clone(), NodeId::from_random(random()));
            self.joins.lock().unwrap().push(request);
            if let Some(error) = self.join_error.lock().unwrap().take() {
                return Err(error);
            }
            self.stands(worker(node, managers));
            Ok(())
        }
        .boxed()
    }

    fn forward(&self) -> BoxFuture<'_, Result<Forward>> {
        self.asked.fetch_add(1, Ordering::SeqCst);
        let guide = self.guide.lock().unwrap();
        let forward = guide.as_ref().map_or(Ok(Forward::Here), |guide| guide());
        std::future::ready(forward).boxed()
    }

    fn assigned_networks(&self) -> Vec<Arc<NetworkAssignment>> {
        self.networks.lock().unwrap().clone()
    }

    fn leave(&self, force: bool) -> BoxFuture<'_, Result<()>> {
        async move {
            let worker = self.place.lock().unwrap().take().is_some();
            if !force && !worker {
                return Err(SwarmError::Unavailable(
                    "You are attempting to leave the swarm on a node that is participating as a \
                     manager. Removing the last manager erases all current state of the swarm. Use \
                     `--force` to ignore this message. "
                        .into(),
                ));
            }
            *self.cluster.lock().unwrap() = None;
            Ok(())
        }
        .boxed()
    }

    fn control(&self) -> Option<Control> {
        match self.swarm() {
            SwarmState::Active(swarm) => swarm.control,
            _ => None,
        }
    }

    fn unlock(&self, _: UnlockKey) -> BoxFuture<'_, Result<()>> {
        std::future::ready(Err(SwarmError::Unauthorized("wrong key".into()))).boxed()
    }

    fn containers_of(&self, _: NodeId) -> BoxFuture<'_, Result<BoxDuplex>> {
        std::future::ready(Err(SwarmError::Unavailable("no agent is connected".into()))).boxed()
    }

    fn router_log(
        &self,
        _: Option<u64>,
        _: bool,
    ) -> stream::BoxStream<'static, std::io::Result<Vec<u8>>> {
        stream::empty().boxed()
    }

    fn task_logs(&self, _task: TaskId, request: LogOptions) -> BoxFuture<'_, Result<LogRecords>> {
        async move { Ok(self.output(request)) }.boxed()
    }
}
