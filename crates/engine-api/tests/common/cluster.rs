//! A real manager in local mode, with an agent that reports each task as running at once.
//!
//! A second node shares that manager's state, and the test decides which of them is the leader.

use std::{
    path::Path,
    sync::{Arc, LazyLock, Mutex},
    time::Duration,
};

use rand::random;
use shoal_manager::{
    Control, DataKey, Founding, InitOptions, Manager, ManagerConfig, RaftTuning, State, Tuning,
};
use shoal_raft_store::{Change, Command, Store, StoreConfig};
use shoal_transport::{clock::now, identity::NodeKey, session};
use shoal_types::{
    ContainerId, ContainerStatus, Desired, NodeId, RaftId, TaskState, TaskStatus,
    format::FeatureLevel,
    object::{ManagerStatus, Node, NodeDescription},
    spec::{Availability, Role},
    wire::{AgentMessage, Assignments, ManagerMessage, Purpose},
};
use tokio::{io::DuplexStream, runtime::Runtime};

/// Runs the managers in real time, so that a test can pause its own clock.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

/// The cluster, as seen by the manager on `node`.
pub struct TestCluster {
    pub node: NodeId,
    shared: Arc<Shared>,
}

struct Shared {
    manager: Manager,
    /// A manager without a Raft group, which refuses all requests like a former leader.
    leaderless: Manager,
    leader: Mutex<Option<NodeId>>,
    _dir: tempfile::TempDir,
}

impl TestCluster {
    /// Starts a cluster on the host `reef`. `second` is recorded as another manager, on `kelp`.
    pub async fn start(history: i64, second: Option<NodeId>) -> Self {
        let started = RUNTIME.spawn(async move {
            let (node, dir) = (NodeId::from_random(random()), tempfile::tempdir().unwrap());
            let own = config(node, &dir.path().join("own"));
            if let Some(second) = second {
                record_manager(&own, second).await;
            }

            let founding = Founding::new(node, &NodeKey::generate().signing_request()).unwrap();
            let mut options = InitOptions::new(&founding, description("reef"));
            options.cluster.task_history_limit = history;
            options.addr = "127.0.0.1".into();
            options.manager_addr = "127.0.0.1:2377".into();
            let manager = Manager::open(own).await.unwrap();
            manager.init(options).await.unwrap();

            let ((ours, theirs), serving) = (session::local_stream(), manager.clone());
            tokio::spawn(async move {
                serving
                    .serve_local(Purpose::Session, Box::new(theirs))
                    .await;
            });
            tokio::spawn(agent(node, ours));

            let leaderless = Manager::open(config(node, &dir.path().join("leaderless")));
            let shared = Arc::new(Shared {
                manager,
                leaderless: leaderless.await.unwrap(),
                leader: Mutex::new(Some(node)),
                _dir: dir,
            });
            Self { node, shared }
        });
        started.await.unwrap()
    }

    /// Returns the same cluster as seen by `node`.
    pub fn on(&self, node: NodeId) -> Self {
        let shared = self.shared.clone();
        Self { node, shared }
    }

    pub fn leader(&self) -> Option<NodeId> {
        *self.shared.leader.lock().unwrap()
    }

    pub fn set_leader(&self, leader: Option<NodeId>) {
        *self.shared.leader.lock().unwrap() = leader;
    }

    /// The first manager refuses requests while it is not the leader. The second one never does, so
    /// it relies on its guide.
    pub fn control(&self) -> Control {
        let Shared {
            manager,
            leaderless,
            ..
        } = &*self.shared;
        let is_deposed = self.node == manager.node() && self.leader() != Some(self.node);
        if is_deposed { leaderless } else { manager }.control()
    }

    pub fn now(&self) -> Arc<State> {
        self.shared.manager.control().local_state()
    }

    /// Waits until exactly `count` tasks run, all with the current spec of their service.
    pub async fn running(&self, count: usize) {
        super::wait_for("the tasks to run", || {
            let state = self.now();
            let running = state
                .tasks()
                .filter(|task| task.status.state == TaskState::Running);
            let running: Vec<_> = running.collect();
            let mut specs = running
                .iter()
                .map(|task| (&task.spec, state.service(&task.service)));
            running.len() == count
                && specs.all(|(spec, service)| service.is_some_and(|it| it.spec.task == *spec))
        })
        .await;
    }
}

fn config(node: NodeId, dir: &Path) -> ManagerConfig {
    let raft = RaftTuning {
        heartbeat: Duration::from_millis(30),
        election_min: Duration::from_millis(80),
        election_max: Duration::from_millis(160),
        segment_bytes: 1 << 20,
        ..RaftTuning::default()
    };
    ManagerConfig {
        dir: dir.to_owned(),
        node,
        raft: RaftId(1),
        has_state: false,
        cluster: None,
        key: DataKey::from_bytes([7; 32]),
        alone: false,
        follow: None,
        tuning: Tuning {
            raft,
            ..Tuning::default()
        },
    }
}

fn description(hostname: &str) -> NodeDescription {
    let mut description = NodeDescription {
        hostname: hostname.into(),
        ..NodeDescription::default()
    };
    description.platform.architecture = "x86_64".into();
    description.platform.os = "linux".into();
    description.extensions.feature_level = FeatureLevel::CURRENT;
    description
}

/// Stores the record of a second manager, which has no agent and therefore gets no tasks.
async fn record_manager(config: &ManagerConfig, id: NodeId) {
    let mut node = Node::new(id, Role::Manager, description("kelp"), now());
    node.spec.availability = Availability::Pause;
    node.status.addr = "127.0.0.2".into();
    node.manager = Some(ManagerStatus {
        raft: RaftId(2),
        addr: "127.0.0.2:2377".into(),
    });
    let store = Store::open(StoreConfig {
        dir: config.dir.clone(),
        raft: config.raft,
        has_state: false,
        tuning: config.tuning.raft.clone(),
        key: config.key.clone(),
    });
    let store = store.await.unwrap();
    store.bootstrap().await.unwrap();
    let changes = vec![Change::CreateNode(Box::new(node))];
    store.propose(Command { at: now(), changes }).await.unwrap();
    store.shutdown().await;
}

async fn agent(node: NodeId, stream: DuplexStream) {
    let (mut to, mut from) = session::open::<AgentMessage, ManagerMessage, _>(stream);
    let description = description("reef");
    to.send(&AgentMessage::Hello { node, description })
        .await
        .unwrap();
    let mut beat = tokio::time::interval(Duration::from_millis(500));
    let mut assigned = Assignments::default();
    loop {
        let message = tokio::select! {
            message = from.receive() => message,
            _ = beat.tick() => {
                to.send(&AgentMessage::Heartbeat).await.unwrap();
                continue;
            }
        };
        assigned = match message {
            Ok(Some(ManagerMessage::Assignments(all))) => all,
            Ok(Some(ManagerMessage::Changes(changes))) => changes.apply(&assigned).unwrap(),
            Ok(Some(_)) => continue,
            Ok(None) | Err(_) => return,
        };

        let reports = assigned.tasks.iter().filter_map(|task| {
            let state = match task.desired {
                Desired::Ready => TaskState::Ready,
                Desired::Running => TaskState::Running,
                Desired::Complete => TaskState::Complete,
                Desired::Shutdown | Desired::Remove => TaskState::Shutdown,
            };
            let container = Some(ContainerStatus {
                id: ContainerId::from_random(random()),
                pid: 4242,
                exit_code: 0,
            });
            let status = TaskStatus {
                state,
                container,
                ..task.status.clone()
            };
            (task.status.state < state).then_some((task.id, status))
        });
        to.send(&AgentMessage::Status(reports.collect()))
            .await
            .unwrap();
        to.send(&AgentMessage::Applied(assigned.generation))
            .await
            .unwrap();
    }
}
