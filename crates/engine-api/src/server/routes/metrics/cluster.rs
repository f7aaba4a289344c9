//! The series of managers. Only the leader writes those that describe the cluster, so that sums over all nodes are right.

use std::collections::BTreeMap;

use shoal_manager::{Problem, ProblemKind, State, StoreStats};
use shoal_types::{
    TaskState, Timestamp,
    object::{NodeState, RunOutcome, Service, kind},
    spec::stack_of,
};

use super::text::{
    Exposition,
    Kind::{Counter, Gauge},
};
use crate::{server::routes::services, swarm::ActiveSwarm};

pub(super) fn write(swarm: &ActiveSwarm, out: &mut Exposition) {
    let Some(control) = &swarm.control else {
        return;
    };
    let is_leader = swarm.leader == Some(swarm.node);
    let help = "Whether this manager is the leader.";
    out.family("shoal_raft_is_leader", Gauge, help)
        .sample(&[], u8::from(is_leader));
    let state = control.local_state();
    raft(control.raft_stats(), &state, out);
    if is_leader {
        let current = control.problems().borrow().clone();
        if let Some(current) = current {
            problems(&current.list, out);
        }
        nodes(swarm, &state, out);
        service_tasks(&state, out);
        certificates(&state, out);
        super::volumes::write(&state, &control.usage(), out);
    }
}

fn raft(stats: StoreStats, state: &State, out: &mut Exposition) {
    for (name, help, value) in [
        (
            "shoal_raft_term",
            "The Raft term, which grows with each election.",
            stats.term,
        ),
        (
            "shoal_raft_last_index",
            "The index of the last log entry.",
            stats.last_index,
        ),
        (
            "shoal_raft_applied_index",
            "The index of the last applied command.",
            state.version().0,
        ),
        (
            "shoal_raft_snapshot_index",
            "The index of the newest snapshot.",
            stats.snapshot_index,
        ),
    ] {
        out.family(name, Gauge, help).sample(&[], value);
    }
    let help = "Flushes of the Raft log to disk.";
    out.family("shoal_raft_log_flushes_total", Counter, help)
        .sample(&[], stats.log_flushes);
}

fn problems(list: &[Problem], out: &mut Exposition) {
    let help = "The number of current problems of each kind.";
    let mut family = out.family("shoal_problems", Gauge, help);
    for &kind in ProblemKind::ALL {
        let labels = [("kind", kind.as_str()), ("severity", kind.severity())];
        family.sample(
            &labels,
            list.iter().filter(|problem| problem.kind == kind).count(),
        );
    }
    let help = "When the problem began.";
    let mut family = out.family("shoal_problem_start_timestamp_seconds", Gauge, help);
    for problem in list {
        let labels = [
            ("kind", problem.kind.as_str()),
            ("severity", problem.kind.severity()),
            ("object", problem.object.as_str()),
            ("stack", problem.stack.as_str()),
        ];
        family.sample(&labels, seconds(problem.since));
    }
}

fn nodes(swarm: &ActiveSwarm, state: &State, out: &mut Exposition) {
    let mut family = out.family("shoal_node_ready", Gauge, "Whether the node is ready.");
    for node in state.nodes() {
        let id = node.id.to_string();
        let labels = [
            ("node", node.description.hostname.as_str()),
            ("node_id", id.as_str()),
            ("role", node.spec.role.as_str()),
            ("availability", node.spec.availability.as_str()),
        ];
        family.sample(&labels, u8::from(node.status.state == NodeState::Ready));
    }
    let help = "Whether the manager responds to the leader.";
    let mut family = out.family("shoal_manager_reachable", Gauge, help);
    for node in state.nodes().filter(|node| node.manager.is_some()) {
        let id = node.id.to_string();
        let labels = [
            ("node", node.description.hostname.as_str()),
            ("node_id", id.as_str()),
        ];
        let known = swarm.reachability.get(&node.id).copied();
        let is_up = node.status.state != NodeState::Down;
        family.sample(&labels, u8::from(known.unwrap_or(is_up)));
    }
}

fn service_tasks(state: &State, out: &mut Exposition) {
    // A job is not expected to keep its tasks running.
    let lasting = state
        .services()
        .filter(|service| !service.spec.mode.is_job());
    let counts: Vec<_> = lasting
        .map(|service| (service_labels(service), services::status(state, service)))
        .collect();
    let help = "The number of tasks that should run.";
    let mut family = out.family("shoal_service_replicas_desired", Gauge, help);
    for (labels, status) in &counts {
        family.sample(labels, status.desired_tasks);
    }
    let help = "The number of tasks that run on nodes that are up.";
    let mut family = out.family("shoal_service_replicas_running", Gauge, help);
    for (labels, status) in &counts {
        family.sample(labels, status.running_tasks);
    }

    let help = "When a task in the service's history last failed or was rejected; 0 if none did.";
    let mut family = out.family("shoal_service_last_failure_timestamp_seconds", Gauge, help);
    for service in state.services().filter(|s| !s.spec.is_one_off()) {
        let statuses = state.tasks_of(service.id).map(|task| &task.status);
        let failed =
            statuses.filter(|s| matches!(s.state, TaskState::Failed | TaskState::Rejected));
        let last = failed.map(|status| status.at).max();
        family.sample(&service_labels(service), last.map_or(0, seconds));
    }

    let help = "When a run of the scheduled job last succeeded; 0 if none did.";
    let mut family = out.family("shoal_service_last_success_timestamp_seconds", Gauge, help);
    for service in state.services() {
        if service.spec.extensions.schedule.is_some() {
            let ends = service
                .extensions
                .runs
                .history
                .iter()
                .filter_map(|run| run.ended);
            let successes = ends.filter(|(_, outcome)| *outcome == RunOutcome::Succeeded);
            let last = successes.map(|(at, _)| at).max();
            family.sample(&service_labels(service), last.map_or(0, seconds));
        }
    }

    let mut by_state = BTreeMap::from([(TaskState::Pending, 0_u64), (TaskState::Running, 0)]);
    for task in state.tasks() {
        *by_state.entry(task.status.state).or_default() += 1;
    }
    let help = "The number of tasks in each state, including the task history.";
    let mut family = out.family("shoal_tasks", Gauge, help);
    for (task_state, count) in by_state {
        family.sample(&[("state", task_state.as_str())], count);
    }
}

fn certificates(state: &State, out: &mut Exposition) {
    let help = "When the certificate that Shoal obtained for the host expires.";
    let mut family = out.family("shoal_certificate_expiry_timestamp_seconds", Gauge, help);
    for certificate in state.list::<kind::Certificate>() {
        if let Some(issued) = &certificate.body.issued {
            let labels = [("host", certificate.name.as_str())];
            family.sample(&labels, seconds(issued.not_after));
        }
    }
}

fn service_labels(service: &Service) -> [(&str, &str); 2] {
    let stack = stack_of(&service.spec.labels);
    [
        ("service", service.spec.name.as_str()),
        ("stack", stack.unwrap_or_default()),
    ]
}

pub(super) fn seconds(time: Timestamp) -> u64 {
    time.since(Timestamp::EPOCH).as_secs()
}
