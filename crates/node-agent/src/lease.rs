//! Renews the leases of volumes with automatic failover, and keeps the fences of their tasks open.
//!
//! A renewal asserts that every task on the volume has a fence. The leader permits an automatic
//! failover only after such a request, so a task without a fence is never replaced while it runs.

mod holders;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::fd::AsFd,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use nix::time::ClockId;
use shoal_engine::{
    datapath::Fence,
    runtime::{OperationError, Phase},
};
use shoal_fs::Durability;
use shoal_types::{
    TaskId,
    object::Task,
    wire::{Assignments, LEASE_DURATION, LEASE_INTERVAL, LeaseAction, LeaseRequest, LeasedVolume},
};
use tokio::{
    sync::{Mutex, watch},
    task::spawn_blocking,
    time::{self, Instant},
};
use tracing::{info, warn};

use self::holders::{Grants, Needs, closing_time, holders, leased, may_have_replicas, unleased};
use crate::{task::worker::WorkerContext, volumes::mounted_by_task};

/// How long a stopping daemon waits for the leader to suspend failover. It covers an election.
const SUSPEND_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a machine that shuts down waits for its last round.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);
/// Limits all of [`stop`], because the supervisor may hang.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(45);
/// The interval at which a stopping daemon repeats its request.
const STOP_RETRY: Duration = Duration::from_millis(500);

/// The error of [`admit`] while restored managers cannot rule out a failover.
pub(crate) const HELD: &str = "another node may have newer data of its volumes; see: shoal status";

/// The node's leases, shared by the session, the workers and [`run`].
#[derive(Default)]
pub(crate) struct Leases {
    /// The session sends each new value to the leader.
    pub(crate) requests: watch::Sender<Option<LeaseRequest>>,
    grants: watch::Sender<Grants>,
    /// Locked while fences change.
    fences: Mutex<Fences>,
}

#[derive(Default)]
struct Fences {
    /// Stores `holders` for the next daemon. Like the fences, it does not outlast a reboot.
    path: PathBuf,
    holders: BTreeMap<TaskId, Needs>,
    /// The tasks whose fence is known to exist, each with the deadline that was last applied.
    installed: BTreeMap<TaskId, Option<Duration>>,
    is_stopping: bool,
}

impl Leases {
    pub(crate) fn load(path: PathBuf) -> Self {
        let saved = fs::read(&path).unwrap_or_default();
        let fences = Fences {
            path,
            holders: serde_json::from_slice(&saved).unwrap_or_default(),
            ..Fences::default()
        };
        Self {
            fences: Mutex::new(fences),
            ..Self::default()
        }
    }

    /// Records the leader's answer to the request `serial`.
    pub(crate) fn answer(&self, serial: u64, volumes: &[String]) {
        self.grants
            .send_modify(|grants| grants.answer(serial, volumes));
    }

    fn request(&self, action: LeaseAction, volumes: Vec<LeasedVolume>) {
        self.grants.send_if_modified(|grants| {
            let request = grants.request(action, volumes, now());
            self.requests.send_replace(Some(request));
            false
        });
    }

    fn deadline(&self, needs: &Needs) -> Option<Duration> {
        self.grants.borrow().deadline(needs)
    }

    fn is_granted(&self, action: LeaseAction, name: &str, epoch: u64) -> bool {
        self.grants.borrow().granted(action, name, epoch).is_some()
    }

    /// Repeats a request until it is granted or `timeout` passes. Returns the remaining volumes.
    async fn obtain(
        &self,
        action: LeaseAction,
        mut volumes: Vec<LeasedVolume>,
        timeout: Duration,
    ) -> Vec<LeasedVolume> {
        let (mut answers, began) = (self.grants.subscribe(), Instant::now());
        let mut ticks = time::interval(STOP_RETRY);

        while !volumes.is_empty() && began.elapsed() < timeout {
            tokio::select! {
                _ = ticks.tick() => self.request(action, volumes.clone()),
                _ = answers.changed() => {}
            }
            volumes.retain(|volume| !self.is_granted(action, &volume.name, volume.epoch));
        }
        volumes
    }
}

impl Fences {
    /// Updates the holders. They are saved before any fence changes.
    fn follow(&mut self, set: &Assignments) {
        if self.holders.is_empty() && set.extensions.replicated.is_empty() {
            return;
        }
        let next = holders(set, &self.holders);
        if next == self.holders {
            return;
        }

        self.installed.retain(|task, _| next.contains_key(task));
        self.holders = next;
        self.save();
    }

    fn save(&self) {
        let saved = if self.holders.is_empty() {
            fs::remove_file(&self.path)
        } else {
            serde_json::to_vec(&self.holders)
                .map_err(io::Error::from)
                .and_then(|bytes| shoal_fs::replace(&self.path, &bytes, Durability::Unflushed))
        };

        if let Err(error) = saved {
            warn!(%error, "failed to save the list of fenced tasks");
        }
    }

    /// Installs, extends or removes the fence of a task.
    async fn apply(
        &mut self,
        context: &WorkerContext,
        task: TaskId,
        needs: &Needs,
    ) -> io::Result<()> {
        if needs.is_empty() {
            with_fence(context, task, Fence::remove).await?;
            self.holders.remove(&task);
            self.installed.remove(&task);
            self.save();
            return Ok(());
        }

        let applied = self.installed.get(&task).copied();
        if applied.is_none() {
            // A running task without a fence proves that failover is not armed yet. It keeps its
            // network until the first answer is due.
            let initial = if is_running(context, task).await {
                LEASE_DURATION
            } else {
                Duration::ZERO
            };
            with_fence(context, task, move |fence| fence.install(initial)).await?;
        }

        let granted = context.leases.deadline(needs);
        let deadline = closing_time(needs, &context.newest().0, granted, now());
        if let Some(until) = deadline.filter(|_| applied != Some(deadline)) {
            let change = move |fence: &mut Fence| {
                if until.is_zero() {
                    fence.close()
                } else {
                    fence.open_until(until, now).map(drop)
                }
            };
            with_fence(context, task, change).await?;
        }
        self.installed.insert(task, deadline);
        Ok(())
    }
}

/// Keeps the fences up to date, and requests renewals. Returns after [`stop`].
pub(crate) async fn run(context: Arc<WorkerContext>) {
    let leases = &context.leases;
    let (mut sets, mut answers) = (context.assignments.clone(), leases.grants.subscribe());
    let (mut requested, mut due) = (Vec::new(), Instant::now());

    loop {
        let mut fences = leases.fences.lock().await;
        if fences.is_stopping {
            return;
        }

        // Saved assignments may predate a suspension, so they change no fence.
        let has_set = sets.borrow_and_update().is_some();
        let (set, is_from_manager) = context.newest();
        let is_current = has_set && is_from_manager;
        let mut volumes = Vec::new();
        if is_current {
            fences.follow(&set);
            volumes = leased(&set);
        }
        let is_active = is_current && !(volumes.is_empty() && fences.holders.is_empty());

        if is_active {
            let unfenced = apply_all(&context, &mut fences).await;
            volumes.retain(|volume| !unfenced.contains(&volume.name));
        }
        if volumes != requested || Instant::now() >= due {
            if !volumes.is_empty() {
                leases.request(LeaseAction::Renew, volumes.clone());
            }
            (requested, due) = (volumes, Instant::now() + LEASE_INTERVAL);
        }
        drop(fences);

        // All arms are cancel-safe.
        tokio::select! {
            changed = sets.changed() => if changed.is_err() { return },
            _ = answers.changed() => {}
            () = time::sleep_until(due), if is_active => {}
        }
    }
}

/// Updates every fence, and returns the volumes on which a task may be running without one.
async fn apply_all(context: &WorkerContext, fences: &mut Fences) -> BTreeSet<String> {
    let mut unfenced = BTreeSet::new();
    for (task, needs) in fences.holders.clone() {
        if let Err(error) = fences.apply(context, task, &needs).await {
            // The container may be newer than the last attempt, in which case `admit` fences it.
            fences.installed.remove(&task);
            if is_running(context, task).await {
                warn!(task.id = %task, %error, "failed to update the task's fence");
                unfenced.extend(needs.into_keys());
            }
        }
    }
    unfenced
}

/// Returns whether only a manager can tell that this node is still the home of the task's volumes.
pub(crate) fn may_have_failed_over(
    context: &WorkerContext,
    task: &Task,
    set: &Assignments,
) -> bool {
    // Another service may have asked for replicas, and a power failure loses the newest set.
    let volumes = context.engine.volumes();
    may_have_replicas(task, set)
        || mounted_by_task(task)
            .iter()
            .any(|name| volumes.has_rounds(name))
}

/// Fences the created container of `task` if it needs a lease. An error says why it must wait.
pub(crate) async fn admit(context: &WorkerContext, task: &Task) -> Result<(), String> {
    let mounted = mounted_by_task(task);
    if mounted.is_empty() {
        return Ok(());
    }

    let mut fences = context.leases.fences.lock().await;
    let (set, is_from_manager) = context.newest();
    // A set can end the task before its worker is told.
    let is_wanted = |other: &Arc<Task>| other.id == task.id && other.desired.wants_run();
    if !is_from_manager || !set.tasks.iter().any(is_wanted) {
        if may_have_failed_over(context, task, &set) {
            return Err(
                "waiting for a manager to confirm that no volume has failed over".to_owned(),
            );
        }
        return Ok(());
    }

    let mut replicated = mounted
        .iter()
        .filter_map(|name| set.extensions.replicated.get(name));
    if fences.is_stopping && replicated.clone().any(|volume| volume.has_replicas) {
        return Err("the daemon is stopping".to_owned());
    }
    if replicated.any(|volume| volume.is_held) {
        return Err(HELD.to_owned());
    }

    fences.follow(&set);
    let Some(needs) = fences
        .holders
        .get(&task.id)
        .filter(|needs| !needs.is_empty())
    else {
        return Ok(());
    };
    let waiting = || "waiting for the leader to renew the lease of the task's volumes".to_owned();
    let deadline = context
        .leases
        .deadline(needs)
        .filter(|_| !fences.is_stopping);
    let deadline = deadline.ok_or_else(waiting)?;

    let opened = with_fence(context, task.id, move |fence| {
        fence.install(Duration::ZERO)?;
        fence.open_until(deadline, now)
    });
    match opened.await {
        // Without a container, the start fails by itself.
        Ok(Some(true) | None) => Ok(()),
        Ok(Some(false)) => Err(waiting()),
        Err(error) => Err(format!(
            "failed to fence the task for automatic failover: {error}"
        )),
    }
}

/// Ends the renewals. If the tasks keep running, it has failover suspended and removes their
/// fences. Otherwise it closes the fences, and waits until the replicas have all writes.
pub(crate) async fn stop(context: &WorkerContext, is_host_stopping: bool) {
    let leases = &context.leases;
    let mut fences = leases.fences.lock().await;
    fences.is_stopping = true;
    let (set, _) = context.newest();
    let mut volumes = leased(&set);

    if is_host_stopping {
        let flushed = flush(context, &mut fences, &set).await;
        volumes.retain(|volume| !flushed.contains(volume));
    }

    for volume in leases
        .obtain(LeaseAction::Suspend, volumes, SUSPEND_TIMEOUT)
        .await
    {
        warn!(
            volume.name = volume.name,
            "failed to suspend automatic failover; the volume's tasks lose their network unless the daemon returns"
        );
    }
    if is_host_stopping {
        return;
    }

    for (task, needs) in &fences.holders {
        let mut needs = needs.iter();
        if needs.all(|(name, (epoch, _))| leases.is_granted(LeaseAction::Suspend, name, *epoch)) {
            match with_fence(context, *task, Fence::remove).await {
                Ok(_) => info!(task.id = %task, "suspended automatic failover"),
                Err(error) => warn!(task.id = %task, %error, "failed to remove the task's fence"),
            }
        }
    }
}

/// Cuts off the tasks of all replicated volumes, and returns the volumes that got a last round.
async fn flush(
    context: &WorkerContext,
    fences: &mut Fences,
    set: &Assignments,
) -> Vec<LeasedVolume> {
    let mut volumes = unleased(set);
    for task in &set.tasks {
        let mounted = mounted_by_task(task);
        if volumes.iter().any(|volume| mounted.contains(&volume.name)) {
            // If the task outlasts the shutdown, the next daemon removes this fence.
            fences.holders.entry(task.id).or_default();
            fences.save();
        }
    }

    let mut are_closed = true;
    for (task, needs) in &fences.holders {
        let close = |fence: &mut Fence| fence.install(Duration::ZERO).and_then(|()| fence.close());
        are_closed &= with_fence(context, *task, close).await.is_ok() || needs.is_empty();
    }
    if are_closed {
        volumes.extend(leased(set));
    }

    let leases = &context.leases;
    for failed in leases
        .obtain(LeaseAction::Flush, volumes.clone(), FLUSH_TIMEOUT)
        .await
    {
        warn!(
            volume.name = failed.name,
            "failed to send the last writes to the volume's replicas"
        );
        volumes.retain(|volume| *volume != failed);
    }
    volumes
}

/// Runs `work` on the fence of a task. Returns `None` if its container has no process.
async fn with_fence<T: Send + 'static>(
    context: &WorkerContext,
    task: TaskId,
    work: impl FnOnce(&mut Fence) -> io::Result<T> + Send + 'static,
) -> io::Result<Option<T>> {
    let id = task.container();
    let namespace = match context.engine.runtime().netns(id.as_str()).await {
        Ok(namespace) => namespace,
        Err(OperationError::NotFound(_) | OperationError::State(_)) => return Ok(None),
        Err(error) => return Err(io::Error::other(error)),
    };

    let changed = spawn_blocking(move || work(&mut Fence::of(namespace.as_fd())?));
    changed.await?.map(Some)
}

/// Returns `true` also if the supervisor does not answer.
async fn is_running(context: &WorkerContext, task: TaskId) -> bool {
    let id = task.container();
    match context.engine.runtime().state(id.as_str()).await {
        Ok(state) => state.is_some_and(|state| matches!(state.phase, Phase::Running(_))),
        Err(_) => true,
    }
}

/// Returns the time since the boot, including the time for which the machine was suspended.
fn now() -> Duration {
    let now = ClockId::CLOCK_BOOTTIME.now();
    now.expect("Linux has this clock since 2.6.39").into()
}
