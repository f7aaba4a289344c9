//! The leader's loop that settles deployments. It holds no policy, and may be dropped at any await.

use std::{collections::BTreeMap, time::Duration};

use shoal_raft_store::Store;
use shoal_types::unattended::Report;
use tokio::{task::JoinSet, time::sleep};
use tracing::{info, warn};

use super::plan::{Action, Planner};
use crate::{
    hub::Hub,
    projects::follow::{deploy, try_commit},
};

const TICK: Duration = Duration::from_millis(250);
/// The delay before a pass. Commits that arrive meanwhile share it.
const COMMIT_DELAY: Duration = Duration::from_millis(100);

/// Runs for one term of leadership. Dropping it ends all jobs.
pub(crate) async fn run(store: &Store, hub: &Hub) {
    let Some(io) = hub.follow.io.get() else {
        return std::future::pending().await;
    };
    let (mut planner, mut states) = (Planner::default(), store.watch());
    let (mut jobs, mut handles) = (JoinSet::<(String, Report)>::new(), BTreeMap::new());

    loop {
        states.mark_unchanged();
        for action in planner.decide(&store.state(), hub.clock.steady()) {
            match action {
                Action::Revoke(change) => drop(try_commit(store, vec![change]).await),
                Action::Start(job, grant) => {
                    let (io, stack) = (io.clone(), job.stack.clone());
                    let work =
                        async move { (job.stack.clone(), deploy(&*io, *job, &grant, None).await) };
                    handles.insert(stack, jobs.spawn(work));
                }
                Action::Stop(stack) => {
                    if let Some(job) = handles.remove(&stack) {
                        job.abort();
                    }
                }
            }
        }
        handles.retain(|_, job| !job.is_finished());

        tokio::select! {
            Some(ended) = jobs.join_next() => if let Ok((stack, report)) = ended {
                if report.error.is_empty() {
                    info!(stack, outcome = ?report.outcome, "settled an abandoned deployment");
                } else {
                    warn!(stack, error = report.error, "failed to undo an abandoned deployment");
                }
                // If this commit fails, the job runs again later.
                let now = hub.clock.steady();
                if let Some(change) = planner.ended(&store.state(), &stack, report.outcome, now) {
                    try_commit(store, vec![change]).await;
                }
            },
            changed = states.changed() => match changed {
                Ok(()) => sleep(COMMIT_DELAY).await,
                Err(_) => return,
            },
            () = sleep(TICK), if !planner.is_idle() => {}
        }
    }
}
