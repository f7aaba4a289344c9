//! Checks that the phases together run every test, and every part of the test scripts.

use anyhow::{Result, ensure};

use super::table::PHASES;
use crate::skips::{self, Conditions, SLOW};

const HOST: &str = include_str!("../../../tests/vm/host.sh");
const RELEASE: &str = include_str!("../../../tests/release.sh");

pub(crate) fn check() -> Result<()> {
    let commands: Vec<_> = PHASES.iter().map(|phase| phase.command).collect();
    let missing = missing(&commands, HOST);
    ensure!(
        missing.is_empty(),
        "no phase in xtask/src/phases/table.rs runs {}",
        missing.join(", ")
    );
    Ok(())
}

fn missing(commands: &[&str], host: &str) -> Vec<String> {
    let arguments = |program: &str| -> Vec<&str> {
        let lines = commands
            .iter()
            .filter_map(|line| line.strip_prefix(program));
        lines.flat_map(|line| line.split([' ', ','])).collect()
    };
    let mut missing = Vec::new();
    let mut require = |program: &str, word: &str| {
        if !arguments(program).contains(&word) {
            missing.push(format!("{program} {word}"));
        }
    };

    // Each pattern that the tiers skip needs another phase.
    require(".ci/run", "");
    require("tests/vm/machine.sh", "");
    require("cargo test --release", "simulation");
    let [ci, everything] = [false, true].map(|all| {
        skips::skips(Conditions {
            full: all,
            wireguard: all,
            rootless: true,
            releases: true,
            compose: true,
        })
    });
    for skip in ci
        .iter()
        .filter(|skip| !everything.contains(skip) && skip.pattern != SLOW)
    {
        require("tests/vm.sh --tests", skip.pattern);
    }

    for tier in [
        "tests/run.sh --rest --partition ",
        "tests/run.sh --slow --partition ",
    ] {
        let count = arguments(tier).len().max(1);
        for part in 1..=count {
            require(tier, &format!("hash:{part}/{count}"));
        }
    }

    for word in host_parts(host).chain(["--home", "--node-reboot", "--selinux-cluster"]) {
        require("tests/vm.sh", word);
    }
    for (step, _) in RELEASE
        .lines()
        .filter_map(|line| line.strip_prefix("step_")?.split_once("()"))
    {
        require("tests/release.sh", step);
    }
    missing
}

/// Returns the calls in `host.sh` that `--only` replaces.
fn host_parts(script: &str) -> impl Iterator<Item = &str> {
    let lists = script.split("|| selected_parts\n").skip(1);
    lists
        .flat_map(|list| {
            list.lines()
                .take_while(|line| !["else", "fi"].contains(line))
        })
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands_without(name: &str) -> Vec<&'static str> {
        let others = PHASES.iter().filter(|phase| phase.name != name);
        others.map(|phase| phase.command).collect()
    }

    #[test]
    fn each_phase_that_runs_tests_is_required() {
        check().unwrap();

        let optional = PHASES
            .iter()
            .map(|phase| phase.name)
            .filter(|name| missing(&commands_without(name), HOST).is_empty());
        assert_eq!(
            optional.collect::<Vec<_>>(),
            ["build", "clients", "site", "licences"]
        );
    }

    #[test]
    fn a_new_part_of_the_host_script_needs_a_phase() {
        for line in ["\n    firewalls\n", "\n    debian_package\n"] {
            let host = HOST.replace(line, &format!("{line}\n    new_part\n"));
            assert_eq!(
                missing(&commands_without(""), &host),
                ["tests/vm.sh new_part"]
            );
        }
    }
}
