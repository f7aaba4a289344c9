//! Runs `shoal deploy --yes` for the leader, in a process that the daemon has confined.

use std::{cell::RefCell, rc::Rc};

use futures_util::FutureExt as _;
use shoal_api_types::{
    client::{Client, Endpoint},
    convert::nanos,
    wire::ErrorCode,
};
use shoal_compose::Sources;
use shoal_project::{
    error::is_transient,
    model::{
        event::{Channel, Event, ProgressLines, Reporter},
        options::{Options, Rehearsal},
    },
    ops,
    plan::{evidence, safety::Safety},
    run::context::Context,
};
use shoal_types::{
    behavior::LossKind,
    object::PreviewOf,
    promotion::Promotion,
    selection::Selection,
    unattended::{Job, OpenHazard, Outcome, Report, SOCKET},
};

use crate::{
    caller::CommandLine,
    config::Config,
    error::{CliError, Result},
    output::{self, Terminal},
    session::{self, Session},
};

/// Prints the events, and collects the leader's report.
#[derive(Default)]
struct Recorder {
    report: RefCell<Report>,
    /// The losses for which the deployment was undone. A person can accept them like hazards.
    losses: RefCell<Vec<OpenHazard>>,
}

impl Reporter for Recorder {
    fn report(&self, event: Event<'_>) -> Result {
        // The report names what the grant lacks.
        if let Event::Refused(problem) = event {
            let mut report = self.report.borrow_mut();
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
        }
        if let Event::Lost(losses) = event {
            let acceptable = losses.iter().filter(|own| own.kind != LossKind::FirstStart);
            let hazards = acceptable.map(|own| OpenHazard {
                id: own.id.clone(),
                text: evidence::line(own),
            });
            self.losses.replace(hazards.collect());
        }
        Terminal.report(event)
    }

    fn progress(&self, channel: Channel) -> Box<dyn ProgressLines> {
        Terminal.progress(channel)
    }
}

/// Deploys the project in the working directory, or the job's images.
pub fn run(job: Job) -> Report {
    // The report is read anywhere, often in a checkout whose default project is production.
    output::advice::set_flags(format!(" -p {}", job.stack));
    let mut session =
        Session::bare(&Client::new(Endpoint::Unix(SOCKET.into())).with_stack(&job.stack));
    session.config = Config::with_logins(&job.logins);
    let recorder = Rc::new(Recorder::default());
    let cx = Context {
        api: session.api.clone(),
        reporter: recorder.clone(),
        caller: Rc::new(CommandLine {
            builders: Default::default(),
            session,
            job: Some(job.clone()),
        }),
    };
    let result = session::runtime().and_then(|runtime| {
        let result = runtime.block_on(deploy(&cx, &job, &recorder.report).boxed_local());
        runtime.shutdown_background();
        result
    });

    let mut report = recorder.report.take();
    if let Err(error) = result {
        report.needs_files = matches!(error, CliError::NeedsFiles(_));
        report.outcome = if report.hazards.is_empty() {
            outcome_of(&error)
        } else {
            Outcome::Hazard
        };
        report.hazards.extend(recorder.losses.take());
        report.is_service_failure = matches!(error.root(), CliError::Service(_));
        report.error = output::advice::complete(&error.to_string());
        output::note(&report.error);
    }
    report
}

async fn deploy(cx: &Context, job: &Job, report: &RefCell<Report>) -> Result {
    let (name, consent) = (
        &job.stack,
        &Safety {
            accept: job.accept.clone(),
        },
    );
    let options = Options {
        prunes: job.commit.is_some(),
        carries_data: job.carry_data,
        lifetime: job.lifetime.map(nanos),
        promotion: promotion(job)?,
        rehearsal: if job.skips_rehearsal {
            Rehearsal::Never
        } else {
            Rehearsal::Configured
        },
        ..Options::default()
    };
    report.borrow_mut().outcome = Outcome::Unchanged;

    if let Some(abandoned) = &job.abandoned {
        if ops::settle::run(cx, name, abandoned).boxed_local().await? {
            report.borrow_mut().outcome = Outcome::Deployed;
        }
        return Ok(());
    }

    let proposal = if job.commit.is_some() {
        let sources = &Sources::selected(&job.selection, name)?;
        if job.plan_only && job.has_previews {
            check_previews(job)?;
        }
        let wanted = ops::follow::wanted::find(cx, sources, job)
            .boxed_local()
            .await;
        if !wanted.is_empty() {
            *report.borrow_mut() = Report {
                wanted,
                ..Report::default()
            };
            return Ok(());
        }
        let confirm: &dyn Fn() -> Result = &|| Ok(());
        if !ops::preview::start(
            cx,
            sources,
            Some(name),
            &options,
            (!job.plan_only).then_some(confirm),
        )
        .boxed_local()
        .await?
        {
            return Ok(());
        }
        let planned = ops::deploy::plan(cx, sources, Some(name), options, consent).await;
        if planned.is_err() && job.plan_only {
            let mut own = report.take();
            // The plan's error says more than a second one would.
            let _ = ops::follow::questions::find_missing(cx, sources, name, &mut own)
                .boxed_local()
                .await;
            report.replace(own);
        }
        planned?
    } else {
        ops::images::plan(cx, name, &job.images, options, consent)
            .boxed_local()
            .await?
    };

    let open = proposal
        .hazards
        .iter()
        .filter(|hazard| !consent.accepts(hazard));
    let open = open.map(|hazard| OpenHazard {
        id: hazard.id.clone(),
        text: hazard.text.clone(),
    });
    report.borrow_mut().hazards = open.collect();
    report.borrow_mut().outcome = match (super::show(&proposal, name, consent)?, job.plan_only) {
        (false, _) => Outcome::Unchanged,
        (true, true) => Outcome::Planned,
        (true, false) => Outcome::Deployed,
    };

    if job.plan_only {
        return consent.check(&proposal.hazards);
    }
    super::apply(
        cx,
        &proposal,
        consent,
        super::urls::Report {
            checks: false,
            visits: false,
            is_rollback: false,
            quiet: false,
        },
    )
    .boxed_local()
    .await
}

/// The other project may have begun its next deployment since the commit passed the gate. That is
/// no fault of the commit, and a newer one will follow.
fn promotion(job: &Job) -> Result<Option<Promotion>> {
    let usable = |source: Promotion| {
        if job.plan_only || source.has_commit(&job.expected) {
            return Ok(source);
        }
        Err(format!("{} no longer runs this commit", source.project))
    };
    let source = job.promotion.clone().map(|found| found.and_then(usable));
    source
        .transpose()
        .map_err(|reason| CliError::Message(reason).with_outcome(Outcome::Transient))
}

/// Fails unless the files have an environment for the previews of pull requests.
fn check_previews(job: &Job) -> Result {
    let (project, environment) = (&job.stack, PreviewOf::ENVIRONMENT);
    let selection = Selection {
        environment: Some(environment.to_owned()),
        ..job.selection.clone()
    };
    let example = PreviewOf {
        project: project.clone(),
        number: 1,
    };
    Sources::selected(&selection, &example.stack()).map(drop).map_err(|error| {
        CliError::from(error).wrap(
            "cannot deploy previews: ",
            format!("\nCommit an entry of x-environments such as: {environment}: {{stack: \"{project}-pr-*\"}}"),
        )
    })
}

fn outcome_of(error: &CliError) -> Outcome {
    let is_temporary = matches!(
        error.code(),
        Some(ErrorCode::LeaseLost | ErrorCode::RateLimited)
    );
    match error {
        CliError::Stopped { outcome, .. } => *outcome,
        CliError::Wrapped { error, .. } | CliError::Tagged { error, .. } => outcome_of(error),
        CliError::Interrupted => Outcome::Interrupted,
        CliError::Overtaken(_) | CliError::Outdated => Outcome::Transient,
        error if is_temporary || is_transient(error) => Outcome::Transient,
        _ => Outcome::Failed,
    }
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
            (CliError::Interrupted, Outcome::Interrupted),
        ] {
            assert_eq!(outcome_of(&error.wrap("a", "b")), outcome);
        }
    }
}
