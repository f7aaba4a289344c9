//! The leader's loop: read, decide, propose. It holds no policy, and may be dropped at any await.

use std::{sync::Arc, time::Duration};

use rand::rng;
use shoal_raft_store::{
    Commit, Commits, Leadership, ObjectChange, ProposeError, RecvError, State, Store,
};
use shoal_types::{TaskState, Timestamp};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{autoscale, executor::Duty, hub::Hub, planner::Planner, propose};

/// The interval between full passes, which repair the effects of missed events.
pub const RESYNC: Duration = Duration::from_secs(30);
/// The delay before a failed commit is retried.
pub const RETRY: Duration = Duration::from_millis(200);
/// The minimum interval between passes, so that concurrent requests share a command. A pass after a task has started or
/// ended does not wait.
pub const DEBOUNCE: Duration = Duration::from_millis(4);

/// After a pass, the planner rests for this multiple of its CPU time, up to the limit. Each pass
/// reads all tasks of a service, so a large one must not get a pass for each report.
const REST: (u32, Duration) = (3, Duration::from_millis(500));

/// Runs the planning loop whenever this manager is the leader, until `stop` is cancelled.
pub(crate) async fn run(store: Store, hub: Arc<Hub>, stop: CancellationToken) {
    let mut leadership = store.leadership();
    loop {
        let now = *leadership.borrow_and_update();
        if let Leadership::Leader { term } = now {
            hub.start_term();
            tracing::info!(raft.term = term, "this manager is now the leader");
            // The term ends when another arm completes. Those arms are cancel-safe.
            tokio::select! {
                // No decision of this term may run after another manager has led.
                biased;
                _ = leadership.changed() => {}
                () = stop.cancelled() => return,
                () = hub.sessions.pulse() => {}
                () = crate::recovery::outside_import(&store, || control(&store, &hub)) => {}
                () = lead(&store, &hub) => {}
            }
            hub.end_term();
            if *leadership.borrow() == now {
                // The store refused a write. Wait for it to recover, or for the leadership to change.
                tokio::select! {
                    () = tokio::time::sleep(RETRY) => {}
                    () = stop.cancelled() => return,
                }
            }
            continue;
        }
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            () = stop.cancelled() => return,
        }
    }
}

/// Runs the controllers of one term, until one of them ends.
async fn control(store: &Store, hub: &Arc<Hub>) {
    tokio::select! {
        biased;
        () = Box::pin(crate::replicate::run(store, hub)) => {}
        () = autoscale::run(store, hub) => {}
        () = Box::pin(crate::projects::checks::run(store, hub)) => {}
        () = crate::check_cleanup::run(store) => {}
        () = Box::pin(crate::projects::stacks::run(store, hub)) => {}
        () = Box::pin(crate::projects::points::run(store, hub)) => {}
        () = Box::pin(crate::projects::follow::run(store, hub)) => {}
        () = Box::pin(crate::projects::forge::run(store, hub)) => {}
        () = Box::pin(crate::projects::settle::run(store, hub)) => {}
        () = Box::pin(crate::projects::updates::run(store, hub)) => {}
        () = Box::pin(crate::projects::migrate::run(store)) => {}
    }
}

/// Runs one term. Returns when this manager is no longer the leader.
async fn lead(store: &Store, hub: &Hub) {
    let state = store.state();
    let mut feed = store.changes_after(state.version());
    let mut planner = Planner::new(&state);
    let mut resync_at = hub.clock.steady().after(RESYNC);
    let mut gathered = Instant::now();
    let mut resets = hub.time.resets.subscribe();
    let (mut hurry, mut duty) = (true, Duty::new());
    loop {
        duty.rest(REST.0, REST.1).await;
        if !drain(&mut feed, &mut planner, store, &mut hurry) {
            return;
        }
        if !std::mem::take(&mut hurry) && Instant::now() < gathered {
            tokio::time::sleep_until(gathered).await;
            continue;
        }
        let planning = hub.time.planning.lock().await;
        let Some(state) = observed_state(&mut feed, &mut planner, store).await else {
            return;
        };
        if resets.borrow_and_update().has_changed() {
            planner = Planner::new(&state);
        }
        if hub.clock.steady() >= resync_at {
            planner.resync(&state);
            planner.set_disks(&hub.recent_usage());
            resync_at = hub.clock.steady().after(RESYNC);
        }
        let (mut first, alive_at) = hub.sessions.decide_liveness(&state);
        let mut sleep_at = None;
        // An import needs only the nodes' liveness. The planner adds nothing to that.
        if !state.is_importing() {
            let (sleep_changes, at) = hub.idle.lock().decide(&state, hub.clock.steady());
            sleep_at = at;
            first.extend(sleep_changes);
            first.extend(crate::routing::end_orphaned_maintenance(&state));
        }
        let now = hub.time.now(hub.clock, store);
        if hub.time.take_jump() {
            planner.forget_time();
        }
        let plan = duty.run(|| planner.decide(&state, first, now, &mut rng()));
        let idle = plan.commands.is_empty();
        for command in plan.commands {
            match propose::in_parts(store, command).await {
                Ok(()) => {}
                Err(ProposeError::NotLeader { .. } | ProposeError::Stopped) => return,
                Err(ProposeError::Rejected(rejection)) => {
                    // The object changed meanwhile, so plan again from the newer state.
                    tracing::debug!(error = %rejection, "plan rejected; planning again");
                    planner.revert(&store.state());
                    break;
                }
                Err(error) => {
                    tracing::warn!(error = %error, "failed to commit a plan");
                    planner.revert(&store.state());
                    tokio::time::sleep(RETRY).await;
                    break;
                }
            }
        }
        drop(planning);
        if !idle {
            gathered = Instant::now() + DEBOUNCE;
            hurry = plan.wake_at.is_some_and(|at| at <= now);
            continue;
        }
        let pause = [
            plan.wake_at
                .map(|at| at.since(hub.time.now(hub.clock, store))),
            alive_at.map(|at| until(hub, at)),
            sleep_at.map(|at| until(hub, at)),
            Some(until(hub, resync_at)),
        ];
        let pause = pause.into_iter().flatten().min().unwrap_or(RESYNC);
        // All arms are cancel-safe: anything missed here is seen in the next iteration.
        tokio::select! {
            next = feed.recv() => match next {
                Ok(commit) => observe(&mut planner, &commit, &mut hurry),
                Err(RecvError::Lagged { .. }) => planner = Planner::new(&store.state()),
                Err(RecvError::Closed) => return,
            },
            () = hub.sessions.liveness_changed.notified() => {}
            () = tokio::time::sleep(pause.max(Duration::from_millis(1))) => {}
        }
    }
}

fn until(hub: &Hub, at: Timestamp) -> Duration {
    at.since(hub.clock.steady())
}

/// Passes a commit to `planner`, and sets `hurry` if the next pass should not wait.
pub fn observe(planner: &mut Planner, commit: &Commit, hurry: &mut bool) {
    for change in &commit.changes {
        planner.observe(change);
        if let ObjectChange::Task {
            before: Some(before),
            after: Some(after),
        } = change
        {
            *hurry |= before.status.state != after.status.state
                && after.status.state >= TaskState::Running;
        }
    }
}

/// Returns the newest state, once `planner` has seen exactly its commits. Only a commit tells how
/// long a task ran, so an update would overlook a failure that the state alone shows.
/// Returns `None` if the store is closed.
async fn observed_state(
    feed: &mut Commits,
    planner: &mut Planner,
    store: &Store,
) -> Option<Arc<State>> {
    let mut state = store.state();
    loop {
        match feed.recv_until(state.version()).await {
            Ok(Some(commit)) => observe(planner, &commit, &mut false),
            Ok(None) => return Some(state),
            Err(RecvError::Lagged { .. }) => {
                state = store.state();
                *planner = Planner::new(&state);
            }
            Err(RecvError::Closed) => return None,
        }
    }
}

/// Passes all pending commits to `planner`. Returns false if the store is closed.
fn drain(feed: &mut Commits, planner: &mut Planner, store: &Store, hurry: &mut bool) -> bool {
    loop {
        match feed.try_recv() {
            Ok(Some(commit)) => observe(planner, &commit, hurry),
            Ok(None) => return true,
            Err(RecvError::Lagged { .. }) => *planner = Planner::new(&store.state()),
            Err(RecvError::Closed) => return false,
        }
    }
}
