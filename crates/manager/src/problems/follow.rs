//! Automatic updates that have failed, wait for a person, or do not arrive.

use std::time::Duration;

use shoal_raft_store::State;
use shoal_types::{
    Timestamp,
    object::{Following, Revision, Tried},
    spec::RestartCondition,
    unattended::{Outcome, Report},
};

use super::{
    findings::{Findings, quoted},
    problem::{Problem, ProblemKind},
};
use crate::projects::{
    deployments,
    follow::{self, MAX_QUIET_ERRORS, is_success, results, short_id},
};

/// The most bytes of output in a message. A message of Discord has room for them.
const MAX_OUTPUT: usize = 1400;
/// How long a running update hides the problems of a service that it has changed.
const GRACE_PERIOD: Duration = Duration::from_mins(10);

/// Must follow all other checks, because it removes the symptoms of what it reports.
pub(super) fn check(findings: &mut Findings<'_>) {
    let (state, now) = (findings.state, findings.now);
    for (stack, following) in follow::all(state) {
        if !follow::is_followed(state, stack) {
            continue;
        }

        let command = format!("shoal project -p {} sync", quoted(stack));
        if let Some(pause) = follow::pause_of(state, following) {
            // These outlast the pause, and would otherwise cause a second alert after it.
            let of_images = following
                .last_images
                .iter()
                .chain(&following.images.failures);
            for tried in of_images.filter(|tried| !is_success(tried)) {
                add_failure(findings, stack, tried, command.clone());
            }

            let message = format!(
                "its automatic updates are paused, because {}. Resuming deploys the newest revision, so revert a faulty one first",
                pause.reason()
            );
            let finding = findings.add(
                ProblemKind::UpdatesPaused,
                stack,
                &message,
                command + " --resume",
            );
            stack.clone_into(&mut finding.problem.stack);
            continue;
        }

        findings.found.retain(|_, finding| {
            finding.problem.stack != stack || !is_symptom(state, following, &finding.problem, now)
        });

        // The forge shows the failure of a preview to the author of its pull request.
        if following.preview.is_some() {
            continue;
        }

        if let Some(own) = following.gate.waiting.last().filter(|own| own.is_blocked) {
            let message = format!(
                "commit {:.7} is not deployed, because {}",
                own.commit, own.reason
            );
            let object = format!("{stack}@{:.7}", own.commit);
            let finding = findings.add(
                ProblemKind::UpdateWaiting,
                &object,
                &message,
                command.clone(),
            );
            stack.clone_into(&mut finding.problem.stack);
        }

        let stuck = following
            .attempt
            .as_ref()
            .filter(|own| own.errors > MAX_QUIET_ERRORS);
        if let Some(error) = following
            .poll_error
            .as_ref()
            .or(following.gate.error.as_ref())
            .or_else(|| stuck.map(|own| &own.error))
        {
            let message = format!("it gets no updates: {error}");
            let finding = findings.add(
                ProblemKind::UpdatesStalled,
                stack,
                &message,
                command.clone(),
            );
            stack.clone_into(&mut finding.problem.stack);
        }
        for tried in results(following).filter(|tried| !is_success(tried)) {
            add_failure(findings, stack, tried, command.clone());
        }
    }
}

fn add_failure(findings: &mut Findings<'_>, stack: &str, tried: &Tried, command: String) {
    let (id, report) = (short_id(&tried.revision), &tried.report);
    let (object, subject) = match (&tried.revision, &report.commit) {
        (Revision::Commit(_), None) => (format!("{stack}@{id}"), format!("commit {id}")),
        (Revision::Commit(_), Some(commit)) => (
            format!("{stack}@{id}"),
            format!("commit {id} ({:.72})", commit.subject),
        ),
        (Revision::Images(images), _) => {
            let names: Vec<&str> = images.keys().map(String::as_str).collect();
            (
                format!("{stack}/images@{id}"),
                format!("the new image of {:.200}", names.join(", ")),
            )
        }
    };
    let (kind, verdict) = match report.outcome {
        Outcome::Hazard => (ProblemKind::UpdateWaiting, "has hazards, and waits for you"),
        Outcome::RehearsalFailed => (
            ProblemKind::UpdateFailed,
            "failed on a copy, and was not deployed",
        ),
        Outcome::Inconclusive => (
            ProblemKind::UpdateFailed,
            "could not be rehearsed, and was not deployed",
        ),
        _ => (ProblemKind::UpdateFailed, "failed"),
    };

    let finding = findings.add(kind, &object, &format!("{subject} {verdict}"), command);
    finding.problem.output = excerpt(report);
    stack.clone_into(&mut finding.since(tried.ended_at).problem.stack);
}

/// Returns the cause on one line. A long text keeps its start and its end.
fn excerpt(report: &Report) -> String {
    let (error, output) = (report.error.trim(), report.output.trim());
    let parts: Vec<&str> = match report.outcome {
        Outcome::Hazard => report
            .hazards
            .iter()
            .map(|hazard| hazard.text.as_str())
            .collect(),
        // The error of a task quotes its output, but that of a build does not.
        Outcome::Failed if !report.is_service_failure => {
            vec![error, output.strip_suffix(error).unwrap_or(output)]
        }
        _ => vec![error],
    };

    let lines = parts.iter().flat_map(|part| part.split(char::is_control));
    let lines = lines.map(|line| line.trim_start_matches([' ', '|']).trim_end());
    let mut text = lines
        .filter(|line| !line.is_empty())
        .collect::<Vec<_>>()
        .join(" | ");
    if let excess @ 1.. = text.len().saturating_sub(MAX_OUTPUT) {
        let [start, end] =
            [0, excess].map(|offset| text.floor_char_boundary(MAX_OUTPUT / 4 + offset));
        text.replace_range(start..end, " … ");
    }
    text
}

/// Returns whether the result of an update reports `problem`, or will report it. An outage that
/// outlasts a failed update is a problem of its own.
fn is_symptom(state: &State, following: &Following, problem: &Problem, now: Timestamp) -> bool {
    let mut failures = results(following).filter(|tried| !is_success(tried));
    let attempt = following.attempt.as_ref();
    if problem.kind == ProblemKind::DeploymentUnfinished {
        return follow::own_lease(state, &problem.stack).is_some()
            && (attempt.is_some() || failures.next().is_some());
    }

    let is_about_tasks = matches!(problem.kind.object_type(), "service" | "route");
    let service = state.service_named(&problem.service);
    let Some(service) =
        service.filter(|own| is_about_tasks && own.spec.extensions.schedule.is_none())
    else {
        return false;
    };

    let changed_at = service.meta.updated_at;
    if attempt.is_some_and(|own| own.created_at <= changed_at.min(problem.since))
        && now.since(changed_at) < GRACE_PERIOD
    {
        return true;
    }
    if problem.kind == ProblemKind::RolledBack {
        return results(following).any(|tried| problem.since <= tried.ended_at);
    }

    // A failed deployment leaves its migrations behind, and a first one all of its services.
    let runs_once =
        service.spec.mode.is_job() || service.spec.task.restart.condition != RestartCondition::Any;
    failures.any(|tried| {
        let was_during = |time| (tried.started_at..=tried.ended_at).contains(&time);
        let is_new = was_during(service.meta.created_at)
            && deployments::records(state, &problem.stack).is_empty();
        was_during(changed_at) && (is_new || (runs_once && was_during(problem.since)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alert_starts_with_the_cause_and_keeps_the_end_of_the_output() {
        let mut report = Report {
            error: "it failed".to_owned(),
            output: format!("{}\nlast line\nit failed\n", "é".repeat(4000)),
            ..Report::default()
        };
        let text = excerpt(&report);
        assert!(text.starts_with("it failed | é") && text.ends_with("é | last line"));
        assert!(text.len() < MAX_OUTPUT + 10);

        report.outcome = Outcome::Inconclusive;
        assert_eq!(excerpt(&report), "it failed");
    }
}
