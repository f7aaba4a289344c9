//! `cargo xtask check` is every check that needs no privileges; `cargo xtask test` runs the tests;
//! `cargo xtask fix` rewrites what can be rewritten.
#![expect(clippy::print_stdout, reason = "a tool talks to its user")]

mod arrows;
mod skips;

use std::{
    ffi::OsString,
    process::{Command, ExitCode},
};

use anyhow::{Context, bail};

/// The package with whole clusters.
const CLUSTER_TESTS: &str = "cluster-tests";

const USAGE: &str = "\
cargo xtask check          formatting, lints, crate arrows, licences and sources; writes nothing
                           --without-lints: for builds whose compiler is clippy's, as in .ci/run
cargo xtask test [ARGS]    builds the binary and runs every test (needs root); ARGS go to the runner
                           --full: includes the slow tier
cargo xtask test --unit    runs the unit tests that need no root; also takes ARGS
cargo xtask fix            formats, and applies the lints' own suggestions";

fn main() -> anyhow::Result<ExitCode> {
    let mut args = std::env::args().skip(1);
    let task = args.next().unwrap_or_default();
    let rest: Vec<String> = args.collect();
    match task.as_str() {
        "check" => check(rest.first().is_none_or(|flag| flag != "--without-lints"))?,
        "test" if rest.iter().any(|arg| arg == "--unit") => unit_tests(&rest)?,
        "test" => test(&rest)?,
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
    arrows::check()?;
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

/// Runs the tests in the crates' `src` directories. Those that need root are marked `#[ignore]`.
fn unit_tests(args: &[String]) -> anyhow::Result<()> {
    if args.iter().any(|arg| arg == "--full") {
        bail!("--unit and --full select different tiers: pass only one");
    }

    let mut command = if has("cargo-nextest") {
        vec!["nextest", "run"]
    } else {
        vec!["test", "--no-fail-fast"]
    };
    command.extend(["--locked", "--workspace", "--lib", "--bins"]);
    // This library includes files of other crates, whose tests compile only in those crates.
    command.extend(["--exclude", "shoal-fuzz"]);
    command.extend(
        args.iter()
            .map(String::as_str)
            .filter(|arg| *arg != "--unit"),
    );

    cargo(&command)
}

/// The end-to-end tests drive the real binary, which is built with the tests of its own package. Building it separately
/// would select other features of its dependencies and compile them twice.
fn test(args: &[String]) -> anyhow::Result<()> {
    let mut args: Vec<&str> = args.iter().map(String::as_str).collect();
    let full = args.contains(&"--full");
    args.retain(|arg| *arg != "--full");
    let releases = skips::releases();
    let skips = skips::skips(skips::Conditions {
        full,
        wireguard: skips::kernel_has_wireguard(),
        releases: releases.is_some(),
        data_roots: releases
            .as_ref()
            .is_some_and(|directory| directory.join("check.py").exists()),
    });

    if !args.contains(&"--") {
        args.push("--");
    }
    args.push("--include-ignored");
    args.extend(skips.iter().flat_map(|skip| ["--skip", skip.pattern]));
    let releases = releases.map(|directory| ("SHOAL_RELEASES", directory.into_os_string()));
    let result = run_tests(&args, releases.into_iter().collect());
    for skip in skips {
        println!("skipped {}: {}", skip.pattern, skip.reason);
    }
    result
}

/// `args` ends with the arguments of the test programs, after `--`.
fn run_tests(args: &[&str], mut env: Vec<(&str, OsString)>) -> anyhow::Result<()> {
    if has("cargo-nextest") {
        const THREADS: &str = "NEXTEST_TEST_THREADS";
        if std::env::var_os(THREADS).is_none() {
            // `.config/nextest.toml` explains the number.
            let cpus = std::thread::available_parallelism().map_or(1, usize::from);
            env.push((THREADS, (2 * cpus + 1).to_string().into()));
        }
        let nextest = ["nextest", "run", "--workspace", "--locked"];
        return cargo_with(&[&nextest, args].concat(), &env);
    }
    println!("cargo-nextest would be faster: cargo install --locked cargo-nextest");
    cargo(&["test", "--workspace", "--locked", "--no-run"])?;
    let test = ["test", "--locked", "--no-fail-fast"];
    let others = ["--workspace", "--exclude", CLUSTER_TESTS];
    let others = cargo_with(&[&test[..], &others, args].concat(), &env);
    // A small machine can run only one cluster at a time.
    let (clusters, serially) = (["--package", CLUSTER_TESTS], ["--test-threads", "1"]);
    let clusters = cargo_with(&[&test[..], &clusters, args, &serially].concat(), &env);
    others.and(clusters)
}

fn has(tool: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(tool).is_file())
}

fn cargo(args: &[&str]) -> anyhow::Result<()> {
    cargo_with(args, &[])
}

fn cargo_with(args: &[&str], env: &[(&str, OsString)]) -> anyhow::Result<()> {
    println!("$ cargo {}", args.join(" "));
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let status = Command::new(program)
        .args(args)
        .envs(env.iter().cloned())
        .status()
        .context("start cargo")?;
    if !status.success() {
        bail!("cargo {} failed: {status}", args.join(" "));
    }
    Ok(())
}
