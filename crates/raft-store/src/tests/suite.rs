use std::sync::Arc;

use openraft::{
    StorageError,
    testing::log::{StoreBuilder, Suite},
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
    raft::TypeConfig,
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
