//! Tries a deployment's plan on a fork of the project, before production gets the same plan.
//!
//! No lease is held meanwhile, so that an urgent rollback need not wait. The transaction refuses
//! the plan if the project has changed.

pub(crate) mod examine;
pub(crate) mod readiness;
pub(crate) mod steps;
#[cfg(test)]
mod tests;
pub(crate) mod trial;
pub(crate) mod verdict;

use std::cell::RefCell;

use futures_util::FutureExt as _;
use shoal_api_types::{
    convert::options,
    wire::{DeploymentOutcome, ForkRequest, LeaseRelease, LeaseSpec, MigrationOutput},
};
use shoal_compose::rehearse::Settings;
use shoal_types::{
    fork::Setup,
    object::{Fork, ForkPurpose},
    unattended::Outcome,
};

use self::{
    trial::{say, state::Trial},
    verdict::{Findings, Phase, Setback},
};
use super::{context::Context, fork, lease::Lease, submit::Submitter, transaction::Transaction};
use crate::{
    error::{Error, Result, is_transient},
    model::{
        journal::Mask,
        step::{Plan, Step},
    },
    plan::{differences::changed, rehearsal::Decision},
    translate::rehearse::is_included,
};

/// Announces the decision, and returns the settings if `plan` is to be rehearsed.
pub(crate) async fn prepare(
    decision: Decision,
    plan: &mut Plan,
    submitter: Submitter<'_>,
) -> Result<Option<Settings>> {
    let settings = match decision {
        Decision::Off => return Ok(None),
        Decision::Skip(reason) => {
            return submitter
                .cx
                .line(format!("Not rehearsed: {reason}"))
                .map(|()| None);
        }
        Decision::Rehearse(settings) => settings,
    };

    // Each run of a step would otherwise look its image up again.
    for step in &mut plan.steps {
        let Step::PreStart(new) = step else { continue };
        for hook in new
            .pre_start
            .iter_mut()
            .filter(|hook| !hook.image.is_empty())
        {
            let mut job = hook.job(&new.spec, 0);
            submitter.pin(None, &mut job).await?;
            hook.pinned = Some(job.image().to_owned());
        }
    }

    let mut notes = vec!["The plan is rehearsed on a copy of the project first".to_owned()];
    for spec in changed(plan).map(|new| &new.spec) {
        let name = &spec.name;
        if spec.labels.contains_key(options::SCHEDULE) {
            notes.push(format!("{name} is a scheduled job, so it is not rehearsed"));
        } else if !spec.image().contains('@') {
            notes.push(format!(
                "WARNING: the image of {name} has no digest, so it may change after the rehearsal"
            ));
        }
    }
    plan.notes.extend(notes);
    Ok(Some(settings))
}

/// Rehearses the plan of `production`, and fails unless it has passed.
pub(crate) async fn run(production: &Transaction<'_>, settings: &Settings) -> Result {
    let source = production.stack.0;
    let name = Fork::rehearsal_name(source, rand::random());
    let cx = production.submitter.cx.for_stack(&name).muted();
    let mask = Mask::of(production.plan, production.planned);

    let work = async {
        let result = attempt(production, settings, &cx, &name, &mask)
            .boxed_local()
            .await;
        fork::remove(&cx, &name, source).await;
        if let Err(error) = record(production, &result, &mask).boxed_local().await {
            production.submitter.cx.note(format!(
                "WARNING: failed to add the rehearsal to the history: {error}"
            ));
        }
        result
    };

    let result = tokio::select! {
        biased;
        error = cx.caller.cancellation() => {
            fork::remove(&cx, &name, source).await;
            production.submitter.cx.note(format!("\nInterrupted. {source} was not changed."));
            return Err(error);
        }
        result = work.boxed_local() => result,
    };

    let Err(setback) = result else { return Ok(()) };
    let (outcome, advice) = match setback.outcome() {
        DeploymentOutcome::RehearsalFailed => (Outcome::RehearsalFailed, ""),
        _ if setback.is_transient && production.submitter.cx.caller.job().is_some() => {
            (Outcome::Transient, "")
        }
        _ if production.submitter.cx.caller.job().is_some() => (
            Outcome::Inconclusive,
            " To deploy without a rehearsal, use sync --retry --no-rehearse.",
        ),
        _ => (
            Outcome::Inconclusive,
            " To deploy without a rehearsal, pass --no-rehearse.",
        ),
    };
    Err(Error::message(format!(
        "{}\n{source} was not changed.{advice}",
        setback.text()
    ))
    .with_outcome(outcome))
}

async fn attempt(
    production: &Transaction<'_>,
    settings: &Settings,
    cx: &Context,
    name: &str,
    mask: &Mask,
) -> Result<Findings, Setback> {
    let foreign = settings
        .exclude
        .iter()
        .filter(|name| is_included(&settings.include, name))
        .cloned();
    let setup = Setup {
        include: settings.include.clone(),
        exclude: settings
            .exclude
            .iter()
            .map(|key| production.stack.scope(key))
            .chain(foreign)
            .collect(),
        environment: settings.environment.clone(),
        donor: None,
    };

    let request = ForkRequest {
        include: setup.include.clone(),
        exclude: setup.exclude.clone(),
        environment: setup.environment.clone(),
        source: production.stack.0.to_owned(),
        purpose: ForkPurpose::Rehearsal.as_str().to_owned(),
        empty: settings.empty.clone(),
        extra: steps::added_data(
            production.plan,
            production.planned,
            &production.history.storage,
        ),
        user: cx.caller.user(),
        ..ForkRequest::default()
    };
    let failed_copy = |error: Error| Setback {
        is_transient: is_transient(&error),
        ..Setback::inconclusive(Phase::Copy, error.to_string())
    };
    let created = fork::create(production.submitter.cx, name, &request)
        .boxed_local()
        .await;
    let status = created.map_err(failed_copy)?;
    say(production, &fork::summary(&status));

    for (title, names) in [
        ("Also copied", &settings.include),
        ("Not rehearsed", &settings.exclude),
    ] {
        if !names.is_empty() {
            say(production, &format!("{title}: {}", names.join(", ")));
        }
    }
    let fork = shoal_types::fork::Fork {
        setup,
        ..status.rules()
    };
    let reference = production
        .checker(production.submitter.cx, production.stack.0)
        .begin(true)
        .boxed_local()
        .await;
    let reference = reference.map_err(failed_copy)?;

    let trial = Trial {
        production,
        settings,
        expected: steps::expectations(&fork, production.plan, production.planned)
            .with_pages(&reference, &production.intent.accept),
        fork: &fork,
        cx,
        mask,
        obstacle: RefCell::default(),
    };
    tokio::select! {
        result = trial.run().boxed_local() => result,
        never = fork::renew(cx, name) => match never {},
    }
}

/// Adds the rehearsal to production's history, under a lease that changes nothing.
async fn record(
    production: &Transaction<'_>,
    result: &Result<Findings, Setback>,
    mask: &Mask,
) -> Result {
    let mut body = LeaseRelease::default();
    match result {
        Ok(findings) => {
            body.outcome = DeploymentOutcome::RehearsalPassed;
            body.verdict.clone_from(&findings.summary);
            body.migrations.clone_from(&findings.migrations);
        }
        Err(setback) => {
            body.outcome = setback.outcome();
            body.error = format!("{}\n{}", setback.headline(), setback.cause);
            if !setback.output.is_empty() {
                body.migrations.push(MigrationOutput {
                    service: "the copy".to_owned(),
                    output: setback.output.clone(),
                });
            }
        }
    }

    // Only the real deployment detaches data or carries it over.
    let mut details = production.origin.details(production.plan, mask);
    details.data.clear();
    details.is_rehearsal = true;
    let spec = LeaseSpec {
        name: production.stack.0.to_owned(),
        details: Some(details),
        ..LeaseSpec::default()
    };
    let lease = Lease::acquire(production.submitter.cx, spec);
    lease.await?.release(body).await;
    Ok(())
}
