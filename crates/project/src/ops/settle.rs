//! Ends a deployment whose client has gone. The leader runs this in its confined process.

use std::{collections::BTreeSet, time::Duration};

use shoal_api_types::wire::{ChecksRequest, LostFact, Time};
use shoal_types::{behavior::LossKind, unattended::Abandoned};
use tokio::time::Instant;

use super::rollback;
use crate::{
    error::Result,
    model::{
        hazard::{Hazard, Kind},
        history::{History, Record},
        journal::Origin,
        options::{OnLoss, Options},
        stack::Stack,
        survey::Survey,
    },
    plan::{
        evidence::{self, Evidence},
        proposal::Proposal,
        running::{Running, Work},
        safety::Safety,
        undo::with_image_of,
    },
    run::{abort, context::Context, survey::snapshot, wait::Wait},
};

const POLL: Duration = Duration::from_secs(1);
/// The project must be in order for this long, as after any update.
const MONITOR: Duration = Duration::from_secs(5);
/// A client would give an update no more time than this either.
const UPDATE_TIMEOUT: Duration = Duration::from_mins(5);
/// A migration that does no harm is watched for this long, and then left running.
const MAX_WATCH: Duration = Duration::from_hours(1);

/// What is wrong with the project.
struct Damage {
    /// Completes the sentence "The deployment".
    reason: String,
    lost: Vec<LostFact>,
}

/// Returns whether the deployment was undone.
pub async fn run(cx: &Context, name: &str, job: &Abandoned) -> Result<bool> {
    let stack = &Stack(name);
    let damage = match job.cancellation.clone() {
        Some(reason) => Some(Damage {
            reason,
            lost: Vec::new(),
        }),
        None => Box::pin(watch(cx, stack, job)).await?,
    };
    let Some(damage) = damage else {
        return Ok(false);
    };

    Box::pin(abort::run(cx, stack)).await?;
    let survey = Box::pin(Survey::read(cx, name, false)).await?;
    let last = survey.history.records.last().cloned();
    let Some(last) = last.filter(|_| survey.history.unfinished.is_some()) else {
        return Ok(false);
    };

    // The last record may be the very release that an abandoned rollback was meant to end.
    let (mut proposal, consent) = match job.restored.filter(|_| job.cancellation.is_none()) {
        Some(number) => (
            Box::pin(rollback::plan(cx, name, Some(number), false, options())).await?,
            Safety::default(),
        ),
        None => Box::pin(undo(cx, survey, last, job.since.into(), &damage)).await?,
    };
    proposal.origin = Origin::caused_by(format!("the deployment {}", damage.reason));
    proposal.apply(cx, &consent).await?;

    abort::sweep(cx, stack).await;
    Ok(true)
}

fn options() -> Options {
    Options {
        // There is no better state to return to.
        on_loss: OnLoss::Keep,
        ..Options::default()
    }
}

/// Returns once the project is seen to be damaged, or the deployment's work has ended without harm.
async fn watch(cx: &Context, stack: &Stack<'_>, job: &Abandoned) -> Result<Option<Damage>> {
    let history = History::read(cx, stack).await?;
    let Some(last) = history.records.last() else {
        return Ok(None);
    };
    let request = ChecksRequest {
        pages: true,
        ..ChecksRequest::default()
    };
    let (mut evidence, began) = (Evidence::after(BTreeSet::new()), Instant::now());
    let mut calm_since = began;
    let damage = |what: String, lost| {
        let reason = format!("was abandoned, and {what}");
        Ok(Some(Some(Damage { reason, lost })))
    };

    let deadline = job.timeout.map(|limit| Time::from(job.since.after(limit)));
    let wait = Wait::within(cx, MAX_WATCH);
    wait.every(POLL)
        .until(async |is_late| {
            let now = &snapshot(cx, stack).await?;
            let running = Running {
                now,
                since: job.since.into(),
            };
            if let Some(failure) = running.failure(last) {
                return damage(failure, Vec::new());
            }
            if running.changed().next().is_none() {
                return Ok(Some(None));
            }

            let is_changed =
                |loss: &LostFact| running.changed().any(|new| new.spec.name == loss.service);
            let mut losses = cx.check_stack(stack.0, &request).await?.losses;
            // A service that the deployment has not touched lacks its task for another reason.
            losses.retain(|own| own.kind != LossKind::Task || is_changed(own));
            // Nor is such a service still starting if its page hangs during a migration.
            for own in losses.iter_mut().filter(|own| own.kind == LossKind::Page) {
                own.is_pending &= is_changed(own) || running.work() != Work::Migration;
            }
            let is_decided = evidence.add(losses, false);
            if let Some(first) = evidence.lost.first() {
                return damage(evidence::line(first), evidence.lost.clone());
            }

            let has_timed_out =
                (deadline.and_then(Time::to_jiff)).is_some_and(|at| at <= jiff::Timestamp::now());
            let is_overdue = match running.work() {
                Work::None if is_decided => {
                    return Ok((is_late || calm_since.elapsed() >= MONITOR).then_some(None));
                }
                Work::None => false,
                Work::Update => has_timed_out || began.elapsed() >= UPDATE_TIMEOUT,
                Work::Migration => has_timed_out,
            };
            calm_since = Instant::now();
            if is_overdue {
                return damage("has timed out".to_owned(), Vec::new());
            }
            Ok(is_late.then_some(None))
        })
        .await
}

/// Plans the return to `last`, with the consent that a client's own undo implies.
async fn undo(
    cx: &Context,
    survey: Survey,
    mut last: Record,
    since: Time,
    damage: &Damage,
) -> Result<(Proposal, Safety)> {
    let now = survey.snapshot();
    // Changes from before the deployment, such as a scaling, stay.
    for spec in &mut last.services {
        if let Some(own) = now.service(&spec.name).filter(|own| own.updated_at < since) {
            spec.clone_from(&own.spec);
        }
    }
    let plan =
        async |survey, last| rollback::of_record(cx, survey, last, (false, false), options()).await;
    let first = Box::pin(plan(survey, last.clone())).await?;

    // A new version that runs may have converted the files, which the old one could not read.
    let is_about_version =
        |hazard: &&Hazard| matches!(hazard.kind, Kind::Downgrade | Kind::Upgrade);
    let has_other_data = |name: &str| {
        (damage.lost.iter()).any(|own| own.kind == LossKind::Data && own.service == name)
    };
    for hazard in first.hazards.iter().filter(is_about_version) {
        let old = last
            .services
            .iter_mut()
            .find(|old| old.name == hazard.service);
        if let (Some(old), Some(new)) = (old, now.service(&hazard.service))
            && now.is_healthy(new)
            && first.view().is_versioned_store(&new.spec)
            && !has_other_data(&old.name)
        {
            cx.note(format!(
                "{} keeps its new image, because the old one may be unable to read its data now.",
                old.name
            ));
            *old = with_image_of(old, &new.spec);
        }
    }

    let proposal = Box::pin(plan(first.survey, last)).await?;
    // If such a service was also renamed, a person must decide.
    let mut hazards = proposal.hazards.clone();
    hazards.retain(|own| !is_about_version(&own) || now.service(&own.service).is_some());
    Ok((proposal, Safety::accepting(&hazards)))
}
