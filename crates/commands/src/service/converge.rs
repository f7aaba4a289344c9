//! How far a service has come on the way to what was asked, from one look at it and its tasks.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::output::human::task_error;
use crate::{
    error::{CliError, Result},
    json::{number, text},
    output::{human, progress::Fraction},
};

/// States in the order that a task takes them; its place is how far a task has come.
const STATES: [&str; 13] = [
    "new",
    "allocated",
    "pending",
    "assigned",
    "accepted",
    "preparing",
    "ready",
    "starting",
    "running",
    "complete",
    "shutdown",
    "failed",
    "rejected",
];
const PENDING: u64 = 3;
const RUNNING: u64 = 9;
const COMPLETE: u64 = 10;
const FAILED: u64 = 12;
const REJECTED: u64 = 13;
/// With more tasks than this only their sum is shown.
const MAX_LINES: u64 = 20;
/// What one look at a service shows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct View {
    pub(super) lines: Vec<Line>,
    pub(super) wanted: u64,
    pub(super) running: u64,
    /// Tasks that are complete and are not to run again.
    pub(super) finished: u64,
    /// The errors of places whose restart policy wants no further task.
    pub(super) given_up: Vec<String>,
    /// Whether more may be wanted once all nodes have been looked at.
    pub(super) may_grow: bool,
    pub(super) is_job: bool,
    /// What keeps the first of those from running that do not.
    pub(super) obstacle: Option<Obstacle>,
    /// The ids of all tasks that failed, or ended though they were to run on.
    pub(super) failures: Vec<String>,
}

/// Why a task does not run, in the cluster's words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Obstacle {
    Unplaced(String),
    Rejected(String),
    Failed(String),
}

impl View {
    /// How many have come as far as they are to.
    pub(super) fn good(&self) -> u64 {
        self.running + self.finished
    }

    pub(super) fn lost(&self) -> u64 {
        self.given_up.len() as u64
    }

    /// Counts the place of `task`, the current one of `others`.
    fn count<'a>(&mut self, task: &Value, others: impl Iterator<Item = &'a Value>) {
        let error = task_error(text(task, "/Status/Err"));
        let last = if self.is_job { COMPLETE } else { RUNNING };
        match (desired(task) <= last, state(task)) {
            (true, RUNNING) if !self.is_job => self.running += 1,
            (false, COMPLETE) => self.finished += 1,
            (_, COMPLETE) if self.is_job => self.finished += 1,
            (false, FAILED | REJECTED) => self.given_up.push(error),
            (false, _) => return,
            (true, _) => {
                let obstacle = self.obstacle.take();
                let others: Vec<&Value> = others.collect();
                let ends = !self.is_job && others.iter().any(|other| state(other) == COMPLETE);
                self.obstacle = obstacle
                    .or_else(|| obstacle_of(task, others.into_iter()))
                    .or_else(|| ends.then(|| Obstacle::Failed(ENDS.to_owned())));
            }
        }
        self.wanted += 1;
    }
}

const ENDS: &str =
    "the program ends with status 0 and is started again; --mode replicated-job runs it once";

fn obstacle_of<'a>(task: &Value, others: impl Iterator<Item = &'a Value>) -> Option<Obstacle> {
    let error = |task: &Value| task_error(text(task, "/Status/Err"));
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
pub(super) struct Line {
    pub(super) name: String,
    pub(super) text: String,
    pub(super) fraction: Option<Fraction>,
}

impl Line {
    fn new(name: impl Into<String>, text: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            text: text.into(),
            fraction: None,
        }
    }
}

/// 1 to 13; 0 for a state that Docker's client does not know.
fn rank(state: &str) -> u64 {
    STATES
        .iter()
        .position(|known| *known == state)
        .map_or(0, |place| place as u64 + 1)
}

/// `tasks` are those of the current spec, `active` the nodes that are not down.
pub(super) fn view(
    service: &Value,
    tasks: &[Value],
    active: &BTreeSet<String>,
    rollback: bool,
) -> Result<View> {
    let mode = &service["Spec"]["Mode"];
    let mut view = if mode["Replicated"].is_object() {
        let replicas = number(mode, "/Replicated/Replicas");
        replicated(replicas, tasks, active, rollback)
    } else if mode["Global"].is_object() {
        global(tasks, active, rollback)
    } else if mode["ReplicatedJob"].is_object() || mode["GlobalJob"].is_object() {
        job(service, tasks)
    } else {
        return Err(CliError::message("unrecognized service mode"));
    };
    let failed = tasks.iter().filter(|task| {
        matches!(state(task), FAILED | REJECTED) || (state(task) == COMPLETE && !view.is_job)
    });
    view.failures = failed.map(|task| text(task, "/ID").to_owned()).collect();
    Ok(view)
}

fn state(task: &Value) -> u64 {
    rank(text(task, "/Status/State"))
}

fn desired(task: &Value) -> u64 {
    rank(text(task, "/DesiredState"))
}

/// One task a key: the one that is to live longest, the furthest from done among equals (as with "start first").
fn current<K: Ord>(tasks: &[Value], key: impl Fn(&Value) -> K) -> BTreeMap<K, &Value> {
    let mut current: BTreeMap<K, &Value> = BTreeMap::new();
    for task in tasks {
        if desired(task) == 0 || state(task) == 0 {
            continue;
        }
        let better = current
            .get(&key(task))
            .is_none_or(|other| (desired(task), state(task)) < (desired(other), state(other)));
        if better {
            current.insert(key(task), task);
        }
    }
    current
}

fn overall(running: u64, wanted: u64, rollback: bool) -> Line {
    let what = if rollback {
        "rolling back update: "
    } else {
        ""
    };
    Line::new(
        "overall progress",
        format!("{what}{running} out of {wanted} tasks"),
    )
}

/// A task's line: why it is stuck, else its state and a bar; `None` when it has ended. One that is not running yet and
/// stands in for others that failed shows why they did: it is about to end as they did, and the reason stays to be read.
fn task_line(name: String, task: &Value, total: u64, failed: Option<&Value>) -> Option<Line> {
    let mut error = text(task, "/Status/Err");
    if error.is_empty() && state(task) < RUNNING {
        error = failed.map_or("", |failed| text(failed, "/Status/Err"));
    }
    if !error.is_empty() {
        return Some(Line::new(name, task_error(error)));
    }
    let rank = state(task);
    (desired(task) <= RUNNING && rank <= total).then(|| Line {
        name,
        text: format!("{:<9}", text(task, "/Status/State")),
        fraction: Some(Fraction {
            current: rank,
            total,
            counts: false,
        }),
    })
}

/// The last of `tasks` that ended with an error.
pub(super) fn last_failed<'a>(tasks: impl Iterator<Item = &'a Value>) -> Option<&'a Value> {
    tasks
        .filter(|task| state(task) > COMPLETE && !text(task, "/Status/Err").is_empty())
        .max_by_key(|task| text(task, "/Status/Timestamp"))
}

fn replicated(replicas: u64, tasks: &[Value], active: &BTreeSet<String>, rollback: bool) -> View {
    let on_active = |task: &&Value| {
        let node = text(task, "/NodeID");
        node.is_empty() || active.contains(node)
    };
    let tasks: Vec<Value> = tasks.iter().filter(on_active).cloned().collect();
    let slots = current(&tasks, |task| number(task, "/Slot"));
    let of_slot = |slot: u64| {
        tasks
            .iter()
            .filter(move |task| number(task, "/Slot") == slot)
    };
    let mut view = View::default();
    for (slot, task) in &slots {
        view.count(task, of_slot(*slot));
    }
    view.wanted = replicas;
    view.lines.push(overall(view.good(), replicas, rollback));
    if replicas <= MAX_LINES {
        // Slots may have gaps; lines have none.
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

fn global(tasks: &[Value], active: &BTreeSet<String>, rollback: bool) -> View {
    let nodes = current(tasks, |task| text(task, "/NodeID").to_owned());
    let of_node = |node: &str| {
        let node = node.to_owned();
        tasks
            .iter()
            .filter(move |task| text(task, "/NodeID") == node)
    };
    let mut view = View {
        may_grow: true,
        ..View::default()
    };
    for (node, task) in &nodes {
        if active.contains(node) {
            view.count(task, of_node(node));
        } else if desired(task) <= RUNNING {
            // The node may yet come back.
            view.wanted += 1;
        }
    }
    if view.wanted == 0 {
        view.lines = vec![Line::new("overall progress", "waiting for new tasks")];
        return view;
    }
    view.lines = vec![overall(view.good(), view.wanted, rollback)];
    if view.wanted <= MAX_LINES {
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

fn job(service: &Value, tasks: &[Value]) -> View {
    let iteration = number(service, "/JobStatus/JobIteration/Index");
    let mine = |task: &&Value| number(task, "/JobIteration/Index") == iteration;
    let tasks: Vec<Value> = tasks.iter().filter(mine).cloned().collect();
    let replicated = &service["Spec"]["Mode"]["ReplicatedJob"];
    let by_slot = replicated.is_object();
    let place_of = |task: &Value| {
        if by_slot {
            format!("{:020}", number(task, "/Slot"))
        } else {
            text(task, "/NodeID").to_owned()
        }
    };
    let current = current(&tasks, place_of);
    let mut view = View {
        is_job: true,
        may_grow: !by_slot,
        ..View::default()
    };
    for (place, task) in &current {
        let same = |other: &&Value| place_of(other) == *place;
        view.count(task, tasks.iter().filter(same));
    }
    if by_slot {
        view.wanted = number(replicated, "/TotalCompletions");
    } else if view.wanted == 0 {
        view.lines = vec![Line::new("job progress", "waiting for tasks")];
        return view;
    }
    let (complete, total) = (view.finished, view.wanted);
    view.lines = vec![Line {
        name: "job progress".into(),
        text: format!("{complete} out of {total} complete"),
        fraction: Some(Fraction {
            current: complete,
            total,
            counts: false,
        }),
    }];
    if by_slot {
        let going = current.values().filter(|task| state(task) < COMPLETE);
        let at_once = number(replicated, "/MaxConcurrent").min(total.saturating_sub(complete));
        let text = format!("{} out of {at_once} tasks", going.count());
        view.lines.push(Line::new("active tasks", text));
    }
    if total <= MAX_LINES {
        view.lines.extend(current.values().filter_map(|task| {
            let name = if by_slot {
                format!("{}/{total}", number(task, "/Slot") + 1)
            } else {
                human::short_id(text(task, "/NodeID"))
            };
            let earlier = tasks
                .iter()
                .filter(|other| place_of(other) == place_of(task));
            task_line(name, task, COMPLETE, last_failed(earlier))
        }));
    }
    view
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn task(slot: u64, node: &str, desired: &str, state: &str, error: &str) -> Value {
        json!({"Slot": slot, "NodeID": node, "DesiredState": desired,
               "Status": {"State": state, "Err": error}})
    }

    fn service(replicas: u64) -> Value {
        json!({"Spec": {"Mode": {"Replicated": {"Replicas": replicas}}}})
    }

    fn nodes() -> BTreeSet<String> {
        BTreeSet::from(["n1".to_owned()])
    }

    fn is_done(view: &View) -> bool {
        view.wanted > 0 && view.good() == view.wanted
    }

    fn words(view: &View) -> Vec<String> {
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
        let done = |service: &Value, tasks: &[Value]| {
            is_done(&view(service, tasks, &nodes(), false).unwrap())
        };
        assert!(!done(&service(1), &tasks));
        let global = json!({"Spec": {"Mode": {"Global": {}}}});
        assert!(!done(&global, &tasks) && !done(&global, &[]));
        let here = task(0, "n1", "running", "running", "");
        assert!(done(&global, std::slice::from_ref(&here)));
        // One that was drained or lost for good is none of those that are waited for.
        assert!(done(
            &global,
            &[here, task(0, "gone", "shutdown", "running", "")]
        ));
    }

    #[test]
    fn a_job_is_done_when_all_its_runs_are() {
        let service = json!({
            "JobStatus": {"JobIteration": {"Index": 7}},
            "Spec": {"Mode": {"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 2}}},
        });
        let run = |slot: u64, state: &str| {
            let mut task = task(slot, "n1", "complete", state, "");
            task["JobIteration"] = json!({"Index": 7});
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
        assert_eq!((waits.lost(), waits.failures.len()), (0, 1));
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
}
