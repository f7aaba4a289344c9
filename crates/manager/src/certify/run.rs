//! The leader's loop for certificates: plan, start the jobs, commit their results. It holds no policy.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use rand::rng;
use shoal_acme::{AcmeError, BoxFuture, Https};
use shoal_raft_store::{Change, Commits, ObjectChange, ProposeError, RecvError, State, Store};
use shoal_transport::clock;
use shoal_types::{Version, object::AnyNamed};
use tokio::time::sleep;

use super::{
    execute::Executor,
    plan::{Certifier, View},
    step::{Job, Outcome},
};
use crate::{control::Control, dispatch::assignments::generation, hub::Hub, propose};

const RETRY: Duration = Duration::from_secs(1);
/// The longest sleep while something is scheduled, so that a change of the wall clock is noticed.
const MAX_SLEEP: Duration = Duration::from_mins(1);

type Finished = (Job, Result<Outcome, AcmeError>);

/// Runs the loop whenever this manager is the leader.
pub(crate) async fn run(control: Control, hub: Arc<Hub>) {
    let mut leading = hub.sessions.leading();
    loop {
        let is_leader = *leading.borrow_and_update();
        // The end of a term drops all running steps. The next leader resumes them from the state.
        tokio::select! {
            () = Box::pin(lead(&control, &hub)).then(|_| sleep(RETRY)), if is_leader => {}
            changed = leading.changed() => if changed.is_err() { return },
        }
    }
}

/// Runs one term. Returns if the store no longer accepts this manager's writes.
async fn lead(control: &Control, hub: &Hub) -> Option<()> {
    let store = &control.store;
    // This read waits for the former leader's last commits, which may include an order.
    let mut feed = store.changes_after(store.read().await.ok()?.version());
    let mut progressed = hub.sessions.progressed.subscribe();
    let mut certifier = Certifier::default();
    let mut jobs = FuturesUnordered::new();
    let mut client: Option<(String, Https)> = None;
    loop {
        progressed.mark_unchanged();
        let (state, now) = (store.state(), clock::now());
        let view = View {
            state: &state,
            now,
            applied: applied(hub, &state),
        };
        let plan = certifier.plan(&view, &mut rng());
        drop(state);
        for job in plan.jobs {
            let roots = &job.cluster.extensions.router.acme.roots;
            client.take_if(|(known, _)| known != roots);
            let (_, https) = client.get_or_insert_with(|| (roots.clone(), Https::new(roots)));
            jobs.push(execute(control, https.clone(), job));
        }
        if !plan.changes.is_empty() {
            commit(store, plan.changes).await?;
            continue;
        }
        let pause = plan.wake_at.map(|at| at.since(now).min(MAX_SLEEP));
        // All arms are cancel-safe.
        let mut finished = tokio::select! {
            Some(finished) = jobs.next() => Some(finished),
            () = relevant_commit(&mut feed) => None,
            _ = progressed.changed(), if plan.awaits_routers => None,
            () = sleep(pause.unwrap_or_default()), if pause.is_some() => None,
        };
        let mut changes = Vec::new();
        while let Some((job, result)) = finished {
            log(&job, &result);
            changes.extend(certifier.finish(
                &store.state(),
                &job,
                result,
                clock::now(),
                &mut rng(),
            ));
            finished = jobs.next().now_or_never().flatten();
        }
        // A user's update can get a change of the cluster rejected, which must not discard an order.
        let is_cluster = |change: &mut Change| matches!(change, Change::UpdateCluster { .. });
        let keys = changes.extract_if(.., is_cluster).collect();
        commit(store, changes).await?;
        commit(store, keys).await?;
    }
}

/// Returns the newest version that all live routers have applied.
fn applied(hub: &Hub, state: &State) -> Version {
    let applied = hub.sessions.applied_by_routers(state);
    let lag = generation(state).0.saturating_sub(applied.0);
    Version(state.version().0.saturating_sub(lag))
}

fn execute(control: &Control, https: Https, job: Job) -> BoxFuture<'_, Finished> {
    Box::pin(async move {
        let executor = Executor {
            control,
            https,
            job: &job,
        };
        let result = executor.execute().await;
        (job, result)
    })
}

fn log(job: &Job, result: &Result<Outcome, AcmeError>) {
    let host = &job.certificate.name;
    match result {
        Ok(Outcome::Ordered(order)) => {
            tracing::info!(host, order = order.url, "ordered a certificate");
        }
        Ok(Outcome::Issued(..)) => tracing::info!(host, "obtained a certificate"),
        Ok(_) => {}
        Err(error) => tracing::warn!(host, %error, "failed to obtain or check a certificate"),
    }
}

/// Waits for a commit that changes the cluster's settings, a service's routes or a backoff.
async fn relevant_commit(feed: &mut Commits) {
    let is_relevant = |change: &ObjectChange| match change {
        ObjectChange::Cluster { .. } => true,
        ObjectChange::Service { before, after } => {
            let [old, new] = [before, after].map(|service| {
                service
                    .as_ref()
                    .map_or(&[][..], |service| &service.spec.extensions.routes)
            });
            old != new
        }
        ObjectChange::Named {
            after: Some(AnyNamed::Certificate(certificate)),
            ..
        } => certificate.body.failure.is_some(),
        _ => false,
    };
    loop {
        match feed.recv().await {
            Ok(commit) if !commit.changes.iter().any(is_relevant) => {}
            Ok(_) | Err(RecvError::Lagged { .. }) => return,
            // The manager is stopping, which ends the term.
            Err(RecvError::Closed) => std::future::pending().await,
        }
    }
}

/// Proposes `changes` until they are committed or rejected. Returns `None` if this manager is no longer the leader.
async fn commit(store: &Store, changes: Vec<Change>) -> Option<()> {
    if changes.is_empty() {
        return Some(());
    }
    loop {
        // Each change names a version or a new ID, so a repeated proposal cannot take effect twice.
        match propose::in_parts(store, propose::command(changes.clone())).await {
            Ok(()) => return Some(()),
            Err(ProposeError::NotLeader { .. } | ProposeError::Stopped) => return None,
            Err(error) => {
                tracing::warn!(%error, "failed to commit a change of certificates");
                sleep(RETRY).await;
                if matches!(error, ProposeError::Rejected(_)) {
                    return Some(());
                }
            }
        }
    }
}
