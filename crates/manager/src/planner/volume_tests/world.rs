//! A leader with three obedient nodes that store volumes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use rand::{SeedableRng, rngs::StdRng};
use shoal_raft_store::{Change, Command, State};
use shoal_types::{
    Desired, NodeId, TaskState, TaskStatus, Timestamp, Version,
    format::FeatureLevel,
    object::{FirstUse, NodeDescription, NodeState, Task, VolumeCopy, VolumeState},
    spec::{Availability, Mount, MountKind, ServiceMode, ServiceSpec, VolumePolicy},
};

use crate::{
    planner::Planner,
    testing::{self, node_id},
    volumes::{self, Transfer},
};

pub(super) struct World {
    pub(super) state: State,
    pub(super) now: Timestamp,
    planner: Planner,
    rng: StdRng,
    services: u32,
}

/// Returns a replicated service that mounts the volumes `names`.
pub(super) fn spec(name: &str, replicas: u64, policy: VolumePolicy, names: &[&str]) -> ServiceSpec {
    let mut spec = testing::service_spec(name, ServiceMode::Replicated { replicas });
    spec.extensions.volume_policy = Some(policy);
    spec.task.restart.delay = Duration::ZERO;
    for name in names {
        spec.task.container.mounts.push(Mount {
            kind: MountKind::Volume {
                name: (*name).to_owned(),
                no_copy: false,
                labels: BTreeMap::new(),
                driver_options: BTreeMap::new(),
                subpath: String::new(),
            },
            target: format!("/{name}").into(),
            read_only: false,
        });
    }
    spec
}

/// Returns a single replica that has chosen no policy.
pub(super) fn unset(name: &str, names: &[&str]) -> ServiceSpec {
    let mut spec = spec(name, 1, VolumePolicy::Follow, names);
    spec.extensions.volume_policy = None;
    spec
}

pub(super) fn number(node: NodeId) -> u32 {
    (1..=3).find(|n| node_id(*n) == node).unwrap()
}

impl World {
    /// The nodes run the previous release.
    pub(super) fn new() -> Self {
        let mut world = Self {
            state: State::default(),
            now: Timestamp::from_unix(1000, 0),
            planner: Planner::default(),
            rng: StdRng::seed_from_u64(1),
            services: 0,
        };
        let mut changes = testing::cluster_changes();
        changes.extend((1..=3).map(|n| Change::CreateNode(Box::new(testing::node(n)))));
        world.commit(changes);
        world.change_leader();
        world
    }

    /// Returns a cluster whose nodes run this release.
    pub(super) fn current() -> Self {
        let mut world = Self::new();
        for node in 1..=3 {
            world.describe(node, |d| d.extensions.feature_level = FeatureLevel::CURRENT);
        }
        world
    }

    /// Returns a cluster whose tasks claim no volumes until the default policy is reset.
    pub(super) fn without_claims() -> Self {
        let mut world = Self::new();
        world.set_default_policy(Some(VolumePolicy::Any));
        world
    }

    pub(super) fn set_default_policy(&mut self, policy: Option<VolumePolicy>) {
        let mut cluster = Box::new((**self.state.cluster().unwrap()).clone());
        cluster.extensions.volume_policy = policy;
        let version = cluster.meta.version;
        self.commit(vec![Change::UpdateCluster { version, cluster }]);
        self.settle();
    }

    pub(super) fn describe(&mut self, node: u32, edit: impl FnOnce(&mut NodeDescription)) {
        let id = node_id(node);
        let mut description = Box::new(self.state.node(&id).unwrap().description.clone());
        edit(&mut description);
        self.commit(vec![Change::SetNodeDescription { id, description }]);
    }

    /// Changes what a node reports about a volume, and creates the copy if there is none.
    pub(super) fn edit_copy(&mut self, node: u32, name: &str, edit: impl FnOnce(&mut VolumeCopy)) {
        self.describe(node, |d| {
            edit(d.extensions.volumes.entry(name.to_owned()).or_default());
        });
    }

    pub(super) fn change_leader(&mut self) {
        self.planner = Planner::new(&self.state);
    }

    pub(super) fn commit(&mut self, changes: Vec<Change>) {
        self.now = self.now.after(Duration::from_millis(1));
        let (version, at) = (Version(self.state.version().0 + 1), self.now);
        let (_, changed) = self.state.apply(version, &Command { at, changes }).unwrap();
        for change in &changed {
            self.planner.observe(change);
        }
    }

    pub(super) fn plan(&mut self) {
        let plan = self
            .planner
            .decide(&self.state, Vec::new(), self.now, &mut self.rng);
        for command in plan.commands {
            self.commit(command.changes);
        }
    }

    /// Runs the leader and the agents until neither has work. Transfers do not progress.
    pub(super) fn settle(&mut self) {
        for _ in 0..100 {
            let version = self.state.version();
            self.plan();
            let tasks: Vec<Arc<Task>> = self.state.tasks().cloned().collect();
            for task in tasks {
                self.step(&task);
            }
            if self.state.version() == version {
                return;
            }
        }
        panic!("the cluster does not converge");
    }

    /// Advances one task as its agent would.
    fn step(&mut self, task: &Task) {
        let Some(node) = task.node.and_then(|id| self.state.node(&id)).cloned() else {
            return;
        };
        let mut state = match task.desired {
            Desired::Ready => TaskState::Ready,
            Desired::Running | Desired::Complete => TaskState::Running,
            Desired::Shutdown | Desired::Remove => TaskState::Shutdown,
        };
        if node.status.state == NodeState::Down || task.status.state >= state {
            return;
        }
        if task.desired.wants_run() {
            for claim in &task.extensions.volumes {
                let stored = self.stored(number(node.id), &claim.name);
                let adopts = claim.first_use == FirstUse::Adopt && stored.is_some();
                if adopts || claim.first_use == FirstUse::Create {
                    self.store(number(node.id), &claim.name, Some(claim.epoch));
                } else if stored != Some(claim.epoch) {
                    state = TaskState::Rejected;
                }
            }
        }
        self.report(task, state);
    }

    pub(super) fn report(&mut self, task: &Task, state: TaskState) {
        self.commit(vec![Change::SetTaskStatus {
            id: task.id,
            reporter: task.node,
            status: TaskStatus {
                state,
                ..TaskStatus::default()
            },
        }]);
    }

    pub(super) fn stored(&self, node: u32, name: &str) -> Option<u64> {
        let description = &self.state.node(&node_id(node)).unwrap().description;
        Some(description.extensions.volumes.get(name)?.epoch)
    }

    /// Creates, changes or removes a node's copy of a volume.
    pub(super) fn store(&mut self, node: u32, name: &str, epoch: Option<u64>) {
        let id = node_id(node);
        let mut description = Box::new(self.state.node(&id).unwrap().description.clone());
        let volumes = &mut description.extensions.volumes;
        volumes.remove(name);
        if let Some(epoch) = epoch {
            let has_options = false;
            volumes.insert(
                name.to_owned(),
                VolumeCopy {
                    epoch,
                    has_options,
                    ..VolumeCopy::default()
                },
            );
        }
        self.commit(vec![Change::SetNodeDescription { id, description }]);
    }

    pub(super) fn transfers(&self) -> Vec<Transfer> {
        volumes::transfers(&self.state)
    }

    /// Completes the running transfers, and returns whether there were any.
    pub(super) fn transfer(&mut self) -> bool {
        let transfers = self.transfers();
        for transfer in &transfers {
            let moving = transfer.moving;
            for volume in transfer.volumes.iter().filter(|_| transfer.is_final()) {
                let is_in_use = self.state.tasks_on(moving.from).any(|task| {
                    let mut claims = task.extensions.volumes.iter();
                    !task.status.state.is_terminal() && claims.any(|c| c.name == volume.name)
                });
                assert!(!is_in_use, "{} is in use in the final pass", volume.name);
                self.store(number(moving.to), &volume.name, Some(moving.epoch));
            }
            self.commit(vec![transfer.succeeded()]);
        }
        self.settle();
        !transfers.is_empty()
    }

    pub(super) fn finish_moves(&mut self) {
        assert!((0..50).any(|_| !self.transfer()), "the moves do not end");
    }

    /// Fails the running transfers.
    pub(super) fn fail_transfers(&mut self) {
        for transfer in self.transfers() {
            self.commit(vec![transfer.failed("disk full".to_owned())]);
        }
        self.settle();
    }

    pub(super) fn pass_time(&mut self, seconds: u64) {
        self.now = self.now.after(Duration::from_secs(seconds));
        self.planner.resync(&self.state);
    }

    pub(super) fn wait(&mut self, seconds: u64) {
        self.pass_time(seconds);
        self.settle();
    }

    fn add_service(&mut self, spec: ServiceSpec) {
        self.services += 1;
        let (id, spec) = (testing::service_id(self.services), Box::new(spec));
        self.commit(vec![Change::CreateService { id, spec }]);
    }

    pub(super) fn create(&mut self, spec: ServiceSpec) {
        self.add_service(spec);
        self.settle();
    }

    /// Creates a service whose first task fails before its node reports anything else.
    pub(super) fn create_unreported(&mut self, spec: ServiceSpec) {
        self.add_service(spec);
        self.plan();
        let task = Arc::clone(self.state.tasks().next().unwrap());
        self.report(&task, TaskState::Failed);
    }

    pub(super) fn update(&mut self, name: &str, edit: impl FnOnce(&mut ServiceSpec)) {
        let service = self.state.service_named(name).unwrap();
        let (id, version) = (service.id, service.meta.version);
        let mut spec = Box::new(service.spec.clone());
        edit(&mut spec);
        self.commit(vec![Change::UpdateServiceSpec { id, version, spec }]);
        self.settle();
    }

    pub(super) fn set_availability(&mut self, node: u32, availability: Availability) {
        let node = self.state.node(&node_id(node)).unwrap();
        let (id, version, mut spec) = (node.id, node.meta.version, node.spec.clone());
        spec.availability = availability;
        self.commit(vec![Change::UpdateNodeSpec { id, version, spec }]);
        self.settle();
    }

    pub(super) fn set_state(&mut self, node: u32, state: NodeState) {
        let id = node_id(node);
        let mut status = self.state.node(&id).unwrap().status.clone();
        (status.state, status.since) = (state, self.now);
        self.commit(vec![Change::SetNodeStatus { id, status }]);
        self.settle();
    }

    fn wanted(&self, service: &str) -> Vec<&Arc<Task>> {
        let tasks = self
            .state
            .tasks_of(self.state.service_named(service).unwrap().id);
        let mut tasks: Vec<_> = tasks.filter(|task| task.desired.wants_run()).collect();
        tasks.retain(|task| {
            !task
                .node
                .is_some_and(|node| crate::projects::stacks::is_down(&self.state, node))
        });
        tasks.sort_by_key(|task| task.slot.clone());
        tasks
    }

    /// Returns the nodes of the service's running tasks, by slot.
    pub(super) fn running(&self, service: &str) -> Vec<u32> {
        let tasks = self.wanted(service).into_iter();
        let running = tasks.filter(|task| task.status.state == TaskState::Running);
        running.map(|task| number(task.node.unwrap())).collect()
    }

    /// Returns why the service's only task is waiting.
    pub(super) fn reason(&self, service: &str) -> String {
        let tasks = self.wanted(service);
        assert_eq!((tasks.len(), tasks[0].node), (1, None));
        tasks[0].status.err.clone()
    }

    pub(super) fn volume(&self, name: &str) -> &VolumeState {
        &self.state.volume(name).unwrap().body
    }

    pub(super) fn home(&self, name: &str) -> u32 {
        number(self.volume(name).home.unwrap())
    }
}
