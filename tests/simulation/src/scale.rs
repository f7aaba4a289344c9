//! Benchmarks the real planner and state on a large cluster: placement rate, memory use, and the
//! time to reschedule a dead node's tasks.

use std::{cmp::Ordering, fs, time::Duration};

use nix::time::{ClockId, clock_gettime};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use shoal_manager::for_simulation::{Planner, create_service};
use shoal_raft_store::{Change, Command, ObjectChange, State};
use shoal_types::{
    NodeId, ServiceId, TaskState, TaskStatus, Timestamp, Version,
    object::{NodeState, NodeStatus},
    spec::{EndpointMode, ServiceMode},
};

use crate::{cluster, world::START};

/// The benchmark's results. Durations are CPU time, so other processes do not inflate them.
#[derive(Debug, Clone)]
pub struct Scale {
    pub tasks: usize,
    /// Placements per second for each tenth of the tasks, including deciding and applying.
    pub tenths: Vec<f64>,
    /// The time to reschedule a dead node's tasks, including deciding and applying.
    pub reschedule: Duration,
    /// The number of tasks on that node.
    pub moved: usize,
    /// The process's peak memory use.
    pub memory_bytes: u64,
}

pub(crate) struct Leader {
    pub(crate) state: State,
    pub(crate) planner: Planner,
    pub(crate) now: Timestamp,
    pub(crate) rng: StdRng,
}

impl Leader {
    pub(crate) fn apply(&mut self, changes: Vec<Change>) {
        let command = Command {
            at: self.now,
            changes,
        };
        self.commit(&command);
    }

    fn commit(&mut self, command: &Command) {
        let version = Version(self.state.version().0 + 1);
        let (_, changes) = self
            .state
            .apply(version, command)
            .expect("nobody else changes this state");
        for change in &changes {
            self.planner.observe(change);
        }
    }

    /// Reconciles until the plan is empty.
    pub(crate) fn settle(&mut self) {
        loop {
            let plan = self
                .planner
                .decide(&self.state, Vec::new(), self.now, &mut self.rng);
            if plan.commands.is_empty() {
                return;
            }
            for command in &plan.commands {
                self.commit(command);
            }
        }
    }
}

/// Places `tasks` tasks on `nodes` nodes, in services of 1,000 replicas. Each figure is the median
/// of `rounds` runs (at least one), because other processes affect the CPU caches.
pub fn measure(nodes: usize, tasks: usize, rounds: usize) -> Scale {
    let rounds: Vec<Scale> = (0..rounds).map(|_| fill(nodes, tasks)).collect();
    let last = &rounds[rounds.len() - 1];
    let tenth = |n: usize| median(rounds.iter().map(|round| round.tenths[n]), f64::total_cmp);
    Scale {
        tenths: (0..last.tenths.len()).map(tenth).collect(),
        reschedule: median(rounds.iter().map(|round| round.reschedule), Ord::cmp),
        ..*last
    }
}

fn median<T>(values: impl Iterator<Item = T>, order: impl Fn(&T, &T) -> Ordering) -> T {
    let mut values: Vec<T> = values.collect();
    values.sort_by(order);
    values.swap_remove(values.len() / 2)
}

fn fill(nodes: usize, tasks: usize) -> Scale {
    const REPLICAS: usize = 1000;
    let mut rng = StdRng::seed_from_u64(7);
    let mut state = State::default();
    let mut changes = cluster::founding();
    // The default network needs an address for every task.
    for change in &mut changes {
        if let Change::CreateNetwork(network) = change {
            cluster::widen(network);
        }
    }
    let ids: Vec<NodeId> = (0..nodes)
        .map(|_| NodeId::from_random(rng.random()))
        .collect();
    for (index, id) in ids.iter().enumerate() {
        let addr = std::net::Ipv4Addr::from(0xac10_0000 + u32::try_from(index).expect("few"));
        let mut node = cluster::node(*id, index, None, addr.into());
        node.status.state = NodeState::Ready;
        changes.push(Change::CreateNode(Box::new(node)));
    }
    let found = Command { at: START, changes };
    state
        .apply(Version(1), &found)
        .expect("a new cluster's own objects do not collide");
    let mut leader = Leader {
        planner: Planner::new(&state),
        state,
        now: START,
        rng,
    };
    leader.settle();
    let tenth = tasks / 10;
    let mut tenths = Vec::new();
    let (mut placed, mut spent) = (0, Duration::ZERO);
    for n in 0..tasks / REPLICAS {
        let mode = ServiceMode::Replicated {
            replicas: REPLICAS as u64,
        };
        let mut spec = cluster::service(&format!("s{n}"), "good:1", mode);
        spec.endpoint.mode = EndpointMode::DnsRoundRobin;
        let id = ServiceId::from_random(leader.rng.random());
        let create = create_service(&leader.state, id, spec).expect("the spec is good");
        let begun = cpu_time();
        leader.apply(vec![create]);
        leader.settle();
        spent += cpu_time().saturating_sub(begun);
        let tasks = leader.state.task_count() - placed;
        if tasks >= tenth {
            #[expect(clippy::cast_precision_loss, reason = "a million is exact")]
            tenths.push(tasks as f64 / spent.as_secs_f64());
            (placed, spent) = (leader.state.task_count(), Duration::ZERO);
        }
    }
    run_all_tasks(&mut leader);
    let (reschedule, moved) = lose_a_node(&mut leader, ids[nodes / 2]);
    Scale {
        tasks: leader.state.task_count(),
        tenths,
        reschedule,
        moved,
        memory_bytes: peak_memory(),
    }
}

/// Every agent reports that its tasks run.
pub(crate) fn run_all_tasks(leader: &mut Leader) {
    let tasks: Vec<_> = leader
        .state
        .tasks()
        .filter(|task| task.status.state == TaskState::Assigned)
        .map(|task| task.id)
        .collect();
    for batch in tasks.chunks(1000) {
        let running = batch.iter().map(|id| Change::SetTaskStatus {
            id: *id,
            reporter: None,
            status: TaskStatus {
                state: TaskState::Running,
                at: leader.now,
                ..TaskStatus::default()
            },
        });
        let running = running.collect();
        leader.apply(running);
    }
    leader.settle();
}

fn lose_a_node(leader: &mut Leader, node: NodeId) -> (Duration, usize) {
    leader.now = leader.now.after(Duration::from_mins(1));
    let lost = leader.state.tasks_on(node).count();
    let down = Change::SetNodeStatus {
        id: node,
        status: NodeStatus {
            state: NodeState::Down,
            message: "heartbeat failure".to_owned(),
            addr: String::new(),
            since: leader.now,
        },
    };
    let begun = cpu_time();
    let plan = leader
        .planner
        .decide(&leader.state, vec![down], leader.now, &mut leader.rng);
    let mut elsewhere = 0;
    for command in &plan.commands {
        let version = Version(leader.state.version().0 + 1);
        let (_, changes) = leader
            .state
            .apply(version, command)
            .expect("nobody else changes this state");
        for change in &changes {
            leader.planner.observe(change);
            if let ObjectChange::Task {
                before: None,
                after: Some(task),
            } = change
            {
                elsewhere += usize::from(task.node.is_some_and(|at| at != node));
            }
        }
    }
    let took = cpu_time().saturating_sub(begun);
    assert_eq!(elsewhere, lost, "every task of the node has a successor");
    (took, elsewhere)
}

/// Returns this thread's CPU time.
pub(crate) fn cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)
        .expect("every Linux has this clock")
        .into()
}

/// `VmHWM` of proc(5).
fn peak_memory() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}
