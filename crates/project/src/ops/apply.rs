//! Applies a proposal, whichever operation has planned it.

use futures_util::{FutureExt as _, future::LocalBoxFuture};
use shoal_api_types::wire::LeaseSpec;
use shoal_types::{
    behavior::LossKind,
    object::project::Action,
    selection::{SourceRecord, Timeouts},
    unattended::Outcome,
};

use super::rollback;
use crate::{
    error::{Error, Result},
    model::{
        journal::Origin,
        options::{OnLoss, Options, Rehearsal},
        step::Step,
        survey::{Survey, check_unchanged},
    },
    plan::{adjust, evidence, proposal::Proposal, safety::Safety},
    run::{
        checks::Checker, context::Context, execute::Effects, kills, lease::with_leases, new_ports,
        rehearsal, rollout::Rollout, submit::Submitter, survey::snapshot, transaction::Transaction,
    },
    translate::renames,
};

impl Proposal {
    /// Fails without a change unless `consent` covers the hazards.
    pub async fn apply(&self, cx: &Context, consent: &Safety) -> Result {
        self.apply_with(cx, consent, async {}.boxed_local()).await
    }

    /// Like [`Self::apply`]. If a deployment succeeds, `next` runs while it is being recorded.
    pub fn apply_with<'a>(
        &'a self,
        cx: &'a Context,
        consent: &'a Safety,
        next: LocalBoxFuture<'a, ()>,
    ) -> LocalBoxFuture<'a, Result> {
        Box::pin(async move {
            self.survey.check(self.action)?;
            consent.check(&self.hazards)?;

            let cx = &cx.for_stack(&self.survey.name);
            if self.action.is_deployment() {
                self.deploy(cx, consent, next).await
            } else {
                self.adjust(cx, consent).await
            }
        })
    }

    async fn deploy(&self, cx: &Context, consent: &Safety, next: LocalBoxFuture<'_, ()>) -> Result {
        let (survey, storage) = (&self.survey, &self.survey.history.storage);
        let data = [
            consent.entries(&self.hazards, storage),
            renames::handovers(&self.plan, storage),
            self.options.carried.clone(),
        ];
        let transaction = Transaction {
            submitter: Submitter::new(cx, &self.options),
            stack: &survey.stack(),
            plan: &self.plan,
            planned: &survey.existing.services,
            history: &survey.history,
            restored: self.restored.as_ref(),
            names: self.names.clone(),
            origin: Origin {
                data: data.concat(),
                ..self.origin.clone()
            },
            intent: evidence::request(consent, &self.hazards, self.origin.recipe.as_ref()),
            on_loss: self.options.on_loss,
            needs_rollback: false.into(),
            quiet: self.options.quiet,
            timeouts: self.timeouts(),
        };

        if let Some(settings) = &self.rehearsal {
            // The leader starts its rehearsals one after another.
            if cx.caller.job().is_some_and(|job| !job.may_rehearse) {
                return Err(Error::message("the rehearsal must wait for its turn")
                    .with_outcome(Outcome::MustRehearse));
            }
            rehearsal::run(&transaction, settings).boxed_local().await?;
        }
        if self.options.rehearsal == Rehearsal::Only {
            return cx.line(format!(
                "The rehearsal passed. {} was not changed.",
                survey.name
            ));
        }

        cx.caller.before_change().await?;
        let result = transaction.run(next).boxed_local().await;
        match (result, survey.history.records.last()) {
            (Err(error), Some(last)) if transaction.needs_rollback.get() => {
                let (name, number) = (&survey.name, last.number);
                let end = match self.return_to(cx, number).boxed_local().await {
                    Ok(()) => format!(
                        "It was rolled back to deployment {number}, together with the unfinished one before it. Migrations are not undone."
                    ),
                    Err(cause) => format!(
                        "The changes of the unfinished one before it may still be live. To go back, run shoal deploy -p {name} --rollback {number}\n{cause}"
                    ),
                };
                Err(error.wrap("", format!("\nThe deployment failed. {end}")))
            }
            (Ok(()), _) if self.options.resolves_hosts && survey.history.fork.is_none() => {
                // The signals stay caught after a deployment.
                tokio::select! {
                    result = new_ports::wait(cx, &survey.name, &self.plan).boxed_local() => result,
                    error = cx.caller.cancellation() => Err(error),
                }
            }
            (result, _) => result,
        }
    }

    /// A deployment without files has the limits of the live one. A rollback has none, because
    /// cancelling it would bring the faulty release back.
    fn timeouts(&self) -> Timeouts {
        let recipe = self
            .origin
            .recipe
            .as_ref()
            .or(self.survey.history.recipe.as_ref());
        let sources = recipe.and_then(|own| SourceRecord::parse(&own.sources));
        let stored = sources
            .filter(|_| self.restored.is_none())
            .unwrap_or_default()
            .timeouts;
        Timeouts {
            deployment: self.options.timeout.or(stored.deployment),
            ..stored
        }
    }

    /// Rolls back, unless that has a hazard.
    async fn return_to(&self, cx: &Context, number: u64) -> Result {
        let options = Options {
            quiet: self.options.quiet,
            // There is no better state to return to.
            on_loss: OnLoss::Keep,
            ..Options::default()
        };
        let proposal = rollback::plan(cx, &self.survey.name, Some(number), false, options).await?;
        cx.note(format!(
            "\nReturning to deployment {number}:\n  {}",
            proposal.summary().lines().join("\n  ")
        ));

        proposal.apply(cx, &Safety::default()).await
    }

    /// Nothing is recorded. Only a scaling has an earlier state that an undo could return to.
    async fn adjust(&self, cx: &Context, consent: &Safety) -> Result {
        let (survey, stack) = (&self.survey, &self.survey.stack());
        let spec = LeaseSpec {
            name: survey.name.clone(),
            action: self.action,
            ..LeaseSpec::default()
        };
        let advice = "Updates that have started continue. Run the same command again to finish.";

        let mut checker = Checker::new(
            cx,
            &survey.name,
            &survey.history,
            evidence::request(consent, &self.hazards, None),
            self.options.quiet,
        );
        checker.on_loss = self.options.on_loss;
        checker.way_back = (self.action == Action::Scale).then(|| {
            format!(
                "To scale back: shoal project -p {} scale SERVICE=REPLICAS",
                survey.name
            )
        });
        let is_awaited = self.action != Action::Stop
            && self.plan.steps.iter().any(|step| step.write().is_none());

        with_leases(cx, vec![spec], advice, async |leases| {
            let cx = &leases[0].cx;
            check_unchanged(
                &survey.existing.services,
                &snapshot(cx, stack).await?.services,
            )?;

            Box::pin(checker.begin(is_awaited)).await?;

            let mut tracker = Tracker {
                rollout: Rollout::watched(
                    Submitter::new(cx, &self.options),
                    stack,
                    self.options.quiet,
                )
                .with_tasks(&survey.tasks),
                begun: 0,
            };
            let result = self.plan.execute(&mut tracker).await;
            result.map_err(|error| error.wrap("", self.left_after(tracker.begun)))?;
            Box::pin(kills::report(
                cx,
                stack,
                &survey.existing.services,
                &survey.tasks,
            ))
            .await;

            if is_awaited {
                let evidence = Box::pin(checker.settle()).await?;
                // Scaling back would not repair a first start.
                let mut caused = evidence.caused();
                caused.retain(|loss| loss.kind != LossKind::FirstStart);
                if self.action == Action::Scale
                    && let Err(error) = Box::pin(checker.permit(&caused)).await
                {
                    cx.note(format!("\n{error}\n"));
                    Box::pin(self.scale_back(cx)).await?;
                    let left = Box::pin(checker.settle()).await?.lost;
                    Box::pin(checker.conclude(&left, false)).await?;
                    return Err(Error::message(
                        "The scaling failed. The services have their previous number of replicas.",
                    ));
                }
                Box::pin(checker.conclude(&evidence.lost, true)).await?;
            }
            Ok(())
        })
        .await
    }

    async fn scale_back(&self, cx: &Context) -> Result {
        let now = Survey::read(cx, &self.survey.name, false).await?;
        let plan = adjust::scale_back(&self.survey, &self.plan, &now)?;

        let stack = &now.stack();
        let mut rollout =
            Rollout::watched(Submitter::new(cx, &self.options), stack, self.options.quiet);
        plan.execute(&mut rollout).await
    }

    /// Names the services that a failure in step number `begun` has left unchanged.
    fn left_after(&self, begun: usize) -> String {
        let rest = self.plan.steps[begun..].iter().filter_map(Step::write);
        let rest: Vec<_> = rest
            .map(|new| self.survey.stack().short_name(&new.spec.name))
            .collect();
        let verb = if self.action == Action::Restart {
            "restarted"
        } else {
            "changed"
        };
        let rest = (!rest.is_empty()).then(|| format!("\nNot {verb}: {}", rest.join(", ")));
        rest.unwrap_or_default() + "\nSee what is running with: shoal project ps"
    }
}

/// Counts the steps that have begun.
struct Tracker<'a> {
    rollout: Rollout<'a>,
    begun: usize,
}

impl Effects for Tracker<'_> {
    async fn perform(&mut self, step: &Step) -> Result<bool> {
        self.begun += 1;
        self.rollout.perform(step).await
    }
}
