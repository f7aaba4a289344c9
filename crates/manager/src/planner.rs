//! The leader's planning pass over the objects that changed.
//!
//! A pass orchestrates the affected services, allocates addresses, schedules tasks, and records why
//! a task cannot be placed. Between passes the planner keeps indexes, which a new leader rebuilds
//! from the state. Time and randomness are parameters.

mod anonymous;
mod assign;
#[cfg(test)]
mod bound_tests;
mod groups;
mod nodes;
mod operations;
mod predecessors;
mod rebalance;
mod replaced;
mod routers;
mod sick;
mod stability;
#[cfg(test)]
mod tests;
mod volume_queue;
#[cfg(test)]
mod volume_tests;
mod volumes;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use rand::Rng;
use shoal_raft_store::{Change, Command, ObjectChange, Rejection, State};
use shoal_types::{
    Desired, NodeId, ServiceId, TaskId, TaskState, TaskStatus, Timestamp, Version,
    database::allows_many_writers,
    object::{AnyNamed, EndpointAtBirth, Service, Task, TaskSlot, UpdateState, UpdateStatus},
    spec::TaskRoute,
};

use self::{predecessors::Predecessors, rebalance::Rebalancer, volume_queue::VolumeQueue};
use crate::{
    IdMap,
    allocate::Allocator,
    draft::Draft,
    orchestrate::{self, Action, ServicePlan, ServiceView, stop_order},
    root_rotation,
    schedule::{NodeIndex, Placer},
    usage::ClusterUsage,
    volumes::{groups::Decision, hostnames},
};

/// The batch size. Larger commands would stall the log, and smaller ones would need more log entries.
const CHANGES_PER_COMMAND: usize = 1000;

/// A pass with this many changes proposes them before it processes more services.
const CHANGES_PER_PASS: usize = 8 * CHANGES_PER_COMMAND;
/// Raises that limit for each service in a group.
const CHANGES_PER_GROUP: usize = 8;
/// A service gets no new slots while this many of its tasks wait for a node. The tasks in the state
/// are therefore bounded by the nodes' capacity, whatever the number of replicas.
const MAX_WAITING: usize = 1000;

/// The placers of one pass, by service and spec.
type Placers = IdMap<(ServiceId, Version), Placer>;

#[derive(Debug, Default)]
pub struct Planner {
    index: NodeIndex,
    allocator: Allocator,
    predecessors: Predecessors,
    rebalancer: Rebalancer,
    volumes: VolumeQueue,
    /// The decision for the group of each service that belongs to one.
    groups: IdMap<ServiceId, Arc<Decision>>,
    /// Services to process in the next pass.
    services: BTreeSet<ServiceId>,
    /// Stacks whose services must stop or start for a restore.
    stacks: BTreeSet<String>,
    /// Nodes with a change that may affect their tasks.
    nodes: BTreeSet<NodeId>,
    /// Tasks that should run and have no node.
    waiting: BTreeSet<TaskId>,
    /// The waiting tasks that the current retry has not reached yet.
    retrying: BTreeSet<TaskId>,
    /// Another retry is due after the current one.
    retries_again: bool,
    /// Services whose addresses or ports could not be allocated.
    unallocated: BTreeSet<ServiceId>,
    /// A resource was released or a node changed, so waiting tasks and services should be retried.
    retry: bool,
    /// A replaced secret or config may have lost its last user.
    sweep: bool,
    /// A service with routes changed, so routers may need other addresses.
    reroute: bool,
    /// The times at which services must be processed again.
    alarms: BTreeSet<(Timestamp, ServiceId)>,
    alarm_of: IdMap<ServiceId, Timestamp>,
    down: BTreeMap<NodeId, Timestamp>,
    /// The time since which this leader has seen no clock jump. The age of earlier timestamps is
    /// unreliable.
    clock_stable_since: Option<Timestamp>,
    /// The run time of each task that this leader saw end.
    ran: BTreeMap<TaskId, Duration>,
    /// Services that need more changes than fitted in their last pass, in the order of their turns.
    unfinished: VecDeque<ServiceId>,
    /// The services that wait for their dependants to stop, each with the start of its wait.
    postponed: BTreeMap<ServiceId, Timestamp>,
    /// The tasks of the last plan and their services, kept until the plan is committed or rejected.
    tentative: Vec<(TaskId, ServiceId)>,
    /// The services and nodes that the last plan processed.
    processed: (BTreeSet<ServiceId>, BTreeSet<NodeId>),
}

/// The result of a pass: the commands to propose, in order, and the deadline for the next pass.
#[derive(Debug, Default)]
pub struct Plan {
    pub commands: Vec<Command>,
    pub wake_at: Option<Timestamp>,
}

impl Planner {
    /// Builds the indexes for a new leader. The first pass processes every object.
    pub fn new(state: &State) -> Self {
        let mut planner = Self {
            index: crate::balance::tasks::index(state),
            allocator: Allocator::new(state),
            retry: true,
            ..Self::default()
        };
        planner.resync(state);
        planner.waiting = state
            .tasks()
            .filter(|task| is_waiting(task))
            .map(|task| task.id)
            .collect();
        planner
    }

    /// Makes the next pass process every object.
    pub fn resync(&mut self, state: &State) {
        self.services.extend(state.services().map(|s| s.id));
        self.services.extend(state.tasks().map(|t| t.service));
        self.nodes.extend(state.nodes().map(|n| n.id));
        self.retry = true;
        self.sweep = true;
        self.volumes.rescan = true;
    }

    /// Records the nodes' free disk space, which decides where the volumes of a drained node go.
    pub(crate) fn set_disks(&mut self, usage: &ClusterUsage) {
        self.index.set_disks(usage);
    }

    /// Restarts the measurement of waiting times after a clock was set forward.
    pub fn forget_time(&mut self) {
        self.clock_stable_since = None;
    }

    /// Records a committed change. This is idempotent.
    pub fn observe(&mut self, change: &ObjectChange) {
        self.note(change);
        self.sweep |= replaced::may_release(change);
        match change {
            ObjectChange::Task { before, after } => {
                if let Some(task) = after.as_ref().or(before.as_ref())
                    && affects_service(before.as_deref(), after.as_deref())
                {
                    self.services.insert(task.service);
                }
            }
            ObjectChange::Service { before, after } => {
                if let Some(service) = after.as_ref().or(before.as_ref()) {
                    self.services.insert(service.id);
                }
                // The label that lets a waiting database server start replaces no task.
                let [old, new] = [before, after].map(|own| {
                    own.as_ref()
                        .is_some_and(|own| allows_many_writers(&own.spec.labels))
                });
                self.retry |= new && !old;
                self.reroute |= before
                    .iter()
                    .chain(after)
                    .any(|service| !service.spec.extensions.routes.is_empty());
            }
            ObjectChange::Node { before, after } => {
                if let Some(node) = after.as_ref().or(before.as_ref()) {
                    self.nodes.insert(node.id);
                    self.retry = true;
                }
            }
            ObjectChange::Network { .. } | ObjectChange::Cluster { .. } => self.retry = true,
            ObjectChange::Named { before, after } => {
                for object in before.iter().chain(after) {
                    if let AnyNamed::Project(project) = object
                        && project.body.restore.is_some()
                    {
                        self.stacks.insert(project.name.clone());
                    }
                }
            }
        }
    }

    /// Updates the indexes for a committed or drafted change.
    fn note(&mut self, change: &ObjectChange) {
        self.retry |= self.volumes.note(change);
        match change {
            ObjectChange::Task { before, after } => self.note_task(before.as_ref(), after.as_ref()),
            ObjectChange::Node { before, after } => match (before, after) {
                (_, Some(node)) => self.index.set_node(node),
                (Some(node), None) => self.index.remove_node(node.id),
                (None, None) => {}
            },
            ObjectChange::Service { before, after } => match (before, after) {
                (_, Some(service)) => self.allocator.note_service(service),
                (Some(service), None) => {
                    self.index.forget_service(service.id);
                    self.unallocated.remove(&service.id);
                    self.retry = true;
                }
                (None, None) => {}
            },
            ObjectChange::Network { before, after } => match (before, after) {
                (_, Some(network)) => self.index.set_network(network),
                (Some(network), None) => {
                    self.index.remove_network(network.id);
                    self.allocator.forget_network(network.id);
                }
                (None, None) => {}
            },
            ObjectChange::Cluster { after, .. } => {
                self.index.encrypts_all =
                    after.as_ref().is_some_and(|c| c.extensions.encrypt_traffic);
            }
            ObjectChange::Named { .. } => {}
        }
    }

    fn note_task(&mut self, before: Option<&Arc<Task>>, after: Option<&Arc<Task>>) {
        let Some(task) = after else {
            if let Some(task) = before {
                self.index.remove_task(task.id);
                self.waiting.remove(&task.id);
                self.ran.remove(&task.id);
                self.retry = true;
            }
            return;
        };
        self.index.set_task(task);
        self.allocator.note_task(task, task.meta.created_at);
        if is_waiting(task) {
            self.waiting.insert(task.id);
        } else {
            self.waiting.remove(&task.id);
        }
        if task.status.state.is_terminal() {
            let Some(before) = before.filter(|b| !b.status.state.is_terminal()) else {
                return;
            };
            self.retry = true;
            let ran = match before.status.state {
                TaskState::Running => task.meta.updated_at.since(before.meta.updated_at),
                _never => Duration::ZERO,
            };
            self.ran.insert(task.id, ran);
        }
    }

    /// Undoes the last plan's effect on the indexes, and queues its objects again. Call this if the
    /// plan was rejected or may not have been committed.
    pub fn revert(&mut self, state: &State) {
        for (id, service) in std::mem::take(&mut self.tentative) {
            self.services.insert(service);
            self.index.remove_task(id);
            if let Some(task) = state.task(&id) {
                self.note_task(None, Some(task));
            } else {
                self.waiting.remove(&id);
            }
        }
        let (services, nodes) = std::mem::take(&mut self.processed);
        self.services.extend(services);
        for id in &nodes {
            if let Some(node) = state.node(id) {
                self.index.set_node(node);
            }
            // The plan may have contained the changes that handle the node's failure.
            self.down.remove(id);
        }
        self.nodes.extend(nodes);
        self.volumes.rescan = true;
        self.retry = true;
    }

    /// Plans everything that is due at `now`. The changes in `first`, such as a node's new status,
    /// are applied before planning.
    pub fn decide(
        &mut self,
        state: &State,
        first: Vec<Change>,
        now: Timestamp,
        rng: &mut impl Rng,
    ) -> Plan {
        // Command timestamps never go backwards.
        let now = now.max(state.clock());
        self.clock_stable_since.get_or_insert(now);
        let mut draft = Draft::new(state.clone(), now);
        self.tentative.clear();
        self.processed = Default::default();
        self.allocator.start_pass();
        for change in first {
            if let Ok(changed) = draft.push(change) {
                for change in &changed {
                    self.observe(change);
                }
            }
        }
        if draft.state.is_importing() {
            // The objects stay queued until the recovery has stored all of them.
            return Plan {
                commands: into_commands(draft, now),
                wake_at: None,
            };
        }
        self.plan_nodes(&mut draft);
        if let Some(change) = root_rotation::advance(&draft.state, rng) {
            self.push(&mut draft, change);
        }
        if let Some(raise) = draft.state.raise_to_floor() {
            self.push(&mut draft, raise);
        }
        self.plan_volumes(&mut draft, rng);
        if std::mem::take(&mut self.reroute) || self.retry {
            self.plan_routers(&mut draft);
        }
        self.take_due_alarms(now);
        self.services.extend(self.postponed.keys());
        for stack in std::mem::take(&mut self.stacks) {
            self.services.extend(
                draft
                    .state
                    .services_in_stack(&stack)
                    .map(|service| service.id),
            );
        }
        if self.retry {
            self.services.append(&mut self.unallocated);
        }
        let mut new_tasks = Vec::new();
        // A pass may plan all groups, so the number of passes must not grow with theirs.
        let limit = CHANGES_PER_PASS.max(CHANGES_PER_GROUP * self.groups.len());
        // Huge services come last and take turns, so that they delay no other one.
        let mut turns = std::mem::take(&mut self.unfinished);
        for id in &turns {
            self.services.remove(id);
        }
        while draft.len() + new_tasks.len() < limit
            && let Some(id) = self.services.pop_first().or_else(|| turns.pop_front())
        {
            self.processed.0.insert(id);
            self.plan_service(&mut draft, id, &mut new_tasks, rng);
        }
        turns.append(&mut self.unfinished);
        self.unfinished = turns;

        self.assign_tasks(&mut draft, new_tasks, rng);
        if std::mem::take(&mut self.sweep) {
            for removal in replaced::removals(&draft.state) {
                self.push(&mut draft, removal);
            }
        }
        let more = !self.services.is_empty()
            || !self.unfinished.is_empty()
            || !self.retrying.is_empty()
            || self.retries_again;
        if !more && draft.len() == 0 {
            self.rebalance(&mut draft, rng);
        }
        let wake_at = if more {
            Some(now)
        } else {
            let orphans = self.down.values().map(|since| self.orphans_at(*since));
            let alarms = self.alarms.first().map(|(at, _)| *at);
            orphans
                .chain(alarms)
                .chain(self.volumes.wake_at)
                .chain(self.rebalancer.wake_at)
                .min()
        };
        Plan {
            commands: into_commands(draft, now),
            wake_at,
        }
    }

    /// Adds `change` to the draft, and returns whether the state accepted it.
    fn push(&mut self, draft: &mut Draft, change: Change) -> bool {
        let pushed = self.try_push(draft, change);
        if let Err(rejection) = &pushed {
            tracing::debug!(error = %rejection, "dropped a planned change that the state rejects");
        }
        pushed.is_ok()
    }

    fn try_push(&mut self, draft: &mut Draft, change: Change) -> Result<(), Rejection> {
        for change in &draft.push(change)? {
            self.note(change);
            if let ObjectChange::Task { before, after } = change
                && let Some(task) = after.as_ref().or(before.as_ref())
            {
                self.tentative.push((task.id, task.service));
            }
        }
        Ok(())
    }

    fn take_due_alarms(&mut self, now: Timestamp) {
        while let Some((at, service)) = self.alarms.first().copied()
            && at <= now
        {
            self.alarms.pop_first();
            self.alarm_of.remove(&service);
            self.services.insert(service);
        }
    }

    fn set_alarm(&mut self, service: ServiceId, at: Option<Timestamp>) {
        if let Some(old) = self.alarm_of.remove(&service) {
            self.alarms.remove(&(old, service));
        }
        if let Some(at) = at {
            self.alarms.insert((at, service));
            self.alarm_of.insert(service, at);
        }
    }

    #[expect(clippy::vec_box, reason = "commands hold boxed tasks")]
    fn plan_service(
        &mut self,
        draft: &mut Draft,
        id: ServiceId,
        new_tasks: &mut Vec<Box<Task>>,
        rng: &mut impl Rng,
    ) {
        let since = self.postponed.remove(&id).unwrap_or(draft.now);
        let Some(service) = draft.state.service(&id).cloned() else {
            self.set_alarm(id, None);
            let plan = orchestrate::decide_removed(draft.state.tasks_of(id), CHANGES_PER_PASS);
            return self.apply_plan(draft, (id, None), plan, new_tasks, rng);
        };
        let tasks: Vec<Arc<Task>> = draft.state.tasks_of(id).cloned().collect();
        let service = self.allocate_endpoint(draft, service);
        for change in hostnames::record(&draft.state, &service) {
            self.push(draft, change);
        }
        self.rebalancer.examine(&service);
        self.index.set_stateless(
            id,
            orchestrate::relief::is_stateless(&draft.state, &service),
        );
        let view = ServiceView {
            state: &draft.state,
            service: &service,
            max_new_tasks: max_new_tasks(&tasks),
            tasks,
            now: draft.now,
            clock_stable_since: self.clock_stable_since.unwrap_or(draft.now),
            ran: &self.ran,
        };
        let plan = orchestrate::decide(&view);
        let end = stop_order::delay_of_plan(&view, &plan).map(|delay| since.after(delay));
        if end.is_some_and(|end| draft.now < end) {
            self.postponed.insert(id, since);
            return self.set_alarm(id, end);
        }

        self.set_alarm(id, plan.wake_at);
        let earlier = new_tasks.len();
        self.apply_plan(draft, (id, Some(&service)), plan, new_tasks, rng);
        predecessors::mark_restarts(&draft.state, &service, &mut new_tasks[earlier..]);
    }

    /// Applies as much of a service's plan as fits in one pass. Later passes find the rest again.
    #[expect(clippy::vec_box, reason = "commands hold boxed tasks")]
    fn apply_plan(
        &mut self,
        draft: &mut Draft,
        (id, service): (ServiceId, Option<&Service>),
        mut plan: ServicePlan,
        new_tasks: &mut Vec<Box<Task>>,
        rng: &mut impl Rng,
    ) {
        plan.truncate(CHANGES_PER_PASS);
        if plan.unfinished {
            self.unfinished.push_back(id);
        }
        for action in plan.actions {
            self.apply_action(draft, service, action, new_tasks, rng);
        }
    }

    /// Allocates the service's missing addresses and ports.
    fn allocate_endpoint(&mut self, draft: &mut Draft, service: Arc<Service>) -> Arc<Service> {
        let (endpoint, err) = match self.allocator.endpoint(&draft.state, &service) {
            Ok(endpoint) => (Some(endpoint), String::new()),
            Err(error) => (service.endpoint.clone(), error.to_string()),
        };
        if service.endpoint != endpoint || service.err != err {
            let change = |endpoint, err| Change::SetServiceEndpoint {
                id: service.id,
                spec_version: service.spec_version,
                endpoint,
                err,
            };
            if let Err(rejection) = draft.push(change(endpoint, err)) {
                let err = rejection.to_string();
                if service.err != err {
                    self.push(draft, change(service.endpoint.clone(), err));
                }
            }
        }
        let service = draft.state.service(&service.id).cloned().unwrap_or(service);
        if service.err.is_empty() {
            // Tasks may have been waiting for this endpoint.
            self.retry |= service.endpoint.is_some() && self.unallocated.remove(&service.id);
        } else {
            self.unallocated.insert(service.id);
        }
        service
    }

    #[expect(clippy::vec_box, reason = "commands hold boxed tasks")]
    fn apply_action(
        &mut self,
        draft: &mut Draft,
        service: Option<&Service>,
        action: Action,
        new_tasks: &mut Vec<Box<Task>>,
        rng: &mut impl Rng,
    ) {
        let change = match (action, service) {
            (
                Action::Create {
                    slot,
                    desired,
                    not_before,
                },
                Some(service),
            ) => {
                let mut task = new_task(draft, service, slot, rng);
                (task.desired, task.not_before) = (desired, not_before);
                new_tasks.push(task);
                return;
            }
            (Action::Run(step), Some(service)) => Change::StepRuns {
                id: service.id,
                step,
            },
            (Action::SetUpdate(update), Some(service)) => Change::SetServiceUpdate {
                id: service.id,
                spec_version: service.spec_version,
                update: Some(update),
            },
            (Action::Rollback(update), Some(service)) => {
                self.roll_back(draft, service, update);
                return;
            }
            (Action::SetDesired { task, desired }, _) => {
                Change::SetTaskDesired { id: task, desired }
            }
            (Action::Settle { task }, _) => {
                let status = TaskStatus {
                    state: TaskState::Shutdown,
                    at: draft.now,
                    message: "shutdown before it was assigned".into(),
                    ..TaskStatus::default()
                };
                Change::SetTaskStatus {
                    id: task,
                    reporter: None,
                    status,
                }
            }
            (Action::Forget { task }, _) => {
                rebalance::log_failure(&draft.state, task);
                Change::RemoveTask { id: task }
            }
            // A removed service gets no new tasks or updates.
            (
                Action::Create { .. } | Action::Run(_) | Action::SetUpdate(_) | Action::Rollback(_),
                None,
            ) => return,
        };
        self.push(draft, change);
    }

    /// Rolls back to the previous spec, or pauses the update if that is no longer possible.
    fn roll_back(&mut self, draft: &mut Draft, service: &Service, update: UpdateStatus) {
        // Earlier changes in this pass may have raised the service's version.
        let current = draft.state.service(&service.id);
        let rollback = Change::RollbackService {
            id: service.id,
            version: current.map_or(service.meta.version, |service| service.meta.version),
            update,
        };
        let Err(rejection) = self.try_push(draft, rollback) else {
            return;
        };
        let paused = UpdateStatus {
            state: UpdateState::Paused,
            started_at: service.update.as_ref().map_or(draft.now, |u| u.started_at),
            completed_at: None,
            message: format!("update paused: failed to roll back: {rejection}"),
        };
        let change = Change::SetServiceUpdate {
            id: service.id,
            spec_version: service.spec_version,
            update: Some(paused),
        };
        self.push(draft, change);
    }
}

/// Returns a task of `service` that should run at once.
fn new_task(draft: &Draft, service: &Service, slot: TaskSlot, rng: &mut impl Rng) -> Box<Task> {
    let mut task = Box::new(Task {
        service_name: service.spec.name.clone(),
        slot,
        service_labels: shoal_types::spec::pages::without(&service.spec.labels).into(),
        spec_version: service.spec_version,
        status: TaskStatus {
            at: draft.now,
            message: "created".into(),
            ..TaskStatus::default()
        },
        endpoint: EndpointAtBirth {
            mode: service.spec.endpoint.mode,
            ports: service.ports().to_vec(),
        },
        ..Task::new(
            draft.new_task_id(rng),
            service.id,
            service.spec.task.clone(),
        )
    });

    let run = service.extensions.runs.active();
    task.extensions.run = run.map_or(0, |run| run.number);
    task.extensions.routes = TaskRoute::of(service.routes());
    let confined = &service.spec.extensions.confined;
    task.extensions.confined.clone_from(confined);
    task.extensions.compose = service.spec.extensions.compose;
    task.extensions.keeps_anonymous = crate::volumes::anonymous::are_kept(&draft.state, service);
    let hostname = hostnames::of_next_task(&draft.state, service, &task.slot);
    task.extensions.hostname = hostname.unwrap_or_default();
    task
}

/// Splits the draft into commands.
fn into_commands(draft: Draft, now: Timestamp) -> Vec<Command> {
    let mut rest = draft.into_changes().into_iter();
    let next = || {
        let changes: Vec<Change> = rest.by_ref().take(CHANGES_PER_COMMAND).collect();
        (!changes.is_empty()).then_some(Command { at: now, changes })
    };
    std::iter::from_fn(next).collect()
}

/// Returns how many slots a service with `tasks` may fill in one pass. The number grows with the
/// tasks that have found a node, so that a large service needs few passes.
fn max_new_tasks(tasks: &[Arc<Task>]) -> usize {
    let (mut placed, mut waiting) = (0, 0);
    for task in tasks {
        placed += usize::from(task.node.is_some() && task.desired.wants_run());
        waiting += usize::from(is_waiting(task));
    }
    if waiting >= MAX_WAITING {
        return 0;
    }
    placed.clamp(MAX_WAITING, CHANGES_PER_PASS) - waiting
}

/// Returns whether the task is waiting for a node.
fn is_waiting(task: &Task) -> bool {
    task.node.is_none() && task.desired.wants_run() && task.status.state <= TaskState::Pending
}

/// Returns whether a task's change requires its service to be processed. The states of a starting
/// task before `Running` do not, except that a predecessor stops when its successor is ready.
fn affects_service(before: Option<&Task>, after: Option<&Task>) -> bool {
    let (Some(before), Some(after)) = (before, after) else {
        return true;
    };
    let threshold = match after.desired {
        Desired::Ready => TaskState::Ready,
        _other => TaskState::Running,
    };
    before.desired != after.desired
        || before.node != after.node
        || before.status.unready() != after.status.unready()
        || (before.status.state != after.status.state && after.status.state >= threshold)
}
