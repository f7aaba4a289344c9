//! Commands to propose, and stores to propose them to.

use std::{path::Path, time::Duration};

use shoal_types::{
    ConfigId, RaftId, SecretId, Timestamp, Version,
    object::{Config, File},
};
use tokio::time::{sleep, timeout};

use crate::{Change, Command, DataKey, RaftTuning, Store, StoreConfig};

macro_rules! ids {
    ($($name:ident => $kind:ident),+ $(,)?) => {$(
        pub(crate) fn $name(number: u64) -> $kind {
            let mut bytes = [0; 17];
            bytes[9..].copy_from_slice(&number.to_be_bytes());
            $kind::from_random(bytes)
        }
    )+};
}

ids! {
    config_id => ConfigId,
    secret_id => SecretId,
}

/// Returns a command that creates config `number`. It can succeed only once.
pub(crate) fn create(number: u64) -> Command {
    create_sized(number, 100)
}

pub(crate) fn create_sized(number: u64, bytes: usize) -> Command {
    let config = Config::new(
        config_id(number),
        format!("config-{number}"),
        File::new(vec![b'x'; bytes]),
    );
    Command {
        at: Timestamp(i64::try_from(number).expect("a small number")),
        changes: vec![Change::create_named(config)],
    }
}

pub(crate) fn label(number: u64, version: Version, value: &str) -> Command {
    Command {
        at: Timestamp(0),
        changes: vec![Change::UpdateConfigLabels {
            id: config_id(number),
            version,
            labels: vec![("label".to_owned(), value.to_owned())],
        }],
    }
}

pub(crate) fn remove(number: u64) -> Command {
    Command {
        at: Timestamp(0),
        changes: vec![Change::RemoveConfig {
            id: config_id(number),
        }],
    }
}

/// Returns short timeouts and small log segments, so that tests run quickly.
pub(crate) fn tuning() -> RaftTuning {
    RaftTuning {
        heartbeat: Duration::from_millis(60),
        election_min: Duration::from_millis(300),
        election_max: Duration::from_millis(600),
        election_limit: Duration::ZERO,
        snapshot_pause: Duration::MAX,
        segment_bytes: 64 << 10,
        cache_bytes: 64 << 10,
        propose_timeout: Duration::from_secs(5),
        ..RaftTuning::default()
    }
}

pub(crate) fn config(dir: &Path) -> StoreConfig {
    StoreConfig {
        dir: dir.to_owned(),
        raft: RaftId(1),
        has_state: false,
        tuning: tuning(),
        key: key(),
    }
}

/// A fixed key, so that a directory can be reopened.
pub(crate) fn key() -> DataKey {
    DataKey::from_bytes([0x42; 32])
}

/// Opens a store as the leader of a single-member group.
pub(crate) async fn lone(config: StoreConfig) -> Store {
    let store = Store::open(config).await.expect("the store opens");
    store.bootstrap().await.expect("it becomes the leader");
    store
}

/// Writes a snapshot, and waits until the log is purged beyond `index`.
///
/// The purge follows the snapshot. A leader also postpones it until its current attempt to reach a stopped member has
/// failed, which takes longer than hundreds of writes on a fast disk.
pub(crate) async fn compact_beyond(store: &Store, index: u64) {
    store.snapshot().await.expect("write a snapshot");

    let purged = timeout(Duration::from_secs(20), async {
        while store.stats().purged_index <= index {
            sleep(Duration::from_millis(5)).await;
        }
    });
    assert!(purged.await.is_ok(), "{:?}", store.stats());
}
