//! Runs a table of `docker` commands on Shoal and compares the results with those recorded from dockerd.
//!
//! `tests/cluster/differential/README.md` describes the data files and how to record them again.

mod cases;
mod facts;
mod inspect;
mod intended;
mod interpolation;
mod lan;
mod machine;
mod mounts;
mod normalize;
mod probe;
mod projects;
mod requests;
mod runner;

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    fmt::Write as _,
    fs,
    path::PathBuf,
    process::Command,
};

use cluster_tests::{Host, binary};

use cases::{BASELINE, Case};
use facts::Recording;
use intended::Intended;
use machine::Machine;
use runner::{Dockerd, Runner};

/// Returns the path of a data file.
fn data(name: &str) -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/differential")).join(name)
}

/// Returns the lines of a data file, without comments and empty lines.
fn data_lines(name: &str) -> Vec<String> {
    let text = fs::read_to_string(data(name)).unwrap();
    let is_comment = |line: &str| line.is_empty() || line == "#" || line.starts_with("# ");
    let lines = text.lines().filter(|line| !is_comment(line));
    lines.map(str::to_owned).collect()
}

/// Splits the table into the cases that run and those that the machine or `DIFFERENTIAL` excludes.
#[expect(clippy::print_stdout, reason = "reports the skipped cases")]
fn select(machine: &Machine) -> (Vec<Case>, Vec<Case>) {
    let filter = env::var("DIFFERENTIAL").unwrap_or_default();
    let (selected, skipped): (Vec<_>, Vec<_>) = cases::all().into_iter().partition(|case| {
        if !filter
            .split('|')
            .any(|text| case.text.contains(text) || case.table == text)
        {
            return case.text == BASELINE;
        }
        let unmet = case.conditions.iter().find(|c| !machine.meets(c));
        if let Some(condition) = unmet {
            println!("skipped, needs {condition}: {}", case.text);
        }
        unmet.is_none()
    });
    println!("{} cases run, {} skipped", selected.len(), skipped.len());
    (selected, skipped)
}

#[test]
fn containers_behave_as_under_dockerd_apart_from_intended_differences() {
    let machine = Machine::isolate();
    compare(&machine, Host::new().unwrap(), None);
}

mod user_namespace_slow {
    use super::{Host, Intended, Machine, compare};

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn containers_in_a_user_namespace_differ_only_as_listed() {
        let machine = Machine::isolate();
        let listed = Intended::read("user-namespace.txt");
        compare(&machine, Host::in_user_namespace().unwrap(), Some(listed));
    }
}

/// Runs the cases on `host`. `further` lists the differences that only this kind of host has.
fn compare(machine: &Machine, host: Host, mut further: Option<Intended>) {
    let mut host = host.with_short_log();
    host.start();
    let (cases, skipped) = select(machine);
    let results = Runner::new(machine, &host).run_all(&cases);

    let recording = Recording::read();
    let comparable = |key: &str| match key {
        "probe.cgroup.reservation" => machine.keeps_memory_reservation,
        _ => recording.cgroup_version == machine.cgroup_version || !facts::is_per_cgroup(key),
    };
    let mut intended = Intended::read("intended.txt");
    let mut unlisted: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (case, result) in cases.iter().zip(&results) {
        let expected = &recording.outcomes[&case.text];
        for mut difference in facts::differences(&expected.facts, &result.facts, comparable) {
            let mut lists = [&mut intended].into_iter().chain(&mut further);
            if lists.any(|list| list.allows(&case.text, &difference)) {
                continue;
            }
            if difference.starts_with("status:") {
                let errors = (&expected.error, &result.error);
                write!(
                    difference,
                    "\n# dockerd: {}\n# Shoal: {}",
                    errors.0, errors.1
                )
                .unwrap();
            }
            unlisted.entry(difference).or_default().push(&case.text);
        }
    }

    let mut report = String::new();
    for (difference, cases) in unlisted {
        let shown = if cases.len() > 20 { 2 } else { cases.len() };
        for case in &cases[..shown] {
            writeln!(report, "case {case}").unwrap();
        }
        if cases.len() > shown {
            writeln!(report, "# and {} more cases", cases.len() - shown).unwrap();
        }
        writeln!(report, "    {difference}\n").unwrap();
    }
    let is_complete = env::var_os("DIFFERENTIAL").is_none();
    let unused = is_complete.then(|| {
        further
            .as_ref()
            .unwrap_or(&intended)
            .unused(&skipped, comparable)
    });
    for line in unused.unwrap_or_default() {
        writeln!(report, "listed as intended, but no longer occurs: {line}").unwrap();
    }
    assert!(report.is_empty(), "dockerd => Shoal\n\n{report}");
}

#[test]
#[ignore = "rewrites the expected results: run tests/cluster/differential/record.sh"]
fn record_expected_output_from_dockerd() {
    let machine = Machine::isolate();
    let host = Host::new().unwrap();
    let dockerd = Dockerd::start(&host);
    let (cases, _) = select(&machine);
    let results = Runner::new(&machine, &host).run_all(&cases);

    // Skipped cases keep their previous results.
    let mut recording = Recording::read();
    recording.cgroup_version = machine.cgroup_version;
    let texts = cases.into_iter().map(|case| case.text);
    recording.outcomes.extend(texts.zip(results));
    recording.write(&cases::all(), &dockerd.version);
}

#[test]
fn every_test_case_has_a_reference_result_from_dockerd() {
    let cases = cases::all();
    assert!(cases.len() >= 400, "only {} cases", cases.len());
    let traffic = cases.iter().filter(|case| case.table == "traffic.txt");
    assert!(traffic.count() >= 100, "fewer than 100 traffic cases");
    let mut recorded = Recording::read().outcomes;
    for Case { text, .. } in cases {
        assert!(
            recorded.remove(&text).is_some(),
            "repeated, or not recorded by record.sh: {text}"
        );
    }
    assert!(recorded.is_empty(), "no such cases: {:?}", recorded.keys());
}

#[test]
fn every_flag_of_docker_run_has_a_test_or_an_exemption() {
    let steps = cases::all().into_iter().flat_map(|case| case.steps);
    let words = steps
        .filter(|step| cases::creates_container(step))
        .flatten();
    let mut covered: BTreeSet<String> = words
        .map(|word| word.split('=').next().unwrap().to_owned())
        .collect();
    for line in data_lines("untested-flags.txt") {
        let (flag, _reason) = line.split_once(": ").expect("a flag and a reason");
        assert!(covered.insert(flag.to_owned()), "{flag} has a case");
    }
    for program in [binary(), "docker".into()] {
        let help = Command::new(&program)
            .args(["run", "--help"])
            .env("DOCKER_HOST", "unix:///nonexistent")
            .output();
        let help = String::from_utf8(help.unwrap().stdout).unwrap();
        let flags: Vec<&str> = help
            .lines()
            .filter(|line| line.starts_with("  -") || line.starts_with("      --"))
            .filter_map(|line| line.split([' ', '[', '=']).find(|w| w.starts_with("--")))
            .collect();
        assert!(flags.len() > 90, "failed to find the flags in:\n{help}");
        let missing: Vec<_> = flags.iter().filter(|f| !covered.contains(**f)).collect();
        assert!(missing.is_empty(), "flags without a case: {missing:?}");
    }
}

#[test]
fn the_manual_and_the_tests_list_the_same_intended_differences_from_dockerd() {
    let page = fs::read_to_string(data("../../../docs/differences.md")).unwrap();
    let mut explained = Vec::new();
    for section in page.split("\n### ").skip(1) {
        let (heading, rest) = section.split_once('\n').unwrap();
        let reason = rest.split("\n#").next().unwrap();
        assert!(!reason.trim().is_empty(), "{heading:?} gives no reason");
        explained.push(heading);
    }
    let listed = ["intended.txt", requests::INTENDED].map(|file| Intended::read(file).headings);
    assert_eq!(explained, listed.concat());
}
