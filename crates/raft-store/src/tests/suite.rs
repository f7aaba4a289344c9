use std::sync::Arc;

use futures_util::stream;
use openraft::{
    StorageError,
    entry::RaftEntry,
    storage::RaftStateMachine,
    testing::{
        log::{StoreBuilder, Suite},
        log_id,
    },
};
use tempfile::TempDir;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::world::key;
use crate::{
    State,
    feed::{Feed, FeedLimits},
    log::Log,
    machine::Machine,
    raft::{Entry, TypeConfig},
    snapshot::{InLog, Snapshots},
    wal::{Kernel, Wal, WalConfig},
};

struct Builder;

impl StoreBuilder<TypeConfig, Log, Machine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, Log, Machine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().expect("a directory");
        let wal = Wal::open(WalConfig {
            dir: dir.path().join("log"),
            member: 0,
            key: key(),
            segment_bytes: 4096,
            cache_bytes: 500,
            has_state: false,
            device: Arc::new(Kernel),
        })
        .expect("the log opens");
        let (snapshots, restored) =
            Snapshots::open(&dir.path().join("snapshots"), &key(), InLog::default())
                .expect("the directory opens");
        let limits = FeedLimits {
            commits: 10,
            changes: 10,
        };
        let machine = Machine::new(
            restored,
            Arc::new(watch::channel(Arc::new(State::default())).0),
            Feed::new(State::default().version(), limits),
            snapshots,
            CancellationToken::new(),
        );
        Ok((dir, Log::new(wal), machine))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_passes_the_openraft_test_suite() {
    let result = Suite::test_all(Builder).await;
    result.expect("the whole suite passes");
}

/// A member that has fallen behind gets many committed entries at once.
#[tokio::test(flavor = "multi_thread")]
async fn every_entry_of_a_long_backlog_is_applied() {
    for count in 1020..1030 {
        let (_dir, _log, mut machine) = Builder.build().await.expect("a store");
        let id = |index| log_id::<TypeConfig>(1, 1, index);
        let entries = (1..=count).map(|index| Ok((Entry::new_blank(id(index)), None)));

        machine.apply(stream::iter(entries)).await.expect("applied");
        let (last, _) = machine.applied_state().await.expect("a state");
        assert_eq!(last, Some(id(count)));
    }
}
