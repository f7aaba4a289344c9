//! The leader's loop that polls and deploys. It holds no policy, and may be dropped at any await.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use shoal_raft_store::{Change, State, Store};
use shoal_transport::clock;
use shoal_types::{
    Timestamp,
    git::{GitError, Refs},
    object::{FollowedGit, Grant},
    unattended::{Job, Outcome, Report},
};
use tokio::{task::JoinSet, time::sleep};
use tracing::{debug, info};

use super::{
    attempt::short_id,
    plan::{Action, Now, Planner, Poll, Run, store_poll, store_report},
};
use crate::{ControlError, FollowIo, backups::commit, hub::Hub, projects::following, propose};

/// The longest time between two passes.
const TICK: Duration = Duration::from_secs(1);
/// The delay before a pass. Commits that arrive meanwhile share it.
const COMMIT_DELAY: Duration = Duration::from_millis(100);

/// What the loop shares with the users' requests.
#[derive(Default)]
pub(crate) struct Shared {
    pub(crate) io: OnceLock<Arc<dyn FollowIo>>,
    /// The last successful poll of each project.
    pub(super) checked_at: Mutex<BTreeMap<String, Timestamp>>,
    /// The revision that a person last asked for in each project, and their name.
    pub(super) requests: Mutex<BTreeMap<String, (String, String)>>,
}

enum Event {
    Polled(Box<Poll>, Result<Refs, GitError>),
    Ended(Box<Run>, Box<Report>),
}

/// Closes the connections at the end of a term.
struct Connections<'a>(&'a dyn FollowIo);

impl Drop for Connections<'_> {
    fn drop(&mut self) {
        self.0.disconnect();
    }
}

/// Runs for one term of leadership. Dropping it ends all deployments.
pub(crate) async fn run(store: &Store, hub: &Hub) {
    let Some(io) = hub.follow.io.get() else {
        return std::future::pending().await;
    };
    let _connections = Connections(&**io);
    let (mut planner, mut states) = (Planner::default(), store.watch());
    let (mut jobs, mut deployments) = (JoinSet::new(), BTreeMap::new());

    loop {
        states.mark_unchanged();
        let actions = planner.decide(&store.state(), now(store, hub));
        for action in actions {
            let io = io.clone();
            match action {
                Action::Commit(changes) => {
                    try_commit(store, changes).await;
                }
                Action::Poll(poll) => {
                    jobs.spawn(async move {
                        let refs = io.refs(&poll.git.source, &poll.git.credentials).await;
                        Event::Polled(poll, refs)
                    });
                }
                Action::Deploy(changes, run) => {
                    if !try_commit(store, changes).await {
                        planner.ended(&run, Outcome::Interrupted, now(store, hub));
                        continue;
                    }
                    let stack = run.job.stack.clone();
                    let job = jobs.spawn(async move {
                        let report =
                            deploy(&*io, run.job.clone(), &run.grant, run.git.as_ref()).await;
                        Event::Ended(run, Box::new(report))
                    });
                    deployments.insert(stack, job);
                }
                Action::Disconnect => io.disconnect(),
                Action::Cancel(stack) => {
                    if let Some(job) = deployments.remove(&stack) {
                        job.abort();
                    }
                }
            }
        }
        deployments.retain(|_, job| !job.is_finished());

        let has_records = following::all(&store.state()).next().is_some();
        tokio::select! {
            Some(event) = jobs.join_next() => if let Ok(event) = event {
                record(store, hub, &mut planner, event).await;
            },
            changed = states.changed() => match changed {
                Ok(()) => sleep(COMMIT_DELAY).await,
                Err(_) => return,
            },
            () = sleep(TICK), if has_records => {}
        }
    }
}

pub(super) fn now(store: &Store, hub: &Hub) -> Now {
    Now {
        steady: hub.clock.steady(),
        // It is compared with the times of objects, which never go back.
        wall: clock::now().max(store.state().clock()),
    }
}

pub(crate) async fn try_commit(store: &Store, changes: Vec<Change>) -> bool {
    let result = store.propose(propose::command(changes)).await;
    result
        .inspect_err(|error| debug!(%error, "failed to update a followed project"))
        .is_ok()
}

pub(crate) async fn deploy(
    io: &dyn FollowIo,
    job: Job,
    grant: &Grant,
    git: Option<&FollowedGit>,
) -> Report {
    io.deploy(job, grant.clone(), git)
        .await
        .unwrap_or_else(|error| Report {
            outcome: if error.is_in_commit() {
                Outcome::Failed
            } else {
                Outcome::Transient
            },
            error: error.message,
            ..Report::default()
        })
}

async fn record(store: &Store, hub: &Hub, planner: &mut Planner, event: Event) {
    match event {
        Event::Polled(poll, refs) => {
            if planner.polled(&poll, refs.is_ok())
                && let Err(error) = record_poll(store, hub, &poll, &refs).await
            {
                debug!(%error, "failed to record the poll of a repository");
            }
        }
        Event::Ended(run, report) => {
            let (stack, revision) = (&run.job.stack, short_id(&run.attempt.revision));
            info!(stack, revision, outcome = ?report.outcome, "an automatic update has ended");

            // Without its report, a failed revision would be tried again.
            let at = now(store, hub).wall;
            while let Err(error) = commit(store, &|state: &State| {
                Ok(store_report(state, &run, &report, at))
            })
            .await
            {
                debug!(%error, stack, "failed to record an automatic update");
                if matches!(error, ControlError::Invalid { .. }) {
                    break;
                }
                sleep(TICK).await;
            }
            planner.ended(&run, report.outcome, now(store, hub));
        }
    }
}

pub(super) async fn record_poll(
    store: &Store,
    hub: &Hub,
    poll: &Poll,
    refs: &Result<Refs, GitError>,
) -> Result<(), ControlError> {
    for head in &poll.heads {
        commit(store, &|state| {
            Ok(store_poll(state, head, &poll.git, refs, clock::now()))
        })
        .await?;
    }

    if refs.is_ok() {
        let (mut times, now) = (hub.follow.checked_at.lock(), clock::now());
        times.retain(|_, at| now.since(*at) < FollowedGit::MAX_INTERVAL * 2);
        times.extend(poll.heads.iter().map(|(stack, _)| (stack.clone(), now)));
    }
    Ok(())
}
