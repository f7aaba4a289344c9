//! Gives a project the data of another one, for `project copy-data`.
//!
//! 1. A fork gets the target's services and the source's data.
//! 2. The target's migrations and steps run there, without outside access.
//! 3. A restore puts the result in place, and keeps the data that it replaces.
//! 4. If the target then fails its checks, that restore is undone.

use std::{rc::Rc, time::Duration};

use futures_util::FutureExt as _;
use shoal_api_types::wire::{DataCopyRequest, ForkRequest, ForkStatus, ProjectRestorePlan};
use shoal_compose::copy_data::Step;
use shoal_types::{
    object::{Fork, ForkPurpose},
    selection::{Selection, SourceRecord},
};

use super::restore;
use crate::{
    error::{Error, Result},
    model::{
        event::{Channel, Shortened},
        hazard::Hazard,
        history::History,
        journal::Mask,
        options::Options,
        stack::Stack,
    },
    plan::{
        copy_data::{self, Turn},
        safety::Safety,
    },
    run::{checks, context::Context, fork, rollout::Rollout, submit::Submitter, survey::snapshot},
};

/// A copy that the cluster would accept.
pub struct Planned {
    /// What the fork would have.
    pub status: ForkStatus,
    request: ForkRequest,
    turns: Vec<Turn>,
    /// The steps of the target's last deployment.
    pub steps: Vec<Step>,
    /// The files of that deployment.
    pub selection: Option<Selection>,
}

/// `request` has the target as its source, and the project to copy in `data_from`.
pub async fn plan(cx: &Context, mut request: ForkRequest) -> Result<Planned> {
    let target = request.source.clone();
    let stack = Stack(&target);
    let (now, history) = tokio::try_join!(snapshot(cx, &stack), History::read(cx, &stack))?;
    let settings = match copy_data::settings(&request.data_from, &target, &now.services) {
        Ok(settings) => settings,
        Err(error) => {
            return Err(swapped(cx, &request.data_from, &target)
                .await
                .unwrap_or(error));
        }
    };
    let recipe = history.recipe.unwrap_or_default();
    let turns = copy_data::turns(&stack, &settings, &now.services, &recipe)?;

    ForkPurpose::Rehearsal
        .as_str()
        .clone_into(&mut request.purpose);
    request.user = cx.caller.user();
    request.empty.extend(settings.keep);
    let name = Fork::rehearsal_name(&target, rand::random());
    Ok(Planned {
        status: fork::plan(cx, &name, &mut request).await?,
        request,
        turns,
        steps: settings.steps,
        selection: SourceRecord::parse(&recipe.sources).map(|own| own.selection),
    })
}

/// Returns the error for a copy whose `source` accepts the data of its `target`.
async fn swapped(cx: &Context, source: &str, target: &str) -> Option<Error> {
    let services = cx
        .for_stack(source)
        .services(&Stack(source).filters(), false)
        .await
        .ok()?;
    copy_data::settings(target, source, &services).ok()?;
    Some(Error::message(format!(
        "{target} does not accept the data of {source}, and the arguments seem to be swapped. The source comes first: shoal project copy-data {target} {source}"
    )))
}

/// Removes what would be useless once the `fork` is gone from the error of a step.
fn without_fork(error: Error, fork: &str) -> Error {
    let Error::Service(mut failure) = error else {
        return error;
    };
    failure.service = failure.service.replacen(&Stack(fork).scope(""), "", 1);
    if let Some(task) = failure.task.take() {
        failure.details = failure
            .details
            .replace(&format!(" (shoal service logs {task})"), "");
    }
    Error::Service(failure)
}

impl Planned {
    pub fn lines(&self) -> Vec<String> {
        let (status, target) = (&self.status, &self.request.source);
        let copied = status.volumes.iter().filter(|own| !own.replaces.is_empty());
        let mut lines: Vec<_> = copied
            .map(|own| {
                format!(
                    "Replace volume {} with {} ({})",
                    own.replaces,
                    own.source,
                    fork::size_of(status, own)
                )
            })
            .collect();
        lines.extend(status.empty.iter().map(|name| format!("Keep {name}")));
        lines.extend(status.notes.iter().cloned());

        let work: Vec<_> = self.turns.iter().flat_map(Turn::lines).collect();
        if !work.is_empty() {
            lines.push(format!("First, on an isolated copy: {}", work.join(", ")));
        }
        if self.steps.is_empty() {
            lines.push(format!(
                "WARNING: x-copy-data has no steps, so {target} gets all personal data and passwords in these volumes"
            ));
        }
        lines.push(format!(
            "All services of {target} stop while the prepared data is put in place"
        ));
        lines
    }
}

/// Fails unless the target works with the new data within `timeout`.
pub async fn apply(
    cx: &Context,
    planned: &Planned,
    consent: &Safety,
    timeout: Duration,
    quiet: bool,
) -> Result {
    let copy = Copy {
        cx,
        target: &planned.request.source,
        fork: &planned.status.name,
        consent,
        timeout,
        quiet,
    };
    let reporter = Rc::new(Shortened {
        inner: cx.reporter.clone(),
        prefix: Stack(copy.fork).scope(""),
    });
    let (target, in_fork) = (
        copy.target,
        &Context {
            reporter,
            ..cx.for_stack(copy.fork)
        },
    );
    let mut cancellation = cx.caller.cancellation();

    let start = async {
        let prepared = tokio::select! {
            result = copy.prepare(in_fork, planned).boxed_local() => result,
            error = &mut cancellation => Err(error),
        };
        prepared.inspect_err(|_| cx.note(format!("{target} was not changed.")))?;
        copy.start(copy.fork).await
    };
    let started = tokio::select! {
        result = start.boxed_local() => result,
        never = fork::renew(in_fork, copy.fork) => match never {},
    };
    // The removal waits until the restore has read the volumes.
    fork::remove(in_fork, copy.fork, target).await;

    tokio::select! {
        result = copy.conclude(started?).boxed_local() => result,
        error = cancellation => {
            cx.note(format!(
                "\nInterrupted. The cluster finishes replacing the data, but nobody checks the result. See: shoal project -p {target} check"
            ));
            Err(error)
        }
    }
}

struct Copy<'a> {
    cx: &'a Context,
    target: &'a str,
    fork: &'a str,
    consent: &'a Safety,
    timeout: Duration,
    quiet: bool,
}

impl Copy<'_> {
    /// `cx` is the context for the fork.
    async fn prepare(&self, cx: &Context, planned: &Planned) -> Result {
        let mut board = cx.board(Channel::Notes, self.quiet);
        board.show(&planned.request.data_from, "copying", None)?;
        let created = fork::create(self.cx, self.fork, &planned.request).await;
        board.remove(&planned.request.data_from);
        board.clear();
        created?;

        let (stack, options) = (Stack(self.fork), Options::default());
        let (services, variables) = (
            snapshot(cx, &stack).await?.services,
            cx.variables(self.fork).await?,
        );
        let plan = copy_data::preparation(&stack, &planned.turns, &services, &variables)?;
        let submitter = Submitter::new(cx, &options);
        let mut rollout = Rollout::watched(submitter, &stack, self.quiet)
            .with_output(Mask::of_services(&services));
        let prepared = plan.execute(&mut rollout).boxed_local().await;
        prepared.map_err(|error| without_fork(error, self.fork))?;

        let plan = copy_data::shutdown(&snapshot(cx, &stack).await?.services);
        let muted = &cx.muted();
        let mut rollout = Rollout::watched(Submitter::new(muted, &options), &stack, true);
        plan.execute(&mut rollout).boxed_local().await
    }

    /// Starts to put the data of `fork` in place. An empty name undoes that.
    async fn start(&self, fork: &str) -> Result<ProjectRestorePlan> {
        let mut request = DataCopyRequest {
            fork: fork.to_owned(),
            user: self.cx.caller.user(),
            ..DataCopyRequest::default()
        };
        let plan = self.cx.copy_data(self.target, &request, true).await?;
        let hazards: Vec<_> = plan.hazards.iter().flatten().map(Hazard::from).collect();
        if !fork.is_empty() {
            self.consent.check(&hazards)?;
        }

        request.accept = hazards.into_iter().map(|own| own.id).collect();
        Ok(self.cx.copy_data(self.target, &request, false).await?)
    }

    async fn until_replaced(&self, plan: &ProjectRestorePlan) -> Result {
        let mut board = self.cx.board(Channel::Notes, self.quiet);
        let status = restore::wait(self.cx, self.target, &plan.id, &mut *board).await?;
        restore::check(self.target, &status)
    }

    async fn until_working(&self, plan: &ProjectRestorePlan) -> Result {
        let (cx, target) = (self.cx, self.target);
        restore::until_running(cx, target, &plan.services, self.timeout, self.quiet).await?;
        let way_back = Some(String::new());
        Box::pin(checks::after_change(
            cx,
            target,
            self.consent,
            &[],
            way_back,
            self.quiet,
        ))
        .await
    }

    async fn conclude(&self, plan: ProjectRestorePlan) -> Result {
        let target = self.target;
        self.until_replaced(&plan).await?;
        let Err(error) = self.until_working(&plan).await else {
            return Ok(());
        };

        self.cx.note(format!(
            "{target} does not work with the copied data, so its own data is put back"
        ));
        let undo = async {
            let plan = self.start("").await?;
            self.until_replaced(&plan).await?;
            Ok::<_, Error>(self.until_working(&plan).await)
        };
        let outcome = match undo.await {
            Ok(Ok(())) => format!(
                "{target} has its own data again. If its database refused the login, add a step to x-copy-data that resets the password"
            ),
            Ok(Err(other)) => format!(
                "{target} has its own data again, but it does not work with that either: {other}"
            ),
            Err(other) => format!(
                "{target} may still have the copied data: {other}\nPut its own back with: shoal project -p {target} restore --undo --data-only"
            ),
        };
        Err(error.wrap("", format!("\n{outcome}")))
    }
}
