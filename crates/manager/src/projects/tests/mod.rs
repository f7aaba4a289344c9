//! The life cycle of a project: its table, its leases and its problems.

mod databases;
mod forges;
mod holds;
mod leases;
mod migrate;
mod settlement;
mod table;

use std::time::Duration;

use shoal_raft_store::{Change, Command, State};
use shoal_types::{
    Id, ServiceId, TaskState, Timestamp, Version,
    format::FeatureLevel,
    object::{
        Deployer, HistoryEntry, LeaseId,
        project::{Action, Hold, RenamePhase, Renaming},
    },
    spec::{STACK_LABEL, ServiceMode, ServiceSpec},
};

use super::{
    activity,
    deployments::{Outcome, Report},
    lease::{self, Acquisition, LeaseRequest},
};
use crate::{ClusterUsage, ControlError, problems::Tracker, testing};

struct World {
    state: State,
    now: Timestamp,
    ids: u8,
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            state: State::default(),
            now: Timestamp::from_unix(1_800_000_000, 0),
            ids: 0,
        };
        let mut node = Box::new(testing::node(1));
        node.description.extensions.feature_level = FeatureLevel::CURRENT;
        world.apply(testing::cluster_changes());
        world.apply([Change::CreateNode(node)]);
        world
    }

    fn apply(&mut self, changes: impl IntoIterator<Item = Change>) {
        let command = Command {
            at: self.now,
            changes: changes.into_iter().collect(),
        };
        self.state
            .apply(Version(self.state.version().0 + 1), &command)
            .unwrap();
    }

    fn id<K>(&mut self) -> Id<K> {
        self.ids += 1;
        Id::from_random([self.ids; 17])
    }

    fn wait(&mut self, seconds: u64) {
        self.now = self.now.after(Duration::from_secs(seconds));
    }

    /// Creates the service `STACK_NAME`, with running tasks.
    fn service(
        &mut self,
        name: &str,
        replicas: u64,
        edit: impl FnOnce(&mut ServiceSpec),
    ) -> ServiceId {
        let mut spec = Box::new(testing::service_spec(
            name,
            ServiceMode::Replicated { replicas },
        ));
        let (stack, _) = name.split_once('_').unwrap();
        spec.labels.insert(STACK_LABEL.into(), stack.into());
        edit(&mut spec);

        self.wait(1);
        let id = ServiceId::from_random(rand::random());
        self.apply([Change::CreateService { id, spec }]);
        for slot in 1..=replicas {
            let mut task = Box::new(testing::task(1, rand::random()));
            (task.service, task.node) = (id, Some(testing::node_id(1)));
            task.slot = shoal_types::object::TaskSlot::Slot(shoal_types::Slot(slot));
            let service = self.state.service(&id).unwrap();
            (task.spec, task.spec_version) = (service.spec.task.clone(), service.spec_version);
            task.status.state = TaskState::Running;
            self.apply([Change::CreateTask(task)]);
        }
        id
    }

    fn hold(&mut self, id: ServiceId, hold: &Hold) {
        self.apply(testing::hold(&self.state, id, hold));
    }

    fn start(&mut self, id: ServiceId) {
        self.apply([Change::SetServiceHeld { id, held: None }]);
    }

    fn held(&mut self, name: &str, hold: &Hold) -> ServiceId {
        let id = self.service(name, 0, |_| {});
        self.hold(id, hold);
        id
    }

    /// Creates `shop_db` and `store_db`, which both wait for the copy.
    fn rename(&mut self) -> [ServiceId; 2] {
        let old = self.service("shop_db", 0, |_| {});
        let new = self.held("store_db", &renaming(RenamePhase::Copying));
        self.hold(old, &renaming(RenamePhase::Copying));
        [old, new]
    }

    fn acquire(&mut self, request: Acquisition) -> Result<LeaseId, ControlError> {
        let id = self.id();
        self.apply(lease::decide(
            &self.state,
            id,
            &LeaseRequest::Acquire(request),
            self.now,
        )?);
        Ok(id)
    }

    /// Takes the lease of `shop`, and writes under it.
    fn begin(&mut self, action: Action) -> LeaseId {
        let id = self.acquire(request("shop", action)).unwrap();
        self.apply([Change::UseLease { id, creates: None }]);
        id
    }

    fn release(&mut self, id: LeaseId, outcome: Outcome) {
        let request = LeaseRequest::Release(outcome, Report::default());
        self.apply(lease::decide(&self.state, id, &request, self.now).unwrap());
    }

    fn activity(&self, stack: &str) -> &'static str {
        activity::of(&self.state, stack, self.now).as_str()
    }

    /// Returns the commands of the critical problems, once they have had `seconds` to appear.
    fn remedies(&self, seconds: u64) -> Vec<String> {
        let (mut tracker, usage) = (Tracker::new(&self.state), ClusterUsage::default());
        tracker.update(&self.state, &usage, self.now);
        let (problems, _) = tracker.update(
            &self.state,
            &usage,
            self.now.after(Duration::from_secs(seconds)),
        );

        let critical = problems
            .list
            .into_iter()
            .filter(|own| own.kind.is_critical());
        critical.map(|problem| problem.command).collect()
    }
}

/// The user has the action's name.
fn request(stack: &str, action: Action) -> Acquisition {
    Acquisition {
        stack: stack.to_owned(),
        action,
        holder: Deployer {
            user: action.as_str().to_owned(),
            token: String::new(),
        },
        is_admin: true,
        entry: Some(Box::<HistoryEntry>::default()),
        ..Acquisition::default()
    }
}

fn renaming(phase: RenamePhase) -> Hold {
    let (from, to) = ("shop".to_owned(), "store".to_owned());
    Hold::Renaming(Renaming { from, to, phase })
}
