//! Deterministic simulation of whole clusters, on one thread in virtual time. A seed drives the
//! users and faults. The decisions and the replicated state are the real code.
//!
//! ```text
//! users ──► managers: real planner, liveness, dispatcher's sets, checks of requests, State::apply
//!              │  ▲       on a model of the replicated log
//!        sets  ▼  │  statuses, over modelled streams
//!           agents: real pass, task machine, outbox
//!              │        on a modelled kernel
//! ```
//! A seed always produces the same events. While faults are injected, `invariants` checks every log
//! entry, start and stop. After the faults end, `converged` checks the final state. `mutants` lists
//! deliberate bugs that these checks must detect.

mod agent;
mod cluster;
mod converged;
mod data;
mod faults;
pub mod growth;
mod invariants;
mod kernel;
mod log;
mod manager;
pub mod membership;
mod mutants;
mod network;
mod projects;
mod rebalancing;
pub mod rotation;
mod routes;
pub mod scale;
mod trace;
mod users;
mod world;

use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use shoal_types::TaskState;

pub use self::mutants::Mutant;
use self::{
    users::Tidy,
    world::{Event, START, World},
};

/// How long faults are injected.
const CHAOS: Duration = Duration::from_secs(25);
/// The time limit for convergence after the faults end.
const REST: Duration = Duration::from_mins(4);

/// The nodes and workloads of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// Stateless services, on nodes with the feature level of the previous release.
    Released,
    /// Stateless services, on nodes with the current feature level.
    Stateless,
    /// Also databases, cluster images and scheduled jobs.
    Stateful,
    /// Stateless services with routes. This scenario runs only on request.
    Routed,
    /// A Compose project with shared data, and manager restores. This scenario runs only on
    /// request.
    Projects,
    /// Stateless Compose services with routes, on sick and flapping nodes. This scenario runs only on request.
    Rebalancing,
}

impl Scenario {
    fn has_disks(self) -> bool {
        matches!(self, Self::Stateful | Self::Projects)
    }

    fn has_routers(self) -> bool {
        matches!(self, Self::Routed | Self::Rebalancing)
    }

    fn of(seed: u64, options: Options) -> Self {
        options.scenario.unwrap_or(match seed % 4 {
            0 => Self::Released,
            1 => Self::Stateless,
            _ => Self::Stateful,
        })
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    /// `None` lets the seed choose.
    pub scenario: Option<Scenario>,
    pub mutant: Option<Mutant>,
    /// Keep the last events for a report.
    pub trace: bool,
    /// Print every event.
    pub verbose: bool,
}

/// A broken invariant.
#[derive(Debug, Clone)]
pub struct Violation {
    pub invariant: &'static str,
    pub detail: String,
}

/// A seed that failed.
#[derive(Debug, Clone)]
pub struct Failure {
    pub seed: u64,
    pub violation: Violation,
    /// The last events before the failure.
    pub events: Vec<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.events {
            writeln!(f, "{line}")?;
        }
        let Violation { invariant, detail } = &self.violation;
        writeln!(f, "seed {}: {invariant}: {detail}", self.seed)?;
        let seed = self.seed;
        write!(
            f,
            "replay: cargo run -p simulation --release -- --seed {seed} --verbose"
        )
    }
}

/// Statistics of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Summary {
    pub events: u64,
    pub commits: u64,
    /// A hash of all events, in order.
    pub digest: u64,
}

/// Runs one seed. A failing seed is run again with tracing, to report its last events.
pub fn run(seed: u64, options: Options) -> Result<Summary, Box<Failure>> {
    match run_once(seed, options) {
        Err(_) if !options.trace => run_once(
            seed,
            Options {
                trace: true,
                ..options
            },
        ),
        result => result,
    }
}

fn run_once(seed: u64, options: Options) -> Result<Summary, Box<Failure>> {
    let mut shape = StdRng::seed_from_u64(seed ^ 0x0005_1a9e);
    let managers = [1, 3, 3, 3, 5][shape.random_range(0..5)];
    // A run with 30 hosts can take as long as a hundred small runs, so only the `Released` scenario
    // uses clusters of that size.
    let is_released = Scenario::of(seed, options) == Scenario::Released;
    let most = if is_released { 30 } else { 14 };
    let hosts = match shape.random_range(0..40) {
        0 => shape.random_range(12..=most),
        1..=6 => shape.random_range(6..=10),
        _ => shape.random_range(3..=5),
    };
    let is_project = options.scenario == Some(Scenario::Projects);
    let is_rebalancing = options.scenario == Some(Scenario::Rebalancing);
    let mut world = if is_project || is_rebalancing {
        // Restores are simulated only in clusters with one manager.
        World::new(
            seed,
            if managers == 5 { 3 } else { 1 },
            hosts.min(4),
            options,
        )
    } else {
        World::new(seed, managers, hosts.max(managers), options)
    };

    let script = if is_project {
        projects::run
    } else if is_rebalancing {
        rebalancing::run
    } else {
        chaos_then_rest
    };
    let outcome = catch_unwind(AssertUnwindSafe(|| script(&mut world, &mut shape)));
    if let Err(panic) = outcome {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied());
        world.violate("nothing panics", text.unwrap_or("a panic").to_owned());
    }
    finish(world, seed)
}

fn finish(world: World, seed: u64) -> Result<Summary, Box<Failure>> {
    match world.violation {
        Some(violation) => Err(Box::new(Failure {
            seed,
            violation,
            events: world.trace.lines.into(),
        })),
        None => Ok(Summary {
            events: world.events,
            commits: world.witness.state().version().0,
            digest: world.trace.digest,
        }),
    }
}

fn chaos_then_rest(world: &mut World, shape: &mut StdRng) {
    world.chaos = true;
    world.hiccups = shape.random_bool(0.7);
    let first = users::first(world.now);
    world.at(first, Event::User);
    world.at(first, Event::Fault);
    world.run_until(START.after(CHAOS));
    world.heal();
    // First converge with one broken service, which must report a reason, and then with none.
    for (tidy, quiet) in [(Tidy::AllButOne, 1), (Tidy::Everything, 3)] {
        world.users.tidy = Some(tidy);
        let begun = world.now;
        let mut rested = 0;
        while world.violation.is_none() && rested < quiet {
            let next = world.now.after(Duration::from_millis(1_500));
            world.run_until(next);
            let unsettled = match tidy {
                Tidy::AllButOne => world.unexplained(),
                Tidy::Everything => world.unsettled(),
            };
            rested = if unsettled.is_none() { rested + 1 } else { 0 };
            if let Some(why) = unsettled
                && world.now.since(begun) > REST
            {
                world.violate("healed clusters converge", why);
            }
        }
    }
    if world.violation.is_none()
        && let Some(undone) = world.undone()
    {
        world.violate("nothing is left to do", undone);
    }
    world.check_history();
}

/// Freezes or isolates each machine in turn for 5 s, at varying points of its heartbeat period.
/// With default liveness settings, no task may restart.
pub fn pauses_restart_nothing(seed: u64, options: Options) -> Result<Summary, Box<Failure>> {
    let mut world = World::new(seed, 3, 5, options);
    let mut shape = StdRng::seed_from_u64(seed);
    world.add_services();
    world.run_until(START.after(Duration::from_secs(20)));
    if let Some(why) = world.unsettled() {
        world.violate("a calm cluster converges", why);
    }
    let before = world
        .witness
        .state()
        .tasks()
        .map(|task| task.id)
        .collect::<Vec<_>>();
    for host in 0..5 {
        let length = Duration::from_secs(5);
        if shape.random() {
            world.freeze(host, length);
        } else {
            for other in 0..5 {
                world.cut(host, other, length);
                world.cut(other, host, length);
            }
        }
        let next = world
            .now
            .after(Duration::from_millis(20_000 + shape.random_range(0..1_000)));
        world.run_until(next);
    }
    let state = world.witness.state();
    let after: Vec<_> = state.tasks().map(|task| task.id).collect();
    let stopped = state
        .tasks()
        .find(|task| task.status.state != TaskState::Running);
    if before != after || stopped.is_some() {
        let text = format!(
            "{} tasks were there, now {}; {stopped:?}",
            before.len(),
            after.len()
        );
        world.violate("a pause of 5 s restarts nothing", text);
    }
    finish(world, seed)
}

/// Runs `seeds` on `threads` threads. Stops at the first failure unless `go_on` is set.
pub fn run_all(
    seeds: std::ops::Range<u64>,
    threads: usize,
    options: Options,
    go_on: bool,
) -> (Vec<Summary>, Vec<Failure>) {
    let next = Mutex::new(seeds);
    let results = Mutex::new((Vec::new(), Vec::new()));
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed)
                    && let Some(seed) = { next.lock().next() }
                {
                    match run(seed, options) {
                        Ok(summary) => results.lock().0.push(summary),
                        Err(failed) => {
                            stop.store(!go_on, Ordering::Relaxed);
                            results.lock().1.push(*failed);
                        }
                    }
                }
            });
        }
    });
    results.into_inner()
}
