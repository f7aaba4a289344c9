//! Compares `shoal deploy` on three nodes with results recorded from Compose on dockerd.
//!
//! `tests/cluster/differential/projects/README.md` describes the data files.
#![expect(clippy::print_stdout, reason = "reports each project when it ends")]

mod cases;
mod followed_slow;
mod host_paths;
mod run;
mod target;

use std::{
    collections::BTreeSet,
    fmt::Write as _,
    fs,
    sync::Mutex,
    thread,
    time::{Duration, Instant},
};

use cluster_tests::DEADLINE;

use super::data;
use cases::{Facts, PHASES, Project};
use run::Run;
use target::Target;

/// The number of projects that run at once. They mostly wait for update monitors and restarts.
const CONCURRENCY: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A result is recorded once it has been stable for this long. This exceeds the longest `sleep` in
/// any project.
const SETTLED: Duration = Duration::from_secs(12);

#[test]
fn the_sample_projects_behave_the_same_as_under_docker_compose() {
    compare_all(|index, project| index % 6 == 0 || project.has("sample"));
}

mod all_slow {
    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn every_compose_project_behaves_as_it_does_under_docker_compose() {
        super::compare_all(|_, _| true);
    }
}

fn compare_all(filter: fn(usize, &Project) -> bool) {
    let all = cases::all().into_iter().enumerate();
    let selected = all.filter(|(index, project)| filter(*index, project));
    let mut projects: Vec<_> = selected.map(|(_, project)| project).collect();
    let target = Target::shoal();

    let failed = Mutex::new(Vec::new());
    for_each_selected(&mut projects, |project| {
        let mut run = Run::new(&target, project);
        let name = &project.name;
        if let Err(report) = compare(&mut run, project) {
            let format = "{{.Name}} {{.Node}} {{.CurrentState}} {{.Error}}";
            let list = ["stack", "ps", "--no-trunc", "--format", format, name];
            let tasks = target.cluster.host(0).try_shoal(&list).stdout;
            println!("FAILED {name}\n{report}{}{tasks}", run.output);
            failed.lock().unwrap().push(name.clone());
        } else {
            println!("ok {name}");
        }
    });

    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "PROJECTS='{}'", failed.join("|"));
}

/// Runs the phases, and describes the first one that does not reach its expected results.
fn compare(run: &mut Run, project: &Project) -> Result<(), String> {
    for (phase, expected) in PHASES.into_iter().zip(project.expected()) {
        run.start_phase(phase);

        let deadline = Instant::now() + DEADLINE;
        loop {
            let seen = run.observe();
            if seen == expected {
                break;
            }
            if Instant::now() > deadline || seen["succeeded"] != expected["succeeded"] {
                return Err(describe(phase, &expected, &seen));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    let mut texts = project.arguments(&["plan"]).into_iter();
    match texts.find(|text| !run.output.contains(text)) {
        Some(text) => Err(format!("  the output lacks {text:?}\n")),
        None => Ok(()),
    }
}

fn describe(phase: &str, expected: &Facts, seen: &Facts) -> String {
    let mut report = String::new();
    for (probe, value) in seen {
        let expected = expected.get(probe).map_or("(not recorded)", String::as_str);
        if value != expected {
            writeln!(
                report,
                "  {phase}: {probe} => {value}\n    expected: {expected}"
            )
            .unwrap();
        }
    }
    report
}

fn for_each_selected(projects: &mut [Project], action: impl Fn(&mut Project) + Sync) {
    let queue = Mutex::new(projects.iter_mut().filter(|project| project.is_selected()));
    let next = || queue.lock().unwrap().next();
    thread::scope(|scope| {
        for _ in 0..CONCURRENCY {
            scope.spawn(|| std::iter::from_fn(next).for_each(&action));
        }
    });
}

#[test]
#[ignore = "rewrites the expected results: run tests/cluster/differential/projects/record.sh"]
fn record_expected_output_from_dockerd() {
    let mut projects = cases::all();
    let target = Target::compose();
    for_each_selected(&mut projects, |project| {
        project.recorded = record(&target, project);
    });

    let version = target.client().args(["version", "--short"]).output();
    let compose = String::from_utf8(version.unwrap().stdout).unwrap();
    let dockerd = &target.dockerd.as_ref().unwrap().version;
    let source = format!("Compose {} on dockerd {dockerd}", compose.trim());
    cases::write_results(&projects, &source);
}

fn record(target: &Target, project: &Project) -> [Facts; 3] {
    let mut run = Run::new(target, project);
    let results = PHASES.map(|phase| {
        run.start_phase(phase);

        let mut previous = run.observe();
        for _ in 0..10 {
            thread::sleep(SETTLED);
            let seen = run.observe();
            if seen == previous {
                return seen;
            }
            previous = seen;
        }
        panic!("{} keeps changing: {previous:?}", project.name);
    });

    let output = if run.succeeded { "" } else { &run.output };
    println!("recorded {} {output}", project.name);
    results
}

#[test]
fn every_compose_test_case_has_reference_results_from_dockerd() {
    let projects = cases::all();
    let names: BTreeSet<_> = projects.iter().map(|project| &project.name).collect();
    assert_eq!(names.len(), projects.len(), "a name is repeated");
    assert!(names.len() >= 60, "only {} projects", names.len());

    for project in &projects {
        let probes = project
            .probes()
            .map(|(place, probe)| format!("{place} {probe}"));
        let probes: BTreeSet<_> = probes
            .chain(["running".into(), "succeeded".into()])
            .collect();
        for facts in project.expected() {
            assert!(facts.keys().eq(&probes), "record {} again", project.name);
        }
        assert_eq!(project.recorded[0]["succeeded"], "true", "{}", project.name);
    }
}

#[test]
fn the_manual_and_the_tests_list_the_same_differences_from_docker_compose() {
    let page = fs::read_to_string(data("../../../docs/compose-differences.md")).unwrap();
    let explained: BTreeSet<_> = page
        .lines()
        .filter_map(|line| line.strip_prefix("### "))
        .collect();

    let projects = cases::all();
    let mut tested = BTreeSet::new();
    for project in &projects {
        assert_eq!(
            project.has("differs"),
            project.has("shoal"),
            "{}",
            project.name
        );
        tested.extend(project.arguments(&["differs"]));
    }
    assert_eq!(explained, tested);
}
