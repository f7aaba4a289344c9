//! Executes a plan under the stack's lease. A success is recorded, and a failure is undone.
//!
//! After a signal or a lost connection nothing is undone. The cluster finishes the updates that it
//! has received, and lists the deployment as a problem until another one succeeds.

use std::{
    cell::RefCell,
    io::{self, IsTerminal as _},
};

use futures_util::future::OptionFuture;
use shoal_api_types::{
    client::{Client, DataKind},
    wire::{DeploymentOutcome, ErrorCode, LeaseRelease, MigrationOutput, Secret, Service},
};

use super::{
    error_rate,
    lease::{Lease, local_user},
    migrations::Recorder,
    retry::retry,
    rollout::Rollout,
    submit::Submitter,
    survey::snapshot,
};
use crate::{
    container::signals::{Signals, ended_by},
    deploy::{unattended, urls},
    engine::{
        error::{CliError, Result, is_transient},
        model::{
            existing::Snapshot,
            held,
            history::{History, Record},
            journal::{Mask, Origin},
            stack::Stack,
            step::{Content, Plan, Step},
            variables::Update,
        },
        plan::undo::{redo, undo},
        translate::renames,
    },
    output::{self, Terminal},
    platform,
};

pub(crate) struct Transaction<'a> {
    pub(crate) submitter: Submitter<'a>,
    pub(crate) stack: &'a Stack<'a>,
    pub(crate) plan: &'a Plan,
    /// The stack's services when the plan was made.
    pub(crate) planned: &'a [Service],
    pub(crate) history: &'a History,
    /// The record that a rollback restores.
    pub(crate) restored: Option<&'a Record>,
    /// The services to record and to undo, in the order of deployment. Services that run once are
    /// not among them.
    pub(crate) names: Vec<String>,
    pub(crate) origin: Origin<'a>,
    pub(crate) quiet: bool,
}

/// An error, and the state in which it has left the stack.
struct Failure(CliError, DeploymentOutcome);

impl From<CliError> for Failure {
    fn from(error: CliError) -> Self {
        Self(error, DeploymentOutcome::Unfinished)
    }
}

/// What the history gets at the end. It outlives a plan that is dropped after a signal.
#[derive(Default)]
struct Report {
    /// The error that has caused an undo.
    cause: RefCell<Option<String>>,
    verdict: RefCell<String>,
    migrations: RefCell<Vec<MigrationOutput>>,
}

impl Transaction<'_> {
    /// Reports the `urls` after a success. Signals stay caught, so they are handled then too.
    pub(crate) async fn run(&self, urls: Option<urls::Report>) -> Result {
        held::check(self.stack.0, self.planned)?;
        let (mask, report) = (Mask::of(self.plan, self.planned), Report::default());
        let details = self.origin.details(self.plan, &mask);
        let user = self.origin.user.clone().unwrap_or_else(local_user);
        let lease = Lease::acquire(
            self.submitter.api,
            self.stack,
            self.history,
            self.restored,
            user,
            details,
            self.origin.lifetime,
        );

        // After a rehearsal, a signal no longer ends the process by itself.
        let mut signals = match self.origin.on_start {
            Some(_) => Signals::catch(&[]),
            None => catch_signals(),
        };
        let lease = tokio::select! {
            lease = Box::pin(lease) => lease?,
            signal = signals.next() => return Err(ended_by(signal)),
        };
        let replaces_commit =
            self.history.follows_git && self.origin.cause.is_empty() && unattended::job().is_none();
        if replaces_commit || (self.history.has_updates && self.restored.is_some()) {
            output::note(format!(
                "Automatic updates are paused until you run: shoal project -p {} sync --resume",
                self.stack.0
            ));
        }

        let api = lease.client();
        if let Some(on_start) = self.origin.on_start {
            on_start();
        }

        // Each request is atomic, so the plan may be dropped at any await.
        let result = tokio::select! {
            result = Box::pin(self.apply(&api, &report)) => result,
            error = lease.hold() => Err(error.into()),
            signal = signals.next() => {
                output::note(format!("\nInterrupted. {}", self.next_steps()));
                Err(ended_by(signal).into())
            }
        };
        if let Err(Failure(error, outcome)) = result {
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
            let api = self.submitter.api;
            let addresses = urls.map(|_| urls::Addresses::read(api, self.stack));
            let (committed, addresses) =
                tokio::join!(self.commit(lease, &report), OptionFuture::from(addresses));
            committed?;

            match urls.zip(addresses) {
                Some((urls, addresses)) => urls.print(api, self.stack, addresses).await,
                None => Ok(()),
            }
        };
        tokio::select! {
            result = Box::pin(finish) => result,
            signal = signals.next() => Err(ended_by(signal)),
        }
    }

    async fn apply(&self, api: &Client, report: &Report) -> Result<(), Failure> {
        let (before, stored) = tokio::try_join!(snapshot(api, self.stack), self.stored(api))?;
        let is_planned = |service: &Service| {
            let mut planned = self.planned.iter();
            planned.any(|other| other.id == service.id && other.version == service.version)
        };
        if before.services.len() != self.planned.len() || !before.services.iter().all(is_planned) {
            let message = "the stack has changed since the plan was made; nothing was deployed. Run the command again";
            return Err(CliError::Overtaken(message.to_owned()).into());
        }

        // An interrupted rename may have removed a service whose tasks still write.
        if self.history.unfinished.is_some() {
            let waits = renames::pending_stops(self.plan, &before);
            self.execute(api, &waits, &before, &[], &Report::default())
                .await?;
        }

        let rollout = async {
            self.execute(api, self.plan, &before, &stored, report)
                .await?;
            Box::pin(self.watch(api, report)).await
        };
        let Err(error) = rollout.await else {
            return Ok(());
        };
        if error.is_silent() || error.code() == Some(ErrorCode::LeaseLost) {
            return Err(error.into());
        }
        if is_transient(&error) {
            let next = format!("\nThe deployment has not finished. {}", self.next_steps());
            return Err(error.wrap("", next).into());
        }

        report.cause.replace(Some(error.to_string()));
        // Report it now, because the undo may take minutes.
        output::note(format!("\n{error}\n"));
        let way_back = match self.plan.steps.first() {
            Some(Step::Point { .. }) => {
                "\nIf it has changed the data, run shoal deploy --rollback --with-data."
            }
            _ => "",
        };
        let (outcome, result) = self.undo(api, &before).await.map_err(|error| {
            let next = format!(
                "\nCheck the services with: shoal stack ps {}{way_back}",
                self.stack.0
            );
            error.wrap("failed to roll back: ", next)
        })?;
        let message = format!(
            "The deployment failed. {result}{way_back}\nFix the error above, and run the same command again."
        );
        Err(Failure(CliError::Message(message), outcome))
    }

    /// Returns the stack's secrets and configs, if the plan keeps any of them.
    async fn stored(&self, api: &Client) -> Result<Vec<Secret>> {
        let mut steps = self.plan.steps.iter();
        if !steps.any(|step| matches!(step, Step::Store(.., Content::Same(_)))) {
            return Ok(Vec::new());
        }

        let own = self.stack.filters();
        retry(&Terminal, async |_| {
            let (secrets, configs) = tokio::try_join!(
                api.data_objects(DataKind::Secret, &own),
                api.data_objects(DataKind::Config, &own),
            )?;
            Ok([secrets, configs].concat())
        })
        .await
    }

    async fn execute(
        &self,
        api: &Client,
        plan: &Plan,
        before: &Snapshot,
        stored: &[Secret],
        report: &Report,
    ) -> Result {
        let confined = self.restored.map_or("", |record| &record.confined);
        let submitter = Submitter {
            api,
            confined,
            ..self.submitter
        };

        // This comes first, because a later step may wait for a service that cannot pull its image.
        let unchanged = plan.steps.iter().filter_map(|step| match step {
            Step::Keep(service) => Some(&**service),
            _other => None,
        });
        let unchanged: Vec<&Service> = unchanged.collect();
        retry(&Terminal, async |_| {
            submitter.renew_credentials(&unchanged).await
        })
        .await?;

        let recorder = Recorder {
            rollout: Rollout::watched(submitter, self.stack, self.quiet).with_stored(stored),
            api,
            earlier: &before.tasks,
            mask: Mask::of(self.plan, self.planned),
            outputs: &report.migrations,
            quiet: self.quiet,
        };
        Box::pin(recorder.execute(plan)).await
    }

    /// Fails if the new version exceeds the error rate of `x-auto-rollback`.
    async fn watch(&self, api: &Client, report: &Report) -> Result {
        let rules = error_rate::rules(self.planned, self.plan, &self.names);
        let mut steps = self.plan.steps.iter();
        let is_new = self.history.unfinished.is_some()
            || steps.any(|step| matches!(step, Step::Submit(_) | Step::Remove(_)));
        if rules.is_empty() || !is_new || self.restored.is_some() {
            return Ok(());
        }
        if self.planned.is_empty() {
            return output::line("The error rate is not watched: there is no version to return to");
        }

        let findings = error_rate::run(api, self.stack, rules).await?;
        report.verdict.replace(findings.join("; "));
        Ok(())
    }

    /// Restores `before`, and returns the outcome with a sentence about it.
    async fn undo(&self, api: &Client, before: &Snapshot) -> Result<(DeploymentOutcome, String)> {
        let now = snapshot(api, self.stack).await?;
        let Some(mut plan) = undo(before, &now, &self.names, self.history) else {
            return Ok((
                DeploymentOutcome::Unfinished,
                "The services that it created are still there.".to_owned(),
            ));
        };

        if let Some(update) = self.variables() {
            retry(&Terminal, async |_| {
                Ok(api.update_variables(self.stack.0, &update.undo).await?)
            })
            .await?;
        }
        if let Err(error) = self
            .execute(api, &plan, &now, &[], &Report::default())
            .await
        {
            let after = snapshot(api, self.stack).await?;
            let mut second = redo(before, &now, &after, &self.history.storage);
            if second.steps.is_empty() {
                return Err(error);
            }

            output::note(format!("\n{error}\n"));
            self.execute(api, &second, &after, &[], &Report::default())
                .await?;
            plan.notes.append(&mut second.notes);
        }
        if let (Some(_), Some(last)) = (&self.history.unfinished, self.history.records.last()) {
            output::note(format!(
                "WARNING: the changes of an earlier, unfinished deployment are still live. To undo them, run: shoal deploy --rollback {}",
                last.number
            ));
        }

        let result = if self.variables().is_some() {
            "The variables and services are as they were before."
        } else if plan.steps.is_empty() {
            "No service was changed."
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

    async fn commit(&self, lease: Lease<'_>, report: &Report) -> Result {
        let stack = self.stack.0;
        let body = LeaseRelease {
            verdict: report.verdict.take(),
            recipe: self.origin.recipe.clone(),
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
            return output::line(format!(
                "Stored the variables of {stack}. No service was updated"
            ));
        }
        let Some(number) = number else {
            output::note(
                "WARNING: --rollback may not find this deployment, whose record may be too large",
            );
            return output::line(format!("Deployed {stack}"));
        };
        output::line(format!("Deployed {stack} (deployment {number})"))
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
        format!("Updates that have started continue. Run {again} to finish{back}.")
    }
}

/// Catches SIGHUP only if the command does not run under `nohup`, which ignores that signal and
/// redirects the output. Only Linux tells whether a signal is ignored.
pub(crate) fn catch_signals() -> Signals {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    if ignored.map_or_else(|| io::stdout().is_terminal(), |mask| mask & 1 == 0) {
        Signals::catch(platform::FATAL_SIGNALS)
    } else {
        Signals::catch(platform::INTERRUPT_SIGNALS)
    }
}
