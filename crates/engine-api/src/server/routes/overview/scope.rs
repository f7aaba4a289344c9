//! The objects that a request selects, with the totals of each service.

use std::collections::BTreeMap;

use shoal_manager::{ClusterUsage, Problem, ProblemKind, State};
use shoal_types::{
    NodeId, TaskState, TaskStatus,
    object::{Node, NodeState, Service, Task, UpdateState},
    spec::stack_of,
};

use crate::{
    server::{
        access::auth::Caller,
        error::{ApiError, ApiResult},
        find,
        routes::services,
    },
    wire::{self, Amount, Condition},
};

/// The parameters that narrow a request.
#[derive(Debug)]
pub(super) struct Selection<'a> {
    pub(super) stack: Option<&'a str>,
    pub(super) caller: &'a Caller,
    pub(super) has_details: bool,
    pub(super) service: Option<&'a str>,
    pub(super) node: Option<&'a str>,
}

impl Selection<'_> {
    fn includes(&self, service: &Service) -> bool {
        self.includes_stack(stack_of(&service.spec.labels))
    }

    pub(super) fn includes_stack(&self, stack: Option<&str>) -> bool {
        (self.stack.is_none() || self.stack == stack) && self.may_see(stack)
    }

    fn may_see(&self, stack: Option<&str>) -> bool {
        self.caller.stack().is_none() || self.caller.sees_stack(stack)
    }

    fn has_all_stacks(&self) -> bool {
        self.stack.is_none() && self.caller.stack().is_none()
    }

    /// A service of another stack is reported like one that does not exist.
    fn find_service<'a>(&self, state: &'a State) -> ApiResult<Option<&'a Service>> {
        let Some(reference) = self.service else {
            return Ok(None);
        };
        let by_id = reference.parse().ok().and_then(|id| state.service(&id));
        match by_id.or_else(|| state.service_named(reference)) {
            Some(service) if self.includes(service) => Ok(Some(&**service)),
            _ => Err(ApiError::not_found("service", reference)),
        }
    }

    fn find_node<'a>(&self, state: &'a State) -> ApiResult<Option<&'a Node>> {
        let found = self.node.map(|reference| find::node(state, reference));
        Ok(found.transpose()?.map(|node| &**node))
    }

    /// Returns a predicate for the selected problems. A lost quorum concerns every object.
    pub(super) fn problem_filter<'a>(
        &'a self,
        state: &'a State,
    ) -> ApiResult<impl Fn(&Problem) -> bool + 'a> {
        let (service, node) = (self.find_service(state)?, self.find_node(state)?);
        Ok(move |problem: &Problem| {
            problem.kind == ProblemKind::QuorumLost
                || (self.includes_stack(Some(&problem.stack))
                    && service.is_none_or(|service| problem.service == service.spec.name)
                    && node.is_none_or(|node| concerns_node(problem, node)))
        })
    }
}

pub(super) fn concerns_node(problem: &Problem, node: &Node) -> bool {
    problem.kind.object_type() == "node"
        && (problem.object == node.description.hostname || problem.object == node.id.as_str())
}

/// Returns the condition that `problem` causes.
pub(super) fn condition_with(problem: &Problem) -> Condition {
    if problem.kind.is_critical() {
        Condition::Failing
    } else {
        Condition::Warning
    }
}

/// Converts a measurement.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "measurements are not negative, and the casts saturate"
)]
pub(super) fn amount(cpus: f32, memory_bytes: f32) -> Amount {
    Amount {
        nano_cpus: (f64::from(cpus) * 1e9) as u64,
        memory_bytes: memory_bytes as u64,
    }
}

/// Adds `more` to a sum that is absent until something has been measured.
pub(super) fn add(sum: &mut Option<Amount>, more: Option<Amount>) {
    if let Some(more) = more {
        let sum = sum.get_or_insert_default();
        sum.nano_cpus = sum.nano_cpus.saturating_add(more.nano_cpus);
        sum.memory_bytes = sum.memory_bytes.saturating_add(more.memory_bytes);
    }
}

/// Returns the usage of a running task.
pub(super) fn used_by(usage: &ClusterUsage, task: &Task) -> Option<Amount> {
    if task.status.state != TaskState::Running {
        return None;
    }
    let sample = usage.task(task)?.newest;
    Some(amount(sample.cpus, sample.memory))
}

/// Explains why a service without running tasks is down. Returns `None` if it is only starting,
/// being replaced, or has completed. Unlike a problem, this has no delay.
fn outage(state: &State, service: &Service) -> Option<String> {
    let tasks = || state.tasks_of(service.id);
    let former = tasks().filter(|task| task.status.state >= TaskState::Running);
    let last = former.max_by_key(|task| task.meta.created_at)?;

    let is_up = |task: &Task| {
        let node = task.node.and_then(|id| state.node(&id));
        node.is_some_and(|node| node.status.state != NodeState::Down)
    };
    // A task that waits for its successor still serves requests.
    if tasks().any(|task| task.status.state == TaskState::Running && is_up(task)) {
        return None;
    }
    if last.status.state == TaskState::Running {
        return Some("its node is down".to_owned());
    }

    let unplaced = tasks().filter(|task| task.desired.wants_run() && task.node.is_none());
    let causes = unplaced.chain(last.status.has_failed().then_some(last));
    let mut errors = causes.map(|task| task.status.err.trim_start_matches(TaskStatus::EXITED));
    let cause = errors.find(|error| !error.is_empty())?;

    let is_starting =
        |task: &Task| task.desired.wants_run() && task.status.state == TaskState::Starting;
    Some(if tasks().any(|task| is_starting(task)) {
        format!("its new task has started, but is not ready. The previous one failed: {cause}")
    } else {
        cause.to_owned()
    })
}

/// A service and the totals of its tasks.
pub(super) struct Summary<'a> {
    pub(super) service: &'a Service,
    pub(super) status: wire::ServiceStatus,
    pub(super) condition: Condition,
    pub(super) outage: Option<String>,
    pub(super) problems: u64,
    pub(super) used: Option<Amount>,
}

impl<'a> Summary<'a> {
    fn new(
        state: &'a State,
        usage: &ClusterUsage,
        service: &'a Service,
        problems: &[Condition],
    ) -> Self {
        let tasks: Vec<_> = state.tasks_of(service.id).collect();
        let mut status = services::status_of(state, service, tasks.iter().copied());
        let unconfirmed = tasks.iter().filter(|task| {
            task.desired.wants_run()
                && usage.is_unconfirmed(task)
                && task
                    .node
                    .is_some_and(|node| !shoal_manager::projects::stacks::is_down(state, node))
        });
        status.running_tasks = status
            .running_tasks
            .saturating_sub(unconfirmed.count() as u64);

        let (mut used, mut is_starting) = (None, false);
        for task in tasks {
            add(&mut used, used_by(usage, task));
            is_starting |= task.desired.wants_run() && task.status.state < TaskState::Running;
        }
        let update = service.update.as_ref().map(|update| update.state);
        let is_updating = matches!(
            update,
            Some(UpdateState::Updating | UpdateState::RollbackStarted)
        );
        let is_absent =
            status.running_tasks == 0 && status.desired_tasks > 0 && !service.spec.mode.is_job();
        let outage = is_absent.then(|| outage(state, service)).flatten();
        let condition = match problems.iter().min() {
            _ if outage.is_some() => Condition::Failing,
            Some(worst) => *worst,
            None if is_updating || is_starting => Condition::Changing,
            None if status.running_tasks > 0 => Condition::Healthy,
            None => Condition::Idle,
        };
        Self {
            service,
            status,
            condition,
            outage,
            problems: problems.len() as u64,
            used,
        }
    }

    /// Returns the running and the desired number of tasks, which are both 0 for a job.
    pub(super) fn replicas(&self) -> (u64, u64) {
        if self.service.spec.mode.is_job() {
            return (0, 0);
        }
        (self.status.running_tasks, self.status.desired_tasks)
    }
}

/// Everything that the tables of one response may show.
pub(super) struct Scope<'a> {
    pub(super) state: &'a State,
    pub(super) usage: &'a ClusterUsage,
    pub(super) selection: &'a Selection<'a>,
    pub(super) leader: Option<NodeId>,
    pub(super) problems: Vec<&'a Problem>,
    /// The number of problems that the caller may see, whatever is selected.
    pub(super) all_problems: u64,
    pub(super) services: Vec<Summary<'a>>,
    /// Empty if a stack is selected.
    pub(super) nodes: Vec<&'a Node>,
    /// The selected node.
    pub(super) node: Option<&'a Node>,
    /// Whether a stack or a service is selected.
    pub(super) is_narrowed: bool,
}

impl<'a> Scope<'a> {
    pub(super) fn new(
        state: &'a State,
        usage: &'a ClusterUsage,
        problems: &'a [Problem],
        selection: &'a Selection<'a>,
        leader: Option<NodeId>,
    ) -> ApiResult<Self> {
        let (selected, node) = (selection.find_service(state)?, selection.find_node(state)?);
        let includes = selection.problem_filter(state)?;
        let mut by_service: BTreeMap<&str, Vec<Condition>> = BTreeMap::new();
        for problem in problems {
            let conditions = by_service.entry(&problem.service).or_default();
            conditions.push(condition_with(problem));
        }
        let services = state.services().filter(|service| {
            selection.includes(service)
                && !service.spec.is_one_off()
                && selected.is_none_or(|selected| selected.id == service.id)
                && node.is_none_or(|node| {
                    state
                        .tasks_of(service.id)
                        .any(|task| task.node == Some(node.id))
                })
        });
        let services = services.map(|service| {
            let problems = by_service.get(service.spec.name.as_str());
            Summary::new(
                state,
                usage,
                service,
                problems.map_or(&[][..], Vec::as_slice),
            )
        });
        let nodes = state.nodes().map(|other| &**other).filter(|other| {
            selection.has_all_stacks() && node.is_none_or(|node| node.id == other.id)
        });
        let visible = problems.iter().filter(|problem| {
            problem.kind == ProblemKind::QuorumLost || selection.may_see(Some(&problem.stack))
        });
        Ok(Self {
            all_problems: visible.count() as u64,
            selection,
            state,
            usage,
            leader,
            problems: problems
                .iter()
                .filter(|problem| includes(problem))
                .collect(),
            services: services.collect(),
            nodes: nodes.collect(),
            node,
            is_narrowed: !selection.has_all_stacks() || selected.is_some(),
        })
    }

    /// Returns the tasks of the selected services on the selected node, including those that have ended.
    pub(super) fn tasks(&self) -> Vec<(&'a Service, &'a Task)> {
        let mut selected = Vec::new();
        for summary in &self.services {
            for task in self.state.tasks_of(summary.service.id) {
                if self.node.is_none_or(|node| task.node == Some(node.id)) {
                    selected.push((summary.service, &**task));
                }
            }
        }
        selected
    }
}
