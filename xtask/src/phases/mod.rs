//! `.ci/run --full`: runs the phases of the full tier, and remembers their results for each commit.

pub(crate) mod coverage;
mod table;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

use anyhow::{Context, Result, ensure};

use self::table::{PHASES, Phase};

const PRELUDE: &str = r#"
die() { echo "$*" >&2; exit 1; }
. deploy/build.sh
. tests/dependencies.sh
export PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin
"#;

/// Runs the script `$1` for at most `$2`, and shows its log `$3`. A pipe would stay open in a leaked
/// daemon. `timeout` ends its own process group, which Ctrl-C reaches only through the trap.
const SUPERVISOR: &str = r#"
: >"$3"
env --default-signal timeout --kill-after 1m "$2" bash -euo pipefail -c "$1" >>"$3" 2>&1 &
phase=$!
trap 'kill $phase' INT TERM HUP
tail --lines +1 --follow --sleep-interval 0.2 --pid $phase "$3" &
wait $phase
status=$?
wait
exit $status
"#;

const PASSED: &str = "passed";
/// The exit status of `timeout` at the limit.
const TIMED_OUT: i32 = 124;

pub(crate) fn run(names: &[String]) -> Result<()> {
    let target = env::var_os("CARGO_TARGET_DIR").map_or_else(|| "target".into(), PathBuf::from);
    let commit = clean_commit();
    let directory = target
        .join("phases")
        .join(commit.as_deref().unwrap_or("uncommitted"));
    let directory = std::path::absolute(directory)?;
    if names == ["--list"] {
        print_results(PHASES, &directory);
        return Ok(());
    }

    let has_passed =
        |phase: &Phase| commit.is_some() && result(phase, &directory).starts_with(PASSED);
    let phases = select(names, has_passed)?;
    let failed = run_all(&phases, PRELUDE, &directory)?;

    print_results(if names.is_empty() { PHASES } else { &phases }, &directory);
    println!("The logs are in {}", directory.display());
    ensure!(
        failed.is_empty(),
        "these phases failed: {}",
        failed.join(" ")
    );
    Ok(())
}

/// Returns the commit, unless the files differ from it.
fn clean_commit() -> Option<String> {
    let git = |args: [&str; 2]| {
        let output = Command::new("git").args(args).output().ok()?;
        output
            .status
            .success()
            .then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    git(["status", "--porcelain"]).filter(String::is_empty)?;
    git(["rev-parse", "HEAD"])
}

/// Returns the named phases, or else those that have not passed, with the builds that they use.
fn select(names: &[String], has_passed: impl Fn(&Phase) -> bool) -> Result<Vec<Phase>> {
    for name in names {
        ensure!(
            PHASES.iter().any(|phase| phase.name == name),
            "there is no phase {name}: see .ci/run --full --list"
        );
    }

    let is_wanted = |phase: &&Phase| match names {
        [] => !has_passed(phase),
        _ => names.iter().any(|name| name == phase.name),
    };
    let wanted = PHASES.iter().filter(is_wanted);
    let needed: Vec<_> = wanted
        .flat_map(|phase| phase.after.iter().chain([&phase.name]))
        .collect();
    Ok(PHASES
        .iter()
        .filter(|phase| needed.contains(&&phase.name))
        .copied()
        .collect())
}

/// Returns the names of the phases that failed. A failure stops only the phases that depend on it.
fn run_all(phases: &[Phase], prelude: &str, directory: &Path) -> Result<Vec<&'static str>> {
    let mut failed = Vec::new();
    for phase in phases {
        println!("=== {}", phase.name);
        let own = directory.join(phase.name);
        fs::create_dir_all(&own).with_context(|| format!("failed to create {}", own.display()))?;
        fs::write(own.join("result"), "unfinished")?;

        let result = match phase.after.iter().find(|name| failed.contains(*name)) {
            Some(name) => format!("not run, because {name} failed"),
            None => run_one(phase, prelude, &own)?,
        };
        println!("=== {}: {result}", phase.name);
        fs::write(own.join("result"), &result)?;
        if !result.starts_with(PASSED) {
            failed.push(phase.name);
        }
    }
    Ok(failed)
}

fn run_one(phase: &Phase, prelude: &str, logs: &Path) -> Result<String> {
    let began = Instant::now();
    let status = Command::new("bash")
        .args(["-c", SUPERVISOR, phase.name])
        .arg([prelude, phase.prerequisites, phase.command].join("\n"))
        .arg(format!("{}m", phase.limit_minutes))
        .arg(logs.join("output.log"))
        .env("SHOAL_TEST_LOGS", logs)
        .status()
        .context("failed to start bash")?;

    let verdict = match status.code() {
        Some(0) => PASSED,
        Some(TIMED_OUT) => "TIMED OUT",
        _ => "FAILED",
    };
    let seconds = began.elapsed().as_secs();
    Ok(format!("{verdict} in {}:{:02}", seconds / 60, seconds % 60))
}

fn result(phase: &Phase, directory: &Path) -> String {
    fs::read_to_string(directory.join(phase.name).join("result"))
        .unwrap_or_else(|_| "not run".to_owned())
}

fn print_results(phases: &[Phase], directory: &Path) {
    for phase in phases {
        println!("{:<17}{}", phase.name, result(phase, directory));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_phase_that_has_passed_runs_only_if_it_is_named_or_needed() {
        let selected = |names: &[String]| -> Vec<_> {
            let phases = select(names, |phase| phase.name != "slow-2").unwrap();
            phases.iter().map(|phase| phase.name).collect()
        };

        assert_eq!(selected(&[]), ["build", "slow-2"]);
        assert_eq!(selected(&["site".to_owned()]), ["site"]);
        select(&["sight".to_owned()], |_| false).unwrap_err();
    }

    #[test]
    fn a_phase_depends_only_on_earlier_ones_without_dependencies() {
        for (index, phase) in PHASES.iter().enumerate() {
            for name in phase.after {
                let earlier = PHASES[..index].iter().find(|other| other.name == *name);
                assert!(
                    earlier.is_some_and(|other| other.after.is_empty()),
                    "{phase:?}"
                );
            }
        }
    }

    #[test]
    fn a_failure_is_recorded_and_stops_only_the_phases_that_depend_on_it() {
        let directory = env::temp_dir().join(format!("phases-{}", std::process::id()));
        let phase = |name, command| Phase {
            name,
            command,
            ..PHASES[0]
        };
        let phases = [
            Phase {
                prerequisites: "false",
                ..phase("broken", "true")
            },
            Phase {
                after: &["broken"],
                ..phase("dependent", "true")
            },
            Phase {
                limit_minutes: 0.002,
                ..phase("hanging", "sleep 60")
            },
            phase("good", "echo output; echo error >&2"),
        ];

        let failed = run_all(&phases, "", &directory).unwrap();

        assert_eq!(failed, ["broken", "dependent", "hanging"]);
        for (phase, start) in phases
            .iter()
            .zip(["FAILED", "not run, because", "TIMED OUT", PASSED])
        {
            assert!(result(phase, &directory).starts_with(start), "{phase:?}");
        }
        let log = fs::read_to_string(directory.join("good/output.log")).unwrap();
        assert!(log.ends_with("output\nerror\n"), "{log}");
        fs::remove_dir_all(directory).unwrap();
    }
}
