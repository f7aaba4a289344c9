//! The state of a node.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use parking_lot::RwLock;
use shoal_manager::Manager;
use shoal_node_agent::Agent;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::admission::JoinParams;
use crate::{
    directories::DirectoryError,
    member::{Member, Parts},
};

pub(crate) struct Node {
    pub(super) parts: Parts,
    member: RwLock<Option<Arc<Member>>>,
    /// The node is a manager of a locked swarm, and waits for the unlock key.
    pub(super) is_locked: AtomicBool,
    /// The first attempt of a join is in progress.
    pub(super) is_joining: AtomicBool,
    /// The join that continues in the background, and the token that cancels it.
    pub(super) pending: RwLock<Option<(PendingJoin, CancellationToken)>>,
    /// Held for the whole of an init, join, unlock or leave.
    pub(super) operation: Mutex<()>,
    /// Cancelled when the daemon shuts down.
    pub(super) stopping: CancellationToken,
}

/// The state of a join that has not completed, with the reason.
#[derive(Debug, Clone)]
pub(crate) enum PendingJoin {
    Retrying(String),
    Failed(String),
}

impl Node {
    pub(super) fn new(parts: Parts) -> Arc<Self> {
        Arc::new(Self {
            parts,
            member: RwLock::default(),
            is_locked: AtomicBool::new(false),
            is_joining: AtomicBool::new(false),
            pending: RwLock::default(),
            operation: Mutex::default(),
            stopping: CancellationToken::new(),
        })
    }

    pub(crate) fn agent(&self) -> &Agent {
        &self.parts.agent
    }

    pub(crate) fn member(&self) -> Option<Arc<Member>> {
        self.member.read().clone()
    }

    pub(crate) fn manager(&self) -> Option<Manager> {
        self.member()?.manager()
    }

    /// Whether the node waits for its swarm's unlock key.
    pub(crate) fn is_locked(&self) -> bool {
        self.is_locked.load(Ordering::Acquire)
    }

    pub(crate) fn pending_join(&self) -> Option<PendingJoin> {
        if self.is_joining.load(Ordering::Acquire) {
            let reason = "waiting for the managers to complete the join";
            return Some(PendingJoin::Retrying(reason.to_owned()));
        }
        self.pending.read().as_ref().map(|(join, _)| join.clone())
    }

    /// Waits until the manager can no longer store its state, and returns the error.
    pub(crate) async fn storage_failure(&self) -> String {
        let mut failure = self.parts.failure.subscribe();
        let error = failure.wait_for(Option::is_some).await;
        let error = error.expect("the node holds the sender");
        error.clone().unwrap_or_default()
    }

    /// Sets the membership and starts its reconcile loop. `None` clears the membership.
    pub(super) fn set_member(&self, member: Option<Arc<Member>>) {
        if let Some(member) = &member {
            member.spawn_reconciler();
        }
        *self.member.write() = member;
    }

    /// Cancels the background join and deletes its record. Returns whether there was one.
    pub(super) fn cancel_pending_join(&self) -> Result<bool, DirectoryError> {
        let pending = self.pending.write().take_if(|(_, cancel)| {
            cancel.cancel();
            true
        });
        JoinParams::erase(&self.parts.dirs)?;
        Ok(pending.is_some())
    }

    /// Deletes the remains of a failed init or join.
    pub(super) fn roll_back(&self) -> Result<(), DirectoryError> {
        self.parts.agent.set_data_addr(None);
        self.parts.dirs.erase_swarm()
    }
}
