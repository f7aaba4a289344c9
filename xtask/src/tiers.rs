//! `cargo xtask test`: selects a tier of tests, and runs it.

use std::{env, process::Command};

use anyhow::{Context, Result, ensure};

use crate::{
    cargo, cargo_command, has,
    report::Report,
    skips::{self, Skip},
    stress,
};

const DEFAULT_TIER: &str = include_str!("../../tests/default-tier.txt");
const CI_TIER: &str = include_str!("../../tests/ci-tier.txt");

/// The most end-to-end tests in CI. Two cores run four at once, so this takes about 15 minutes on a slow machine.
const MAX_END_TO_END: usize = 190;

/// These take minutes without optimisation, so the phase `simulations` has its own build.
const SIMULATIONS: &str = "package(simulation)";

/// The fuzz library includes files of other crates, whose tests compile only in those crates.
const PACKAGES: &[&str] = &["--locked", "--workspace", "--exclude", "shoal-fuzz"];
const UNIT_TARGETS: &[&str] = &["--lib", "--bins"];
/// The test programs from which [`DEFAULT_TIER`] selects.
const LISTED_TARGETS: &[&str] = &["--test", "cluster", "--test", "seeds"];

const LEFT_OUT: &str = "\
Left out of the default tier:
  tests/run.sh --ci     also the crates' integration tests, and an end-to-end test of each further promise
  tests/run.sh --rest   the other end-to-end tests
  tests/run.sh --full   all of those, and the slow tests, simulations, virtual machines and release builds";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Tier {
    Unit,
    Default,
    Ci,
    /// The end-to-end tests that are neither in [`Tier::Ci`] nor slow.
    Rest,
    /// [`Tier::Ci`] and [`Tier::Rest`].
    Ordinary,
    Slow,
    Full,
}

#[derive(Debug, PartialEq, Eq)]
struct Options<'a> {
    tier: Tier,
    rounds: Option<u32>,
    /// The arguments for the test runner.
    args: Vec<&'a str>,
}

impl<'a> Options<'a> {
    fn parse(mut words: impl Iterator<Item = &'a str>) -> Result<Self> {
        let (mut tiers, mut rounds, mut args) = (Vec::new(), None, Vec::new());
        while let Some(word) = words.next() {
            match word {
                "--unit" => tiers.push(Tier::Unit),
                "--default" => tiers.push(Tier::Default),
                "--rest" => tiers.push(Tier::Rest),
                "--ci" => tiers.push(Tier::Ci),
                "--slow" => tiers.push(Tier::Slow),
                "--full" => tiers.push(Tier::Full),
                "--stress" => {
                    let count = words.next().and_then(|count| count.parse().ok());
                    let count = count.filter(|count| (1..=10_000).contains(count));
                    rounds =
                        Some(count.context("--stress needs a number of rounds, from 1 to 10000")?);
                }
                _ => args.push(word),
            }
        }

        ensure!(
            tiers.len() <= 1,
            "pass only one of --unit, --default, --rest, --ci, --slow and --full"
        );
        let tier = tiers.pop().unwrap_or(Tier::Ordinary);
        ensure!(
            rounds.is_none() || !matches!(tier, Tier::Unit | Tier::Default),
            "--stress does not work with --unit or --default: select tests by name"
        );
        ensure!(
            tier != Tier::Default || args.is_empty(),
            "--default takes no names: omit it"
        );
        Ok(Self { tier, rounds, args })
    }
}

pub(crate) fn run(words: &[String]) -> Result<()> {
    let Options {
        tier,
        rounds,
        mut args,
    } = Options::parse(words.iter().map(String::as_str))?;
    if tier == Tier::Unit {
        // The tests that need root are marked `#[ignore]`.
        let runner = if has("cargo-nextest") {
            ["nextest", "run"]
        } else {
            ["test", "--no-fail-fast"]
        };
        return cargo(&[&runner, PACKAGES, UNIT_TARGETS, &args].concat());
    }

    let releases = skips::releases()?;
    let skips = skips::skips(skips::Conditions {
        full: matches!(tier, Tier::Slow | Tier::Full),
        wireguard: skips::kernel_has_wireguard(),
        rootless: skips::allows_rootless(),
        releases: releases.is_some(),
        compose: std::env::var_os("SHOAL_TEST_COMPOSE").is_some(),
    });
    if tier == Tier::Default {
        return run_default(&skips);
    }

    ensure!(
        has("cargo-nextest"),
        "this tier needs cargo-nextest: run cargo install --locked cargo-nextest"
    );
    let is_whole_ci = tier == Tier::Ci && args.is_empty();
    let filter = match tier {
        Tier::Ci => ci_filter(),
        Tier::Rest => format!("not ({SIMULATIONS} | {})", ci_filter()),
        Tier::Slow => format!("test({}) - {SIMULATIONS}", skips::SLOW),
        _ => format!("not {SIMULATIONS} | {}", ci_filter()),
    };
    let filter = format!("--filterset={filter}");
    args.insert(0, &filter);
    let command = || {
        let mut command = nextest(&[&["--workspace", "--locked"], &args[..]].concat(), &skips);
        command.envs(releases.iter().map(|path| ("SHOAL_RELEASES", path)));
        command
    };
    if let Some(rounds) = rounds {
        cargo(&["test", "--workspace", "--locked", "--no-run", "--quiet"])?;
        return stress::run(rounds, command);
    }

    let mut report = Report::default();
    report.run(command())?;
    report.print_slowest();
    for skip in &skips {
        println!("skipped {}: {}", skip.pattern, skip.reason);
    }
    ensure!(!report.has_failed, "some tests failed");
    if is_whole_ci {
        check_listed_ran(&report, &skips, &[DEFAULT_TIER, CI_TIER])?;
    }
    Ok(())
}

/// Keeps CI within its time. A test that no list names is in the tier `--rest`.
pub(crate) fn check() -> Result<()> {
    let all = listed(DEFAULT_TIER).chain(listed(CI_TIER));
    let count = all.filter(|name| name.contains("::")).count();
    ensure!(
        count <= MAX_END_TO_END,
        "CI has {count} end-to-end tests, but the limit is {MAX_END_TO_END}: remove some from tests/ci-tier.txt"
    );
    Ok(())
}

/// Fails if a list names a test that was renamed or removed.
fn check_listed_ran(report: &Report, skips: &[Skip], lists: &[&'static str]) -> Result<()> {
    let names = lists.iter().flat_map(|list| runnable(list, skips));
    let missing: Vec<_> = names.filter(|name| !report.output.contains(name)).collect();
    ensure!(
        missing.is_empty(),
        "tests/*-tier.txt lists tests that did not run: {missing:?}"
    );
    Ok(())
}

/// Runs the default tier. Distributions have no package of nextest, so it also works without.
fn run_default(skips: &[Skip]) -> Result<()> {
    let (filter, mut report) = (default_filter(), Report::default());
    if env::var("SHOAL_TEST_PROFILE").is_ok_and(|profile| profile == "dev") {
        report.run(nextest(&["--workspace", "--locked", "-E", &filter], skips))?;
        report.print_slowest();
    } else {
        run_unoptimised(skips, &mut report)?;
    }

    for skip in skips {
        if listed(DEFAULT_TIER).any(|name| name.contains(skip.pattern)) {
            println!("skipped {}: {}", skip.pattern, skip.reason);
        }
    }
    println!("{LEFT_OUT}");
    ensure!(!report.has_failed, "some tests failed");
    check_listed_ran(&report, skips, &[DEFAULT_TIER])
}

fn run_unoptimised(skips: &[Skip], report: &mut Report) -> Result<()> {
    // Every command selects the same packages and features, so nothing is compiled twice.
    let build = [PACKAGES, &["--profile", "quick", "--no-default-features"]].concat();
    let test = |targets: &[&str]| {
        cargo_command(&[&["test", "--no-fail-fast"], &build[..], targets].concat())
    };

    println!("=== 1 of 3: build");
    let mut tests = test(&[UNIT_TARGETS, LISTED_TARGETS, &["--no-run"]].concat());
    // Huge pages make the compiler faster.
    ensure!(
        tests.env("MALLOC_CONF", "thp:always").status()?.success(),
        "the build failed"
    );
    cargo(&[&["build", "--bin", "shoal"], &build[..], LISTED_TARGETS].concat())?;

    // Most tests wait for part of their time.
    let threads = format!("--test-threads={}", 2 * cpus());
    println!("=== 2 of 3: unit tests");
    let mut units = test(UNIT_TARGETS);
    units.args(["--", "--include-ignored", "--quiet", &threads]);
    for pattern in skips.iter().map(|skip| skip.pattern).chain(excluded()) {
        units.args(["--skip", pattern]);
    }
    report.run(units)?;

    println!(
        "=== 3 of 3: {} end-to-end tests and simulations",
        runnable(DEFAULT_TIER, skips).count()
    );
    let mut others = test(LISTED_TARGETS);
    others
        .args(["--", "--exact", &threads])
        .args(runnable(DEFAULT_TIER, skips));
    report.run(others)
}

fn nextest(args: &[&str], skips: &[Skip]) -> Command {
    const THREADS: &str = "NEXTEST_TEST_THREADS";

    let mut command = cargo_command(&[&["nextest", "run"], args].concat());
    if !args.contains(&"--") {
        command.arg("--");
    }
    command.arg("--include-ignored");
    command.args(skips.iter().flat_map(|skip| ["--skip", skip.pattern]));

    if env::var_os(THREADS).is_none() {
        // `.config/nextest.toml` explains the number.
        command.env(THREADS, (7 * cpus()).to_string());
    }
    command
}

pub(crate) fn cpus() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Returns the names in the list of a tier.
fn listed(list: &'static str) -> impl Iterator<Item = &'static str> {
    list.lines()
        .filter(|line| line.starts_with(char::is_alphabetic))
}

fn runnable(list: &'static str, skips: &[Skip]) -> impl Iterator<Item = &'static str> {
    listed(list).filter(|name| !skips.iter().any(|skip| name.contains(skip.pattern)))
}

/// Returns parts of the names of the unit tests that the default tier leaves out.
fn excluded() -> impl Iterator<Item = &'static str> {
    DEFAULT_TIER
        .lines()
        .filter_map(|line| line.strip_prefix("- "))
}

/// Returns the default tier as a filter of nextest.
fn default_filter() -> String {
    let mut filter = "((kind(lib) | kind(bin))".to_owned();
    filter.extend(excluded().map(|part| format!(" - test({part})")));
    filter.push(')');
    filter.extend(listed(DEFAULT_TIER).map(|name| format!(" | test(={name})")));
    filter
}

/// Returns CI's tier as a filter of nextest.
fn ci_filter() -> String {
    let mut filter = format!("not (package(cluster-tests) | {SIMULATIONS})");
    let names = listed(DEFAULT_TIER).chain(listed(CI_TIER));
    filter.extend(names.map(|name| format!(" | test(={name})")));
    filter
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tiers_and_rounds_are_separated_from_the_runners_arguments() {
        let parse = |line: &'static str| Options::parse(line.split(' '));
        let expected = Options {
            tier: Tier::Full,
            rounds: Some(3),
            args: vec!["storage::"],
        };
        assert_eq!(parse("--stress 3 storage:: --full").unwrap(), expected);

        for invalid in [
            "--stress",
            "--stress 0",
            "--stress name",
            "--unit --full",
            "--default name",
        ] {
            parse(invalid).unwrap_err();
        }
    }
}
