//! The requests that create and renew forks, and the job that copies their data.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use shoal_raft_store::{Change, State};
use shoal_transport::clock;
use shoal_types::object::{Fork, Kind};
use tokio::{sync::oneshot, task::JoinHandle};
use tracing::{debug, warn};

use super::{
    plan::{self, Plan},
    request::Request,
    restored, sources,
};
use crate::{
    Control, ControlError, Unavailable,
    backups::commit,
    error_chain,
    projects::{points::copies, stacks},
};

type Decision = Result<Vec<Change>, ControlError>;

/// The forks that this manager is creating. The leader removes any other unfinished fork.
#[derive(Default)]
pub(crate) struct Jobs {
    /// By [`Fork::id`].
    running: Mutex<BTreeMap<u64, JoinHandle<()>>>,
    /// Concurrent requests would each pass the limits.
    admission: tokio::sync::Mutex<()>,
}

impl Jobs {
    pub(crate) fn is_running(&self, id: u64) -> bool {
        self.running
            .lock()
            .get(&id)
            .is_some_and(|job| !job.is_finished())
    }

    fn spawn(&self, id: u64, job: impl Future<Output = ()> + Send + 'static) {
        let mut running = self.running.lock();
        running.retain(|_, job| !job.is_finished());
        running.insert(id, tokio::spawn(job));
    }
}

impl Control {
    /// Stores the record of a fork, and returns while the nodes copy its data.
    pub async fn create_fork(
        &self,
        request: Request,
        is_dry_run: bool,
    ) -> Result<Fork, ControlError> {
        let state = self.state().await?;
        for (node, volumes) in sources::unreported(&state, &request) {
            copies::wait_for_report(&self.store, &self.hub, node, volumes).await?;
        }

        let mut past = None;
        if let Some(selector) = request.point.clone() {
            past = Some(
                self.load_past(&state, request.data_source(), selector)
                    .await?,
            );
        }

        let mut state = self.store.state();
        let own_past = past.as_ref().filter(|_| request.setup.donor.is_none());
        if let Some(past) = own_past {
            state = Arc::new(past.revive(&state, clock::now(), &mut rand::rng())?);
        }
        let mut plan = plan::plan(
            &state,
            request,
            past.as_ref(),
            clock::now(),
            &mut rand::rng(),
        )?;
        plan::check_memory(&state, &self.usage(), &plan.fork)?;
        let sizes = copies::check_room(&self.hub, &state, &plan.captured()).await?;
        plan.add_sizes(&sizes);
        plan.check_space(&state, &state)?;
        plan.confine(&state, &sizes)?;

        let fork = plan.fork.clone();
        if !is_dry_run {
            if let Some(past) = own_past {
                self.load_images_of(past).await?;
            }
            let (started, result) = oneshot::channel();
            self.hub
                .forks
                .spawn(fork.id, self.clone().run_fork(plan, state, started));
            result.await.map_err(|_stopped| Unavailable::Contention)??;
        }
        Ok(fork)
    }

    /// Restarts the countdown of a fork.
    pub async fn renew_fork(&self, name: &str) -> Result<(), ControlError> {
        let decide = |state: &State| -> Decision {
            let fork = state
                .fork_of(name)
                .ok_or_else(|| ControlError::not_found(Kind::Project, name))?;
            stacks::renew_fork(state, name, fork, clock::now())
        };
        self.state().await?;
        commit(&self.store, &decide).await
    }

    /// `basis` is the state that `plan` was made from.
    async fn run_fork(
        self,
        plan: Plan,
        basis: Arc<State>,
        started: oneshot::Sender<Result<(), ControlError>>,
    ) {
        let start = |state: &State| {
            plan.check_space(&basis, state)?;
            plan.start(state, clock::now())
        };
        let admission = self.hub.forks.admission.lock().await;
        let result = commit(&self.store, &start).await;
        drop(admission);
        let is_started = result.is_ok();
        // A client that has lost its connection reads the status instead.
        let _ = started.send(result);

        if is_started && let Err(error) = self.fill_fork(&plan, &basis).await {
            let (stack, error) = (plan.request.name.as_str(), error_chain(&error));
            warn!(stack, error, "failed to create a fork");
            let abort = |state: &State| -> Decision {
                let own = plan
                    .is_stored(state)
                    .then(|| stacks::abort_fork(state, stack, error.clone()));
                Ok(own.unwrap_or_default())
            };
            if let Err(error) = commit(&self.store, &abort).await {
                debug!(stack, %error, "failed to start the removal of a fork");
            }
        }
    }

    async fn fill_fork(&self, plan: &Plan, basis: &State) -> Result<(), ControlError> {
        copies::copy(&self.store, &self.hub, &plan.request.name, &plan.captured()).await?;
        restored::fill(&self.store, plan).await?;

        // Concurrent forks would choose the same subnets.
        let _admission = self.hub.forks.admission.lock().await;
        let finish = |state: &State| plan.finish(basis, state, clock::now(), &mut rand::rng());
        commit(&self.store, &finish).await
    }
}
