//! Waits for several services at once, with one progress line for each.

use std::{collections::BTreeSet, time::Duration};

use futures_util::{TryStreamExt as _, future::OptionFuture};
use shoal_api_types::{
    client::{Filters, LogOptions},
    wire::{Service, Task, TaskState, UpdateState},
};
use tokio::time::{Instant, timeout};

use super::{
    context::Context,
    converge::{active_nodes, image_copies, second_copy},
    retry::concurrently,
    tails::Tails,
    wait::Wait,
};
use crate::{
    error::{Error, Result, ServiceFailure},
    model::{
        event::{Channel, ProgressLines},
        journal::Mask,
        spec,
        step::{Operation, Until},
    },
    plan::{
        convergence::{Rollout, Status},
        progress::{Obstacle, Progress, pull_progress, view},
        schedule,
    },
    text::{human, printable},
};

/// The number of log lines that a failure shows.
const LOG_LINES: usize = 20;
/// The logs are on the task's node, which may be unreachable.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time between [`Until::Started`] and [`Until::WarmedUp`].
const WARM_UP: Duration = Duration::from_secs(10);
/// Each level of `depends_on` waits for up to this long after its tasks are ready.
const POLL: Duration = Duration::from_millis(100);

pub struct Watch<'a> {
    cx: &'a Context,
    /// Selects all services that can be added.
    filters: Filters,
    board: Box<dyn ProgressLines>,
    pending: Vec<Pending>,
    /// The IDs of the tasks that were running before the first step.
    trusted: BTreeSet<String>,
    /// The IDs of those that had ended by then.
    ended: BTreeSet<String>,
    /// Set if the output of migrations is shown.
    output: Option<(Tails, Mask)>,
}

struct Pending {
    name: String,
    operation: Operation,
    rollout: Rollout,
    /// The service has no rollout, so its update status describes an earlier one.
    is_settled: bool,
    /// When a container with the service's current spec was first seen to have started.
    started_at: Option<Instant>,
    is_probed: bool,
}

/// The state of one service, with its description.
enum Outcome {
    InProgress(String),
    Done(String),
    /// The task is the one whose logs explain the failure.
    Failed(String, Option<Box<Task>>),
}

impl<'a> Watch<'a> {
    pub fn new(cx: &'a Context, filters: Filters, quiet: bool) -> Self {
        Self {
            cx,
            filters,
            board: cx.board(Channel::Lines, quiet),
            pending: Vec::new(),
            trusted: BTreeSet::new(),
            ended: BTreeSet::new(),
            output: None,
        }
    }

    pub(crate) fn show_output(&mut self, mask: Mask) {
        self.output = Some((Tails::default(), mask));
    }

    pub(crate) fn has_shown_output(&self, service: &str) -> bool {
        (self.output.iter()).any(|(tails, _)| tails.has_all_of(service))
    }

    /// Stops watching a service, whose failure its caller handles.
    pub(crate) fn forget(&mut self, name: &str) {
        self.pending.retain(|other| other.name != name);
    }

    pub(crate) fn trust(&mut self, tasks: &[Task]) {
        let running = tasks
            .iter()
            .filter(|task| task.status.state == TaskState::Running);
        self.trusted = running.map(|task| task.id.clone()).collect();
        let ended = tasks.iter().filter(|task| task.status.state.is_terminal());
        self.ended = ended.map(|task| task.id.clone()).collect();
    }

    /// Adds a service that was just created, updated or rolled back.
    pub fn add(&mut self, name: &str, operation: Operation) {
        self.push(name, operation, false);
    }

    /// Adds a service that keeps its spec. It may still be in the rollout of an interrupted command.
    pub(crate) fn add_unchanged(&mut self, service: &Service) {
        let name = &service.spec.name;
        match service.update_state() {
            UpdateState::Updating => self.push(name, Operation::Rollout, false),
            UpdateState::RollbackStarted => self.push(name, Operation::Rollback, false),
            _ => self.push(name, Operation::Rollout, true),
        }
    }

    fn push(&mut self, name: &str, operation: Operation, is_settled: bool) {
        self.forget(name);
        self.pending.push(Pending {
            name: name.to_owned(),
            operation,
            rollout: Rollout::new(operation, Instant::now()),
            is_settled,
            started_at: None,
            is_probed: false,
        });
    }

    /// Returns when the service `name` has got as far as `until`. Fails as soon as any added service
    /// has failed. All of them are monitored meanwhile, so their monitors overlap.
    pub async fn wait(&mut self, name: &str, until: Until) -> Result {
        let is_pending = |watch: &Self| {
            let mut named = watch.pending.iter().filter(|other| other.name == name);
            named.any(|own| !own.has_reached(until))
        };
        let wait = Wait::unlimited(self.cx);
        let wait = if until <= Until::Healthy {
            wait.every(POLL)
        } else {
            wait
        };
        let result = wait
            .until(async |_| {
                if is_pending(self) {
                    Box::pin(self.poll()).await?;
                }
                Ok((!is_pending(self)).then_some(()))
            })
            .await;

        // The caller prints lines of its own.
        self.board.clear();
        result
    }

    async fn poll(&mut self) -> Result {
        let cx = self.cx;
        let mut of_pending = Filters::default().with("_up-to-date", "true");
        for pending in &self.pending {
            of_pending.add("service", &pending.name);
        }
        // An unchanged service usually needs only one poll, so its last check is part of it.
        let copies = self.pending.iter().map(async |pending| {
            let copies = pending.is_settled.then(|| image_copies(cx, &pending.name));
            OptionFuture::from(copies).await?.ok()
        });
        let (services, active, all_tasks, copies) = tokio::join!(
            cx.services(&self.filters, true),
            active_nodes(cx),
            cx.tasks(&of_pending),
            concurrently(copies),
        );
        let (mut services, active) = (services?, active?);

        // The list of tasks fails if a service is missing.
        let mut names = self.pending.iter().map(|pending| &pending.name);
        if let Some(name) = names.find(|name| services.iter().all(|s| s.spec.name != **name)) {
            return Err(Error::message(format!(
                "{name} was removed during the deployment"
            )));
        }
        let all_tasks = all_tasks?;

        let (mut lines, mut done) = (Vec::new(), Vec::new());
        for (pending, copies) in self.pending.iter_mut().zip(copies) {
            let name = pending.name.clone();
            let Some(service) = services.iter_mut().find(|s| s.spec.name == name) else {
                continue;
            };
            pending.is_probed = spec::is_probed(&service.spec);
            if pending.is_settled {
                service.update_status = None;
            }

            let own = all_tasks
                .iter()
                .filter(|task| task.service_id == service.id);
            let mut tasks: Vec<Task> = own.cloned().collect();
            if pending.needs_newer_tasks(service, &view(service, &tasks, &active, false)?) {
                let mut filters = Filters::default().with("service", &service.id);
                // After an automatic rollback, the task that failed is no longer up to date.
                if !pending.was_rolled_back(service) {
                    filters.add("_up-to-date", "true");
                }
                tasks = cx.tasks(&filters).await?;
            }

            if tasks.iter().any(has_started) {
                pending.started_at.get_or_insert_with(Instant::now);
            }
            // The update of a one-shot service completes while its failed task is still retried.
            let policy = service.spec.task_template.restart_policy.as_ref();
            if *service.update_state() == UpdateState::Completed
                && policy.is_some_and(|policy| policy.condition == "on-failure")
                && tasks
                    .iter()
                    .any(|task| task.status.state == TaskState::Failed)
            {
                service.update_status = None;
            }
            if let Some((tails, mask)) = self
                .output
                .as_mut()
                .filter(|_| pending.is_migration(service))
            {
                for task in tasks.iter().filter(|task| !self.ended.contains(&task.id)) {
                    if let Some(text) = tails.next(cx, &name, task).await {
                        self.board.clear();
                        cx.line(mask.text(&text))?;
                    }
                }
            }

            let progress = view(service, &tasks, &active, false)?;
            match pending.observe(service, &progress, &tasks, &self.trusted) {
                Outcome::InProgress(text) => lines.push((name, text)),
                Outcome::Done(text) => done.push((name, text, copies)),
                Outcome::Failed(why, task) => {
                    let details = match &task {
                        Some(task) => last_lines(cx, task).await,
                        None => String::new(),
                    };
                    return Err(Error::Service(Box::new(ServiceFailure {
                        service: name,
                        cause: why,
                        task: task.map(|task| task.id),
                        details,
                    })));
                }
            }
        }

        for (name, text, copies) in done {
            second_copy(cx, &name, copies, &mut *self.board).await?;
            self.board.clear();
            self.board.message(&format!("{name}: {text}"))?;
            self.forget(&name);
        }
        for (name, text) in lines {
            self.board.show(&name, &text, None)?;
        }
        Ok(())
    }
}

impl Drop for Watch<'_> {
    /// Lines remain only after Ctrl-C, whose echo has moved the cursor. Redrawing would duplicate them.
    fn drop(&mut self) {
        let _ = self.board.leave();
    }
}

impl Pending {
    /// A service that has got further is no longer pending.
    fn has_reached(&self, until: Until) -> bool {
        match until {
            Until::Started => self.started_at.is_some(),
            Until::WarmedUp if self.is_probed && self.rollout.has_converged() => true,
            Until::WarmedUp => self.started_at.is_some_and(|at| at.elapsed() >= WARM_UP),
            Until::Healthy => self.rollout.has_converged(),
            Until::Ready | Until::Completed => false,
        }
    }

    /// A service that may also be a worker does not count, because its output would never end.
    fn is_migration(&self, service: &Service) -> bool {
        self.operation == Operation::Completion
            || (!self.is_settled && spec::runs_once(&service.spec))
    }

    fn was_rolled_back(&self, service: &Service) -> bool {
        self.operation != Operation::Rollback && service.update_state().is_rollback()
    }

    /// The tasks are read concurrently with the service, so they may lack the change that has
    /// ended its update.
    fn needs_newer_tasks(&self, service: &Service, progress: &Progress) -> bool {
        match service.update_state() {
            _ if self.was_rolled_back(service) => true,
            UpdateState::Paused | UpdateState::RollbackPaused => true,
            UpdateState::Completed | UpdateState::RollbackCompleted => {
                progress.converged() < progress.desired
            }
            _ => false,
        }
    }

    fn observe(
        &mut self,
        service: &Service,
        progress: &Progress,
        tasks: &[Task],
        trusted: &BTreeSet<String>,
    ) -> Outcome {
        let ended = last_ended(tasks);
        let failed = |why: String| Outcome::Failed(why, ended.cloned().map(Box::new));
        let task_failed =
            |fallback: &str| failed(ended.map_or_else(|| fallback.to_owned(), task_cause));
        if self.was_rolled_back(service) {
            return task_failed("the update was rolled back");
        }
        if service.is_held() {
            return Outcome::Done("stopped".to_owned());
        }
        if let Some(schedule) = schedule::status(service) {
            return Outcome::Done(format!("next run at {}", human::utc(schedule.next_run)));
        }
        if service.asleep {
            return Outcome::Done("asleep until the next request".to_owned());
        }
        // A task that exits pauses an update, even with status 0.
        if progress.desired > 0 && progress.finished == progress.desired {
            return Outcome::Done("completed".to_owned());
        }
        let count = if progress.is_job || self.operation == Operation::Completion {
            format!("{}/{} completed", progress.finished, progress.desired)
        } else {
            format!("{}/{} ready", progress.converged(), progress.desired)
        };
        // An update that is still in progress may be that of an interrupted command, with young tasks.
        let mut running = tasks
            .iter()
            .filter(|task| task.desired_state == TaskState::Running);
        let is_untouched = self.operation == Operation::Rollout
            && *service.update_state() != UpdateState::Updating
            && running.all(|task| trusted.contains(&task.id));
        match self.rollout.observe(service, progress, Instant::now()) {
            Status::Verifying(_)
                if !(self.is_settled || is_untouched) || !progress.failures.is_empty() =>
            {
                Outcome::InProgress(format!("{count}, verifying that the tasks keep running"))
            }
            Status::Verifying(_) => Outcome::Done(count),
            Status::Done(message) if message.is_empty() => Outcome::Done(count),
            Status::Done(message) => Outcome::Done(message),
            Status::InProgress | Status::TaskFailed => {
                let activity = activity(progress, tasks).map(printable::one_line);
                let activity = activity.map(|text| format!(", {text}"));
                let count = with_earlier(service, progress, tasks).unwrap_or(count);
                Outcome::InProgress(count + &activity.unwrap_or_default())
            }
            Status::Failed(_) if !progress.given_up.is_empty() => task_failed("a task failed"),
            Status::Failed(why) => failed(why),
            Status::Aborted(why) => task_failed(&why),
        }
    }
}

/// Describes an update that has tasks of both versions. "0/2 ready" would read as an outage.
/// `tasks` are those of the new version.
fn with_earlier(service: &Service, progress: &Progress, tasks: &[Task]) -> Option<String> {
    let new = tasks
        .iter()
        .filter(|task| task.status.state == TaskState::Running);
    let running = service.service_status.as_ref()?.running_tasks;
    let earlier = running.saturating_sub(new.count() as u64);
    (earlier > 0 && !progress.is_job).then(|| {
        let (updated, desired) = (progress.converged(), progress.desired);
        format!("{updated}/{desired} updated, {earlier} of the previous version running")
    })
}

/// A task is `starting` from the start of its container until it is healthy. Ended tasks do not
/// count, because they may belong to an earlier run.
fn has_started(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Starting | TaskState::Running)
        && task.desired_state != TaskState::Shutdown
}

/// Describes the first task that is not ready.
fn activity<'a>(progress: &'a Progress, tasks: &'a [Task]) -> Option<&'a str> {
    if let Some(Obstacle::Unplaced(why) | Obstacle::Rejected(why) | Obstacle::Failed(why)) =
        &progress.obstacle
    {
        return Some(why);
    }
    let mut wanted = tasks
        .iter()
        .filter(|task| task.desired_state != TaskState::Shutdown);
    wanted.find_map(|task| match task.status.state {
        TaskState::Assigned
        | TaskState::Accepted
        | TaskState::Preparing
        | TaskState::Ready
        | TaskState::Starting
            if !task.status.err.is_empty() =>
        {
            Some(task.status.err.as_str())
        }
        TaskState::Preparing => pull_progress(task).or(Some("fetching the image")),

        TaskState::Starting if progress.is_job => None,
        TaskState::Starting => Some("waiting for a task to pass its health check or open its port"),
        _ => None,
    })
}

/// Returns the task that most recently ended without a request to stop.
fn last_ended(tasks: &[Task]) -> Option<&Task> {
    let has_ended = |task: &&Task| {
        matches!(
            task.status.state,
            TaskState::Complete | TaskState::Failed | TaskState::Rejected
        )
    };
    let ended = tasks.iter().filter(has_ended);
    ended.max_by_key(|task| task.status.timestamp)
}

/// Says why a task has ended.
pub(crate) fn task_cause(task: &Task) -> String {
    if task.status.err.is_empty() {
        "the program exited with status 0; if it should run only once, set restart: \"no\""
            .to_owned()
    } else {
        human::task_error(&task.status.err)
    }
}

/// Returns the end of a task's output, as lines to append to an error. A task that never started gets a hint instead.
pub(super) async fn last_lines(cx: &Context, task: &Task) -> String {
    // The error about a conflict among shipped files names its own fix.
    if task.status.message == shoal_types::project_files::CONFLICT_STATUS {
        return String::new();
    }
    // The leader has rejected the task, and has named the cause.
    if task.node_id.is_empty() {
        return String::new();
    }
    if task.status.state == TaskState::Rejected {
        return "\nCheck the service's image, command and mounts. A private image needs shoal project login, or shoal login and --with-registry-auth.".to_owned();
    }
    let options = LogOptions {
        stdout: true,
        stderr: true,
        tail: LOG_LINES.to_string(),
        ..LogOptions::default()
    };
    let mut output = Vec::new();
    let read = async {
        let mut frames = cx.task_logs(&task.id, &options).await?;
        while let Some(frame) = frames.try_next().await? {
            output.extend_from_slice(&frame.payload);
        }
        Ok::<_, Error>(())
    };
    let is_complete = matches!(timeout(LOG_TIMEOUT, read).await, Ok(Ok(())));
    let output = String::from_utf8_lossy(&output);
    let lines: Vec<&str> = output.lines().collect();
    let command = format!("shoal service logs {}", task.id);
    if !lines.is_empty() {
        format!("\nLast output ({command}):\n  | {}", lines.join("\n  | "))
    } else if is_complete {
        "\nThe task wrote no output.".to_owned()
    } else {
        format!("\nSee its output with: {command}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_waits_for_no_health_check() {
        let mut tasks = [Task::default()];
        tasks[0].status.state = TaskState::Starting;
        for is_job in [false, true] {
            let progress = Progress {
                is_job,
                ..Progress::default()
            };
            assert_eq!(activity(&progress, &tasks).is_none(), is_job);
        }
    }
}
