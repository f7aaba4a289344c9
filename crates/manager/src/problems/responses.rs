//! Services whose tasks run, but answer with errors or slowly.

use std::time::Duration;

use shoal_types::{
    object::{Service, kind},
    spec::stack_of,
    wire::Responses,
};

use super::{
    findings::{Findings, quoted},
    problem::ProblemKind,
    tasks::is_running,
};
use crate::{projects::deployments::records, routing::Releases};

/// The newest samples are judged: enough for this many requests, and for every router's report.
const ENOUGH_REQUESTS: u64 = 10;
const ROUND: Duration = Duration::from_secs(15);
/// The problem starts with this many errors and this share, and ends below the lower share.
const MIN_ERRORS: u64 = 5;
const START_PERCENT: u64 = 50;
const END_PERCENT: u64 = 20;
/// How long the problem waits for the first responses of another release.
const HANDOVER: Duration = Duration::from_secs(25);
/// An older change is not suggested as the cause.
const RECENT: Duration = Duration::from_hours(24);
/// The number of slow paths that a problem names.
const MAX_PATHS: usize = 3;

pub(super) fn check(findings: &mut Findings<'_>, releases: &Releases<'_>, service: &Service) {
    let (state, usage, kind) = (findings.state, findings.usage, ProblemKind::RequestsFailing);
    let Some((newest, _)) = usage.traffic.samples(service.id).next() else {
        return;
    };

    let (release, mut sum) = (releases.of(service), Responses::default());
    // Without tasks, the errors are the router's, and another problem has their cause.
    let has_tasks = state
        .tasks_of(service.id)
        .any(|task| is_running(state, task));
    for (age, sample) in usage.traffic.samples(service.id) {
        if !has_tasks || (sum.requests >= ENOUGH_REQUESTS && age >= newest + ROUND) {
            break;
        }
        if sample.release == release {
            sum.merge(&sample.responses);
        }
    }

    let was_found = findings.was_found(kind, &service.spec.name);
    let Some(percent) = sum.errors.saturating_mul(100).checked_div(sum.requests) else {
        // A deployment that fixes nothing must not end the problem and start it again.
        if was_found && has_tasks && newest < HANDOVER {
            let message = "answered with a status of 500 or above before its last change. The \
                           routers have not reported on the current version yet";
            findings.add_service(kind, service, message, logs(&service.spec.name));
        }
        return;
    };

    let is_failing = if was_found {
        percent >= END_PERCENT
    } else {
        percent >= START_PERCENT && sum.errors >= MIN_ERRORS
    };
    if is_failing {
        let (advice, command) = advice(findings, service);
        let message = format!(
            "answered {} of its last {} requests with a status of 500 or above{advice}",
            sum.errors, sum.requests
        );
        findings.add_service(kind, service, &message, command);
    }
}

pub(super) fn check_speed(findings: &mut Findings<'_>, service: &Service) {
    let stack = stack_of(&service.spec.labels).unwrap_or_default();
    let Some(slow) = findings.usage.slow.get(&service.id) else {
        return;
    };
    let newest = records(findings.state, stack).pop();
    if newest.is_none_or(|own| own.body.number != slow.deployment) {
        return;
    }

    let paths = slow.paths.iter().take(MAX_PATHS).map(|own| {
        let (after, before) = (own.after.as_secs_f32(), own.before.as_millis());
        format!("{} takes {after:.1} s instead of {before} ms", own.path)
    });
    let mut paths: Vec<_> = paths.collect();
    if slow.paths.len() > MAX_PATHS {
        paths.push(format!("and {} more", slow.paths.len() - MAX_PATHS));
    }
    let message = format!(
        "has become much slower since deployment {}: {}",
        slow.deployment,
        paths.join(", ")
    );
    let command = format!("shoal project -p {} requests", quoted(stack));
    findings.add_service(ProblemKind::RequestsSlow, service, &message, command);
}

fn logs(service: &str) -> String {
    format!("shoal service logs {service}")
}

/// Suggests a rollback only after a recent change that was not itself a rollback.
fn advice(findings: &Findings<'_>, service: &Service) -> (String, String) {
    let (state, name) = (findings.state, &service.spec.name);
    let stack = stack_of(&service.spec.labels).unwrap_or_default();
    let is_recent = |time| findings.now.since(time) < RECENT;

    // Errors are expected while a service of the project waits, for example for a dead node's volume.
    let mut tasks = state
        .services_in_stack(stack)
        .flat_map(|own| state.tasks_of(own.id));
    if tasks.any(|task| {
        task.desired.wants_run() && task.status.state == shoal_types::TaskState::Pending
    }) {
        return (String::new(), logs(name));
    }

    let (change, command) = match records(state, stack).split_last() {
        Some((newest, older @ [.., previous]))
            if is_recent(newest.body.deployed_at)
                && older
                    .iter()
                    .all(|old| old.body.services != newest.body.services)
                && state
                    .get_by_name::<kind::Lease>(stack)
                    .is_none_or(|lease| !lease.is_partial()) =>
        {
            let (stack, number) = (quoted(stack), previous.body.number);
            let command = format!("shoal deploy --rollback {number} --project-name {stack}");
            (format!("deployment {}", newest.body.number), command)
        }
        None if is_recent(service.meta.updated_at)
            && service.previous.as_ref().is_some_and(|previous| {
                previous.version < service.spec_version && previous.spec.task != service.spec.task
            }) =>
        {
            (
                "its last update".to_owned(),
                format!("shoal service rollback {name}"),
            )
        }
        _ => return (String::new(), logs(name)),
    };
    (
        format!(". See {}. If {change} is the cause, go back", logs(name)),
        command,
    )
}
