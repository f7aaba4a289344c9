//! Performs the steps of a plan through the API.

use std::time::Duration;

use futures_util::future::OptionFuture;
use shoal_api_types::{
    client::DataKind,
    wire::{
        ErrorCode, NetworkCreate, NetworkInspect, Secret, SecretSpec, Service, ServiceSpec,
        SnapshotCreate, Task, TaskState, Variable,
    },
};
use shoal_types::{
    object::project::Hold,
    unattended::{Job, SOURCES_LABEL},
};

use super::{
    completed,
    context::Context,
    converge,
    execute::Effects,
    ready,
    retry::retry,
    stop::Stop,
    stopped::{DownNodes, until_ended},
    submit::Submitter,
    volumes,
    wait::Wait,
    watch::Watch,
};
use crate::{
    error::{Error, Result, failed},
    model::{
        changes,
        event::Channel,
        journal::Mask,
        pre_start,
        stack::Stack,
        step::{Content, Operation, Step, Submission, Until},
    },
};

const START_TIMEOUT: Duration = Duration::from_mins(5);
const STOP_TIMEOUT: Duration = Duration::from_mins(5);

pub struct Rollout<'a> {
    submitter: Submitter<'a>,
    cx: &'a Context,
    stack: &'a Stack<'a>,
    quiet: bool,
    /// See [`Self::watched`].
    watch: Option<Watch<'a>>,
    /// The volumes that have a snapshot from this rollout.
    saved: Vec<String>,
    /// See [`Self::with_stored`].
    stored: &'a [Secret],
    /// Set if the rollout may be dropped for an undo.
    stop: Option<&'a Stop>,
    /// Set by [`Step::Variables`]: the stack's variables, and the networks that specs refer to.
    variables: Option<(Vec<Variable>, Vec<NetworkInspect>)>,
}

impl Effects for Rollout<'_> {
    fn skip(&self, service: &str, dependency: &str) {
        self.cx.note(format!(
            "{service}: not deployed, because its dependency {dependency} failed"
        ));
    }

    async fn perform(&mut self, step: &Step) -> Result<bool> {
        if self.watch.is_none() {
            return Box::pin(self.attempt(step, false)).await;
        }
        let stop = self.stop.filter(|_| !step.takes_time());
        let _writing = OptionFuture::from(stop.map(Stop::writing)).await;
        retry(self.cx, async |is_repeated| {
            self.attempt(step, is_repeated).await
        })
        .await
    }
}

impl<'a> Rollout<'a> {
    /// Waits for one service at a time. A failed service does not stop the others.
    pub fn new(submitter: Submitter<'a>, stack: &'a Stack<'a>, quiet: bool) -> Self {
        Self {
            submitter,
            cx: submitter.cx,
            stack,
            quiet,
            watch: None,
            saved: Vec::new(),
            stored: &[],
            stop: None,
            variables: None,
        }
    }

    /// Watches all services at once, and stops at the first failure. Repeats a step whose
    /// connection breaks.
    pub fn watched(submitter: Submitter<'a>, stack: &'a Stack<'a>, quiet: bool) -> Self {
        Self {
            watch: Some(Watch::new(submitter.cx, stack.filters(), quiet)),
            ..Self::new(submitter, stack, quiet)
        }
    }

    /// Takes the stack's current secrets and configs. Those that match the plan need no request.
    pub(crate) fn with_stored(self, stored: &'a [Secret]) -> Self {
        Self { stored, ..self }
    }

    /// Takes the stack's tasks before the plan. Those that keep running through it are not monitored.
    pub(crate) fn with_tasks(mut self, tasks: &[Task]) -> Self {
        if let Some(watch) = &mut self.watch {
            watch.trust(tasks);
        }
        self
    }

    pub(super) fn with_stop(self, stop: &'a Stop) -> Self {
        let stop = Some(stop);
        Self { stop, ..self }
    }

    /// Shows the output of migrations while they run.
    pub(crate) fn with_output(mut self, mask: Mask) -> Self {
        if let Some(watch) = self.watch.as_mut().filter(|_| !self.quiet) {
            watch.show_output(mask);
        }
        self
    }

    pub(super) fn has_shown_output(&self, service: &str) -> bool {
        self.watch
            .iter()
            .any(|watch| watch.has_shown_output(service))
    }

    /// With `is_repeated`, an earlier attempt may have taken effect.
    async fn attempt(&mut self, step: &Step, is_repeated: bool) -> Result<bool> {
        match step {
            Step::Remove(service) => self.remove(service).await?,
            Step::AwaitStop(service) => {
                self.await_end(DownNodes::Awaited, &|task| task.service_id == service.id)
                    .await?;
            }
            Step::AwaitNoTasks => self.await_end(DownNodes::Awaited, &|_| true).await?,
            Step::AwaitSurplus { id, keeps_tasks } => {
                let is_surplus = |task: &Task| {
                    task.service_id == *id
                        && (!keeps_tasks || task.desired_state == TaskState::Remove)
                };
                self.await_end(DownNodes::Ignored, &is_surplus).await?;
            }
            Step::AwaitDependencies(names) => {
                ready::until_started(self.cx, self.stack, names).await?;
            }
            Step::AwaitRunning(ids) => Box::pin(self.await_running(ids)).await?,
            Step::Edit(new, line) => {
                self.cx.line(line)?;
                Box::pin(self.rewrite(new, is_repeated)).await?;
                self.add_to_watch(new);
            }
            Step::Hold(new, hold) => Box::pin(self.hold(new, hold, is_repeated)).await?,
            Step::Release(new) => Box::pin(self.release(new, is_repeated)).await?,
            Step::CopyVolume { from, to } => {
                Box::pin(volumes::copy(self.cx, from, to, self.stack.0)).await?;
            }
            Step::CopyData(kind, spec, id) => match self
                .cx
                .create_data_object(*kind, spec)
                .query("copy", id)
                .await
            {
                Err(error) if is_repeated && error.status() == Some(409) => {}
                created => drop(created?),
            },
            Step::CopyVariables(from) => {
                let update = self.cx.update_variables(self.stack.0, &Default::default());
                update.query("copy", from).await?;
            }
            Step::CreateNetwork(network) => self.create_network(network).await?,
            Step::Store(kind, spec, content) => self.store(*kind, spec, content).await?,
            Step::Variables(update) => {
                let stored = self
                    .cx
                    .update_variables(self.stack.0, &update.apply)
                    .into_future();
                let networks = self.cx.networks(&Default::default()).into_future();
                self.variables = Some(tokio::try_join!(stored, networks)?);
            }
            Step::Point { copies_all } => self.take_point(*copies_all).await?,
            Step::Snapshot(volume) => self.snapshot(volume).await?,
            Step::PreStart(submission) => {
                let (spec, old) = (self.bind(submission).await?, submission.old.as_ref());
                return Box::pin(self.run_steps(&submission.pre_start, &spec, old)).await;
            }
            Step::Submit(submission) => Box::pin(self.submit(submission, is_repeated)).await?,
            Step::RemoveJobs { jobs, .. } => {
                for name in jobs {
                    if let Some(job) = self.find(name).await? {
                        self.remove(&job).await?;
                    }
                }
            }
            Step::Revert {
                service,
                has_started,
                is_awaited,
            } => {
                self.cx
                    .line(format!("Rolling back service {}", service.spec.name))?;
                if !has_started {
                    self.revert(service).await?;
                }
                if let Some(watch) = self.watch.as_mut().filter(|_| *is_awaited) {
                    watch.add(&service.spec.name, Operation::Rollback);
                }
            }
            Step::Keep(service) => {
                if let Some(watch) = &mut self.watch {
                    watch.add_unchanged(service);
                }
            }
            Step::Await(name, until) => return Box::pin(self.await_service(name, *until)).await,
            Step::Require { .. } => {}
        }
        Ok(true)
    }

    async fn remove(&self, service: &Service) -> Result {
        let name = &service.spec.name;
        self.cx.line(format!("Removing service {name}"))?;
        match self.cx.remove_service(&service.id).await {
            Err(error) if !error.is_not_found() => Err(failed("remove", "service", name)(error)),
            _ => Ok(()),
        }
    }

    async fn await_end(&self, down_nodes: DownNodes, selected: &dyn Fn(&Task) -> bool) -> Result {
        // A node that is up ends a task after its grace period, however long that is.
        let wait = match down_nodes {
            DownNodes::Awaited => Wait::within(self.cx, STOP_TIMEOUT),
            DownNodes::Ignored => Wait::unlimited(self.cx),
        };
        let wait = wait.explained("Waiting for tasks to end");
        for node in until_ended(self.cx, wait, self.stack.0, down_nodes, selected).await? {
            self.cx.note(format!(
                "WARNING: {node} is down, so its tasks may run until it reaches a manager"
            ));
        }
        Ok(())
    }

    async fn await_running(&self, ids: &[String]) -> Result {
        let mut board = self.cx.board(Channel::Notes, self.quiet);
        let problems =
            ready::until_running(self.cx, ids, false, START_TIMEOUT, &mut *board).await?;
        if problems.is_empty() {
            return Ok(());
        }
        Err(Error::message(format!(
            "{} is not ready:\n  {}",
            self.stack.0,
            problems.join("\n  ")
        )))
    }

    async fn rewrite(&self, new: &Submission, is_repeated: bool) -> Result {
        let Some(old) = &new.old else {
            return Ok(());
        };
        if is_repeated && self.was_submitted(Some(old), &new.spec).await? {
            return Ok(());
        }
        self.submitter.rewrite(old, &new.spec).await
    }

    async fn hold(&self, new: &Submission, hold: &Hold, is_repeated: bool) -> Result {
        let Some(old) = &new.old else {
            if is_repeated && self.was_submitted(None, &new.spec).await? {
                return Ok(());
            }
            return self.submitter.create_held(&new.spec, hold).await;
        };

        let held = self.cx.hold_service(&old.id, hold).await;
        held.map_err(failed("stop", "service", &old.spec.name))?;
        if old.spec == new.spec {
            return Ok(());
        }
        self.rewrite(new, is_repeated).await
    }

    async fn release(&mut self, new: &Submission, is_repeated: bool) -> Result {
        let is_same = new.old.iter().any(|old| old.spec == new.spec);
        if !is_same || self.submitter.with_registry_auth {
            self.rewrite(new, is_repeated).await?;
        }

        let name = &new.spec.name;
        let released = self.cx.release_service(name).await;
        released.map_err(failed("start", "service", name))?;
        self.add_to_watch(new);
        Ok(())
    }

    fn add_to_watch(&mut self, new: &Submission) {
        if let Some(watch) = &mut self.watch {
            watch.add(&new.spec.name, new.operation);
        }
    }

    async fn create_network(&self, network: &NetworkCreate) -> Result {
        let name = &network.name;
        let own = self.cx.networks(&self.stack.filters()).await?;
        if !own.iter().any(|other| other.name == *name) {
            self.cx.line(format!("Creating network {name}"))?;
            let created = self.cx.create_network(network).await;
            created.map_err(failed("create", "network", name))?;
        }
        Ok(())
    }

    async fn store(&self, kind: DataKind, spec: &SecretSpec, content: &Content) -> Result {
        let is_current = |old: &Secret| {
            matches!(content, Content::Same(id) if *id == old.id) && old.spec.labels == spec.labels
        };
        if self.stored.iter().any(is_current) {
            return Ok(());
        }

        let (cx, noun, name) = (self.cx, kind.singular(), &spec.name);
        match cx.data_object(kind, name).await {
            Err(error) if error.is_not_found() => {
                self.cx.line(format!("Creating {noun} {name}"))?;
                let created = cx.create_data_object(kind, spec).await;
                created.map_err(failed("create", noun, name))?;
            }
            found => {
                let update = cx.replace_data_object(kind, &found?, spec);
                let replaces = *content == Content::Replaced;
                if replaces {
                    self.cx.line(format!("Replacing {noun} {name}"))?;
                }
                match update
                    .flag("replace", replaces)
                    .await
                    .map_err(failed("update", noun, name))
                {
                    Err(error) if error.code() == Some(ErrorCode::ImmutableContent) => {
                        let fix = "\nThis daemon cannot replace its content: give it another name";
                        return Err(error.wrap("", fix));
                    }
                    result => result?,
                }
            }
        }

        if let Content::Same(id) = content
            && cx.data_object(kind, name).await?.id != *id
        {
            let message = format!("the {noun} {name} has changed since the plan was made");
            return Err(Error::Message(message));
        }
        Ok(())
    }

    async fn take_point(&self, copies_all: bool) -> Result {
        let created = self.cx.create_restore_point(self.stack.0, copies_all).await;
        let point = created.map_err(|error| {
            let advice = "\nTo deploy without one, set x-restore-points: none";
            Error::from(error).wrap("failed to take a restore point: ", advice)
        })?;

        for (volume, reason) in &point.missing {
            self.cx
                .note(format!("The restore point lacks volume {volume}: {reason}"));
        }
        if point.id.is_empty() {
            return self.cx.line("The project has no data for a restore point");
        }

        let partial = if point.missing.is_empty() {
            ""
        } else {
            " --partial"
        };
        self.cx.line(format!(
            "Created restore point {}. An administrator can return to it with: shoal deploy --rollback --with-data{partial}",
            point.id
        ))
    }

    /// Volumes that share tasks get their snapshots together, so an earlier step may have taken it.
    async fn snapshot(&mut self, volume: &str) -> Result {
        if self.saved.iter().any(|saved| saved == volume) {
            return Ok(());
        }

        let request = SnapshotCreate {
            before_migration: true,
            ..SnapshotCreate::default()
        };
        let created = self.cx.create_volume_snapshot(volume, &request).await;
        let created = created.map_err(failed("take a snapshot of", "volume", volume))?;
        if created.is_empty() {
            self.cx
                .note(format!("Volume {volume} has no data for a snapshot"));
        }
        for snapshot in created {
            let (name, volume) = (snapshot.name, snapshot.volume);
            self.cx
                .line(format!("Created snapshot {name} of volume {volume}"))?;
            self.saved.push(volume);
        }
        Ok(())
    }

    /// Returns the spec with the IDs of the secrets and configs that earlier steps have created.
    pub async fn bind(&self, submission: &Submission) -> Result<ServiceSpec> {
        if let (Some((stored, networks)), Some(old)) = (&self.variables, &submission.old) {
            let mut spec = submission.bind(|_, name| {
                let found = stored.iter().find(|variable| variable.secret_name == name);
                found.map(|variable| variable.id.clone())
            });
            pre_start::keep_success(&old.spec, &mut spec, networks);
            return Ok(spec);
        }

        let mut ids = Vec::new();
        for (kind, name) in submission.unbound() {
            ids.push(((kind, name), self.cx.data_object(kind, name).await?.id));
        }
        Ok(submission.bind(|kind, name| {
            let found = ids.iter().find(|(key, _)| *key == (kind, name));
            found.map(|(_, id)| id.clone())
        }))
    }

    async fn submit(&mut self, submission: &Submission, is_repeated: bool) -> Result {
        let (spec, old) = (self.bind(submission).await?, submission.old.as_ref());
        if !(is_repeated && self.was_submitted(old, &spec).await?) {
            self.submitter.submit(old, &spec).await?;
        }
        self.add_to_watch(submission);
        Ok(())
    }

    /// Returns whether a request whose response was lost has stored `spec`.
    async fn was_submitted(&self, old: Option<&Service>, spec: &ServiceSpec) -> Result<bool> {
        let networks = self.cx.networks(&Default::default()).await?;
        Ok(self.find(&spec.name).await?.is_some_and(|now| {
            old.is_none_or(|old| old.version != now.version)
                && changes::is_same(&now.spec, spec, &networks)
        }))
    }

    async fn revert(&self, service: &Service) -> Result {
        let update = self.cx.replace_service(service, &service.spec);
        match update
            .query("rollback", "previous")
            .await
            .map_err(Error::from)
        {
            // A conflict means that the cluster or an earlier attempt has started the rollback.
            Err(error) if !error.is_out_of_sequence() => {
                Err(failed("roll back", "service", &service.spec.name)(error))
            }
            _ => Ok(()),
        }
    }

    async fn await_service(&mut self, name: &str, until: Until) -> Result<bool> {
        if let Some(watch) = &mut self.watch {
            return watch.wait(name, until).await.map(|()| true);
        }

        let operation = if until == Until::Completed {
            Operation::Completion
        } else {
            Operation::Rollout
        };
        match self.wait(name, operation).await {
            Ok(()) => Ok(true),
            Err(error) if error.is_silent() => Err(error),
            // Report it now, because the next service may take minutes.
            Err(error) => {
                self.cx.note(format!("{name}: {error}"));
                Ok(false)
            }
        }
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
            let job = self.find(&name).await?;
            let mut has_succeeded = false;
            if let Some(job) = &job {
                self.cx
                    .line(format!("Waiting for the earlier run of {name}"))?;
                let label = pre_start::LABEL;
                let mut is_same = job.spec.labels.get(label) == service.labels.get(label);
                has_succeeded = self.job_failure(&name).await?.is_none();
                if let Some(since) = self.cx.caller.job().and_then(Job::applied_since) {
                    completed::check_not_failed(self.cx, job, since).await?;
                    // A new leader builds the same commit again, and gets another image ID.
                    is_same |= service.labels.contains_key(SOURCES_LABEL)
                        && completed::has_run_since(self.cx, job, since).await?;
                }
                has_succeeded = has_succeeded
                    && is_same
                    && !completed::was_discarded(self.cx, self.stack, job).await?;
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
                self.cx.notes(note);
            }
            let writing = OptionFuture::from(self.stop.map(Stop::writing)).await;
            self.submitter.submit(old.as_ref(), &job).await?;
            drop(writing);

            if let Some(watch) = &mut self.watch {
                watch.add(&job.name, Operation::Completion);
                watch.wait(&job.name, Until::Completed).await?;
            } else if let Some(why) = self.job_failure(&job.name).await? {
                self.cx.note(format!(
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

    async fn find(&self, name: &str) -> Result<Option<Service>> {
        match self.cx.service(name, false).await {
            Ok(service) => Ok(Some(service)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits for a job, and returns the reason if it failed. An error means that the job's result is unknown.
    async fn job_failure(&mut self, name: &str) -> Result<Option<String>> {
        let result = if let Some(watch) = &mut self.watch {
            watch.add(name, Operation::Completion);
            let result = watch.wait(name, Until::Completed).await;
            watch.forget(name);
            result
        } else {
            self.wait(name, Operation::Completion).await
        };

        match result {
            Ok(()) => Ok(None),
            Err(Error::Service(failure)) if failure.service == name => Ok(Some(failure.cause)),
            Err(Error::Message(why)) if self.watch.is_none() => Ok(Some(why)),
            Err(error) => Err(error),
        }
    }

    async fn wait(&self, name: &str, operation: Operation) -> Result {
        converge::wait(self.cx, name, self.quiet, operation).await
    }
}
