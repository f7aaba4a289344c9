//! The leader's loop that runs the jobs of replication, and answers lease and failover requests.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use shoal_raft_store::{State, Store};
use shoal_transport::clock;
use shoal_types::wire::Open;
use tokio::{
    task::{AbortHandle, JoinSet},
    time::sleep,
};
use tracing::{debug, warn};

use crate::{
    control::ControlError,
    error_chain,
    hub::{FailoverReply, Hub},
    propose,
    transfer::relay::{self, Failure, Problem},
    volumes::replicas::{Answer, Call, Fault, Now, Outcome, Proposal, Replicator},
};

/// The interval at which deadlines are checked while any volume has replicas.
const TICK: Duration = Duration::from_millis(250);
/// The delay after a state change, so that a busy cluster's changes are handled in batches.
const DEBOUNCE: Duration = Duration::from_millis(20);

struct Driver<'a> {
    store: &'a Store,
    hub: &'a Arc<Hub>,
    replicator: Replicator,
    jobs: JoinSet<(u64, Outcome)>,
    running: BTreeMap<u64, AbortHandle>,
    replies: BTreeMap<u64, FailoverReply>,
}

/// Runs until the store stops. It must be dropped at the end of the term, because another leader
/// may renew the leases.
pub(crate) async fn run(store: &Store, hub: &Arc<Hub>) {
    let mut states = store.watch();
    let mut driver = Driver {
        store,
        hub,
        replicator: Replicator::default(),
        jobs: JoinSet::new(),
        running: BTreeMap::new(),
        replies: BTreeMap::new(),
    };

    loop {
        states.mark_unchanged();
        driver.pass().await;

        // All arms are cancel-safe.
        tokio::select! {
            changed = states.changed() => match changed {
                Ok(()) => sleep(DEBOUNCE).await,
                Err(_stopped) => return,
            },
            Some(ended) = driver.jobs.join_next() => {
                if let Ok((id, outcome)) = ended {
                    driver.replicator.finish(id, outcome, hub.clock.steady());
                }
            }
            () = hub.replicas.requested.notified() => {}
            () = sleep(TICK), if !driver.replicator.is_idle() => {}
        }
    }
}

impl Driver<'_> {
    async fn pass(&mut self) {
        let mut requests = self.hub.replicas.take_requests();
        if !requests.leases.is_empty() && self.store.read().await.is_err() {
            requests.leases.clear();
        }

        let (state, now) = self.observe();
        for (node, (_, request)) in &requests.leases {
            self.replicator.request_lease(*node, request, now.steady);
        }
        for (request, reply) in requests.failovers {
            match self.replicator.request_failover(request) {
                Ok(id) => drop(self.replies.insert(id, reply)),
                Err(error) => drop(reply.send(Err(ControlError::precondition(error)))),
            }
        }

        let plan = self.replicator.decide(&state, now);
        let mut commits = Vec::new();
        for proposal in plan.proposals {
            let reply = proposal.request.and_then(|id| self.replies.remove(&id));
            commits.push(commit(self.store, proposal, reply));
        }
        self.update_jobs(plan.jobs);
        join_all(commits).await;

        let (state, now) = self.observe();
        for (node, (session, request)) in requests.leases {
            let volumes = self.replicator.grant(&state, node, &request, now);
            session.grant_lease(request.serial, volumes);
        }
        self.hub
            .replicas
            .publish(self.replicator.progress(now.steady));
    }

    fn observe(&mut self) -> (Arc<State>, Now) {
        let state = self.store.state();
        let now = Now {
            steady: self.hub.clock.steady(),
            wall: clock::now(),
        };
        self.replicator.observe(&state, now.steady);
        (state, now)
    }

    fn update_jobs(&mut self, new: Vec<(u64, Vec<Call>)>) {
        let pending: BTreeSet<u64> = self.replicator.pending().collect();
        self.replies.retain(|id, _| pending.contains(id));
        self.running.retain(|id, job| {
            if !pending.contains(id) {
                job.abort();
            }
            pending.contains(id)
        });

        for (id, calls) in new {
            let (store, hub) = (self.store.clone(), self.hub.clone());
            let job = async move { (id, run_job(&store, &hub, calls).await) };
            self.running.insert(id, self.jobs.spawn(job));
        }
    }
}

async fn commit(store: &Store, proposal: Proposal, reply: Option<FailoverReply>) {
    // A user who has interrupted the command no longer expects a failover.
    if reply.as_ref().is_some_and(FailoverReply::is_closed) {
        return;
    }

    let mut answer = proposal
        .failover
        .map(|verdict| verdict.map_err(ControlError::precondition));
    if !proposal.changes.is_empty() {
        if let Err(error) = store.propose(propose::command(proposal.changes)).await {
            debug!(
                error = error_chain(&error),
                "failed to commit the replicas of a volume"
            );
            answer = Some(Err(error.into()));
        } else if let Some(Ok(plan)) = &answer {
            warn!(volumes = ?plan.volumes, from = %plan.from, to = %plan.to, "failed over to a replica");
        }
    }

    if let (Some(reply), Some(answer)) = (reply, answer) {
        drop(reply.send(answer));
    }
}

async fn run_job(store: &Store, hub: &Hub, calls: Vec<Call>) -> Outcome {
    let mut answers = Vec::new();
    for call in calls {
        let answer = Box::pin(run_call(hub, call.clone()))
            .await
            .map_err(|failure| {
                let message = failure.describe(&store.state());
                match &call {
                    Call::Ask(_, request) | Call::Relay([_, (_, request)]) => {
                        warn!(?request, error = message, "failed to replicate a volume");
                    }
                    Call::Fetch(_, fetch) => {
                        warn!(
                            image = fetch.image,
                            error = message,
                            "failed to fetch an image for a replica"
                        );
                    }
                }
                Fault {
                    node: failure.node,
                    message,
                    is_reported: matches!(failure.problem, Problem::Reported(_)),
                }
            })?;
        answers.extend(answer);
    }
    Ok(answers)
}

async fn run_call(hub: &Hub, call: Call) -> Result<Option<Answer>, Failure> {
    let mut answer = None;
    match call {
        Call::Ask(node, request) => {
            let request = Open::Replica(request);
            // A node may send `null` to show that a long request makes progress.
            relay::events(hub, node, &request, |value: Option<Answer>| answer = value).await?;
        }
        Call::Relay([(from, send), (to, receive)]) => {
            let (send, receive) = (Open::Replica(send), Open::Replica(receive));
            let (source, target) = tokio::try_join!(
                relay::open(hub, from, &send),
                relay::open(hub, to, &receive)
            )?;
            let bytes = relay::join((from, source), (to, target)).await?;
            answer = u64::try_from(bytes).ok().map(Answer::Number);
        }
        Call::Fetch(node, image) => relay::execute(hub, node, &Open::FetchImage(image)).await?,
    }
    Ok(answer)
}
