//! The handle of the control API: reads the state and proposes commands. The sibling modules add the requests.

use std::sync::Arc;

use shoal_raft_store::{
    Applied, Change, Commits, Leadership, ProposeError, State, Store, StoreStats,
};
use shoal_types::{Version, object::LeaseId};
use tokio::sync::watch;

use super::{claims::Claims, error::ControlError};
use crate::{cluster::no_quorum::NoQuorum, hub::Hub, problems::problem::Problems, propose};

/// The control API of a manager. Clones share one store.
#[derive(Clone)]
pub struct Control {
    pub(crate) store: Store,
    /// Describes the lost quorum while too few managers are reachable to elect a leader. Otherwise it holds `None`.
    pub(crate) quorum: watch::Receiver<Option<Arc<NoQuorum>>>,
    pub(crate) claims: Claims,
    pub(crate) hub: Arc<Hub>,
    /// The lease that every write of this handle depends on.
    pub(crate) lease: Option<LeaseId>,
}

impl Control {
    /// Returns a state that includes every write acknowledged before this call. Without a quorum, returns the local
    /// state.
    pub async fn state(&self) -> Result<Arc<State>, ControlError> {
        let state = tokio::select! {
            biased;
            _lost = self.quorum_lost() => self.store.state(),
            read = self.store.read() => read?,
        };
        with_cluster(state)
    }

    /// Returns the state against which a write is validated. The leader returns its local state without confirming its
    /// leadership. This is safe because a former leader's write fails anyway, and `apply` checks the preconditions again.
    pub async fn basis(&self) -> Result<Arc<State>, ControlError> {
        if !self.store.leadership().borrow().is_leader() {
            return self.state().await;
        }
        with_cluster(self.store.state())
    }

    /// Returns this manager's state, which may lag behind the leader's.
    pub fn local_state(&self) -> Arc<State> {
        self.store.state()
    }

    /// Returns whether this manager has applied all log entries that it had stored before it started. It can only do so once
    /// there is a leader.
    pub fn is_caught_up(&self) -> bool {
        self.store.is_caught_up()
    }

    /// Returns the metrics of this manager's Raft log.
    pub fn raft_stats(&self) -> StoreStats {
        self.store.stats()
    }

    /// Returns a receiver that changes after every commit.
    pub fn watch(&self) -> watch::Receiver<Arc<State>> {
        self.store.watch()
    }

    /// Returns a receiver that changes when the leader changes.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.store.leadership()
    }

    /// Waits until [`Self::problems`] accounts for all changes in `state`.
    pub async fn refresh_problems(&self, state: &State) {
        crate::problems::refresh(&self.hub, state.version()).await;
    }

    /// Returns a receiver of the current problems. It holds `None` unless this manager is the leader.
    pub fn problems(&self) -> watch::Receiver<Option<Arc<Problems>>> {
        self.hub.problems.subscribe()
    }

    /// Returns the unreachable managers while there is no quorum.
    pub fn no_quorum(&self) -> Option<Arc<NoQuorum>> {
        self.quorum.borrow().clone()
    }

    /// Returns a receiver that changes when the quorum is next lost or restored.
    pub fn watch_quorum(&self) -> watch::Receiver<Option<Arc<NoQuorum>>> {
        let mut quorum = self.quorum.clone();
        quorum.mark_unchanged();
        quorum
    }

    /// Receives every commit from now on.
    pub fn changes(&self) -> Commits {
        self.store.changes()
    }

    /// Receives every commit after `version`.
    pub fn changes_after(&self, version: Version) -> Commits {
        self.store.changes_after(version)
    }

    pub(super) async fn propose(&self, change: Change) -> Result<Applied, ControlError> {
        let sent = self.send(vec![change]).await;
        sent.map_err(|error| self.explained(error))
    }

    pub(super) async fn send(&self, mut changes: Vec<Change>) -> Result<Applied, ProposeError> {
        if let Some(id) = self.lease {
            let creates = changes.iter().find_map(|change| match change {
                Change::CreateService { id, .. } | Change::CreateServiceWith { id, .. } => {
                    Some(*id)
                }
                Change::ImportService(service) => Some(service.id),
                _ => None,
            });
            changes.insert(0, Change::UseLease { id, creates });
        }

        let command = propose::command(changes);
        super::limits::admit(&self.store.state(), &command)?;

        // Fail at once if the quorum is known to be lost.
        tokio::select! {
            biased;
            result = self.store.propose(command) => result,
            _lost = self.quorum_lost() => Err(ProposeError::Timeout),
        }
    }

    /// Converts `error`, naming the unreachable managers if they are the cause.
    pub(super) fn explained(&self, error: ProposeError) -> ControlError {
        let lost = self.quorum.borrow().clone();
        match (error, lost) {
            (ProposeError::Timeout, Some(lost)) => ControlError::NoQuorum { lost },
            (error, _) => error.into(),
        }
    }

    /// Completes when too few managers are reachable to elect a leader.
    async fn quorum_lost(&self) {
        let mut quorum = self.quorum.clone();
        if quorum.wait_for(Option::is_some).await.is_err() {
            // The manager is stopping. The store reports that error, so this future never completes.
            std::future::pending::<()>().await;
        }
    }
}

fn with_cluster(state: Arc<State>) -> Result<Arc<State>, ControlError> {
    state.cluster().ok_or(ControlError::NoCluster)?;
    Ok(state)
}
