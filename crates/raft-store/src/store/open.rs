//! Opens a [`Store`]: verifies its files, starts Raft and spawns the background tasks.

use std::{
    fmt,
    sync::{Arc, atomic::AtomicU64},
};

use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use shoal_state::State;
use tokio::sync::{Mutex, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::{
    alone,
    error::OpenError,
    handle::{Inner, Store},
    leadership,
    lock::DirLock,
    succession::{LeaderExit, Succession},
};
use crate::{
    config::StoreConfig,
    disk::{DiskError, create_dir},
    feed::{Feed, FeedLimits},
    log::Log,
    machine::{Machine, Raft},
    peers::{Network, NoPeers, Peers},
    snapshot::{InLog, Snapshots},
    wal::{self, Wal, WalConfig},
};

/// The average number of changes per commit that the commit feed can hold. Each change keeps two versions of an object in
/// memory.
const CHANGES_PER_COMMIT: usize = 16;

impl Store {
    /// Opens the store for a group that will only ever have this one member.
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

    /// Recovers from a permanent loss of quorum by opening this member as the only member of a new group. The member keeps its
    /// state and its whole log, becomes the leader immediately, and can add other members. The old members are ignored, and
    /// must rejoin with empty directories and new IDs. A member that is already alone is left unchanged.
    ///
    /// Writes that this member had not received are lost, even if they were acknowledged. Choose the most up-to-date member.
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
        let mut machine = Machine::new(
            restored,
            shown.clone(),
            feed.clone(),
            snapshots.clone(),
            stopped.clone(),
        );
        machine.snapshot_pause = tuning.snapshot_pause;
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
        let (announced, leadership) = watch::channel(leadership::NO_LEADER);
        // This timeout decides when a silent leader counts as lost. A shorter one would not speed up failover, because a new
        // leader announces itself. It would only make all clients reconnect when this member is briefly short of CPU time.
        let timeout = 4 * tuning.election_max;
        let (leader_exit, stalls) = (LeaderExit::default(), network.stalls.clone());
        tokio::spawn(leadership::follow(
            raft.clone(),
            leader_exit.gone.subscribe(),
            timeout,
            stalls.clone(),
            announced,
            stopped.clone(),
        ));
        let succession = Succession {
            me: id.0,
            raft: raft.clone(),
            network,
            leader_exit: leader_exit.clone(),
            tuning: tuning.clone(),
        };
        tokio::spawn(succession.run(stopped.clone()));
        tokio::spawn(trigger_snapshots(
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
            leader_exit,
            stalls,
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
}

/// Triggers a snapshot whenever the state machine announces one. openraft also triggers one
/// after `snapshot_after` entries.
async fn trigger_snapshots(raft: Raft, snapshots: Snapshots, stopped: CancellationToken) {
    loop {
        // This is cancel safe, because a missed notification is repeated after the next start.
        tokio::select! {
            () = snapshots.announced() => {}
            () = stopped.cancelled() => return,
        }
        if raft.trigger().snapshot().await.is_err() {
            return;
        }
    }
}

/// A member's open files.
struct Disk {
    lock: DirLock,
    wal: Wal,
    snapshots: Snapshots,
    restored: Option<(crate::stored::SnapshotHead, State)>,
}

impl Disk {
    fn open(config: StoreConfig, alone: bool) -> Result<Self, OpenError> {
        let (dir, id, tuning) = (config.dir.as_path(), config.raft, &config.tuning);
        create_dir(dir)?;
        let lock = DirLock::take(dir).map_err(DiskError::io("lock", dir))?;
        let lock = lock.ok_or_else(|| OpenError::InUse {
            dir: dir.to_owned(),
        })?;
        // Verify all files before modifying any.
        let snapshots = dir.join("snapshots");
        Snapshots::check_key(&snapshots, &config.key).map_err(OpenError::Snapshot)?;
        let has_state =
            config.has_state || Snapshots::exist(&snapshots).map_err(OpenError::Snapshot)?;
        let log = wal::Unopened::read(WalConfig {
            dir: dir.join("log"),
            member: id.0,
            key: config.key.clone(),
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
            Snapshots::open(&snapshots, &config.key, in_log).map_err(OpenError::Snapshot)?;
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
