use std::time::Duration;

use shoal_api_types::wire::{DeploymentOutcome, HealthResult, Service, Task, TaskState, Time};

use super::{
    readiness::{Baseline, Container, Expectations, Page, Progress, Readiness, Sample},
    verdict::{Phase, Setback},
};
use crate::model::existing::Snapshot;

/// Returns a fork whose only service has one task of this image.
fn fork(image: &str, state: TaskState) -> Snapshot {
    let (mut service, mut task) = (Service::default(), Task::default());
    image.clone_into(&mut service.spec.container_mut().image);
    (task.id, task.spec, task.status.state) =
        (image.to_owned(), service.spec.task_template.clone(), state);
    Snapshot {
        services: vec![service],
        tasks: vec![task],
    }
}

fn sample(now: &Snapshot, container: Result<Container, String>) -> Sample<'_> {
    Sample {
        service: &now.services[0],
        tasks: now.tasks.iter().collect(),
        is_routed: false,
        container,
    }
}

fn observe(
    readiness: &mut Readiness<'_>,
    now: &Snapshot,
    container: Container,
    second: u64,
) -> &'static str {
    match readiness.observe(&[sample(now, Ok(container))], Duration::from_secs(second)) {
        Progress::Ready => "ready",
        Progress::Waiting(_) => "waiting",
        Progress::Failed(_) => "failed",
    }
}

fn checked(exit_codes: &[i32]) -> Container {
    let results = (1..)
        .zip(exit_codes)
        .map(|(second, &exit_code)| HealthResult {
            start: Time(Some(shoal_types::Timestamp(second))),
            exit_code,
            ..HealthResult::default()
        });
    Container {
        health: Some(results.collect()),
        ..Container::default()
    }
}

#[test]
fn a_server_without_a_health_check_must_keep_running() {
    let (before, pages) = (fork("old", TaskState::Running), Baseline::new());
    for (state, expected) in [
        (TaskState::Running, "ready"),
        (TaskState::Failed, "failed"),
        (TaskState::Complete, "failed"),
    ] {
        let readiness = &mut Readiness::new(None).after(&before, &pages);
        for second in [0, 9] {
            assert_eq!(
                observe(
                    readiness,
                    &fork("new", TaskState::Running),
                    Container::default(),
                    second
                ),
                "waiting"
            );
        }
        assert_eq!(
            observe(readiness, &fork("new", state), Container::default(), 10),
            expected
        );
    }
}

#[test]
fn an_unchanged_service_must_pass_a_health_check_after_the_update() {
    let (same, pages) = (fork("old", TaskState::Running), Baseline::new());
    for (exit_code, second, expected) in [(0, 0, "ready"), (1, 19, "waiting"), (1, 20, "failed")] {
        let readiness = &mut Readiness::new(None).after(&same, &pages);
        assert_eq!(observe(readiness, &same, checked(&[0]), 0), "waiting");
        assert_eq!(observe(readiness, &same, checked(&[0, 0]), 0), "waiting");
        assert_eq!(
            observe(readiness, &same, checked(&[0, 0, exit_code]), second),
            expected
        );
    }
}

#[test]
fn a_page_must_work_as_well_as_in_the_current_version() {
    let same = fork("old", TaskState::Running);
    for (old, new, expected) in [
        (200, 302, "ready"),
        (200, 401, "ready"),
        (404, 404, "ready"),
        (200, 502, "waiting"),
        (200, 503, "waiting"),
        (200, 504, "waiting"),
        (200, 404, "failed"),
        (404, 500, "failed"),
        (500, 500, "failed"),
    ] {
        let pages = Baseline::from([(String::new(), old)]);
        let readiness = &mut Readiness::new(None).after(&same, &pages);
        let page = Page {
            url: String::new(),
            status: Ok(new),
            is_optional: false,
        };
        let container = Container {
            pages: vec![page],
            ..Container::default()
        };

        observe(readiness, &same, container.clone(), 0);
        assert_eq!(
            observe(readiness, &same, container, 20),
            expected,
            "{old} -> {new}"
        );
    }
}

#[test]
fn no_service_is_blamed_while_another_is_starting_or_unreachable() {
    let (web, db) = (
        fork("web", TaskState::Running),
        fork("db", TaskState::Starting),
    );
    let samples = [
        sample(&web, Ok(checked(&[1]))),
        sample(&db, Err(String::new())),
    ];
    let progress = Readiness::new(None).observe(&samples, Duration::from_mins(9));
    assert!(matches!(progress, Progress::Waiting(_)));
}

#[test]
fn only_a_failure_of_the_new_version_fails_a_rehearsal() {
    for (phase, is_conclusive, expected) in [
        (
            Phase::Current,
            true,
            DeploymentOutcome::RehearsalInconclusive,
        ),
        (
            Phase::Migration,
            false,
            DeploymentOutcome::RehearsalInconclusive,
        ),
        (Phase::Migration, true, DeploymentOutcome::RehearsalFailed),
        (Phase::Check, true, DeploymentOutcome::RehearsalFailed),
    ] {
        let setback = Setback {
            is_conclusive,
            ..Setback::inconclusive(phase, String::new())
        };
        assert_eq!(setback.outcome(), expected);
    }
}

#[test]
fn only_a_one_time_command_may_exit_with_status_0() {
    let (before, pages) = (fork("old", TaskState::Running), Baseline::new());
    let mut now = fork("new", TaskState::Complete);
    let policy = &mut now.services[0].spec.task_template.restart_policy;
    "on-failure".clone_into(&mut policy.get_or_insert_default().condition);

    for (is_server, result) in [(false, "ready"), (true, "failed")] {
        let mut expected = Expectations::default();
        expected.servers.extend(is_server.then(String::new));
        let readiness = &mut Readiness::new(None)
            .expecting(expected)
            .after(&before, &pages);
        assert_eq!(observe(readiness, &now, Container::default(), 0), result);
    }
}

#[test]
fn a_healthy_server_is_watched_for_its_own_monitoring_period() {
    let [before, now] = ["old", "new"].map(|image| fork(image, TaskState::Running));
    let (mut expected, pages) = (Expectations::default(), Baseline::new());
    expected
        .monitors
        .insert(String::new(), Duration::from_secs(30));
    let readiness = &mut Readiness::new(None)
        .expecting(expected)
        .after(&before, &pages);

    observe(readiness, &now, checked(&[0]), 0);
    for (second, result) in [(29, "waiting"), (30, "ready")] {
        assert_eq!(observe(readiness, &now, checked(&[0; 3]), second), result);
    }
}
