//! Runs the simulation's seeds, and checks that they replay exactly and detect every mutant.

use simulation::{Mutant, Options, Scenario, pauses_restart_nothing, run, run_all};

/// Lowers this process's priority, so that the real daemons of other tests meet their timeouts.
fn lower_priority() {
    rustix::process::nice(19).expect("lower the priority");
}

/// Runs one part of the 1,000 seeds. The parts are separate tests.
fn part(number: u64) {
    const SEEDS: u64 = 125;
    lower_priority();
    let seeds = number * SEEDS..(number + 1) * SEEDS;
    let (held, failed) = run_all(seeds, 1, Options::default(), false);
    if let Some(failure) = failed.first() {
        panic!("{failure}");
    }
    assert_eq!(held.len() as u64, SEEDS);
}

macro_rules! clusters_hold_their_promises {
    ($($name:ident: $number:literal,)*) => {
        $(
            #[test]
            fn $name() {
                crate::part($number);
            }
        )*
    };
}

clusters_hold_their_promises! {
    clusters_hold_their_promises_1_of_8: 0,
    clusters_hold_their_promises_2_of_8: 1,
}

mod seeds_slow {
    clusters_hold_their_promises! {
        clusters_hold_their_promises_3_of_8: 2,
        clusters_hold_their_promises_4_of_8: 3,
        clusters_hold_their_promises_5_of_8: 4,
        clusters_hold_their_promises_6_of_8: 5,
        clusters_hold_their_promises_7_of_8: 6,
        clusters_hold_their_promises_8_of_8: 7,
    }
}

/// The sample for an unoptimised build. Its seeds follow those of the parts.
#[test]
fn clusters_hold_their_promises_for_a_few_seeds() {
    lower_priority();
    let (held, failed) = run_all(1000..1008, 1, Options::default(), false);
    if let Some(failure) = failed.first() {
        panic!("{failure}");
    }
    assert_eq!(held.len(), 8);
}

#[test]
fn http_routing_stays_correct_during_simulated_faults() {
    lower_priority();
    let options = Options {
        scenario: Some(Scenario::Routed),
        ..Options::default()
    };
    if let Some(failure) = run_all(0..30, 1, options, false).1.first() {
        panic!("{failure} --routed");
    }
}

#[test]
fn compose_projects_keep_their_volume_data_under_simulated_faults() {
    lower_priority();
    let options = Options {
        scenario: Some(Scenario::Projects),
        ..Options::default()
    };
    // The three individual seeds are regression tests. In each, a node connects to a manager that
    // does not know that the node's volume has moved.
    for seeds in [0..200, 3815..3816, 4078..4079, 9434..9435] {
        if let Some(failure) = run_all(seeds, 1, options, false).1.first() {
            panic!("{failure} --projects");
        }
    }
}

#[test]
fn rebalancing_ends_with_spread_replicas_on_sick_and_flapping_nodes() {
    lower_priority();
    let options = Options {
        scenario: Some(Scenario::Rebalancing),
        ..Options::default()
    };
    // In the individual seeds, a slot could move while its former task stops on a sick node.
    for seeds in [0..40, 147..148, 266..267] {
        if let Some(failure) = run_all(seeds, 1, options, false).1.first() {
            panic!("{failure} --rebalancing");
        }
    }
}

/// These seeds have found bugs before.
#[test]
fn the_simulation_passes_with_seeds_that_previously_failed() {
    lower_priority();
    // The seeds cover a jump of the leader's clock, a start-first update that is superseded twice,
    // and an address that is reused on another node.
    let options = Options {
        scenario: Some(Scenario::Released),
        ..Options::default()
    };
    for seed in [75, 89, 428, 47] {
        if let Err(failure) = run(seed, options) {
            panic!("{failure}");
        }
    }
}

#[test]
fn a_power_failure_does_not_duplicate_tasks_or_job_runs() {
    lower_priority();
    for seed in [1399, 10_924, 16_447, 17_995] {
        if let Err(failure) = run(seed, Options::default()) {
            panic!("{failure}");
        }
    }
}

#[test]
fn running_the_simulation_twice_with_the_same_seed_gives_the_same_result() {
    lower_priority();
    for seed in 0..8 {
        let once = run(seed, Options::default()).expect("the invariants hold");
        let again = Options {
            trace: true,
            ..Options::default()
        };
        assert_eq!(
            run(seed, again).expect("the invariants hold"),
            once,
            "seed {seed}"
        );
    }
}

#[test]
fn tasks_are_not_restarted_when_a_node_is_paused_for_five_seconds() {
    lower_priority();
    for seed in 0..20 {
        if let Err(failure) = pauses_restart_nothing(seed, Options::default()) {
            panic!("{failure}");
        }
    }
}

/// Every mutant must be detected within this many seeds.
const SEEDS: u64 = 500;

mod mutants_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn the_simulation_detects_deliberately_injected_bugs() {
        lower_priority();
        let mut missed = Vec::new();
        for mutant in Mutant::ALL {
            let options = Options {
                mutant: Some(mutant),
                scenario: Some(match mutant {
                    Mutant::SkipLastWrite | Mutant::PruneEverything => Scenario::Stateful,
                    Mutant::IgnoreOpenRequests => Scenario::Routed,
                    Mutant::NoGroups
                    | Mutant::NoReportAfterRestore
                    | Mutant::NoCopiesAfterRestore => Scenario::Projects,
                    _ => Scenario::Released,
                }),
                ..Options::default()
            };
            // Run the seeds in order, because `BlindToNodes` replaces tasks forever in some seeds
            // after the one that detects it.
            let (held, failed) = run_all(0..SEEDS, 1, options, false);
            match failed.first() {
                Some(failure) => println!(
                    "{mutant:?}: seed {}, after {} that held: {}",
                    failure.seed,
                    held.len(),
                    failure.violation.invariant
                ),
                None => missed.push(mutant),
            }
        }
        assert!(missed.is_empty(), "undetected mutants: {missed:?}");
    }
}

#[test]
fn the_growth_benchmark_gives_each_planner_work() {
    for cost in simulation::growth::measure(30) {
        let may_be_idle = matches!(cost.step, "problems" | "transfers");
        assert!(cost.results > 0 || may_be_idle, "{cost:?}");
    }
}
