//! The Raft state machine, which applies committed entries and publishes the new state.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{FutureExt, Stream, StreamExt};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
};
use shoal_state::{Applied, State};
use shoal_types::Version;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    feed::{Commit, Feed},
    raft::{Entry, LogId, Outcome, SnapshotMeta, StoredMembership, TypeConfig},
    snapshot::{Snapshot, SnapshotFile, Snapshots},
    stored::SnapshotHead,
};

/// The maximum number of entries to apply before publishing the state and answering proposers.
const BATCH: usize = 1024;
/// Likewise for the changes in them. A batch does not yield, so it delays Raft's heartbeats.
const BATCH_CHANGES: usize = 1000;
/// The approximate size of a log entry without its command.
const ENTRY_BYTES: u64 = 64;
/// The delay between attempts to write a snapshot, for example while the disk is full.
const RETRY: Duration = Duration::from_secs(5);

/// The number or size of the entries that cause a snapshot after the pause.
const EARLY_ENTRIES: u64 = 500;
const EARLY_BYTES: u64 = 4 << 20;

pub(crate) type Raft = openraft::Raft<TypeConfig, Machine>;

pub(crate) struct Machine {
    state: State,
    last: Option<LogId>,
    membership: StoredMembership,
    /// The size of the entries applied since the newest snapshot.
    log_bytes: u64,
    /// The number of those entries.
    log_entries: u64,
    /// When this member started, or last began a snapshot.
    snapshot_at: Instant,
    pub(crate) snapshot_pause: Duration,
    shown: Arc<watch::Sender<Arc<State>>>,
    feed: Feed,
    snapshots: Snapshots,
    stopped: CancellationToken,
}

impl Machine {
    pub(crate) fn new(
        restored: Option<(SnapshotHead, State)>,
        shown: Arc<watch::Sender<Arc<State>>>,
        feed: Feed,
        snapshots: Snapshots,
        stopped: CancellationToken,
    ) -> Self {
        let (head, state) = restored.unwrap_or_default();
        Self {
            state,
            last: head.last.map(Into::into),
            membership: head.membership(),
            log_bytes: 0,
            log_entries: 0,
            snapshot_at: Instant::now(),
            snapshot_pause: Duration::MAX,
            shown,
            feed,
            snapshots,
            stopped,
        }
    }

    /// Applies one entry, and appends its changes to `commits`.
    fn entry(&mut self, entry: Entry, commits: &mut Vec<Commit>) -> Outcome {
        let id = entry.log_id;
        let version = Version(id.index);
        self.last = Some(id);
        self.log_bytes += ENTRY_BYTES;
        self.log_entries += 1;
        match entry.payload {
            EntryPayload::Blank => self.state.skip_to(version),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(id), membership);
                self.state.skip_to(version);
            }
            EntryPayload::Normal(proposal) => {
                self.log_bytes += proposal.encoded_len() as u64;
                let command = proposal.command();
                let result = self.state.apply(version, command);
                return Outcome(result.map(|(applied, changes)| {
                    commits.push(Commit {
                        version,
                        at: self.state.clock(),
                        changes,
                    });
                    applied
                }));
            }
        }
        Outcome(Ok(Applied { version }))
    }

    /// Returns whether the cluster's snapshot interval has passed, or `None` if no interval is set.
    fn has_interval_passed(&self) -> Option<bool> {
        let interval = self.state.cluster()?.snapshots.interval;
        (interval > 0).then_some(self.log_entries >= interval)
    }

    /// Returns whether a snapshot is due. Without a configured interval, it is due once the new entries are larger than
    /// the last snapshot. Snapshots then cause no more writes than the log, and the log at most doubles the disk use.
    fn is_snapshot_due(&self) -> bool {
        if let Some(is_due) = self.has_interval_passed() {
            return is_due;
        }
        let written = self.snapshots.current().map_or(0, |(_, file)| file.len());
        self.log_bytes >= written
    }

    /// Returns whether a snapshot is due before openraft would ask for one.
    fn is_due_early(&self) -> bool {
        (self.log_entries >= EARLY_ENTRIES || self.log_bytes >= EARLY_BYTES)
            && self.snapshot_at.elapsed() >= self.snapshot_pause
            && self.is_snapshot_due()
    }

    /// Publishes the current state and its commits.
    fn show(&self, commits: Vec<Commit>) {
        // Publish the state first, so that it includes every commit that a receiver sees.
        self.shown.send_replace(Arc::new(self.state.clone()));
        self.feed.push(commits, self.state.version());
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.last, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut entries = entries.fuse();
        let mut answers = Vec::new();
        while let Some(mut item) = entries.next().await {
            let (mut commits, mut changes) = (Vec::new(), 0);
            for count in 1.. {
                let (entry, responder) = item?;
                if let EntryPayload::Normal(proposal) = &entry.payload {
                    changes += proposal.command().changes.len();
                }
                let outcome = self.entry(entry, &mut commits);
                if let Some(responder) = responder {
                    answers.push((responder, outcome));
                }

                if count == BATCH || changes >= BATCH_CHANGES {
                    break;
                }
                match entries.next().now_or_never() {
                    Some(Some(next)) => item = next,
                    _none_ready => break,
                }
            }
            self.show(commits);
            for (responder, outcome) in answers.drain(..) {
                responder.send(outcome);
            }
            if self
                .has_interval_passed()
                .unwrap_or_else(|| self.is_due_early())
            {
                self.snapshots.announce();
            }
            if changes >= BATCH_CHANGES {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        if force || self.snapshots.is_wanted() || self.is_snapshot_due() {
            Some(self.get_snapshot_builder().await)
        } else {
            None
        }
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        self.snapshot_at = Instant::now();
        (self.log_bytes, self.log_entries) = (0, 0);
        Builder {
            head: SnapshotHead::new(self.last.as_ref(), &self.membership),
            state: self.state.clone(),
            snapshots: self.snapshots.clone(),
            stopped: self.stopped.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> io::Result<()> {
        let snapshots = self.snapshots.clone();
        let install = move || snapshots.install(&snapshot);
        let (head, state) = self.snapshots.run(install).await?;
        if head.meta() != *meta {
            let text = "the snapshot does not match its metadata";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        self.last = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        (self.log_bytes, self.log_entries) = (0, 0);
        self.state = state;
        self.shown.send_replace(Arc::new(self.state.clone()));
        self.feed.reset(self.state.version());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let current = self.snapshots.current();
        Ok(current.map(|(head, snapshot)| Snapshot {
            meta: head.meta(),
            snapshot,
        }))
    }
}

/// Writes a snapshot from a copy of the state, so that new entries can be applied meanwhile.
pub(crate) struct Builder {
    head: SnapshotHead,
    state: State,
    snapshots: Snapshots,
    stopped: CancellationToken,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotFile;

    /// Retries until it succeeds or the store is shut down. openraft would stop this member on an error, but a full
    /// disk can be temporary.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        loop {
            let (snapshots, head, state) = (
                self.snapshots.clone(),
                self.head.clone(),
                self.state.clone(),
            );
            let write = move || snapshots.write(&head, &state);
            let error = match self.snapshots.run(write).await {
                Ok((head, snapshot)) => {
                    let meta = head.meta();
                    return Ok(Snapshot { meta, snapshot });
                }
                Err(error) => error,
            };
            tracing::error!(%error, "failed to write a raft snapshot; the log keeps growing");
            // Both branches are cancel safe.
            tokio::select! {
                () = tokio::time::sleep(RETRY) => {}
                () = self.stopped.cancelled() => return Err(error),
            }
        }
    }
}
