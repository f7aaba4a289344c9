//! Runs `shoal deploy --safe` for the leader, in a process that the daemon has confined.
//!
//! Such a process has one job and one report, so they are not passed through the deployment.

use std::{cell::RefCell, sync::OnceLock};

use clap::{Args as _, Command};
use futures_util::FutureExt as _;
use shoal_api_types::{
    client::{Client, Endpoint},
    wire::{DeploymentProblem, ErrorCode},
};
use shoal_types::unattended::{Job, OpenHazard, Outcome, Report, SOCKET};

use super::DeployArgs;
use crate::{
    config::Config,
    engine::{
        error::is_transient,
        model::hazard::Hazard,
        ops::{deploy, images},
        plan::safety::Safety,
    },
    error::{CliError, Result},
    output,
    session::{self, Session},
    stack::compose::Outline,
};

static JOB: OnceLock<Job> = OnceLock::new();

thread_local! {
    static REPORT: RefCell<Report> = RefCell::new(Report { outcome: Outcome::Unchanged, ..Report::default() });
}

/// Returns `None` in an ordinary client.
pub(crate) fn job() -> Option<&'static Job> {
    JOB.get()
}

/// Deploys the project in the working directory, or the job's images.
pub fn run(job: Job) -> Report {
    let result = deploy(JOB.get_or_init(|| job));
    let mut report = REPORT.take();
    if let Err(error) = result {
        report.outcome = if report.hazards.is_empty() {
            outcome_of(&error)
        } else {
            Outcome::Hazard
        };
        report.error = error.to_string();
        output::note(&report.error);
    }
    report
}

fn deploy(job: &Job) -> Result {
    let defaults = DeployArgs::augment_args(Command::new("deploy"));
    let mut args: DeployArgs =
        crate::typed(&defaults.get_matches_from(["deploy", "--safe", "--no-check"]))?;
    args.project_name = Some(job.stack.clone());
    args.rehearsal.no_rehearse = job.skips_rehearsal;
    args.safety.accept.clone_from(&job.accept);
    (args.carry_data, args.consent.preview.plan) = (job.carry_data, job.plan_only);

    let session = Session {
        api: Client::new(Endpoint::Unix(SOCKET.into())).with_stack(&job.stack),
        config: Config::default(),
        context: String::new(),
    };
    let work = if job.commit.is_some() {
        select_files(job, &mut args)?;
        args.prune = true;
        deploy::run(&session, &args).boxed_local()
    } else {
        images::run(&session, &args, &job.stack, &job.images).boxed_local()
    };

    let runtime = session::runtime()?;
    let result = runtime.block_on(work);
    runtime.shutdown_background();
    result
}

/// An environment contributes its files and variables, but neither its cluster nor its stack.
fn select_files(job: &Job, args: &mut DeployArgs) -> Result {
    args.sources.0.compose_file.clone_from(&job.files);
    args.sources.0.profile.clone_from(&job.profiles);
    let outline = Outline::read(&args.sources)?;

    let environment = match job.environment.as_deref() {
        None => match outline.implied(Some(&job.stack))? {
            // The checkout's directory has another name than the user's.
            None if outline.is_named_after_directory => outline.implied(None)?,
            implied => implied,
        },
        given => given,
    };
    if let Some(environment) = environment {
        outline.stack(environment, Some(&job.stack))?;
        args.sources.0 = outline.sources(environment);
    }
    Ok(())
}

fn outcome_of(error: &CliError) -> Outcome {
    let is_temporary = matches!(
        error.code(),
        Some(ErrorCode::LeaseLost | ErrorCode::RateLimited)
    );
    match error {
        CliError::Stopped { outcome, .. } => *outcome,
        CliError::Wrapped { error, .. } => outcome_of(error),
        CliError::Ended { code: 129.., .. } => Outcome::Interrupted,
        CliError::Overtaken(_) => Outcome::Transient,
        error if is_temporary || is_transient(error) => Outcome::Transient,
        _ => Outcome::Failed,
    }
}

/// The leader lets only one of its deployments rehearse at a time.
pub(crate) fn check_may_rehearse() -> Result {
    if job().is_none_or(|job| job.may_rehearse) {
        return Ok(());
    }
    Err(CliError::message("the rehearsal must wait for its turn")
        .with_outcome(Outcome::MustRehearse))
}

/// Records the plan's open hazards, and its outcome if it succeeds.
pub(super) fn record_plan(has_changes: bool, hazards: &[Hazard], safety: &Safety) {
    let Some(job) = job() else {
        return;
    };
    let open = hazards.iter().filter(|hazard| !safety.accepts(hazard));
    let open = open.map(|hazard| OpenHazard {
        id: hazard.id.clone(),
        text: hazard.text.clone(),
    });

    REPORT.with_borrow_mut(|report| {
        report.hazards = open.collect();
        report.outcome = match (has_changes, job.plan_only) {
            (false, _) => Outcome::Unchanged,
            (true, true) => Outcome::Planned,
            (true, false) => Outcome::Deployed,
        };
    });
}

pub(crate) fn record_need_for_files() {
    REPORT.with_borrow_mut(|report| report.needs_files = true);
}

/// Records what the grant lacks for an object that the leader would refuse.
pub(crate) fn record_problem(problem: &DeploymentProblem) {
    REPORT.with_borrow_mut(|report| {
        report.needs_admin |=
            problem.code == Some(ErrorCode::Forbidden) && problem.allow.is_empty();
        report.missing.extend(
            problem
                .allow
                .iter()
                .filter_map(|text| text.parse::<shoal_types::Allow>().ok()),
        );
        report.missing.sort();
        report.missing.dedup();
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_keeps_its_outcome_inside_other_text() {
        let plain = || CliError::message("no");
        for (error, outcome) in [
            (plain(), Outcome::Failed),
            (
                plain().with_outcome(Outcome::Inconclusive),
                Outcome::Inconclusive,
            ),
            (CliError::Overtaken(String::new()), Outcome::Transient),
            (CliError::INTERRUPTED, Outcome::Interrupted),
        ] {
            assert_eq!(outcome_of(&error.wrap("a", "b")), outcome);
        }
    }
}
