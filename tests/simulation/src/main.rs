//! Runs simulated clusters: `cargo run -p simulation --release -- --seeds 1000`.
#![expect(clippy::print_stdout, reason = "a command-line tool")]

use std::{process::ExitCode, time::Instant};

use clap::Parser;
use simulation::{Mutant, Options, Scenario, pauses_restart_nothing, run, run_all, scale};

/// Use the daemon's allocator, because this program also benchmarks the managers' decisions.
#[global_allocator]
static HEAP: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[expect(
    unsafe_code,
    reason = "jemalloc reads its options from the symbol of this name: a pointer to a string that ends with a zero"
)]
#[unsafe(export_name = "malloc_conf")]
#[used]
static MALLOC_CONF: &[u8; 53] = b"narenas_ratio:1,dirty_decay_ms:1000,muzzy_decay_ms:0\0";

#[derive(Parser)]
struct Arguments {
    /// How many seeds to run.
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Run only this seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Continue after a failure.
    #[arg(long)]
    go_on: bool,
    /// Run the scenario in which pauses of 5 s must restart no task.
    #[arg(long, requires = "seed")]
    pauses: bool,
    /// Give the services routes.
    #[arg(long)]
    routed: bool,
    /// Deploy Compose projects with shared data, and restore the manager.
    #[arg(long, conflicts_with = "routed")]
    projects: bool,
    /// Make nodes sick and let them flap, and check the moves of replicas.
    #[arg(long, conflicts_with_all = ["routed", "projects"])]
    rebalancing: bool,
    /// Inject this mistake, such as NoGroups, to see whether the checks notice it.
    #[arg(long, value_parser = mutant)]
    mutant: Option<Mutant>,
    /// Print everything that happens.
    #[arg(long)]
    verbose: bool,
    #[arg(long, default_value_t = std::thread::available_parallelism().map_or(1, std::num::NonZero::get))]
    threads: usize,
    /// Benchmark a cluster of 10,000 nodes and 1,000,000 tasks, and print the medians of nine runs.
    #[arg(long)]
    scale: bool,
    /// Benchmark the planners with this many complete projects, and with a tenth of them.
    #[arg(long, value_name = "PROJECTS", value_parser = clap::value_parser!(u32).range(10..=30_000))]
    growth: Option<u32>,
}

fn mutant(name: &str) -> Result<Mutant, String> {
    let mut all = Mutant::ALL.into_iter();
    all.find(|mutant| format!("{mutant:?}") == name)
        .ok_or_else(|| format!("expected one of {:?}", Mutant::ALL))
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let begun = Instant::now();
    if let Some(projects) = arguments.growth {
        let [few, many] = [projects / 10, projects].map(simulation::growth::measure);
        for (few, many) in few.iter().zip(many) {
            let ratio = many.time.div_duration_f64(few.time);
            println!(
                "{:24} {:>9.1?} {:>9.1?} {ratio:>6.1} times, {} results",
                few.step, few.time, many.time, many.results
            );
        }
        return ExitCode::SUCCESS;
    }

    if arguments.scale {
        let scale = scale::measure(10_000, 1_000_000, 9);
        for (tenth, rate) in scale.tenths.iter().enumerate() {
            println!("tenth {}: {rate:.0} placements/s", tenth + 1);
        }
        println!(
            "{} tasks on 10,000 nodes in {} MiB at most; {} tasks of a dead node elsewhere after {:?} \
             (CPU time)",
            scale.tasks,
            scale.memory_bytes >> 20,
            scale.moved,
            scale.reschedule
        );
        return ExitCode::SUCCESS;
    }
    let options = Options {
        mutant: arguments.mutant,
        scenario: if arguments.projects {
            Some(Scenario::Projects)
        } else if arguments.rebalancing {
            Some(Scenario::Rebalancing)
        } else {
            arguments.routed.then_some(Scenario::Routed)
        },
        ..Options::default()
    };
    if let Some(seed) = arguments.seed {
        let options = Options {
            trace: true,
            verbose: arguments.verbose,
            ..options
        };
        let result = if arguments.pauses {
            pauses_restart_nothing(seed, options)
        } else {
            run(seed, options)
        };
        return match result {
            Ok(summary) => {
                println!("seed {seed} holds: {summary:?}, {:?}", begun.elapsed());
                ExitCode::SUCCESS
            }
            Err(failure) => {
                println!("{failure}");
                ExitCode::FAILURE
            }
        };
    }
    let seeds = arguments.first..arguments.first + arguments.seeds;
    let (held, failed) = run_all(seeds, arguments.threads, options, arguments.go_on);
    if arguments.go_on {
        for failure in &failed {
            let violation = &failure.violation;
            println!(
                "seed {}: {}: {}",
                failure.seed, violation.invariant, violation.detail
            );
        }
    } else if let Some(failure) = failed.first() {
        println!("{failure}");
    }
    let events: u64 = held.iter().map(|summary| summary.events).sum();
    let commits: u64 = held.iter().map(|summary| summary.commits).sum();
    println!(
        "{} seeds hold: {events} events, {commits} commits; {} fail; {:?}",
        held.len(),
        failed.len(),
        begun.elapsed()
    );
    if failed.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
