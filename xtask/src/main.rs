//! `cargo xtask check` is every check that needs no privileges; `cargo xtask test` runs the tests;
//! `cargo xtask fix` rewrites what can be rewritten.
#![expect(clippy::print_stdout, reason = "a tool talks to its user")]

mod arrows;
mod client;
mod cycles;
mod model;
mod phases;
mod releases;
mod report;
mod skips;
mod sources;
mod stress;
mod tiers;
mod volumes;

use std::process::{Command, ExitCode};

use anyhow::{Context, bail};

const USAGE: &str = "\
cargo xtask check          formatting, lints, crate arrows, licences, sources and the size of a release build
                           --without-lints: for builds whose compiler is clippy's, as in .ci/run
cargo xtask test [ARGS]    runs all but the slow tests (needs root and cargo-nextest); ARGS go to the runner
                           --unit: only the unit tests that need no root
                           --default: only the tier of tests/run.sh
                           --ci: only CI's tier; --rest: only the others
                           --full: also the slow tier; --slow: only that tier
                           --stress N: repeats the tests N times beside CPU load
cargo xtask phases [ARGS]  runs the phases of the full tier; call it as .ci/run --full
cargo xtask fix            formats, and applies the lints' own suggestions";

fn main() -> anyhow::Result<ExitCode> {
    let mut args = std::env::args().skip(1);
    let task = args.next().unwrap_or_default();
    let rest: Vec<String> = args.collect();
    match task.as_str() {
        "check" => check(rest.first().is_none_or(|flag| flag != "--without-lints"))?,
        "test" => tiers::run(&rest)?,
        "phases" => phases::run(&rest)?,
        "fix" => {
            cargo(&[
                "clippy",
                "--workspace",
                "--all-targets",
                "--fix",
                "--allow-dirty",
            ])?;
            cargo(&["fmt", "--all"])?;
        }
        _ => {
            println!("{USAGE}");
            return Ok(ExitCode::from(2));
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn check(lints: bool) -> anyhow::Result<()> {
    cargo(&["fmt", "--all", "--check"])?;
    phases::coverage::check()?;
    tiers::check()?;
    arrows::check()?;
    cycles::check()?;
    client::check()?;
    volumes::check()?;
    model::check()?;
    releases::check()?;
    if lints {
        cargo(&[
            "clippy",
            "--workspace",
            "--all-targets",
            "--locked",
            "--",
            "-D",
            "warnings",
        ])?;
    }
    if has("cargo-deny") {
        cargo(&["deny", "--offline", "check", "bans", "licenses", "sources"])?;
    } else {
        println!(
            "skipped the licence check: install cargo-deny with cargo install --locked cargo-deny"
        );
    }
    Ok(())
}

fn has(tool: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(tool).is_file())
}

fn cargo_command(args: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(args);
    command
}

fn cargo(args: &[&str]) -> anyhow::Result<()> {
    println!("$ cargo {}", args.join(" "));
    let status = cargo_command(args).status().context("start cargo")?;
    if !status.success() {
        bail!("cargo {} failed: {status}", args.join(" "));
    }
    Ok(())
}
