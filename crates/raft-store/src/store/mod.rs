//! [`Store`], one member of a Raft group: opening, reading and shutting down.

mod alone;
mod answer;
mod health;
mod leadership;
mod lock;
mod members;
mod propose;
mod succession;

use std::{
    fmt,
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use futures_util::future::BoxFuture;
use openraft::{async_runtime::WatchReceiver, errors::Fatal};
use shoal_types::{RaftId, Version};
use tokio::sync::{Mutex, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use self::{
    lock::DirLock,
    succession::{Seen, Succession},
};
use crate::{
    State,
    config::{RaftTuning, StoreConfig, TuningError},
    disk::{DiskError, create_dir},
    feed::{Commits, Feed, FeedLimits},
    key::KeyRing,
    log::Log,
    machine::Machine,
    peers::{Network, NoPeers, Peers},
    raft::{Raft, TypeConfig},
    snapshot::{InLog, Snapshots},
    wal::{self, Wal, WalConfig},
};

pub use self::{
    answer::AnswerError,
    health::MemberHealth,
    leadership::Leadership,
    members::{BootstrapError, Member, MembershipError},
    propose::{ProposeError, ReadError, StorageError},
};

/// A commit keeps the objects before and after it alive; a service has hundreds of tasks.
const CHANGES_PER_COMMIT: usize = 16;
const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(5);
const SNAPSHOT_RETRY: Duration = Duration::from_millis(200);

/// The reason why a store cannot be opened. The directory is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Tuning(#[from] TuningError),
    #[error(transparent)]
    Io(#[from] DiskError),
    #[error("{} is in use by another daemon; stop that one first, or choose another directory", dir.display())]
    InUse { dir: PathBuf },
    #[error(
        "there is no cluster state in {} to recover; initialize a new cluster instead",
        dir.display()
    )]
    NoGroup { dir: PathBuf },
    #[error("read the raft log")]
    Log(#[source] DiskError),
    #[error("read the snapshot of the cluster state")]
    Snapshot(#[source] DiskError),
    #[error("start raft with the data in {}: {reason}", dir.display())]
    Raft { dir: PathBuf, reason: String },
}

/// The reason why a requested snapshot was not written.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotRequestError {
    #[error("the store is shut down")]
    Stopped,
    #[error("the snapshot is not written yet; retrying in the background")]
    Timeout,
}

/// A member's metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreStats {
    /// `fdatasync` calls of the log since it was opened.
    pub log_flushes: u64,
    /// Index of the last entry of the log.
    pub last_index: u64,
    /// Index of the last entry that only the snapshot holds.
    pub purged_index: u64,
    /// Index of the last entry in the newest snapshot.
    pub snapshot_index: u64,
}

/// A handle to one member of the group. Clones share the member.
#[derive(Clone)]
pub struct Store(Arc<Inner>);

struct Inner {
    id: RaftId,
    tuning: RaftTuning,
    raft: Raft,
    wal: Wal,
    /// Index of the last entry that the log had when it was opened.
    found: Option<u64>,
    snapshots: Snapshots,
    shown: Arc<watch::Sender<Arc<State>>>,
    feed: Feed,
    leadership: watch::Receiver<Leadership>,
    seen: Seen,
    in_flight: Semaphore,
    changing_members: Mutex<()>,
    /// The other group whose leader was heard last; zero is none.
    rival: AtomicU64,
    stopped: CancellationToken,
    lock: DirLock,
}

impl Store {
    /// Opens a member that is, and stays, alone in its group.
    pub fn open(config: StoreConfig) -> BoxFuture<'static, Result<Self, OpenError>> {
        Self::open_with_peers(config, Arc::new(NoPeers))
    }

    /// Opens the member stored in the directory, or creates one without a group. A new member gets a group from
    /// `bootstrap`, or when a leader adds it.
    pub fn open_with_peers(
        config: StoreConfig,
        peers: Arc<dyn Peers>,
    ) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(Self::open_as(config, peers, false))
    }

    /// Opens a survivor of a group that has permanently lost its quorum, as the only member of a new group. It keeps its
    /// state and its whole log, becomes the leader immediately, and can add other members. The old members are ignored, and
    /// must rejoin with empty directories and new IDs. A member that is already alone is left unchanged.
    ///
    /// Writes that this member had not received are lost, even if they were acknowledged. Choose the most up-to-date
    /// member.
    pub fn open_alone(
        config: StoreConfig,
        peers: Arc<dyn Peers>,
    ) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(Self::open_as(config, peers, true))
    }

    async fn open_as(
        config: StoreConfig,
        peers: Arc<dyn Peers>,
        alone: bool,
    ) -> Result<Self, OpenError> {
        let raft_config = config.tuning.check()?;
        let (dir, id, tuning) = (config.dir.clone(), config.raft, config.tuning.clone());
        let failed = |error: &dyn fmt::Display| OpenError::Raft {
            dir: dir.clone(),
            reason: error.to_string(),
        };
        let disk = tokio::task::spawn_blocking(move || Disk::open(config, alone)).await;
        let Disk {
            lock,
            wal,
            snapshots,
            restored,
        } = disk.map_err(|error| failed(&error))??;

        let state = restored.as_ref().map(|(_, state)| state.clone());
        let state = state.unwrap_or_default();
        let limits = FeedLimits {
            commits: tuning.feed_commits,
            changes: tuning.feed_commits.saturating_mul(CHANGES_PER_COMMIT),
        };
        let feed = Feed::new(state.version(), limits);
        let shown = Arc::new(watch::channel(Arc::new(state)).0);
        let stopped = CancellationToken::new();
        let machine = Machine::new(
            restored,
            shown.clone(),
            feed.clone(),
            snapshots.clone(),
            stopped.clone(),
        );
        let network = Network::new(id.0, wal.clone(), peers, &tuning);
        let log = Log::new(wal.clone());
        let found = wal.last().map(|last| last.index);
        let raft = Raft::new(id.0, Arc::new(raft_config), network.clone(), log, machine);
        let raft = raft.await.map_err(|fatal| failed(&fatal))?;
        let metrics = raft.server_metrics();
        network.follow(move |member| {
            let metrics = metrics.borrow_watched();
            let node = metrics.membership_config.membership().get_node(&member)?;
            Some(node.addr.clone())
        });
        let (announced, leadership) = watch::channel(leadership::NOBODY);
        // Nothing is gained by an earlier end: whoever is elected meanwhile makes itself known, and all who follow this
        // member would come back when it was only short of processor time.
        let patience = 4 * tuning.election_max;
        let seen = Seen::default();
        tokio::spawn(leadership::follow(
            raft.clone(),
            seen.gone.subscribe(),
            patience,
            announced,
            stopped.clone(),
        ));
        let succession = Succession {
            me: id.0,
            raft: raft.clone(),
            network,
            seen: seen.clone(),
            tuning: tuning.clone(),
        };
        tokio::spawn(succession.run(stopped.clone()));
        tokio::spawn(snapshots_as_set(
            raft.clone(),
            snapshots.clone(),
            stopped.clone(),
        ));
        let in_flight = Semaphore::new(tuning.in_flight_bytes.min(Semaphore::MAX_PERMITS));
        let store = Self(Arc::new(Inner {
            id,
            tuning,
            raft,
            wal,
            found,
            snapshots,
            shown,
            feed,
            leadership,
            seen,
            in_flight,
            changing_members: Mutex::new(()),
            rival: AtomicU64::new(0),
            stopped,
            lock,
        }));
        if store.is_alone().await.map_err(|fatal| failed(&fatal))? {
            // No other member can be the leader, so skip the election timeout.
            let elected = store.0.raft.trigger().elect(false).await;
            elected.map_err(|fatal| failed(&fatal))?;
        }
        Ok(store)
    }

    pub fn id(&self) -> RaftId {
        self.0.id
    }

    /// Returns the number of this member's group, if it has one. `open_alone` creates a new number.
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

    pub fn stats(&self) -> StoreStats {
        let index = |point: Option<crate::stored::Point>| point.map_or(0, |point| point.index);
        let snapshot = self.0.snapshots.current();
        StoreStats {
            log_flushes: self.0.wal.flushes(),
            last_index: index(self.0.wal.last()),
            purged_index: index(self.0.wal.marks().purged),
            snapshot_index: index(snapshot.and_then(|(head, _)| head.last)),
        }
    }

    /// Returns whether the state includes every entry that was in the log when the store was opened. This requires a
    /// leader.
    pub fn is_caught_up(&self) -> bool {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.last_applied.map(|applied| applied.index()) >= self.0.found
    }

    /// Returns whether any file still needs one of `older_keys`. Such files are replaced over time, so after a key
    /// rotation, keep the old key until this returns false. Reads a few bytes from the disk.
    pub fn needs_older_keys(&self) -> bool {
        self.0.wal.needs_older_keys() || self.0.snapshots.need_older_keys()
    }

    /// Writes a snapshot of the current state and purges the earlier log. This also happens automatically after
    /// `snapshot_after` entries, or later if the previous snapshot was large.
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
                    // One that was under way already ends at an older entry; then it takes another.
                    let wait = raft.wait(Some(SNAPSHOT_RETRY));
                    let done = wait.metrics(
                        |metrics| metrics.snapshot.is_some_and(|last| last.index >= wanted),
                        "snapshot",
                    );
                    if done.await.is_ok() {
                        // A disk that is slow is asked more than once, and the next one is wanted by nobody.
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
            // Its end closes the channel.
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

/// Writes a snapshot whenever the cluster's settings ask for one. Where they do not, openraft does after `snapshot_after` entries.
async fn snapshots_as_set(raft: Raft, snapshots: Snapshots, stopped: CancellationToken) {
    loop {
        // Cancel-safe: what is missed at the end is announced again after the next start.
        tokio::select! {
            () = snapshots.announced() => {}
            () = stopped.cancelled() => return,
        }
        if raft.trigger().snapshot().await.is_err() {
            return;
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stopped.cancel();
    }
}

/// What a member has on disk.
struct Disk {
    lock: DirLock,
    wal: Wal,
    snapshots: Snapshots,
    restored: Option<(crate::stored::SnapshotHead, State)>,
}

impl Disk {
    fn open(config: StoreConfig, alone: bool) -> Result<Self, OpenError> {
        let (dir, id, tuning) = (config.dir.as_path(), config.raft, &config.tuning);
        let keys = KeyRing {
            current: config.key,
            older: config.older_keys,
        };
        create_dir(dir)?;
        let lock = DirLock::take(dir).map_err(DiskError::io("lock", dir))?;
        let lock = lock.ok_or_else(|| OpenError::InUse {
            dir: dir.to_owned(),
        })?;
        // Nothing is changed before all of it is known to be whole.
        let snapshots = dir.join("snapshots");
        Snapshots::check_keys(&snapshots, &keys).map_err(OpenError::Snapshot)?;
        let has_state =
            config.has_state || Snapshots::exist(&snapshots).map_err(OpenError::Snapshot)?;
        let log = wal::Unopened::read(WalConfig {
            dir: dir.join("log"),
            member: id.0,
            keys: keys.clone(),
            segment_bytes: tuning.segment_bytes,
            has_state,
            cache_bytes: tuning.cache_bytes,
            device: Arc::new(wal::Kernel),
        });
        let log = log.map_err(OpenError::Log)?;
        let in_log = InLog {
            purged: log.purged(),
            last: log.last(),
        };
        let (snapshots, restored) =
            Snapshots::open(&snapshots, &keys, in_log).map_err(OpenError::Snapshot)?;
        let wal = log.open().map_err(OpenError::Log)?;
        if alone {
            let head = restored.as_ref().map(|(head, _state)| head);
            alone::make(&wal, head, dir, id)?;
        }
        Ok(Self {
            lock,
            wal,
            snapshots,
            restored,
        })
    }
}
