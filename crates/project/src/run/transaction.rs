//! Executes a plan under the stack's lease. A success is recorded, and a failure is undone.
//!
//! A cancellation stops the migrations, and then counts as a failure. After a lost connection, or a
//! signal that only ends the client, the leader decides whether the deployment is undone.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
};

use futures_util::future::{LocalBoxFuture, OptionFuture};
use shoal_api_types::{
    client::DataKind,
    convert::nanos,
    wire::{
        ChecksRequest, DeploymentOutcome, ErrorCode, LeaseRelease, LeaseSpec, LostFact,
        MigrationOutput, Secret, Service, Task,
    },
};
use shoal_types::{selection::Timeouts, unattended::Outcome};

use super::{
    abort,
    checks::Checker,
    context::{Cancellation, Context},
    error_rate::{self, regression},
    kills,
    lease::Lease,
    migrations::Recorder,
    retry::retry,
    rollout::Rollout,
    stop::Stop,
    submit::Submitter,
    survey::snapshot,
};
use crate::{
    error::{Error, Result, is_transient},
    model::{
        existing::Snapshot,
        history::{History, Record},
        journal::{Mask, Origin},
        options::OnLoss,
        sources,
        stack::Stack,
        step::{Content, Plan, Step},
        survey::check_unchanged,
        variables::Update,
    },
    plan::{
        evidence,
        hazards::secrets::logins,
        mounted,
        undo::{redo, undo_losses},
    },
    translate::renames,
};

pub(crate) struct Transaction<'a> {
    pub submitter: Submitter<'a>,
    pub stack: &'a Stack<'a>,
    pub plan: &'a Plan,
    /// The stack's services when the plan was made.
    pub planned: &'a [Service],
    pub history: &'a History,
    /// The record that a rollback restores.
    pub restored: Option<&'a Record>,
    /// The services to record and to undo, in the order of deployment. Services that run once are
    /// not among them.
    pub names: Vec<String>,
    pub origin: Origin,
    /// What the checks after the rollout allow for.
    pub intent: ChecksRequest,
    pub on_loss: OnLoss,
    /// Set if the undo has returned to an unfinished deployment that does not work either.
    pub needs_rollback: Cell<bool>,
    pub quiet: bool,
    pub timeouts: Timeouts,
}

/// An error, and the state in which it has left the stack.
struct Failure(Error, DeploymentOutcome);

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self(error, DeploymentOutcome::Unfinished)
    }
}

/// What the history gets at the end. It outlives a plan that is dropped after a signal.
#[derive(Default)]
struct Report {
    /// The error that has caused an undo.
    cause: RefCell<Option<String>>,
    verdict: RefCell<String>,
    /// What the project no longer does after the rollout.
    lost: RefCell<Vec<LostFact>>,
    migrations: RefCell<Vec<MigrationOutput>>,
    has_point: Cell<bool>,
    /// The tasks before a rollout that changes a service.
    tasks: RefCell<Vec<Task>>,
    /// An undo has a report of its own, so nothing stops it.
    stop: Stop,
}

impl Transaction<'_> {
    /// After a success, `beside_record` runs while the deployment is recorded, to save a round trip.
    pub(crate) async fn run(&self, beside_record: LocalBoxFuture<'_, ()>) -> Result {
        let cx = self.submitter.cx;
        let (mask, report) = (Mask::of(self.plan, self.planned), Report::default());
        let spec = LeaseSpec {
            name: self.stack.0.to_owned(),
            details: Some(self.origin.details(self.plan, &mask)),
            lifetime: self.origin.lifetime,
            restore: self
                .restored
                .map(|record| record.id.clone())
                .unwrap_or_default(),
            // The leader does not know when a step has begun.
            timeout: (self.timeouts.deployment.or(self.timeouts.step)).map_or(0, nanos),
            ..LeaseSpec::default()
        };

        let mut cancellation = cx.caller.cancellation();
        let lease = tokio::select! {
            lease = Box::pin(Lease::acquire(cx, spec)) => lease?,
            error = &mut cancellation => return Err(error),
        };
        let replaces_commit = self.history.follows_git
            && self.origin.cause.is_empty()
            && self.submitter.cx.caller.job().is_none();
        if replaces_commit || (self.history.has_updates && self.restored.is_some()) {
            self.submitter.cx.note(format!(
                "Automatic updates are paused until you run: shoal project -p {} sync --resume",
                self.stack.0
            ));
        }

        let checker = self.checker(cx, self.stack.0);

        // Each request is atomic, so the plan may be dropped at any await.
        let result = tokio::select! {
            result = Box::pin(self.apply(&lease.cx, &checker, &report)) => result,
            error = lease.hold(&report.stop) => Err(error.into()),
            error = self.signals(&mut cancellation, &report.stop) => Err(error.into()),
            never = report.stop.after(self.timeouts.deployment, "") => never,
        };
        if let Err(Failure(error, outcome)) = result {
            // The leader finishes an undo that this client leaves.
            if outcome == DeploymentOutcome::Unfinished && report.stop.reason().is_some() {
                let _ = lease.renew(report.stop.reason()).await;
            }
            let cause = report.cause.take().unwrap_or_else(|| error.to_string());
            let body = LeaseRelease {
                outcome,
                error: mask.text(&cause),
                migrations: report.migrations.take(),
                ..LeaseRelease::default()
            };
            lease.release(body).await;
            return Err(error);
        }

        let finish = async {
            let earlier = report.tasks.take();
            let kills = (!earlier.is_empty())
                .then(|| Box::pin(kills::report(cx, self.stack, self.planned, &earlier)));
            let (committed, has_all_files, ..) = tokio::join!(
                self.commit(lease, &report),
                Box::pin(super::kept_files::check(
                    cx, self.stack, self.plan, &earlier
                )),
                beside_record,
                OptionFuture::from(kills)
            );
            committed?;

            // An automatic update has succeeded if it is live. An earlier loss stays a problem.
            let vouches = cx.caller.job().is_none();
            checker.conclude(&report.lost.take(), vouches).await?;
            match has_all_files {
                Err(error) if !vouches || self.on_loss == OnLoss::Keep => {
                    cx.note(format!("WARNING: {error}"));
                    Ok(())
                }
                result => result,
            }
        };
        tokio::select! {
            result = Box::pin(finish) => result,
            error = &mut cancellation => Err(error),
        }
    }

    /// Turns the first Ctrl-C into a request to stop. Returns when the client must exit.
    async fn signals(&self, cancellation: &mut Cancellation, stop: &Stop) -> Error {
        let cx = self.submitter.cx;
        let mut error = cancellation.as_mut().await;
        *cancellation = cx.caller.cancellation();
        if cx.caller.wants_undo(&error) {
            cx.note(
                "\nCancelling the deployment. Press Ctrl-C again to leave the undo to the cluster.",
            );
            stop.request(format!("was cancelled by {}", cx.caller.user()));
            error = cancellation.as_mut().await;
        }

        cx.note(match stop.reason() {
            Some(_) => format!(
                "\nDetached. The cluster finishes the undo. To watch it, run: shoal deploy -p {} --attach",
                self.stack.0
            ),
            None => format!("\nInterrupted. {}", self.next_steps()),
        });
        error
    }

    pub(super) fn checker<'c>(&self, cx: &'c Context, stack: &'c str) -> Checker<'c> {
        let mut checker = Checker::new(cx, stack, self.history, self.intent.clone(), self.quiet);
        checker.on_loss = self.on_loss;
        checker
    }

    /// Returns whether the deployment changes a service, or completes an interrupted one.
    fn is_new(&self) -> bool {
        let mut steps = self.plan.steps.iter();
        self.history.unfinished.is_some()
            || steps.any(|step| {
                step.write().is_some() || matches!(step, Step::Remove(_) | Step::PreStart(_))
            })
    }

    /// Returns whether the losses of an unfinished deployment count as those of this one. Otherwise
    /// an interruption would get a broken release past its checks.
    fn inherits_losses(&self) -> bool {
        self.history.unfinished.is_some()
            && self.restored.is_none()
            && !self.history.records.is_empty()
    }

    /// Returns the services whose real requests are compared. A change of any other service can
    /// break them too. A rollback is exempt, because it is the usual answer to failing requests.
    fn compared(&self) -> BTreeSet<String> {
        if !self.is_new() || self.restored.is_some() || self.on_loss == OnLoss::Keep {
            return BTreeSet::new();
        }

        let compared = self.planned.iter().map(|old| &old.spec).filter(|old| {
            let mut written = self.plan.steps.iter().filter_map(Step::write);
            let new = written.find(|new| new.spec.name == old.name);
            let new = new.map_or(*old, |new| &new.spec);
            regression::applies_to(old, new, &self.intent.accept)
        });
        compared.map(|old| old.name.clone()).collect()
    }

    async fn apply(
        &self,
        cx: &Context,
        checker: &Checker<'_>,
        report: &Report,
    ) -> Result<(), Failure> {
        // Request the pages even if the plan is empty, because CI takes exit status 0 as proof
        // that the site works.
        let checks_pages = self.is_new() || cx.caller.job().is_none();
        let (stop, cancelled) = (&report.stop, |reason| {
            Error::Message(format!("The deployment {reason}."))
        });
        let begin = async {
            tokio::try_join!(
                snapshot(cx, self.stack),
                self.stored(cx),
                Box::pin(checker.begin(checks_pages)),
                Box::pin(regression::Before::read(cx, self.stack, self.compared()))
            )
        };
        let (before, stored, earlier, responses) = tokio::select! {
            read = begin => read?,
            reason = stop.requested() => return Err(cancelled(reason).wrap("", " It has changed nothing.").into()),
        };
        check_unchanged(self.planned, &before.services)?;
        if self.is_new() {
            report.tasks.replace(before.tasks.clone());
        }

        // An interrupted rename may have removed a service whose tasks still write.
        if self.history.unfinished.is_some() {
            let waits = renames::pending_stops(self.plan, &before);
            self.execute(cx, &waits, &before, &[], &Report::default())
                .await?;
        }

        let rollout = async {
            let mut written = self.plan.steps.iter().filter_map(Step::write);
            let has_mounts = written.any(|new| !crate::model::spec::mounts(&new.spec).is_empty());
            tokio::select! {
                result = Box::pin(self.execute(cx, self.plan, &before, &stored, report)) => result?,
                lost = Box::pin(checker.guard()), if has_mounts => {
                    report.lost.replace(lost.clone());
                    return Err(checker.failure(&lost).await);
                }
            }

            let is_unseen = earlier.services.iter().any(|own| own.is_unreachable);
            if self.is_new()
                || is_unseen
                || !earlier.losses.is_empty()
                || !self.history.losses.is_empty()
            {
                Box::pin(self.verify(checker, report)).await?;
            }
            if let Some(responses) = responses {
                Box::pin(responses.compare(cx, self.stack)).await?;
            }
            Box::pin(self.watch(cx, report)).await
        };
        let result = tokio::select! {
            biased;
            reason = stop.due() => Err(cancelled(reason)),
            result = Box::pin(rollout) => result,
        };
        match result {
            Ok(()) => Ok(()),
            Err(error) if error.is_silent() || error.code() == Some(ErrorCode::LeaseLost) => {
                Err(error.into())
            }
            Err(error) if is_transient(&error) => {
                let next = format!("\nThe deployment has not finished. {}", self.next_steps());
                Err(error.wrap("", next).into())
            }
            Err(error) => Box::pin(self.fail(cx, checker, report, &before, error)).await,
        }
    }

    /// Undoes a deployment that has failed with `error`, or was cancelled.
    async fn fail(
        &self,
        cx: &Context,
        checker: &Checker<'_>,
        report: &Report,
        before: &Snapshot,
        error: Error,
    ) -> Result<(), Failure> {
        report.cause.replace(Some(error.to_string()));
        // Report it now, because the undo may take minutes.
        cx.note(format!("\n{error}\n"));
        let stopped = report.stop.reason();
        if stopped.is_some() {
            Box::pin(abort::run(cx, self.stack)).await?;
            Box::pin(
                self.recorder(cx, self.plan, before, &[], report)
                    .collect_rest(self.plan),
            )
            .await?;
        }

        // Without a point of its own, that command would return to an older one.
        let way_back = if report.has_point.get() {
            "\nIf it has changed the data, run shoal deploy --rollback --with-data."
        } else {
            ""
        };
        let lost = report.lost.take();
        let (outcome, mut result) = self.undo(cx, before, &lost).await.map_err(|error| {
            let next = format!(
                "\nCheck the services with: shoal stack ps {}{way_back}",
                self.stack.0
            );
            error.wrap("failed to roll back: ", next)
        })?;
        if stopped.is_some() {
            abort::sweep(cx, self.stack).await;
        }
        if outcome == DeploymentOutcome::Undone {
            // The old version may fail on what a migration has left.
            let left = Box::pin(checker.settle())
                .await
                .map(|evidence| evidence.caused())
                .unwrap_or_default();
            if !left.is_empty() {
                let _ = Checker::new(
                    cx,
                    self.stack.0,
                    self.history,
                    ChecksRequest::default(),
                    true,
                )
                .store(true)
                .await;
            }
            if !left.is_empty() && self.inherits_losses() {
                self.needs_rollback.set(true);
                return Err(error.into());
            }
            result.extend(
                left.iter()
                    .map(|loss| format!("\nWARNING: even so, {}.", evidence::line(loss))),
            );
        }

        let message = match stopped {
            Some(reason) => format!("The deployment {reason}. {result}{way_back}"),
            None => format!(
                "The deployment failed. {result}{way_back}\nFix the error above, and run the same command again."
            ),
        };
        let failure = match error {
            Error::Service(cause) if cause.is_failed_pull() && cx.caller.job().is_some() => {
                Error::Service(cause).with_outcome(Outcome::Transient)
            }
            _ => Error::Message(message),
        };
        Err(Failure(failure, outcome))
    }

    /// Fails if the deployment must be undone, because the project no longer does what it did.
    async fn verify(&self, checker: &Checker<'_>, report: &Report) -> Result {
        if self.inherits_losses() {
            checker.forget_earlier();
        }

        let evidence = checker.settle().await?;
        let caused = evidence.caused();
        report.lost.replace(evidence.lost);

        checker.permit(&caused).await
    }

    /// Returns the stack's secrets and configs, if the plan keeps any of them.
    async fn stored(&self, cx: &Context) -> Result<Vec<Secret>> {
        let mut steps = self.plan.steps.iter();
        if !steps.any(|step| matches!(step, Step::Store(.., Content::Same(_)))) {
            return Ok(Vec::new());
        }

        let own = self.stack.filters();
        retry(cx, async |_| {
            let (secrets, configs) = tokio::try_join!(
                cx.data_objects(DataKind::Secret, &own),
                cx.data_objects(DataKind::Config, &own),
            )?;
            Ok([secrets, configs].concat())
        })
        .await
    }

    async fn execute(
        &self,
        cx: &Context,
        plan: &Plan,
        before: &Snapshot,
        stored: &[Secret],
        report: &Report,
    ) -> Result {
        let submitter = Submitter {
            cx,
            ..self.submitter
        };

        // This comes first, because a later step may wait for a service that cannot pull its image.
        let unchanged = plan.steps.iter().filter_map(|step| match step {
            Step::Keep(service) => Some(&**service),
            _other => None,
        });
        let unchanged: Vec<&Service> = unchanged.collect();
        retry(cx, async |_| submitter.renew_credentials(&unchanged).await).await?;

        Box::pin(
            self.recorder(cx, plan, before, stored, report)
                .execute(plan),
        )
        .await
    }

    fn recorder<'r>(
        &'r self,
        cx: &'r Context,
        plan: &Plan,
        before: &'r Snapshot,
        stored: &'r [Secret],
        report: &'r Report,
    ) -> Recorder<'r> {
        let submitter = Submitter {
            cx,
            ..self.submitter
        };
        Recorder {
            rollout: Rollout::watched(submitter, self.stack, self.quiet)
                .with_stored(stored)
                .with_tasks(&before.tasks)
                .with_stop(&report.stop)
                .with_output(Mask::of(plan, self.planned)),
            cx,
            earlier: &before.tasks,
            mask: Mask::of(self.plan, self.planned),
            outputs: &report.migrations,
            has_point: &report.has_point,
            quiet: self.quiet,
            stop: &report.stop,
            step_timeout: self.timeouts.step,
        }
    }

    /// Fails if the new version exceeds the error rate of `x-auto-rollback`.
    async fn watch(&self, cx: &Context, report: &Report) -> Result {
        let rules = error_rate::rules(self.planned, self.plan, &self.names);
        if rules.is_empty() || !self.is_new() || self.restored.is_some() {
            return Ok(());
        }
        if self.planned.is_empty() {
            return cx.line("The error rate is not watched: there is no version to return to");
        }

        let findings = error_rate::run(cx, self.stack, rules).await?;
        report.verdict.replace(findings.join("; "));
        Ok(())
    }

    /// Restores `before`, and returns the outcome with a sentence about it.
    async fn undo(
        &self,
        cx: &Context,
        before: &Snapshot,
        lost: &[LostFact],
    ) -> Result<(DeploymentOutcome, String)> {
        let now = snapshot(cx, self.stack).await?;
        let Some(mut plan) = undo_losses(before, &now, &self.names, self.history, lost) else {
            return Ok((
                DeploymentOutcome::Unfinished,
                "The services that it created are still there.".to_owned(),
            ));
        };

        if let Some(update) = self.variables() {
            retry(cx, async |_| {
                Ok(cx.update_variables(self.stack.0, &update.undo).await?)
            })
            .await?;
        }
        if let Err(error) = self.execute(cx, &plan, &now, &[], &Report::default()).await {
            let after = snapshot(cx, self.stack).await?;
            let mut second = redo(before, &now, &after, &self.history.storage);
            if second.steps.is_empty() {
                return Err(error);
            }

            cx.note(format!("\n{error}\n"));
            self.execute(cx, &second, &after, &[], &Report::default())
                .await?;
            plan.notes.append(&mut second.notes);
        }
        if let (Some(_), Some(last)) = (&self.history.unfinished, self.history.records.last()) {
            cx.note(format!(
                "WARNING: the changes of an earlier, unfinished deployment are still live. To undo them, run: shoal deploy --rollback {}",
                last.number
            ));
        }

        for name in self.replaced_logins() {
            cx.note(format!("WARNING: the routes keep the new logins in secret {name}. To change them, deploy the right file"));
        }

        let result = if self.variables().is_some() {
            "The variables and services are as they were before."
        } else if plan.steps.is_empty() {
            "No service was changed."
        } else if before.services.is_empty() {
            "Its services were removed again, and the volumes are kept."
        } else {
            "The services are back at their previous versions, but migrations are not undone."
        };
        if plan.notes.is_empty() {
            return Ok((DeploymentOutcome::Undone, result.to_owned()));
        }
        let rest = "The other services are back at their previous versions, but migrations are not undone.";
        Ok((
            DeploymentOutcome::Undone,
            format!("{} {rest}", plan.notes.join(" ")),
        ))
    }

    async fn commit(&self, lease: Lease, report: &Report) -> Result {
        let (stack, now) = (self.stack.0, sources::nanoseconds(sources::now()));
        let body = LeaseRelease {
            verdict: report.verdict.take(),
            recipe: self
                .origin
                .recipe
                .clone()
                .map(|own| mounted::conclude(own, now)),
            migrations: report.migrations.take(),
            ..LeaseRelease::default()
        };
        let number = lease.commit(&self.names, body).await.map_err(|error| {
            error.wrap(
                "failed to record the deployment: ",
                "\nRun the same command again.",
            )
        })?;

        if matches!(self.plan.steps[..], [Step::Variables(_)]) {
            return self.submitter.cx.line(format!(
                "Stored the variables of {stack}. No service was updated"
            ));
        }
        let Some(number) = number else {
            self.submitter.cx.note(
                "WARNING: --rollback may not find this deployment, whose record may be too large",
            );
            return self.submitter.cx.line(format!("Deployed {stack}"));
        };
        self.submitter
            .cx
            .line(format!("Deployed {stack} (deployment {number})"))
    }

    fn replaced_logins(&self) -> impl Iterator<Item = &String> {
        let used: Vec<_> = self
            .planned
            .iter()
            .flat_map(|old| logins(&old.spec))
            .collect();
        self.plan.steps.iter().filter_map(move |step| match step {
            Step::Store(DataKind::Secret, spec, Content::Replaced) if used.contains(&spec.name) => {
                Some(&spec.name)
            }
            _ => None,
        })
    }

    /// Returns the change of `shoal project env` that the plan rolls out.
    fn variables(&self) -> Option<&Update> {
        match self.plan.steps.first()? {
            Step::Variables(update) => Some(&**update),
            _other => None,
        }
    }

    fn next_steps(&self) -> String {
        // If nothing has changed yet, `--rollback` without a number would go back too far.
        let rollback = |record: &Record| format!("shoal deploy --rollback {}", record.number);
        let again = self
            .restored
            .map_or_else(|| "the same command again".to_owned(), rollback);
        let back = self
            .history
            .records
            .last()
            .map(|last| format!(", or {} to go back", rollback(last)));
        let back = back.unwrap_or_default();
        format!(
            "Updates that have started continue, and the cluster undoes them if they break the project. Run {again} to finish{back}."
        )
    }
}
