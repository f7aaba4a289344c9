//! The shared state of a [`Store`], and the methods that read it or shut it down.

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use futures_util::future::BoxFuture;
use openraft::{async_runtime::WatchReceiver, errors::Fatal};
use shoal_state::State;
use shoal_types::{RaftId, Version};
use tokio::{
    sync::{Mutex, Semaphore, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::{
    error::{SnapshotRequestError, StorageError},
    leadership::Leadership,
    lock::DirLock,
    succession::LeaderExit,
};
use crate::{
    config::RaftTuning,
    feed::{Commits, Feed},
    machine::Raft,
    raft::TypeConfig,
    snapshot::Snapshots,
    stalls::SharedStalls,
    wal::Wal,
};

const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(5);
const SNAPSHOT_RETRY: Duration = Duration::from_millis(200);

/// A member's metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreStats {
    /// The current Raft term.
    pub term: u64,
    /// `fdatasync` calls of the log since it was opened.
    pub log_flushes: u64,
    /// Index of the last entry of the log.
    pub last_index: u64,
    /// The index of the last entry that was purged from the log after a snapshot.
    pub purged_index: u64,
    /// Index of the last entry in the newest snapshot.
    pub snapshot_index: u64,
}

/// A handle to one member of the group. Clones share the member.
#[derive(Clone)]
pub struct Store(pub(super) Arc<Inner>);

pub(super) struct Inner {
    pub(super) id: RaftId,
    pub(super) tuning: RaftTuning,
    pub(super) raft: Raft,
    pub(super) wal: Wal,
    /// The index of the last log entry at the time when the store was opened.
    pub(super) found: Option<u64>,
    pub(super) snapshots: Snapshots,
    pub(super) shown: Arc<watch::Sender<Arc<State>>>,
    pub(super) feed: Feed,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) leader_exit: LeaderExit,
    pub(super) stalls: SharedStalls,
    pub(super) in_flight: Semaphore,
    pub(super) changing_members: Mutex<()>,
    /// The number that identifies the last other Raft group whose leader contacted this member, or zero if there was none.
    pub(super) rival: AtomicU64,
    pub(super) stopped: CancellationToken,
    pub(super) lock: DirLock,
}

impl Store {
    pub fn id(&self) -> RaftId {
        self.0.id
    }

    /// Returns the number that identifies this member's Raft group, if it is in one. `open_alone` generates a new number.
    pub fn group(&self) -> Option<u64> {
        self.0.wal.marks().group
    }

    /// The newest state this member has applied.
    pub fn state(&self) -> Arc<State> {
        self.0.shown.borrow().clone()
    }

    /// Returns a receiver that is notified after every batch of commits.
    pub fn watch(&self) -> watch::Receiver<Arc<State>> {
        self.0.shown.subscribe()
    }

    /// Receives every command applied from now on.
    pub fn changes(&self) -> Commits {
        self.0.feed.receiver(None)
    }

    /// Receives every command applied after `version`, starting with the stored commits. If some are no longer stored, the
    /// first result is an error that says so.
    pub fn changes_after(&self, version: Version) -> Commits {
        self.0.feed.receiver(Some(version))
    }

    /// Returns a receiver that is notified when this member gains or loses leadership, or learns of another leader.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.clone()
    }

    /// Returns how often a silent leader has caused an election within [`crate::STALL_WINDOW`].
    pub fn recent_elections(&self) -> usize {
        self.0.stalls.lock().elections(Instant::now())
    }

    pub fn stats(&self) -> StoreStats {
        let index = |point: Option<crate::stored::Point>| point.map_or(0, |point| point.index);
        let snapshot = self.0.snapshots.current();
        let term = self.0.raft.metrics().borrow_watched().current_term;
        StoreStats {
            term,
            log_flushes: self.0.wal.flushes(),
            last_index: index(self.0.wal.last()),
            purged_index: index(self.0.wal.marks().purged),
            snapshot_index: index(snapshot.and_then(|(head, _)| head.last)),
        }
    }

    /// Returns whether the state includes every entry that was in the log when the store was opened. Those entries can be
    /// applied only once the group has a leader.
    pub fn is_caught_up(&self) -> bool {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.last_applied.map(|applied| applied.index()) >= self.0.found
    }

    /// Writes a snapshot of the current state. This also happens automatically after `snapshot_after` entries, or later
    /// if the previous snapshot was large.
    ///
    /// The earlier log is purged in the background, once no replication stream reads it.
    pub fn snapshot(&self) -> BoxFuture<'_, Result<(), SnapshotRequestError>> {
        Box::pin(async move {
            let raft = &self.0.raft;
            let wanted = self.state().version().0;
            if raft.metrics().borrow_watched().last_applied.is_none() {
                return Ok(());
            }
            let written = async {
                loop {
                    self.0.snapshots.want();
                    raft.trigger().snapshot().await?;
                    // A snapshot that was already in progress ends at an older entry, so another may be needed.
                    let wait = raft.wait(Some(SNAPSHOT_RETRY));
                    let done = wait.metrics(
                        |metrics| metrics.snapshot.is_some_and(|last| last.index >= wanted),
                        "snapshot",
                    );
                    if done.await.is_ok() {
                        // On a slow disk, the snapshot may have been requested twice. Clear the request to avoid an extra
                        // snapshot.
                        self.0.snapshots.is_wanted();
                        return Ok(());
                    }
                }
            };
            match tokio::time::timeout(SNAPSHOT_TIMEOUT, written).await {
                Ok(Ok(())) => Ok(()),
                Ok(Err::<(), Fatal<TypeConfig>>(_fatal)) => Err(SnapshotRequestError::Stopped),
                Err(_elapsed) => Err(SnapshotRequestError::Timeout),
            }
        })
    }

    /// Waits until a disk failure stops this member, and returns the error. The member then takes no further part in the
    /// group, and must be reopened to learn what is on disk. After a normal shutdown, this never returns.
    pub fn failed(&self) -> BoxFuture<'_, StorageError> {
        Box::pin(async move {
            let mut server = self.0.raft.server_metrics();
            // The channel closes when Raft stops.
            while server.changed().await.is_ok() {}
            let running = self.0.raft.metrics().borrow_watched().running_state.clone();
            match running.err().and_then(|fatal| self.fatal(&fatal)) {
                Some(error) => error,
                None => std::future::pending().await,
            }
        })
    }

    /// Flushes all pending writes and stops this member. Calls in progress and later calls fail. Another store can then
    /// open the directory.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.0.in_flight.close();
            if let Err(error) = self.0.raft.shutdown().await {
                tracing::error!(%error, "failed to shut down raft cleanly");
            }
            self.0.stopped.cancel();
            self.0.snapshots.finish().await;
            let wal = self.0.wal.clone();
            if let Err(error) = tokio::task::spawn_blocking(move || wal.close()).await {
                tracing::error!(%error, "failed to close the raft log cleanly");
            }
            self.0.lock.release();
        })
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stopped.cancel();
    }
}
