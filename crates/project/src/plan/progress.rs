//! Computes a service's progress from one snapshot of the service and its tasks.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::wire::{Service, Task, TaskState, UpdateState};

use crate::{
    error::{Error, Result},
    model::event::Fraction,
    text::{
        human::{self, task_error},
        printable,
    },
};

/// The task states, in lifecycle order.
const STATES: [TaskState; 13] = [
    TaskState::New,
    TaskState::Allocated,
    TaskState::Pending,
    TaskState::Assigned,
    TaskState::Accepted,
    TaskState::Preparing,
    TaskState::Ready,
    TaskState::Starting,
    TaskState::Running,
    TaskState::Complete,
    TaskState::Shutdown,
    TaskState::Failed,
    TaskState::Rejected,
];
const PENDING: u64 = 3;
const PREPARING: u64 = 6;
const RUNNING: u64 = 9;
const COMPLETE: u64 = 10;
const FAILED: u64 = 12;
const REJECTED: u64 = 13;
/// With more tasks than this, only the overall progress is shown.
const MAX_LINES: u64 = 20;

/// The progress of a service at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    pub lines: Vec<Line>,
    pub desired: u64,
    pub running: u64,
    /// The number of tasks that completed and will not be restarted.
    pub finished: u64,
    /// The errors of failed tasks that the restart policy will not replace.
    pub given_up: Vec<String>,
    /// Whether `desired` can still grow, because the orchestrator has not considered every node yet.
    pub may_grow: bool,
    pub is_job: bool,
    /// The reason why a task that should be running is not running. Only the first such task is reported.
    pub obstacle: Option<Obstacle>,
    /// The IDs of all tasks that failed, or that exited although they should keep running.
    pub failures: Vec<String>,
}

/// Why a task is not running, with the task's error message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    Unplaced(String),
    Rejected(String),
    Failed(String),
}

impl Progress {
    /// The number of tasks that reached their desired state.
    pub(crate) fn converged(&self) -> u64 {
        self.running + self.finished
    }

    pub fn failed(&self) -> u64 {
        self.given_up.len() as u64
    }

    /// Adds one slot or node to the counts. `task` is its current task, and `others` are all of its tasks.
    fn count<'a>(&mut self, task: &Task, others: impl Iterator<Item = &'a Task>) {
        let error = task_error(&task.status.err);
        let last = if self.is_job { COMPLETE } else { RUNNING };
        match (desired_state(task) <= last, state(task)) {
            (true, RUNNING) if !self.is_job => self.running += 1,
            (false, COMPLETE) => self.finished += 1,
            (_, COMPLETE) if self.is_job => self.finished += 1,
            (false, FAILED | REJECTED) => self.given_up.push(error),
            (false, _) => return,
            (true, _) => {
                let obstacle = self.obstacle.take();
                let others: Vec<&Task> = others.collect();
                let ends = !self.is_job && others.iter().any(|other| state(other) == COMPLETE);
                self.obstacle = obstacle
                    .or_else(|| obstacle_of(task, others.into_iter()))
                    .or_else(|| ends.then(|| Obstacle::Failed(ENDS.to_owned())));
            }
        }
        self.desired += 1;
    }
}

const ENDS: &str = "the program exits with status 0 and is restarted; use --mode replicated-job to run it once, or restart: \"no\" in a Compose file";

fn obstacle_of<'a>(task: &Task, others: impl Iterator<Item = &'a Task>) -> Option<Obstacle> {
    let error = |task: &Task| task_error(&task.status.err);
    if state(task) <= PENDING && !error(task).is_empty() {
        return Some(Obstacle::Unplaced(error(task)));
    }
    let failed = last_failed(others)?;
    Some(if state(failed) == REJECTED {
        Obstacle::Rejected(error(failed))
    } else {
        Obstacle::Failed(error(failed))
    })
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    pub name: String,
    pub text: String,
    pub fraction: Option<Fraction>,
}

impl Line {
    fn new(name: impl Into<String>, text: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            text: text.into(),
            fraction: None,
        }
    }

    fn with_bar(mut self, current: u64, total: u64) -> Self {
        self.fraction = Some(Fraction {
            current,
            total,
            counts: false,
        });
        self
    }
}

/// The position of a state in [`STATES`], starting at 1. An unknown state is 0.
fn rank(state: &TaskState) -> u64 {
    STATES
        .iter()
        .position(|known| known == state)
        .map_or(0, |key| key as u64 + 1)
}

/// Computes the progress. `tasks` are the tasks with the current spec, and `active` holds the nodes that are not down.
pub fn view(
    service: &Service,
    tasks: &[Task],
    active: &BTreeSet<String>,
    rollback: bool,
) -> Result<Progress> {
    let mode = &service.spec.mode;
    let mut view = if mode.replicated.is_some() {
        let replicas = service.replicas().filter(|_| !service.asleep);
        replicated(replicas.unwrap_or(0), tasks, active, rollback)
    } else if mode.global.is_some() {
        global(tasks, active, rollback)
    } else if mode.is_job() {
        job(service, tasks)
    } else {
        return Err(Error::message("unrecognized service mode"));
    };
    let failed = tasks.iter().filter(|task| {
        matches!(state(task), FAILED | REJECTED) || (state(task) == COMPLETE && !view.is_job)
    });
    view.failures = failed.map(|task| task.id.clone()).collect();
    if view.obstacle.is_none() && !view.is_job && is_stopped(service, tasks) {
        view.obstacle = Some(Obstacle::Unplaced(STOPPED.to_owned()));
    }
    Ok(view)
}

const STOPPED: &str = "a task was stopped, and the restart policy does not replace it; start it with shoal service update --force";

/// Returns whether a task was shut down, as by a drain, and nothing is going to start another.
fn is_stopped(service: &Service, tasks: &[Task]) -> bool {
    let policy = service.spec.task_template.restart_policy.as_ref();
    let update = service.update_state();
    let is_starting = |task: &Task| desired_state(task) <= RUNNING && state(task) < RUNNING;
    policy.is_some_and(|policy| policy.condition == "none")
        && !matches!(update, UpdateState::Updating | UpdateState::RollbackStarted)
        && !tasks.iter().any(is_starting)
        && tasks
            .iter()
            .any(|task| desired_state(task) > COMPLETE && state(task) != COMPLETE)
}

fn state(task: &Task) -> u64 {
    rank(&task.status.state)
}

fn desired_state(task: &Task) -> u64 {
    rank(&task.desired_state)
}

/// Selects one task per key: the task whose desired state comes first in [`STATES`]. Ties are broken by the current state.
fn current<K: Ord>(tasks: &[Task], key: impl Fn(&Task) -> K) -> BTreeMap<K, &Task> {
    let mut current: BTreeMap<K, &Task> = BTreeMap::new();
    for task in tasks {
        if desired_state(task) == 0 || state(task) == 0 {
            continue;
        }
        let better = current.get(&key(task)).is_none_or(|other| {
            (desired_state(task), state(task)) < (desired_state(other), state(other))
        });
        if better {
            current.insert(key(task), task);
        }
    }
    current
}

fn overall(running: u64, desired: u64, rollback: bool) -> Line {
    let message = if rollback {
        "rolling back update: "
    } else {
        ""
    };
    Line::new(
        "overall progress",
        format!("{message}{running} out of {desired} tasks"),
    )
}

/// Returns a line with a task's error, or with its state and a progress bar. Returns `None` if the task has ended. If the task
/// replaces the `failed` task and is not running yet, the line shows the earlier error, so that the reason for a crash loop
/// stays visible.
fn task_line(name: String, task: &Task, total: u64, failed: Option<&Task>) -> Option<Line> {
    let mut error = task.status.err.as_str();
    if error.is_empty() && state(task) < RUNNING {
        error = failed.map_or("", |failed| &failed.status.err);
    }
    if !error.is_empty() {
        return Some(Line::new(name, task_error(error)));
    }
    if let Some(pull) = pull_progress(task) {
        return Some(Line::new(name, pull));
    }
    let rank = state(task);
    let line = Line::new(name, format!("{:<9}", task.status.state));
    (desired_state(task) <= RUNNING && rank <= total).then(|| line.with_bar(rank, total))
}

/// Returns the message of a preparing task if it says more than the state, which it does during a long pull.
pub fn pull_progress(task: &Task) -> Option<&str> {
    let status = &task.status;
    let is_preparing = state(task) == PREPARING && desired_state(task) <= COMPLETE;
    let has_details = !status.message.is_empty() && status.message != status.state.as_str();
    (is_preparing && has_details).then_some(status.message.as_str())
}

/// Returns the task that failed most recently.
pub(crate) fn last_failed<'a>(tasks: impl Iterator<Item = &'a Task>) -> Option<&'a Task> {
    tasks
        .filter(|task| state(task) > COMPLETE && !task.status.err.is_empty())
        .max_by_key(|task| task.status.timestamp)
}

fn replicated(
    replicas: u64,
    tasks: &[Task],
    active: &BTreeSet<String>,
    rollback: bool,
) -> Progress {
    let on_active = |task: &&Task| {
        task.node_id.is_empty() || active.contains(&task.node_id) || state(task) == COMPLETE
    };
    let tasks: Vec<Task> = tasks.iter().filter(on_active).cloned().collect();
    let slots = current(&tasks, |task| task.slot);
    let of_slot = |slot: u64| tasks.iter().filter(move |task| task.slot == slot);
    let mut view = Progress::default();
    for (slot, task) in &slots {
        view.count(task, of_slot(*slot));
    }
    view.desired = replicas;
    view.lines
        .push(overall(view.converged(), replicas, rollback));
    if replicas <= MAX_LINES {
        // Slot numbers can have gaps, but the lines are numbered consecutively.
        let mut slots = slots.iter();
        for n in 1..=replicas {
            let name = format!("{n}/{replicas}");
            let line = slots.next().and_then(|(slot, task)| {
                task_line(name.clone(), task, RUNNING, last_failed(of_slot(*slot)))
            });
            view.lines
                .push(line.unwrap_or_else(|| Line::new(name, " ")));
        }
    }
    view
}

fn global(tasks: &[Task], active: &BTreeSet<String>, rollback: bool) -> Progress {
    let nodes = current(tasks, |task| task.node_id.clone());
    let of_node = |node: &str| {
        let node = node.to_owned();
        tasks.iter().filter(move |task| task.node_id == node)
    };
    let mut view = Progress {
        may_grow: true,
        ..Progress::default()
    };
    for (node, task) in &nodes {
        if active.contains(node) {
            view.count(task, of_node(node));
        } else if desired_state(task) <= RUNNING {
            // The node is down, but it still counts because it may come back.
            view.desired += 1;
        }
    }
    if view.desired == 0 {
        view.lines = vec![Line::new("overall progress", "waiting for new tasks")];
        return view;
    }
    view.lines = vec![overall(view.converged(), view.desired, rollback)];
    if view.desired <= MAX_LINES {
        let reachable = nodes.iter().filter(|(node, _)| active.contains(*node));
        view.lines.extend(reachable.filter_map(|(node, task)| {
            task_line(
                human::short_id(node),
                task,
                RUNNING,
                last_failed(of_node(node)),
            )
        }));
    }
    view
}

fn job(service: &Service, tasks: &[Task]) -> Progress {
    let iteration = service
        .job_status
        .as_ref()
        .map(|status| status.job_iteration);
    let is_current =
        |task: &&Task| task.job_iteration.unwrap_or_default() == iteration.unwrap_or_default();
    let tasks: Vec<Task> = tasks.iter().filter(is_current).cloned().collect();
    let by_slot = service.spec.mode.replicated_job.is_some();
    let replicated = service.spec.mode.replicated_job.clone().unwrap_or_default();
    let key_of = |task: &Task| {
        if by_slot {
            format!("{:020}", task.slot)
        } else {
            task.node_id.clone()
        }
    };
    let current = current(&tasks, key_of);
    let mut view = Progress {
        is_job: true,
        may_grow: !by_slot,
        ..Progress::default()
    };
    for (key, task) in &current {
        let same = |other: &&Task| key_of(other) == *key;
        view.count(task, tasks.iter().filter(same));
        let has_result = matches!(state(task), COMPLETE | FAILED | REJECTED);
        if by_slot && desired_state(task) > COMPLETE && !has_result {
            view.given_up
                .push("its node was drained or lost".to_owned());
        }
    }
    if by_slot {
        view.desired = replicated.total_completions.unwrap_or(0);
    } else if view.desired == 0 {
        view.lines = vec![Line::new("job progress", "waiting for tasks")];
        return view;
    }
    let (complete, total) = (view.finished, view.desired);
    let text = format!("{complete} out of {total} complete");
    view.lines = vec![Line::new("job progress", text).with_bar(complete, total)];
    if by_slot {
        let going = current.values().filter(|task| state(task) < COMPLETE);
        let at_once = replicated
            .max_concurrent
            .unwrap_or(0)
            .min(total.saturating_sub(complete));
        let text = format!("{} out of {at_once} tasks", going.count());
        view.lines.push(Line::new("active tasks", text));
    }
    if total <= MAX_LINES {
        view.lines.extend(current.values().filter_map(|task| {
            let name = if by_slot {
                format!("{}/{total}", task.slot + 1)
            } else {
                human::short_id(&task.node_id)
            };
            let earlier = tasks.iter().filter(|other| key_of(other) == key_of(task));
            task_line(name, task, COMPLETE, last_failed(earlier))
        }));
    }
    view
}

/// Returns the constraints of a global service or job, if it has any.
pub fn constraints(service: &Service) -> Option<String> {
    let (mode, constraints) = (&service.spec.mode, service.spec.task_template.constraints());
    let is_global = mode.global.is_some() || mode.global_job.is_some();
    (is_global && !constraints.is_empty())
        .then(|| printable::one_line(&constraints.join(", ")).into_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{plan::progress, tests::typed};

    fn task(slot: u64, node: &str, desired: &str, state: &str, error: &str) -> Task {
        typed(
            json!({"Slot": slot, "NodeID": node, "DesiredState": desired,
               "Status": {"State": state, "Err": error}}),
        )
    }

    fn service(replicas: u64) -> Service {
        typed(json!({"Spec": {"Mode": {"Replicated": {"Replicas": replicas}}}}))
    }

    fn nodes() -> BTreeSet<String> {
        BTreeSet::from(["n1".to_owned()])
    }

    fn is_done(view: &Progress) -> bool {
        view.desired > 0 && view.converged() == view.desired
    }

    fn words(view: &Progress) -> Vec<String> {
        let lines = view.lines.iter();
        lines
            .map(|line| format!("{}: {}", line.name, line.text.trim()))
            .collect()
    }

    #[test]
    fn a_stuck_task_says_why() {
        let tasks = [
            task(1, "n1", "running", "running", ""),
            task(
                2,
                "",
                "running",
                "pending",
                "no suitable node\n(1 node not available)",
            ),
        ];
        let view = view(&service(3), &tasks, &nodes(), false).unwrap();
        assert!(!is_done(&view));
        assert_eq!(
            words(&view),
            [
                "overall progress: 1 out of 3 tasks",
                "1/3: running",
                "2/3: no suitable node (1 node not available)",
                "3/3: "
            ]
        );
    }

    #[test]
    fn a_task_after_one_that_failed_shows_why_until_it_runs() {
        let failed = task(1, "n1", "shutdown", "rejected", "No such image: x");
        for (state, shown) in [("preparing", "No such image: x"), ("running", "running")] {
            let tasks = [failed.clone(), task(1, "n1", "running", state, "")];
            let view = view(&service(1), &tasks, &nodes(), false).unwrap();
            assert_eq!(words(&view)[1], format!("1/1: {shown}"));
        }
    }

    #[test]
    fn the_task_that_is_to_live_counts_in_its_slot() {
        let tasks = [
            task(1, "n1", "shutdown", "failed", "boom"),
            task(1, "n1", "running", "running", ""),
        ];
        let view = view(&service(1), &tasks, &nodes(), true).unwrap();
        assert!(is_done(&view));
        assert_eq!(
            words(&view),
            [
                "overall progress: rolling back update: 1 out of 1 tasks",
                "1/1: running"
            ]
        );
    }

    #[test]
    fn tasks_of_lost_nodes_do_not_count() {
        let tasks = [task(1, "gone", "running", "running", "")];
        let done = |service: &Service, tasks: &[Task]| {
            is_done(&view(service, tasks, &nodes(), false).unwrap())
        };
        assert!(!done(&service(1), &tasks));
        let global = typed(json!({"Spec": {"Mode": {"Global": {}}}}));
        assert!(!done(&global, &tasks) && !done(&global, &[]));
        let here = task(0, "n1", "running", "running", "");
        assert!(done(&global, std::slice::from_ref(&here)));
        // A node that was drained or lost permanently is not waited for.
        assert!(done(
            &global,
            &[here, task(0, "gone", "shutdown", "running", "")]
        ));
    }

    #[test]
    fn a_job_is_done_when_all_its_runs_are() {
        let service = typed(json!({
            "JobStatus": {"JobIteration": {"Index": 7}},
            "Spec": {"Mode": {"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 2}}},
        }));
        let run = |slot: u64, state: &str| {
            let mut task = task(slot, "n1", "complete", state, "");
            task.job_iteration = typed(json!({"Index": 7}));
            task
        };
        let one = view(
            &service,
            &[run(0, "complete"), run(1, "running")],
            &nodes(),
            false,
        )
        .unwrap();
        assert!(!is_done(&one));
        assert_eq!(
            words(&one)[..2],
            [
                "job progress: 1 out of 2 complete",
                "active tasks: 1 out of 1 tasks"
            ]
        );
        let all = view(
            &service,
            &[run(0, "complete"), run(1, "complete")],
            &nodes(),
            false,
        )
        .unwrap();
        assert!(is_done(&all));
        let old = task(0, "n1", "complete", "complete", "");
        assert!(!is_done(&view(&service, &[old], &nodes(), false).unwrap()));
    }

    #[test]
    fn a_place_that_is_given_up_is_told_from_one_that_waits() {
        let look = |desired: &str, state: &str| {
            let tasks = [task(1, "n1", desired, state, "why")];
            view(&service(1), &tasks, &nodes(), false).unwrap()
        };
        assert_eq!(look("shutdown", "failed").given_up, ["why"]);
        assert_eq!(look("shutdown", "complete").finished, 1);
        let waits = look("running", "rejected");
        assert_eq!(waits.obstacle, Some(Obstacle::Rejected("why".into())));
        assert_eq!((waits.failed(), waits.failures.len()), (0, 1));
        let pending = look("running", "pending").obstacle;
        assert_eq!(pending, Some(Obstacle::Unplaced("why".into())));
    }

    #[test]
    fn more_than_twenty_tasks_show_as_a_sum() {
        assert_eq!(
            view(&service(21), &[], &nodes(), false)
                .unwrap()
                .lines
                .len(),
            1
        );
        assert_eq!(
            view(&service(20), &[], &nodes(), false)
                .unwrap()
                .lines
                .len(),
            21
        );
    }

    #[test]
    fn an_ended_task_on_a_removed_node_is_finished_or_an_obstacle() {
        let service: Service = crate::tests::typed(serde_json::json!({"Spec": {
            "Mode": {"Replicated": {"Replicas": 1}},
            "TaskTemplate": {"RestartPolicy": {"Condition": "none"}},
        }}));
        for (state, expected) in [("complete", (1, false)), ("shutdown", (0, true))] {
            let task = serde_json::json!({"NodeID": "gone", "DesiredState": "shutdown", "Status": {"State": state}});
            let found = progress::view(
                &service,
                &[crate::tests::typed(task)],
                &BTreeSet::new(),
                false,
            )
            .unwrap();
            assert_eq!((found.finished, found.obstacle.is_some()), expected);
        }
    }
}
