//! Computes the load of a service from the nodes' reports.

use shoal_raft_store::State;
use shoal_types::{
    NodeId, TaskState, Timestamp,
    object::{NodeState, Service, UpdateState},
    spec::Autoscale,
    wire::{NodeUsage, RouterStatus},
};

use super::policy::Load;
use crate::usage::ClusterUsage;

/// A report counts for this many of its node's sampling intervals.
const MAX_AGE_INTERVALS: u32 = 2;

/// Returns the load of `service` at the monotonic time `now`. With several targets, the highest demand counts.
#[expect(clippy::cast_precision_loss, reason = "CPU reservations are small")]
pub(super) fn measure(
    state: &State,
    usage: &ClusterUsage,
    service: &Service,
    settings: &Autoscale,
    now: Timestamp,
) -> Load {
    let recent = |node: NodeId| -> Option<&NodeUsage> {
        let report = usage.node(node)?;
        let max_age = report.usage.interval.saturating_mul(MAX_AGE_INTERVALS);
        (now.since(report.received_steady) <= max_age).then_some(&report.usage)
    };
    let update = service.update.as_ref().map(|update| update.state);
    let is_updating = matches!(
        update,
        Some(UpdateState::Updating | UpdateState::RollbackStarted)
    );
    let (mut cpus, mut sampled, mut is_complete) = (0.0, 0, true);
    for task in state
        .tasks_of(service.id)
        .filter(|task| crate::shown_desired(state, task).wants_run())
    {
        // A task that waits for a node has no load, and must not prevent its own removal.
        let Some(node) = task.node else {
            continue;
        };
        let report = recent(node).filter(|_| task.status.state == TaskState::Running);
        if let Some(measured) = report.and_then(|report| report.tasks.get(&task.id)) {
            cpus += f64::from(measured.newest.cpus);
            sampled += 1;
        } else {
            is_complete = false;
        }
    }
    let mut demand = 0.0_f64;
    if let (Some(percent), Some(basis)) = (settings.cpu, Autoscale::cpu_basis(&service.spec.task)) {
        demand = cpus / (basis as f64 / 1e9 * f64::from(percent) / 100.0);
    }
    if let Some(target) = settings.requests {
        let mut requests = 0.0;
        for node in state.router_nodes() {
            let status = &node.description.extensions.router;
            if node.status.state == NodeState::Down
                || matches!(status, Some(RouterStatus::Failed { .. }))
            {
                continue;
            }
            match recent(node.id).and_then(|report| report.requests.get(&service.id)) {
                Some(rates) => requests += f64::from(rates.requests),
                None => is_complete = false,
            }
        }
        demand = demand.max(requests / f64::from(target));
    }
    Load {
        demand,
        sampled,
        is_reliable: is_complete && sampled > 0 && !is_updating,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shoal_raft_store::{Change, Command};
    use shoal_types::{
        TaskStatus, Version,
        object::Task,
        spec::ServiceMode,
        wire::{RequestRates, Sample, TaskUsage},
    };

    use super::*;
    use crate::{testing, usage::NodeReport};

    /// Two nodes, each with a running task that reserves half a CPU, and a third task without a node.
    fn cluster() -> State {
        let mut spec = testing::service_spec("web", ServiceMode::Replicated { replicas: 3 });
        let mut task = testing::task_spec();
        task.reservations.nano_cpus = 500_000_000;
        spec.task = task.into();
        let mut changes = testing::cluster_changes();
        changes.extend([1, 2].map(|n| Change::CreateNode(Box::new(testing::node(n)))));
        let (id, spec) = (testing::service_id(1), Box::new(spec));
        changes.push(Change::CreateService { id, spec });
        let mut state = State::default();
        apply(&mut state, changes);
        let spec_version = state.service(&id).unwrap().spec_version;
        for n in 1..=3 {
            let node = (n < 3).then(|| testing::node_id(n));
            let status = |state| TaskStatus {
                state,
                ..TaskStatus::default()
            };
            let task = Task {
                node,
                spec_version,
                status: status(node.map_or(TaskState::Pending, |_| TaskState::Assigned)),
                ..testing::task(1, n)
            };
            let started = node.map(|_| Change::SetTaskStatus {
                id: task.id,
                reporter: node,
                status: status(TaskState::Running),
            });
            let created = Change::CreateTask(Box::new(task));
            apply(&mut state, [created].into_iter().chain(started).collect());
        }
        state
    }

    fn apply(state: &mut State, changes: Vec<Change>) {
        let (version, at) = (Version(state.version().0 + 1), Timestamp::EPOCH);
        state.apply(version, &Command { at, changes }).unwrap();
    }

    /// The report of node `n`, whose task uses 0.75 CPUs and whose router answers 100 requests per second.
    fn report(n: u32, received_steady: Timestamp) -> NodeReport {
        let newest = Sample {
            cpus: 0.75,
            ..Sample::default()
        };
        let task = TaskUsage {
            newest,
            ..TaskUsage::default()
        };
        let rates = RequestRates {
            requests: 100.0,
            errors: 0.0,
        };
        NodeReport {
            usage: NodeUsage {
                interval: NodeUsage::INTERVAL,
                tasks: [(testing::task_id(n), task)].into(),
                requests: [(testing::service_id(1), rates)].into(),
                ..NodeUsage::default()
            },
            received_steady,
            ..NodeReport::default()
        }
    }

    #[test]
    fn the_highest_demand_counts_and_an_outdated_report_makes_it_unreliable() {
        let (state, now) = (cluster(), Timestamp::from_unix(1000, 0));
        let service = state.service(&testing::service_id(1)).unwrap();
        for (options, age, demand, sampled) in [
            ("max=9,cpu=50", 0, 6.0, 2),
            ("max=9,requests=50", 0, 4.0, 2),
            ("max=9,cpu=50,requests=25", 20, 8.0, 2),
            ("max=9,cpu=50,requests=50", 21, 3.0, 1),
        ] {
            let mut usage = ClusterUsage::default();
            usage.insert(testing::node_id(1), report(1, now));
            usage.insert(
                testing::node_id(2),
                report(2, now.before(Duration::from_secs(age))),
            );
            let expected = Load {
                demand,
                sampled,
                is_reliable: sampled == 2,
            };
            let load = measure(&state, &usage, service, &options.parse().unwrap(), now);
            assert_eq!(load, expected, "{options}");
        }
    }
}
