//! A cluster whose state the tests change directly, and the tracker that watches it.

use std::time::Duration;

use shoal_raft_store::{Change, Command, State};
use shoal_types::{
    Desired, Slot, TaskId, TaskState, TaskStatus, Timestamp, Version,
    object::{ManagerStatus, NodeState, NodeStatus, Service, Task, TaskSlot},
    spec::{ServiceMode, ServiceSpec},
    wire::NodeUsage,
};

use crate::{
    problems::{Problem, tracker::Tracker},
    testing,
    usage::{ClusterUsage, NodeReport},
};

pub(super) const OOM: &str = "task: non-zero exit (137): out of memory";

pub(super) struct World {
    pub(super) state: State,
    pub(super) now: Timestamp,
    pub(super) tracker: Tracker,
    pub(super) usage: ClusterUsage,
    tasks: u32,
}

impl World {
    /// Returns three managers and the service `web` of the stack `shop`, without tasks.
    pub(super) fn new(replicas: u64, edit: impl FnOnce(&mut ServiceSpec)) -> Self {
        let (state, now) = (State::default(), Timestamp::from_unix(1_800_000_000, 0));
        let mut world = Self {
            tracker: Tracker::new(&state),
            state,
            now,
            usage: ClusterUsage::default(),
            tasks: 0,
        };
        for change in testing::cluster_changes() {
            world.apply(change);
        }
        world.decline_backups(true);
        for number in 1..=3 {
            let mut node = testing::node(number);
            node.manager = Some(ManagerStatus {
                raft: shoal_types::RaftId(number.into()),
                addr: String::new(),
            });
            world.apply(Change::CreateNode(Box::new(node)));
        }
        let mut spec = testing::service_spec("web", ServiceMode::Replicated { replicas });
        let stack = shoal_types::spec::STACK_LABEL.to_owned();
        spec.labels.insert(stack, "shop".to_owned());
        edit(&mut spec);
        let (id, spec) = (testing::service_id(1), Box::new(spec));
        world.apply(Change::CreateService { id, spec });
        world
    }

    pub(super) fn apply(&mut self, change: Change) {
        let command = Command {
            at: self.now,
            changes: vec![change],
        };
        let version = Version(self.state.version().0 + 1);
        for change in self.state.apply(version, &command).unwrap().1 {
            self.tracker.observe(&change);
        }
    }

    pub(super) fn decline_backups(&mut self, declines: bool) {
        let mut cluster = Box::new((**self.state.cluster().unwrap()).clone());
        cluster.extensions.declines_backups = declines;
        let version = cluster.meta.version;
        self.apply(Change::UpdateCluster { version, cluster });
    }

    pub(super) fn service(&self) -> &Service {
        self.state.service(&testing::service_id(1)).unwrap()
    }

    pub(super) fn update(&mut self, edit: impl FnOnce(&mut ServiceSpec)) {
        let service = self.service();
        let (id, version) = (service.id, service.meta.version);
        let mut spec = Box::new(service.spec.clone());
        edit(&mut spec);
        self.apply(Change::UpdateServiceSpec { id, version, spec });
    }

    /// Runs a pass, as the leader does after a change, and lets time pass.
    pub(super) fn wait(&mut self, seconds: u64) {
        self.problems();
        self.now = self.now.after(Duration::from_secs(seconds));
    }

    /// Creates a task. It is on the first node unless it is pending.
    pub(super) fn task(&mut self, slot: u64, state: TaskState, err: &str) -> TaskId {
        self.tasks += 1;
        let service = self.service();
        let mut task = Task {
            slot: TaskSlot::Slot(Slot(slot)),
            spec: service.spec.task.clone(),
            spec_version: service.spec_version,
            node: (state > TaskState::Pending).then(|| testing::node_id(1)),
            status: status(state, err),
            ..testing::task(1, self.tasks)
        };
        task.extensions.run = service.extensions.runs.active().map_or(0, |run| run.number);
        let id = task.id;
        self.apply(Change::CreateTask(Box::new(task)));
        id
    }

    /// Ends a task and retires it, as the orchestrator does.
    pub(super) fn end(&mut self, id: TaskId, state: TaskState, err: &str) {
        let (reporter, status) = (None, status(state, err));
        self.apply(Change::SetTaskStatus {
            id,
            reporter,
            status,
        });
        let desired = Desired::Shutdown;
        self.apply(Change::SetTaskDesired { id, desired });
    }

    /// Runs a task for a second, until it fails.
    pub(super) fn crash(&mut self, slot: u64, err: &str) -> TaskId {
        let id = self.task(slot, TaskState::Running, "");
        self.wait(1);
        self.end(id, TaskState::Failed, err);
        id
    }

    pub(super) fn set_node(&mut self, number: u32, state: NodeState) {
        let status = NodeStatus {
            state,
            message: "heartbeat failure".to_owned(),
            addr: String::new(),
            since: self.now,
        };
        let id = testing::node_id(number);
        self.apply(Change::SetNodeStatus { id, status });
    }

    /// Replaces the first node's measurements.
    pub(super) fn report(&mut self, edit: impl FnOnce(&mut NodeUsage)) {
        let mut report = NodeReport {
            received_at: self.now,
            ..NodeReport::default()
        };
        report.usage.at = self.now;
        edit(&mut report.usage);
        self.usage.insert(testing::node_id(1), report);
    }

    pub(super) fn problems(&mut self) -> Vec<Problem> {
        self.tracker
            .update(&self.state, &self.usage, self.now)
            .0
            .list
    }

    pub(super) fn keys(&mut self) -> Vec<String> {
        self.problems().iter().map(Problem::key).collect()
    }

    /// Returns the only problem as `KEY: MESSAGE $ COMMAND`.
    #[track_caller]
    pub(super) fn only(&mut self) -> String {
        let problems = self.problems();
        let [problem] = problems.as_slice() else {
            panic!("expected one problem: {problems:?}");
        };
        format!(
            "{}: {} $ {}",
            problem.key(),
            problem.message,
            problem.command
        )
    }

    #[track_caller]
    pub(super) fn assert_healthy(&mut self) {
        assert_eq!(self.problems(), []);
    }
}

fn status(state: TaskState, err: &str) -> TaskStatus {
    TaskStatus {
        state,
        err: err.to_owned(),
        ..TaskStatus::default()
    }
}
