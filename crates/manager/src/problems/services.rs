//! The problems of services and jobs.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use shoal_raft_store::State;
use shoal_types::{
    Desired, TaskCause, TaskState, Timestamp,
    object::{HistoryResult, RunOutcome, Service, Task, TaskSlot, UpdateState},
    spec::{
        FailureAction, RestartCondition, RestartPolicy, Schedule, ServiceMode, ServiceSpec,
        stack_of,
    },
};

use super::{
    failures::{Failures, SlotFailures, WINDOW},
    findings::Findings,
    problem::ProblemKind,
    tasks::{
        abandoned_tasks, cause, is_running, list_tasks, more_memory, newest_failure, obstacle,
        remedy,
    },
};
use crate::{
    projects::deployments,
    schedule::{Constraint, architecture, has_devices, runs_image, takes_new_tasks},
};

/// How long a service may lack replicas.
const MISSING_DELAY: Duration = Duration::from_mins(2);
/// How long the orchestrator may take to replace a failed task.
const ABANDONED_DELAY: Duration = Duration::from_secs(2);
/// This many failures of one slot within [`WINDOW`] are a crash loop.
const CRASH_LOOP: usize = 3;
/// A crash loop ends when the tasks run, and none has failed for this long or for twice the longest gap between failures.
const RECOVERY: Duration = Duration::from_mins(1);
/// Throttling is reported from the first share of periods on, until it falls below the second.
const THROTTLED: (f32, f32) = (0.5, 0.25);
/// How long an automatic rollback is reported, unless the service is updated again.
const ROLLBACK_SHOWN: Duration = Duration::from_hours(1);
/// A task that has existed this long without completing suggests a long-running program. The time
/// includes the image pull.
const LONG_RUNNING: Duration = Duration::from_mins(10);

pub(super) fn check(findings: &mut Findings<'_>, failures: &mut Failures, service: &Service) {
    check_usage(findings, failures, service);
    if service.spec.mode.is_job() {
        check_unplaced(findings, service);
    }
    if let Some(schedule) = &service.spec.extensions.schedule {
        check_runs(findings, service, schedule);
        return;
    }
    let lacks_room = !service.spec.mode.is_job() && super::room::check(findings, service);
    let is_looping = check_failures(findings, failures, service);
    if service.spec.mode.is_job() {
        check_job(findings, service);
    } else {
        check_update(findings, service);
        check_one_shot(findings, service);
        if !is_looping && !lacks_room && !service.extensions.asleep {
            check_replicas(findings, service);
            check_architectures(findings, service);
        }
    }
}

/// Finds crash loops and tasks that ran out of memory. Returns whether the service is in a crash loop.
fn check_failures(findings: &mut Findings<'_>, failures: &Failures, service: &Service) -> bool {
    let state = findings.state;
    let current = failures.of(service.id);
    let current: Vec<&SlotFailures> = current
        .filter(|slot| slot.newest.spec == service.spec.task)
        .collect();
    if current.is_empty() {
        return false;
    }
    let tasks = state.tasks_of(service.id);
    let restarting: BTreeSet<&TaskSlot> = tasks
        .filter(|task| task.desired.wants_run() && task.status.state < TaskState::Running)
        .map(|task| &task.slot)
        .collect();
    let mut looping: Option<&SlotFailures> = None;
    for slot in current.iter().copied() {
        let (Some(first), Some(last)) = (slot.times.front(), slot.times.back()) else {
            continue;
        };
        findings.is_before(first.after(WINDOW));
        let pairs = slot.times.iter().zip(slot.times.iter().skip(1));
        let gap = pairs.map(|(earlier, later)| later.since(*earlier)).max();
        let recovery = RECOVERY.max(gap.unwrap_or_default() * 2);
        if slot.times.len() >= CRASH_LOOP
            && (findings.is_before(last.after(recovery)) || restarting.contains(&slot.newest.slot))
            && looping.is_none_or(|other| other.times.back() < Some(last))
        {
            looping = Some(slot);
        }
    }
    if let Some(slot) = looping {
        let count: usize = current.iter().map(|slot| slot.times.len()).sum();
        let message = format!(
            "failed {count} times in the last 10 minutes: {}",
            cause(&slot.newest)
        );
        let since = slot.times.front().copied().unwrap_or(findings.now);
        let command = remedy(service, &slot.newest);
        findings
            .add_service(ProblemKind::CrashLoop, service, &message, command)
            .since(since);
        return true;
    }
    let mut newest = current.iter().map(|slot| &slot.newest);
    if let Some(task) = newest.find(|task| task.status.is_out_of_memory()) {
        let message = format!("a task was killed: {}", cause(task));
        findings
            .add_service(
                ProblemKind::OutOfMemory,
                service,
                &message,
                remedy(service, task),
            )
            .since(task.meta.updated_at);
    }
    false
}

/// Finds running tasks that are throttled, or whose processes the kernel has killed.
fn check_usage(findings: &mut Findings<'_>, failures: &mut Failures, service: &Service) {
    let (state, usage, name) = (findings.state, findings.usage, &service.spec.name);
    let limits = &service.spec.task.limits;
    if limits.nano_cpus == 0 && limits.memory_bytes == 0 {
        return;
    }
    let (mut throttled, mut killed_at) = (0.0_f32, None);
    let tasks = state.tasks_of(service.id);
    for task in tasks.filter(|task| task.spec == service.spec.task && is_running(state, task)) {
        let Some(measured) = usage.task(task) else {
            continue;
        };
        throttled = throttled.max(measured.sustained_throttling);
        if measured.oom_kills > 0 {
            let at = failures.note_oom_kills(task.id, measured.oom_kills, findings.now);
            killed_at = killed_at.max(Some(at));
        }
    }
    if killed_at.is_some_and(|at| findings.is_before(at.after(WINDOW))) {
        let message = "the kernel killed a process of a running task: out of memory";
        findings.add_service(
            ProblemKind::OutOfMemory,
            service,
            message,
            more_memory(service),
        );
    }
    // A job is expected to use all the CPU that it may.
    if !service.spec.mode.is_job()
        && (throttled >= THROTTLED.0
            || (throttled >= THROTTLED.1 && findings.was_found(ProblemKind::Throttled, name)))
    {
        // A number of seconds has the same scale as a number of CPUs.
        let cpus = Duration::from_nanos(limits.nano_cpus).as_secs_f64();
        let message = format!(
            "is throttled by its limit of {cpus} CPU in {:.0}% of periods",
            throttled * 100.0
        );
        let command = format!("shoal service update --limit-cpu {} {name}", cpus * 2.0);
        findings.add_service(ProblemKind::Throttled, service, &message, command);
    }
}

/// Finds a Compose service without `restart` that may have been misjudged: a worker that stays
/// down, or a slow one-shot command that runs again.
fn check_one_shot(findings: &mut Findings<'_>, service: &Service) {
    if !service.spec.labels.contains_key(ServiceSpec::RESTART_LABEL) {
        return;
    }

    let is_late = |task: &Task| task.status.cause() == Some(TaskCause::LateExit);
    if may_be_ended_worker(findings.state, service) {
        let message = "exited with status 0 and was not restarted. In its Compose file, set \
            restart: always if it must keep running, or else restart: \"no\"";
        findings.add_service(
            ProblemKind::TaskEnded,
            service,
            message,
            list_tasks(service),
        );
    } else if newest_failure(findings.state, service, is_late).is_some() {
        let message = "exited with status 0 and was restarted. In its Compose file, set \
            restart: \"no\" if it must run only once, or else restart: always";
        let command = list_tasks(service);
        findings.add_service(ProblemKind::TaskRepeated, service, message, command);
    }
}

/// Returns whether the newest task has completed, although it or an earlier task of the same spec
/// ran for longer than most one-shot commands.
fn may_be_ended_worker(state: &State, service: &Service) -> bool {
    let tasks = || {
        let all = state.tasks_of(service.id);
        all.filter(|task| task.spec == service.spec.task && task.desired != Desired::Remove)
    };
    let newest = tasks().max_by_key(|task| task.meta.created_at);
    let Some(newest) = newest.filter(|task| task.status.state == TaskState::Complete) else {
        return false;
    };

    newest.status.cause() == Some(TaskCause::SlowExit)
        || tasks().any(|task| {
            let began = task.meta.created_at.max(task.not_before);
            !matches!(task.status.state, TaskState::Complete | TaskState::Rejected)
                && (task.status.cause() == Some(TaskCause::LateExit)
                    || task.meta.updated_at.since(began) >= LONG_RUNNING)
        })
}

fn check_replicas(findings: &mut Findings<'_>, service: &Service) {
    let state = findings.state;
    let (mut wanted, mut running, mut waiting_since) = (0_u64, 0_u64, None::<Timestamp>);
    let tasks = state.tasks_of(service.id);
    for task in tasks.filter(|task| task.desired.wants_run()) {
        wanted += u64::from(
            !task
                .node
                .is_some_and(|node| crate::projects::stacks::is_down(state, node)),
        );
        running += u64::from(is_running(state, task));
        if task.status.state < TaskState::Running {
            let due = task.meta.created_at.max(task.not_before);
            waiting_since = Some(waiting_since.map_or(due, |since| since.min(due)));
        }
    }
    if service
        .replicas()
        .is_some_and(|replicas| running >= replicas)
    {
        return;
    }
    let abandoned = abandoned_tasks(state, service);
    let desired = service
        .replicas()
        .unwrap_or(wanted + abandoned.len() as u64);
    if running + finished_slots(state, service) >= desired {
        return;
    }
    let count = format!("{running} of {desired} replicas are running");
    if let Some(task) = abandoned.first() {
        let message = format!(
            "{count}, and the restart policy has given up: {}",
            cause(task)
        );
        findings
            .add_service(
                ProblemKind::ReplicasMissing,
                service,
                &message,
                remedy(service, task),
            )
            .since(task.meta.updated_at.max(service.meta.updated_at))
            .delay(ABANDONED_DELAY);
        return;
    }
    // A rolling update always lacks some replicas, so only a task that is stuck counts.
    let update = service.update.as_ref().map(|update| update.state);
    if matches!(
        update,
        Some(UpdateState::Updating | UpdateState::RollbackStarted)
    ) && waiting_since.is_none_or(|since| findings.is_before(since.after(MISSING_DELAY)))
    {
        return;
    }
    let message = format!("{count}: {}", obstacle(state, service));
    let since = waiting_since.unwrap_or(findings.now);
    findings
        .add_service(
            ProblemKind::ReplicasMissing,
            service,
            &message,
            list_tasks(service),
        )
        .since(since)
        .delay(MISSING_DELAY);
}

/// Finds a node that a global service skips only because of its image, such as a node of another
/// architecture that joined after the deployment.
fn check_architectures(findings: &mut Findings<'_>, service: &Service) {
    if service.spec.mode != ServiceMode::Global
        || !service.spec.extensions.compose
        || service.is_held()
    {
        return;
    }
    let (state, spec) = (findings.state, &service.spec.task);
    let skipped = state.nodes().find(|node| {
        !runs_image(node, &spec.placement.platforms)
            && takes_new_tasks(node)
            && has_devices(node, spec)
            && Constraint::all_match(&spec.placement.constraints, node)
    });

    if let Some(node) = skipped {
        let message = format!(
            "has no task on node {}, because its image does not support {}. Use a multi-platform \
             image, or set platform in its Compose file",
            node.description.hostname,
            architecture(node)
        );
        findings.add_service(
            ProblemKind::ReplicasMissing,
            service,
            &message,
            list_tasks(service),
        );
    }
}

/// Counts the slots that run nothing because their task succeeded: it is not restarted, or the restart delay is a timer.
fn finished_slots(state: &State, service: &Service) -> u64 {
    let policy = service.spec.task.restart;
    let is_timer = policy.delay > RestartPolicy::default().delay;
    if policy.condition == RestartCondition::Any && !is_timer {
        return 0;
    }
    let mut last_ended: BTreeMap<&TaskSlot, &Task> = BTreeMap::new();
    let mut running = BTreeSet::new();
    for task in state.tasks_of(service.id) {
        if is_running(state, task) {
            running.insert(&task.slot);
        } else if task.status.state.is_terminal() && task.desired != Desired::Remove {
            let last = last_ended.entry(&task.slot).or_insert(task);
            if task.meta.created_at > last.meta.created_at {
                *last = task;
            }
        }
    }
    let finished = last_ended.values().filter(|task| {
        task.status.state == TaskState::Complete
            && task.spec == service.spec.task
            && !running.contains(&task.slot)
    });
    finished.count() as u64
}

fn check_update(findings: &mut Findings<'_>, service: &Service) {
    let (state, name) = (findings.state, &service.spec.name);
    let Some(update) = &service.update else {
        return;
    };
    match update.state {
        UpdateState::Paused | UpdateState::RollbackPaused => {
            let failure = newest_failure(state, service, |task| task.spec == service.spec.task);
            let cause = failure.map_or_else(|| "a new task ended".to_owned(), cause);
            let (what, command) = match update.state {
                UpdateState::Paused => ("update", format!("shoal service rollback {name}")),
                _ => ("rollback", list_tasks(service)),
            };
            let message = format!("its {what} is paused: {cause}");
            findings
                .add_service(ProblemKind::UpdatePaused, service, &message, command)
                .since(service.meta.updated_at);
        }
        UpdateState::RollbackStarted | UpdateState::RollbackCompleted => {
            // The spec that failed is now the previous one. A rollback that a user requested is not a problem.
            let previous = service.previous.as_ref().map(|previous| &previous.spec);
            if let Some(failed) = previous
                && failed.update.failure_action == FailureAction::Rollback
                && failed.task != service.spec.task
                && findings.is_before(update.started_at.after(ROLLBACK_SHOWN))
                && !was_reported(state, service, update.started_at)
                && let Some(task) = newest_failure(state, service, |task| task.spec == failed.task)
            {
                let message = format!("its last update was rolled back: {}", cause(task));
                findings
                    .add_service(
                        ProblemKind::RolledBack,
                        service,
                        &message,
                        list_tasks(service),
                    )
                    .since(update.started_at);
            }
        }
        UpdateState::Updating | UpdateState::Completed => {}
    }
}

/// Returns whether a deployment that was running at `time` has ended with an undo. Its client has
/// then told its user, and the project works as before.
fn was_reported(state: &State, service: &Service, time: Timestamp) -> bool {
    let history = stack_of(&service.spec.labels)
        .map(|stack| deployments::history(state, stack, state.clock()));
    history.iter().flatten().any(|entry| {
        entry.result == HistoryResult::Undone
            && entry.started_at <= time
            && entry.ended_at.is_some_and(|end| time <= end)
    })
}

/// Checks a job without a schedule.
fn check_job(findings: &mut Findings<'_>, service: &Service) {
    let state = findings.state;
    let mut abandoned = abandoned_tasks(state, service).into_iter();
    // A rejected task is replaced only when its restart delay has passed.
    if let Some(task) = abandoned.find(|task| !findings.is_before(task.not_before)) {
        let message = format!("the job failed: {}", cause(task));
        findings
            .add_service(
                ProblemKind::RunFailed,
                service,
                &message,
                remedy(service, task),
            )
            .since(task.meta.updated_at.max(task.not_before))
            .delay(ABANDONED_DELAY);
    }
}

/// Finds a task of a job that no node accepts.
fn check_unplaced(findings: &mut Findings<'_>, service: &Service) {
    let state = findings.state;
    let tasks = state.tasks_of(service.id);
    let unplaced = tasks.filter(|task| {
        task.desired.wants_run() && task.node.is_none() && !task.status.err.is_empty()
    });
    if let Some(task) = unplaced.min_by_key(|task| task.meta.created_at) {
        let message = format!("the job cannot start: {}", task.status.err);
        findings
            .add_service(
                ProblemKind::ReplicasMissing,
                service,
                &message,
                list_tasks(service),
            )
            .since(task.meta.created_at)
            .delay(MISSING_DELAY);
    }
}

fn check_runs(findings: &mut Findings<'_>, service: &Service, schedule: &Schedule) {
    let (state, name, runs) = (findings.state, &service.spec.name, &service.extensions.runs);
    let mut ended = runs.history.iter().rev();
    let last_ended = ended.find_map(|run| Some((run.number, run.ended?)));
    if let Some((number, (at, outcome @ (RunOutcome::Failed | RunOutcome::TimedOut)))) = last_ended
    {
        let failure = newest_failure(state, service, |task| task.extensions.run == number);
        let message = match failure {
            _ if outcome == RunOutcome::TimedOut => format!("run {number} timed out"),
            Some(task) => format!("run {number} failed: {}", cause(task)),
            None => format!("run {number} failed: its node was lost"),
        };
        let command = failure.map_or_else(|| list_tasks(service), |task| remedy(service, task));
        findings
            .add_service(ProblemKind::RunFailed, service, &message, command)
            .since(at);
    }
    let Some(skipped) = runs.skipped else { return };
    let (message, command) = match runs.history.last() {
        // A run that is a little longer than the interval skips one time, as `overlap=skip` requests.
        Some(run) if run.ended.is_none() => {
            if schedule
                .next_after(run.started_at)
                .is_none_or(|next| next >= skipped)
            {
                return;
            }
            let message = format!(
                "run {} has not ended, so later runs are skipped",
                run.number
            );
            (message, list_tasks(service))
        }
        Some(run) if run.started_at > skipped || run.ended.is_some_and(|(at, _)| at >= skipped) => {
            return;
        }
        _ => (
            format!(
                "missed a scheduled run, because the swarm had no leader in time. If the job may run late, start it \
                 with \"shoal service run {name}\""
            ),
            list_tasks(service),
        ),
    };
    findings
        .add_service(ProblemKind::RunMissed, service, &message, command)
        .since(skipped);
}
