//! Tests that replicas spread again after outages and sickness, and that the moves end.
//!
//! No user changes a service here, so only a move can stop a working task.

use std::{collections::BTreeSet, time::Duration};

use rand::{RngExt, rngs::StdRng};
use shoal_manager::for_simulation::create_service;
use shoal_raft_store::State;
use shoal_types::{
    ServiceId, TaskId, TaskState,
    object::{FaultKind, NodeFault, NodeState, Task},
    spec::{Route, STACK_LABEL, ServiceMode, UpdateOrder},
};

use crate::{cluster, invariants::Wrong, kernel::Phase, world::World};

const STACK: &str = "spread";
const FAULTS: usize = 8;
/// The time limit for spreading the replicas. It covers the delays after flapping and failed moves.
const REPAIR: Duration = Duration::from_mins(90);
/// No task may change for this long afterwards.
const QUIET_SECONDS: u64 = 90;

pub(crate) fn fault() -> NodeFault {
    NodeFault {
        kind: FaultKind::Unwritable,
        message: "its disk is read-only".to_owned(),
    }
}

pub(crate) fn run(world: &mut World, rng: &mut StdRng) {
    while world.violation.is_none() && world.leader().is_none() {
        world.report_for(3);
    }
    for number in 0..rng.random_range(1..=3) {
        world.add_replicas(&format!("web{number}"), rng.random_range(1..=6));
    }

    for number in 0..rng.random_range(0..=8) {
        world.add_replicas(&format!("single{number}"), 1);
    }

    let names = world
        .witness
        .state()
        .services()
        .map(|service| service.spec.name.clone());
    let record = cluster::observed_deployment(rng.random(), STACK, names);
    world.propose_and_forget(
        world.leader().expect("no fault has happened yet"),
        vec![record],
    );
    world.report_for(2);

    for _ in 0..FAULTS {
        let host = rng.random_range(0..world.hosts.len());
        match rng.random_range(0..7) {
            0 | 1 => world.hosts[host].is_sick ^= true,
            2 => world.crash_for(host, true, 8_000_000, 20_000_000),
            3 => world.crash_for(host, false, 100_000, 3_000_000),
            4 => world.kill_something(),
            _ => {
                for _ in 0..rng.random_range(1..=3) {
                    world.isolate(host, Duration::from_secs(10));
                    world.report_for(rng.random_range(12..45));
                }
            }
        }
        world.report_for(rng.random_range(1..40));
    }

    // One node may stay sick for good.
    world.heal();
    let chronic = rng.random_range(0..2 * world.hosts.len());
    for (index, host) in world.hosts.iter_mut().enumerate() {
        host.is_sick = index == chronic;
    }
    world.expect_spread();
}

/// Checks one change of a task, given the `state` after it.
pub(crate) fn check_move(state: &State, before: Option<&Task>, after: &Task) -> Option<Wrong> {
    if after.service_labels.get(STACK_LABEL)? != STACK {
        return None;
    }
    let is_wanted = |id| state.task(&id).is_some_and(|task| task.desired.wants_run());
    let moves = state
        .tasks()
        .filter(|task| task.desired.wants_run() && task.extensions.relieves.is_some_and(is_wanted));
    if moves.count() > 1 {
        return Some(("one task moves at a time", after.name()));
    }

    let works = |task: &Task| {
        let node = task.node.and_then(|id| state.node(&id));
        task.status.state == TaskState::Running
            && node.is_some_and(|node| node.status.state != NodeState::Down)
    };
    let is_stopped = before?.desired.wants_run() && !after.desired.wants_run() && works(after);
    let mut others = state
        .tasks_of(after.service)
        .filter(|task| task.slot == after.slot);
    (is_stopped && !others.any(|task| task.desired.wants_run() && works(task)))
        .then(|| ("a move never lowers availability", after.name()))
}

impl World {
    /// Lets time pass, while the nodes report their faults.
    fn report_for(&mut self, seconds: u64) {
        for _ in 0..seconds {
            for host in 0..self.hosts.len() {
                self.send_description(host);
            }
            self.wait(Duration::from_secs(1));
        }
    }

    fn isolate(&mut self, host: usize, length: Duration) {
        self.note(|| format!("{host} is cut off for {length:?}"));
        for other in 0..self.hosts.len() {
            self.cut(host, other, length);
            self.cut(other, host, length);
        }
    }

    fn add_replicas(&mut self, name: &str, replicas: u64) {
        let mut spec = cluster::service(name, "good:1", ServiceMode::Replicated { replicas });
        spec.labels.insert(STACK_LABEL.to_owned(), STACK.to_owned());
        spec.update.order = UpdateOrder::StartFirst;
        spec.extensions.compose = true;
        spec.extensions.routes = vec![Route {
            host: format!("{name}.test"),
            path: "/".to_owned(),
            port: 80,
            drain: Some(Duration::from_secs(5)),
            ..Route::default()
        }];

        let id = ServiceId::from_random(self.rng.random());
        let change = create_service(self.witness.state(), id, spec).expect("the spec is valid");
        let leader = self.leader().expect("no fault has happened yet");
        self.propose_and_forget(leader, vec![change]);
        self.report_for(2);
        assert!(self.witness.state().service(&id).is_some());
    }

    fn expect_spread(&mut self) {
        let deadline = self.now.after(REPAIR);
        self.report_for(20);
        while self.violation.is_none()
            && let Some(why) = self
                .unexplained()
                .or_else(|| self.imbalance())
                .or_else(|| self.uneven_nodes())
        {
            if self.now > deadline {
                self.violate("replicas spread again", why);
            }
            self.report_for(5);
        }

        let tasks =
            |state: &State| -> BTreeSet<TaskId> { state.tasks().map(|task| task.id).collect() };
        let before = tasks(self.witness.state());
        self.report_for(QUIET_SECONDS);
        if let Some(new) = tasks(self.witness.state()).difference(&before).next() {
            self.violate("rebalancing ends", format!("{new} was created"));
        }
    }

    /// Describes the numbers of containers on the healthy machines, if they differ by more than one.
    fn uneven_nodes(&self) -> Option<String> {
        let healthy = self.hosts.iter().filter(|host| !host.is_sick);
        let counts: Vec<usize> = healthy
            .map(|host| {
                host.kernel
                    .containers
                    .values()
                    .filter(|program| program.phase == Phase::Running)
                    .count()
            })
            .collect();
        (counts.iter().max()? - counts.iter().min()? > 1)
            .then(|| format!("the nodes run {counts:?}"))
    }

    /// Finds a service whose containers are not spread evenly over the healthy machines.
    fn imbalance(&self) -> Option<String> {
        self.witness.state().services().find_map(|service| {
            let healthy = self.hosts.iter().filter(|host| !host.is_sick);
            let counts = healthy.map(|host| {
                let programs = host.kernel.containers.values();
                programs
                    .filter(|p| p.service == service.id && p.phase == Phase::Running)
                    .count() as u64
            });
            let counts: Vec<u64> = counts.collect();

            let is_even = counts.iter().max()? - counts.iter().min()? <= 1;
            let is_complete = service.replicas() == Some(counts.iter().sum());
            (!is_even || !is_complete).then(|| format!("{} runs {counts:?}", service.spec.name))
        })
    }
}
