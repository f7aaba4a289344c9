//! Deploys the services of a stack in `depends_on` order, and runs their `pre_start` steps.
//!
//! The cluster knows nothing of this order. All progress is read from the services, so a second run finishes an interrupted one.

use std::collections::BTreeMap;

use shoal_api_types::{
    client::{Client, DataKind},
    wire::{NetworkInspect, Service, ServiceSpec},
};

use super::{
    compose::Condition,
    desired::{Desired, DesiredService},
    objects::{self, Kind},
    plan, pre_start,
    submit::Submitter,
};
use crate::{
    error::{CliError, Result},
    output,
    service::{self, Operation, WaitFlags, Watch},
};

pub(super) struct Rollout<'a> {
    submitter: Submitter<'a>,
    desired: &'a Desired,
    /// The stack's services before the deployment.
    existing: Vec<Service>,
    flags: WaitFlags,
    /// Whether a service succeeded, for those that were waited for or skipped.
    outcomes: BTreeMap<&'a str, bool>,
    /// See [`Self::watched`].
    watch: Option<(Watch<'a>, &'a [NetworkInspect])>,
}

impl<'a> Rollout<'a> {
    pub(super) fn new(
        submitter: Submitter<'a>,
        desired: &'a Desired,
        existing: Vec<Service>,
        flags: WaitFlags,
    ) -> Self {
        Self {
            submitter,
            desired,
            existing,
            flags,
            outcomes: BTreeMap::new(),
            watch: None,
        }
    }

    /// Waits for all services at once, leaves unchanged services alone, and stops at the first failure. `networks` are the
    /// networks that the existing services use.
    pub(super) fn watched(mut self, watch: Watch<'a>, networks: &'a [NetworkInspect]) -> Self {
        self.watch = Some((watch, networks));
        self
    }

    /// Creates or updates each service, unless a dependency or a `pre_start` step fails.
    pub(super) async fn deploy(&mut self) -> Result {
        let desired = self.desired;
        let mut specs = Vec::new();
        for service in &desired.services {
            let (name, spec) = (
                &service.spec.name,
                resolve(self.submitter.api, service).await,
            );
            specs.push(spec.map_err(|error| error.wrap(format!("service {name}: "), ""))?);
        }
        let awaits = desired.awaits_conditions(self.flags.detach);
        for (service, spec) in desired.services.iter().zip(specs) {
            let name = service.spec.name.as_str();
            if awaits && let Some(dependency) = self.failed_dependency(service).await? {
                output::note(format!(
                    "{name}: not deployed, because its dependency {dependency} failed"
                ));
                self.outcomes.insert(name, false);
            } else if !Box::pin(self.deploy_service(service, spec, awaits)).await? {
                self.outcomes.insert(name, false);
            }
        }
        let mut conditions = desired.services.iter().flat_map(|s| &s.depends_on);
        if !awaits && conditions.any(|other| other.condition != Condition::Started) {
            output::note("The conditions of depends_on are waited for only with --detach=false.");
        }
        Ok(())
    }

    /// Waits for the remaining services unless the deployment is detached. Fails if any service has failed.
    pub(super) async fn finish(mut self) -> Result {
        let desired = self.desired;
        if !self.flags.detach {
            for service in &desired.services {
                self.outcome(&service.spec.name).await?;
            }
        }
        if self.outcomes.values().all(|succeeded| *succeeded) {
            Ok(())
        } else {
            Err(CliError::SAID)
        }
    }

    /// Waits for the conditions of the service's dependencies. Returns the first required dependency that failed.
    async fn failed_dependency(&mut self, service: &'a DesiredService) -> Result<Option<&'a str>> {
        for dependency in &service.depends_on {
            let name = dependency.service.as_str();
            // A step is not restarted, so it needs its dependencies to be running. In a watched rollout, a service that
            // crashes while its dependency pulls an image would fail the deployment.
            let waits = dependency.condition != Condition::Started
                || !service.pre_start.is_empty()
                || self.watch.is_some();
            let succeeded = if waits {
                self.outcome(name).await?
            } else {
                self.outcomes.get(name) != Some(&false)
            };
            if !succeeded && dependency.is_required {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Waits for a service once, and returns whether it succeeded.
    async fn outcome(&mut self, name: &'a str) -> Result<bool> {
        if let Some(succeeded) = self.outcomes.get(name) {
            return Ok(*succeeded);
        }
        if let Some((watch, _)) = &mut self.watch {
            return watch.wait(name).await.map(|()| true);
        }
        let succeeded = match self.wait(name, self.operation(name)).await {
            Ok(()) => true,
            Err(error) if error.is_silent() => return Err(error),
            // Report it now, because the next service may take minutes.
            Err(error) => {
                output::note(format!("{name}: {error}"));
                false
            }
        };
        self.outcomes.insert(name, succeeded);
        Ok(succeeded)
    }

    fn operation(&self, name: &str) -> Operation {
        if self.desired.must_complete(name) {
            Operation::Completion
        } else {
            Operation::Rollout
        }
    }

    /// Returns `false` if a `pre_start` step failed. The service is then unchanged.
    async fn deploy_service(
        &mut self,
        service: &DesiredService,
        mut spec: ServiceSpec,
        awaits: bool,
    ) -> Result<bool> {
        let old = self.existing.iter().find(|old| old.spec.name == spec.name);
        let old = old.cloned();
        let old = old.as_ref();
        let note = self.submitter.pin(old, &mut spec).await?;
        if awaits && old.is_some() && self.desired.must_complete(&spec.name) {
            // Like a job, it runs again with each deployment. Otherwise a failure would be permanent.
            spec.task_template.force_update += 1;
        }
        let steps = &service.pre_start;
        if !steps.is_empty() {
            let revision = pre_start::revision(steps, &spec);
            let has_run =
                old.and_then(|old| old.spec.labels.get(pre_start::LABEL)) == Some(&revision);
            spec.labels.insert(pre_start::LABEL.to_owned(), revision);
            if !has_run && !Box::pin(self.run_steps(steps, &spec, old)).await? {
                return Ok(false);
            }
        }
        let operation = self.operation(&spec.name);
        if let Some((watch, networks)) = &mut self.watch {
            if let Some(old) = old.filter(|old| is_current(old, &spec, networks)) {
                watch.add_unchanged(old);
            } else {
                self.submitter.submit(old, &spec).await?;
                watch.add(&spec.name, operation);
            }
            // The user knows that a built image is in no registry.
            let is_pinned = spec.image().contains('@');
            note.filter(|_| !is_pinned)
                .into_iter()
                .for_each(output::note);
        } else {
            self.submitter.submit(old, &spec).await?;
            note.into_iter().for_each(output::note);
        }
        let mut jobs = Vec::new();
        for name in service.step_names() {
            jobs.extend(self.job(&name).await?.map(|job| (job.spec.name, job.id)));
        }
        objects::remove(self.submitter.api, Kind::Service, jobs).await?;
        Ok(true)
    }

    /// Runs the steps in order, and returns whether all succeeded. `current` is the service as it is deployed now.
    async fn run_steps(
        &mut self,
        steps: &[pre_start::Step],
        service: &ServiceSpec,
        current: Option<&Service>,
    ) -> Result<bool> {
        // The job of an interrupted deployment may still run. Neither stop it halfway nor start another step beside it.
        let mut earlier = Vec::new();
        for index in 0..steps.len() {
            let name = pre_start::job_name(&service.name, index);
            let job = self.job(&name).await?;
            let mut has_succeeded = false;
            if let Some(job) = &job {
                output::line(format!("Waiting for the earlier run of {name}"))?;
                let label = pre_start::LABEL;
                has_succeeded = self.job_failure(&name).await?.is_none()
                    && job.spec.labels.get(label) == service.labels.get(label);
            }
            earlier.push((job, has_succeeded));
        }
        let pending = steps.iter().zip(earlier).enumerate();
        for (index, (step, (old, _))) in pending.skip_while(|(_, (_, (_, done)))| *done) {
            let mut job = step.job(service, index);
            if let Some(current) = current {
                pre_start::keep_with_volumes(&mut job, &current.spec);
            }
            if !step.image.is_empty() {
                let note = self.submitter.pin(None, &mut job).await?;
                note.into_iter().for_each(output::note);
            }
            self.submitter.submit(old.as_ref(), &job).await?;
            if let Some((watch, _)) = &mut self.watch {
                watch.add(&job.name, Operation::Completion);
                watch.wait(&job.name).await?;
            } else if let Some(why) = self.job_failure(&job.name).await? {
                output::note(format!(
                    "{}: not deployed, because pre_start step {} failed: {why}\nSee its output with: shoal service logs {}",
                    service.name,
                    index + 1,
                    job.name
                ));
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn job(&self, name: &str) -> Result<Option<Service>> {
        match self.submitter.api.service(name, false).await {
            Ok(job) => Ok(Some(job)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits for a job, and returns the reason if it failed. An error means that the job's result is unknown.
    async fn job_failure(&self, name: &str) -> Result<Option<String>> {
        match self.wait(name, Operation::Completion).await {
            Ok(()) => Ok(None),
            Err(CliError::Message(why)) => Ok(Some(why)),
            Err(error) => Err(error),
        }
    }

    async fn wait(&self, name: &str, operation: Operation) -> Result {
        let flags = WaitFlags {
            detach: false,
            ..self.flags
        };
        service::wait(self.submitter.api, name, flags, operation).await
    }
}

/// Whether `old` needs no update to reach `spec`. An update with the same spec resumes a paused rollout and runs a job again.
pub(super) fn is_current(old: &Service, spec: &ServiceSpec, networks: &[NetworkInspect]) -> bool {
    let state = old.update_status.as_ref().map(|status| &*status.state);
    !matches!(state, Some("paused" | "rollback_paused"))
        && !spec.runs_when_updated()
        && plan::is_same(&old.spec, spec, networks)
}

/// Returns the spec with its secrets and configs resolved to IDs.
async fn resolve(api: &Client, service: &DesiredService) -> Result<ServiceSpec> {
    let secrets = service::references(api, DataKind::Secret, &service.secrets).await?;
    let configs = service::references(api, DataKind::Config, &service.configs).await?;
    Ok(service.with_files(secrets, configs))
}
