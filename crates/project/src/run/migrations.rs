//! Collects the output of a deployment's migrations, before their jobs are removed.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use futures_util::{TryStreamExt as _, future::join_all};
use shoal_api_types::{
    client::{Filters, LogOptions},
    wire::{MigrationOutput, Task},
};
use tokio::time::timeout;

use super::{context::Context, execute::Effects, rollout::Rollout, stop::Stop};
use crate::{
    error::Result,
    model::{
        journal::Mask,
        pre_start,
        step::{Plan, Step},
    },
    plan::snapshots::may_migrate,
    text::printable,
};

const MAX_LINES: usize = 500;
const MAX_BYTES: usize = 48 << 10;
/// The number of lines that `shoal deploy` prints.
const SHOWN_LINES: usize = 20;
/// The logs are on the task's node, which may be unreachable.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Executes a plan, and adds the output of its migrations to `outputs`.
pub(crate) struct Recorder<'a> {
    pub rollout: Rollout<'a>,
    pub cx: &'a Context,
    /// The stack's tasks before the deployment.
    pub earlier: &'a [Task],
    pub mask: Mask,
    pub outputs: &'a RefCell<Vec<MigrationOutput>>,
    /// Set once the plan's restore point has been requested without an error.
    pub has_point: &'a Cell<bool>,
    pub quiet: bool,
    pub(super) stop: &'a Stop,
    /// A step that takes longer requests the stop.
    pub step_timeout: Option<Duration>,
}

impl Effects for Recorder<'_> {
    async fn perform(&mut self, step: &Step) -> Result<bool> {
        let place = step
            .service()
            .map(|name| format!(" while it waited for {name}"));
        let place = place.unwrap_or_else(|| " in one step".to_owned());
        let result = tokio::select! {
            result = Box::pin(self.rollout.perform(step)) => result,
            never = self.stop.after(self.step_timeout, &place) => never,
        };
        if matches!(step, Step::Point { .. }) {
            self.has_point.set(result.is_ok());
        }
        if let Step::PreStart(submission) = step {
            let jobs = (0..submission.pre_start.len())
                .map(|n| pre_start::job_name(&submission.spec.name, n));
            // A success may rest on the run that an interrupted deployment has started.
            let ignored = if result.is_ok() { &[] } else { self.earlier };
            self.collect(jobs.collect(), ignored, result.is_ok())
                .await?;
        }
        result
    }
}

impl Recorder<'_> {
    pub(crate) async fn execute(mut self, plan: &Plan) -> Result {
        let result = plan.execute(&mut self).await;

        let steps = plan
            .steps
            .iter()
            .filter(|step| matches!(step, Step::Submit(_)) && may_migrate(step));
        let names = steps.filter_map(Step::service).map(str::to_owned).collect();
        self.collect(names, self.earlier, result.is_ok()).await?;
        result
    }

    /// Adds the output of the migrations of a `plan` whose execution was dropped.
    pub(crate) async fn collect_rest(&self, plan: &Plan) -> Result {
        let mut names = Vec::new();
        for step in plan.steps.iter().filter(|step| may_migrate(step)) {
            match step {
                Step::PreStart(own) => names.extend(
                    (0..own.pre_start.len()).map(|n| pre_start::job_name(&own.spec.name, n)),
                ),
                other => names.extend(other.service().map(str::to_owned)),
            }
        }

        names.retain(|name| self.outputs.borrow().iter().all(|own| own.service != *name));
        self.collect(names, self.earlier, false).await
    }

    /// Prints the output that was not streamed. After a failure, the error includes it instead.
    async fn collect(
        &self,
        services: Vec<String>,
        ignored: &[Task],
        has_succeeded: bool,
    ) -> Result {
        let reads = services
            .iter()
            .map(|name| timeout(TIMEOUT, read(self.cx, name, ignored)));
        let results = join_all(reads).await;

        for (service, result) in services.into_iter().zip(results) {
            let output = match result {
                Ok(Ok(Some(text))) => self.mask.text(&text),
                Ok(Ok(None)) => continue,
                Ok(Err(error)) => format!("(failed to read the output: {error})"),
                Err(_) => "(failed to read the output: the node did not answer)".to_owned(),
            };
            let is_shown = self.quiet || self.rollout.has_shown_output(&service);
            if has_succeeded && !is_shown && !output.is_empty() {
                show(self.cx, &service, &output)?;
            }
            self.outputs
                .borrow_mut()
                .push(MigrationOutput { service, output });
        }
        Ok(())
    }
}

fn show(cx: &Context, service: &str, text: &str) -> Result {
    let text = printable::lines(text);
    let lines: Vec<&str> = text.lines().collect();
    let skipped = lines.len().saturating_sub(SHOWN_LINES);
    let more = if skipped > 0 {
        " (shoal project history has more)"
    } else {
        ""
    };
    cx.line(format!(
        "Output of {service}{more}:\n  | {}",
        lines[skipped..].join("\n  | ")
    ))
}

/// Returns the end of the output of the service's last task that has ended, if there is one.
async fn read(cx: &Context, service: &str, ignored: &[Task]) -> Result<Option<String>> {
    let tasks = match cx.tasks(&Filters::default().with("service", service)).await {
        Err(error) if error.is_not_found() => return Ok(None),
        tasks => tasks?,
    };
    let ended = tasks.iter().filter(|task| {
        task.status.state.is_terminal() && !ignored.iter().any(|old| old.id == task.id)
    });
    let Some(task) = ended.max_by_key(|task| task.created_at) else {
        return Ok(None);
    };

    output_of(cx, &task.id).await.map(Some)
}

/// Returns the end of a task's output.
pub(crate) async fn output_of(cx: &Context, task: &str) -> Result<String> {
    let options = LogOptions {
        stdout: true,
        stderr: true,
        tail: (MAX_LINES + 1).to_string(),
        ..LogOptions::default()
    };
    let (mut bytes, mut frames) = (Vec::new(), cx.task_logs(task, &options).await?);
    while let Some(frame) = frames.try_next().await? {
        bytes.extend_from_slice(&frame.payload);
        bytes.drain(..bytes.len().saturating_sub(MAX_BYTES));
    }

    let text = shoal_types::text::without_colors(&String::from_utf8_lossy(&bytes));
    let mut lines: Vec<&str> = text.lines().collect();
    if lines.len() > MAX_LINES {
        lines[0] = "…";
    }
    Ok(lines.join("\n"))
}
