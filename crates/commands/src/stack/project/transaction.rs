//! Applies a change to a stack under its lease. A successful change is recorded, and a failed one is undone.

use futures_util::future::LocalBoxFuture;
use shoal_api_types::wire::Service;

use super::{defaults, history::History, lease::Lease, removal};
use crate::{
    error::{CliError, Result},
    output,
    service::{Operation, Watch},
    stack::{convert::Stack, objects::failed, submit::Submitter},
};

pub(super) struct Transaction<'a> {
    pub(super) submitter: Submitter<'a>,
    pub(super) stack: &'a Stack<'a>,
    /// The stack's services when the plan was made.
    pub(super) planned: &'a [Service],
    pub(super) history: &'a History,
    /// The services to record and to roll back, in the order of deployment. Services that run once are not among them.
    pub(super) names: Vec<&'a str>,
    pub(super) quiet: bool,
}

impl Transaction<'_> {
    pub(super) async fn run(&self, change: LocalBoxFuture<'_, Result>) -> Result {
        let lease = Lease::acquire(self.submitter.api, self.stack).await?;
        // The cluster finishes the requests that it has received, and the next deployment continues from there.
        let result = tokio::select! {
            result = Box::pin(self.apply(change)) => result,
            error = lease.hold() => Err(error),
            Ok(()) = tokio::signal::ctrl_c() => {
                // If no task has changed yet, `--rollback` without a number would go back one deployment too far.
                let back = self.history.0.last().map(|last| format!(", or shoal deploy --rollback {} to go back", last.number));
                let back = back.unwrap_or_default();
                output::note(format!("\nInterrupted. Updates that have started continue. Run shoal deploy again to finish{back}."));
                Err(CliError::INTERRUPTED)
            }
        };
        lease.release().await;
        result
    }

    async fn services(&self) -> Result<Vec<Service>> {
        Ok(self
            .submitter
            .api
            .services(&self.stack.filters(), true)
            .await?)
    }

    async fn apply(&self, change: LocalBoxFuture<'_, Result>) -> Result {
        let before = self.services().await?;
        let is_planned = |service: &Service| {
            let mut planned = self.planned.iter();
            planned.any(|other| other.id == service.id && other.spec == service.spec)
        };
        if before.len() != self.planned.len() || !before.iter().all(is_planned) {
            return Err(CliError::message(
                "the stack has changed since the plan was made; nothing was deployed. Run the command again",
            ));
        }
        match change.await {
            Ok(()) => self.record().await,
            Err(error) if error.is_silent() => Err(error),
            Err(error) => {
                // Report it now, because the rollback may take minutes.
                output::note(format!("\n{error}\n"));
                let outcome = self.undo(&before).await.map_err(|error| {
                    let next =
                        format!("\nCheck the services with: shoal stack ps {}", self.stack.0);
                    error.wrap("failed to roll back: ", next)
                })?;
                Err(CliError::message(format!(
                    "The deployment failed. {outcome}\nFix the error above, and run shoal deploy again."
                )))
            }
        }
    }

    async fn record(&self) -> Result {
        let services = self.services().await?;
        let specs = self.names.iter().filter_map(|name| find(&services, name));
        let specs: Vec<_> = specs.map(|service| service.spec.clone()).collect();
        let stack = self.stack.0;
        match self
            .history
            .add(self.submitter.api, self.stack, &specs)
            .await
        {
            Ok(number) => output::line(format!("Deployed {stack} (deployment {number})")),
            Err(error) => {
                output::note(format!(
                    "WARNING: --rollback may not find this deployment: {error}"
                ));
                output::line(format!("Deployed {stack}"))
            }
        }
    }

    /// Restores the services in `before`, and returns a sentence about the result.
    async fn undo(&self, before: &[Service]) -> Result<&'static str> {
        let (api, now) = (self.submitter.api, self.services().await?);
        let mut watch = Watch::new(api, self.stack.filters(), self.quiet);
        let own = self.names.iter().rev().filter_map(|name| find(&now, name));
        let new = own.clone().filter(|s| find(before, &s.spec.name).is_none());
        let created: Vec<_> = new.collect();
        // The services of a first deployment stay, for their logs and for the next attempt.
        let has_changed = before.iter().any(|old| {
            let is_own = self.names.contains(&old.spec.name.as_str());
            find(&now, &old.spec.name).is_none_or(|new| is_own && new.version != old.version)
        });
        let keeps = self.history.0.is_empty() && !has_changed && !created.is_empty();
        let mut has_undone = !keeps && !created.is_empty();
        // They go first, because they may hold a route, port or volume of an old version.
        if !keeps {
            removal::remove(api, self.stack, &created).await?;
        }
        for service in own {
            let name = &service.spec.name;
            let Some(old) = find(before, name) else {
                continue;
            };
            if service.version == old.version {
                continue;
            }
            output::line(format!("Rolling back service {name}"))?;
            if service.spec != old.spec {
                let update = api.replace_service(service, &service.spec);
                match update
                    .query("rollback", "previous")
                    .await
                    .map_err(CliError::from)
                {
                    // A conflict means that the cluster has just started the rollback itself.
                    Err(error) if !error.is_out_of_sequence() => {
                        return Err(failed("roll back", "service", name)(error));
                    }
                    _ => {}
                }
            }
            has_undone = true;
            // Waiting for a version that did not run either would only delay the result.
            if old
                .service_status
                .as_ref()
                .is_some_and(|status| status.running_tasks > 0)
            {
                watch.add(name, Operation::Rollback);
            }
        }
        for old in before
            .iter()
            .filter(|old| find(&now, &old.spec.name).is_none())
        {
            let name = &old.spec.name;
            if !defaults::runs_once(&old.spec) {
                self.submitter.submit(None, &old.spec).await?;
                watch.add(name, Operation::Rollout);
                has_undone = true;
            }
        }
        watch.wait_for_all().await?;
        Ok(match (has_undone, keeps) {
            (true, _) => {
                "The services are back at their previous versions, but migrations are not undone."
            }
            (false, true) => "The services that it created are still there.",
            (false, false) => "No service was changed.",
        })
    }
}

fn find<'a>(services: &'a [Service], name: &str) -> Option<&'a Service> {
    services.iter().find(|service| service.spec.name == name)
}
