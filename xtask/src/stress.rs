//! Repeats tests on a busy machine, where races are more likely.

use std::{env, fs, path::PathBuf, process::Command, thread};

use anyhow::{Context, Result, ensure};

use crate::{report::Report, tiers::cpus};

/// The number of busy threads. The default is one for every two CPUs.
const LOAD: &str = "SHOAL_STRESS_THREADS";

/// Runs the command `rounds` times, and keeps the output and the daemons' logs of failed rounds.
pub(crate) fn run(rounds: u32, command: impl Fn() -> Command) -> Result<()> {
    let threads = match env::var(LOAD) {
        Ok(text) => usize::from(
            text.parse::<u8>()
                .with_context(|| format!("{LOAD} must be from 0 to 255"))?,
        ),
        Err(_) => cpus().div_ceil(2),
    };
    for _ in 0..threads {
        // The threads end with the process.
        thread::spawn(|| {
            loop {
                std::hint::black_box(());
            }
        });
    }

    let target = env::var_os("CARGO_TARGET_DIR").map_or_else(|| "target".into(), PathBuf::from);
    let mut failed = Vec::new();
    for round in 1..=rounds {
        println!("=== round {round} of {rounds}; busy threads: {threads}");
        let logs =
            std::path::absolute(target.join(format!("stress/{}-{round}", std::process::id())))?;
        fs::create_dir_all(&logs)?;

        let (mut command, mut report) = (command(), Report::default());
        command.env("SHOAL_TEST_LOGS", &logs);
        report.run(command)?;

        if report.has_failed {
            fs::write(logs.join("output.log"), report.output)?;
            failed.push(logs.display().to_string());
        } else {
            fs::remove_dir_all(logs)?;
        }
    }

    ensure!(
        failed.is_empty(),
        "{} of {rounds} rounds failed. Their logs are in:\n  {}",
        failed.len(),
        failed.join("\n  ")
    );
    println!("all {rounds} rounds passed");
    Ok(())
}
