//! Seeded random sequences of commands on three nodes, while a visitor writes to the site.
//!
//! The oracle reads only the site, exit statuses, plans and `shoal status`:
//!
//! - Acknowledged rows and files exist, unless a restore discarded them.
//! - After exit status 0, the site serves the release that the plan named, unless it was stopped.
//! - If the site is down, `status` says so, and the suggested command works.
//!
//! A seed determines the steps, but not their timing. `CONTRIBUTING.md` lists the variables.
#![expect(clippy::print_stdout, reason = "the transcript explains a failure")]

mod checks;
mod mistakes;
mod operations;
mod oracle;
mod overlaps;
mod site;
mod steps;
mod user;

use std::{env, thread, time::Instant};

use cluster_tests::binary;

use self::site::Site;

struct Run {
    seed: u64,
    steps: usize,

    /// The names of the operations and disturbances to leave out, separated by commas.
    omit: String,
}

impl Run {
    fn perform(&self) {
        println!("{}", self.command());
        // Protected volumes move, and are restored, by other code than ordinary ones.
        let site = Site::new(self.seed.is_multiple_of(3));
        site.first_deployment();

        let (began, commands) = (Instant::now(), site.query("project --help").text);
        let steps = steps::generate(self.seed).filter(|step| {
            let is_missing = |name: &str| !commands.contains(&format!("\n  {name} "));
            !step.is_among(&self.omit) && !step.new_commands().any(is_missing)
        });
        for (number, step) in (1..=self.steps).zip(steps) {
            println!("step {number} at {} s: {step}", began.elapsed().as_secs());
            site.perform(step);
            if number % 3 == 1 {
                site.cheapen_backup_keys();
            }
        }

        site.remove();
        println!(
            "seed {}: {} steps passed; {}",
            self.seed,
            self.steps,
            site.summary()
        );
    }

    fn command(&self) -> String {
        format!(
            "to reproduce: SHOAL_RANDOM_SEED={} SHOAL_RANDOM_STEPS={} SHOAL_RANDOM_OMIT={} \
             SHOAL_TEST_BINARY={} cargo xtask test --full --no-capture random::long_slow",
            self.seed,
            self.steps,
            self.omit,
            binary().display()
        )
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if thread::panicking() {
            println!("{}", self.command());
        }
    }
}

#[test]
fn a_project_survives_a_short_random_sequence_of_operations() {
    let run = Run {
        seed: 1,
        steps: 8,

        // These wait for a lease to expire, or for an election.
        omit: "KillClient,KillDaemon".to_owned(),
    };
    run.perform();
}

/// A seed might not select these operations, each of which has once given a wrong result.
#[test]
fn a_project_survives_the_operations_that_have_exposed_faults() {
    let site = Site::new(false);
    site.first_deployment();

    for &operation in steps::REGRESSIONS {
        site.perform(steps::Step {
            operation,
            ..operations::PLAIN_DEPLOYMENT
        });
    }
    site.remove();
}

mod long_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn a_project_survives_a_long_random_sequence_of_operations() {
        let variable = |name: &str| env::var(format!("SHOAL_RANDOM_{name}")).ok();
        let run = Run {
            seed: variable("SEED").map_or(3, |text| text.parse().expect("a numeric seed")),
            steps: variable("STEPS").map_or(60, |text| text.parse().expect("a number of steps")),

            omit: variable("OMIT").unwrap_or_default(),
        };
        run.perform();
    }
}
