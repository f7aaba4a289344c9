//! The leader's loop that publishes and logs the problems. It holds no policy, and may be dropped at any await.

use std::{sync::Arc, time::Duration};

use shoal_raft_store::{Commit, Commits, RecvError, Store};
use shoal_transport::{clock, cluster::OutdatedPeers};
use shoal_types::{Timestamp, Version};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    problem::{Problem, Problems},
    time::TimeFacts,
    tracker::Tracker,
};
use crate::{executor::Duty, hub::Hub};

/// The delay before a pass, which reads all tasks. Commits that arrive meanwhile share the pass.
const COMMIT_DELAY: Duration = Duration::from_millis(250);
/// The same delay for measurements, which change more slowly.
const USAGE_DELAY: Duration = Duration::from_secs(2);
/// The passes of a large cluster take at most a tenth of the time, unless a client waits for one.
const REST: (u32, Duration) = (9, Duration::from_secs(10));
const REFRESH_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps `hub.problems` up to date until `stop` is cancelled.
pub(crate) async fn run(
    store: Store,
    hub: Arc<Hub>,
    outdated: OutdatedPeers,
    stop: CancellationToken,
) {
    let mut leadership = store.leadership();
    let mut resets = hub.time.resets.subscribe();
    loop {
        let is_leader = leadership.borrow_and_update().is_leader();
        let is_over = tokio::select! {
            () = lead(&store, &hub, &outdated), if is_leader => true,
            changed = leadership.changed() => changed.is_err(),
            _ = resets.changed() => false,
            () = stop.cancelled() => true,
        };
        hub.problems.send_if_modified(|list| list.take().is_some());
        if is_over {
            return;
        }
    }
}

/// Waits until the list describes the state at `version`, or a later one. A manager that does not
/// lead has no list, and returns at once.
pub(crate) async fn refresh(hub: &Hub, version: Version) {
    let mut checked = hub.problems_version.subscribe();
    if *checked.borrow() < version && hub.problems.borrow().is_some() {
        hub.problems_due.notify_one();
        // After the timeout, the caller gets the last list, or learns that the term has ended.
        let _ = timeout(REFRESH_TIMEOUT, checked.wait_for(|at| *at >= version)).await;
    }
}

/// Runs one term. Returns when the store is closed.
async fn lead(store: &Store, hub: &Hub, outdated: &OutdatedPeers) {
    let state = store.state();
    let mut feed = store.changes_after(state.version());
    let mut usage = hub.usage.subscribe();
    let mut tracker = Tracker::new(&state);
    // The loop must not keep an old state in memory.
    drop(state);
    let mut duty = Duty::new();
    while drain(&mut feed, &mut tracker) {
        let pause = {
            usage.mark_unchanged();
            let state = store.state();
            let now = hub.time.now(hub.clock, store);
            tracker.time = time_facts(now, outdated, store.recent_elections());
            let (problems, wake_at) = duty.run(|| tracker.update(&state, &hub.recent_usage(), now));
            publish(hub, problems);
            hub.problems_version.send_replace(state.version());
            wake_at.map(|at| at.since(now))
        };
        let measured = async {
            // The sender is part of the hub, so this cannot fail.
            let _ = usage.changed().await;
            let delay = crate::executor::interval(USAGE_DELAY, &store.state());
            sleep(delay.min(shoal_types::wire::NodeUsage::INTERVAL)).await;
        };
        let committed = async {
            if let Ok(commit) = feed.recv().await {
                observe(&mut tracker, &commit);
                sleep(COMMIT_DELAY).await;
            }
        };
        let routine = async {
            tokio::select! {
                () = committed => {}
                () = measured => {}
                () = sleep(pause.unwrap_or_default().max(COMMIT_DELAY)), if pause.is_some() => {}
            }
            duty.rest(REST.0, REST.1).await;
        };
        // All arms are cancel-safe: the next pass reads the newest state and measurements.
        tokio::select! {
            () = routine => {}
            () = hub.problems_due.notified() => duty.rest(1, REFRESH_TIMEOUT / 2).await,
        }
    }
}

fn time_facts(now: Timestamp, outdated: &OutdatedPeers, elections: usize) -> TimeFacts {
    let ahead = now.since(clock::now());
    TimeFacts {
        ahead,
        elections,
        outdated: outdated.list(),
    }
}

fn observe(tracker: &mut Tracker, commit: &Commit) {
    for change in &commit.changes {
        tracker.observe(change);
    }
}

/// Passes all pending commits to `tracker`. Returns false if the store is closed.
fn drain(feed: &mut Commits, tracker: &mut Tracker) -> bool {
    loop {
        match feed.try_recv() {
            Ok(Some(commit)) => observe(tracker, &commit),
            Ok(None) => return true,
            Err(RecvError::Lagged { .. }) => {}
            Err(RecvError::Closed) => return false,
        }
    }
}

fn publish(hub: &Hub, problems: Problems) {
    let previous = hub.problems.borrow().clone();
    if previous.as_deref() == Some(&problems) {
        return;
    }
    let before = previous.as_ref().map_or(&[][..], |previous| &previous.list);
    for problem in only_in(&problems.list, before) {
        let Problem {
            object,
            message,
            command,
            ..
        } = problem;
        tracing::warn!(
            kind = problem.kind.as_str(),
            command,
            "problem: {object}: {message}"
        );
    }
    for problem in only_in(before, &problems.list) {
        tracing::info!(
            kind = problem.kind.as_str(),
            "problem resolved: {}",
            problem.object
        );
    }
    hub.problems.send_replace(Some(Arc::new(problems)));
}

/// Returns the problems of `list` that the sorted list `other` lacks.
fn only_in<'a>(list: &'a [Problem], other: &'a [Problem]) -> impl Iterator<Item = &'a Problem> {
    list.iter().filter(move |problem| {
        let key = (problem.kind, &problem.object);
        let found = other.binary_search_by(|known| (known.kind, &known.object).cmp(&key));
        found.is_err()
    })
}
