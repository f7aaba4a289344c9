//! Encryption at rest.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use shoal_types::{
    Timestamp,
    object::{File, Secret, kind},
};

use super::{
    group::Group,
    world::{compact_beyond, config, create, lone, secret_id, tuning},
};
use crate::{Change, Command, DataKey, DiskError, OpenError, RaftTuning, Store, StoreConfig};

const NEEDLE: &[u8] = b"correct horse battery staple";

fn secret(number: u64) -> Command {
    let secret = Secret::new(
        secret_id(number),
        format!("needle-name-{number}"),
        File::new(NEEDLE),
    );
    Command {
        at: Timestamp(0),
        changes: vec![Change::create_named(secret)],
    }
}

/// Returns the contents of every file below `dir`.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).expect("the read succeeds") {
            let path = entry.expect("the read succeeds").path();
            if path.is_dir() {
                dirs.push(path);
            } else {
                found.insert(path.clone(), fs::read(&path).expect("the read succeeds"));
            }
        }
    }
    found
}

fn assert_nothing_shows(dir: &Path) {
    let files = files(dir);
    let count = |suffix: &str| {
        let names = files.keys().map(|path| path.to_string_lossy());
        names.filter(|name| name.ends_with(suffix)).count()
    };
    assert!(
        count(".wal") > 0 && count(".snapshot") > 0,
        "{:?}",
        files.keys()
    );
    for (path, bytes) in &files {
        for needle in [NEEDLE, b"needle-name"] {
            let at = bytes.windows(needle.len()).position(|part| part == needle);
            assert_eq!(at, None, "{}", path.display());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn raft_members_never_write_secrets_to_disk_in_plaintext() {
    let tuning = RaftTuning {
        snapshot_after: 40,
        keep_entries: 5,
        ..tuning()
    };
    let mut group = Group::new(2, tuning).await;
    let leader = group.leader().await;
    for number in 0..100 {
        leader
            .propose(secret(number))
            .await
            .expect("the store is the leader");
    }
    compact_beyond(&leader, 0).await;
    // This member receives the state as a snapshot from a member with a different key.
    group.start(shoal_types::RaftId(3)).await;
    leader
        .add_member(shoal_types::RaftId(3), "member-3".to_owned())
        .await
        .expect("the member catches up");
    leader
        .propose(secret(100))
        .await
        .expect("the store is the leader");
    let state = group.settled().await;
    let found = state.get(secret_id(7)).expect("it is there");
    assert_eq!(found.body.data, NEEDLE);
    for store in group.members.values() {
        store.snapshot().await.expect("the write succeeds");
    }
    for id in group.members.keys() {
        assert_nothing_shows(&group.dir.path().join(id.to_string()));
    }
    let ids: Vec<_> = group.members.keys().copied().collect();
    for id in ids {
        group.stop(id).await;
        group.start(id).await;
    }
    assert_eq!(group.settled().await.list::<kind::Secret>().count(), 101);
    group.end().await;
}

#[tokio::test]
async fn opening_the_store_with_the_wrong_encryption_key_fails_without_changing_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = lone(config(dir.path())).await;
    for number in 0..20 {
        store
            .propose(create(number))
            .await
            .expect("the store is the leader");
    }
    store.snapshot().await.expect("the write succeeds");
    store.shutdown().await;
    // Even the leftovers of a crash must not be removed.
    fs::write(dir.path().join("log/next.tmp"), [0; 99]).expect("write the file");
    fs::write(dir.path().join("snapshots/9.tmp"), "x").expect("write the file");
    let wrong = StoreConfig {
        key: DataKey::generate(),
        ..config(dir.path())
    };
    let before = files(dir.path());
    let error = Store::open(wrong.clone()).await.err();
    let error = error.expect("the key is wrong");
    assert!(
        matches!(error, OpenError::Snapshot(DiskError::OtherKey { .. })),
        "{error}"
    );
    assert!(files(dir.path()) == before);
    // The wrong key is also detected without snapshots.
    fs::rename(dir.path().join("snapshots"), dir.path().join("away")).expect("it is there");
    let error = Store::open(wrong).await.err().expect("the key is wrong");
    assert!(
        matches!(error, OpenError::Log(DiskError::OtherKey { .. })),
        "{error}"
    );
    fs::rename(dir.path().join("away"), dir.path().join("snapshots")).expect("it is there");
    assert!(files(dir.path()) == before);
    let store = lone(config(dir.path())).await;
    assert_eq!(store.state().list::<kind::Config>().count(), 20);
    store.shutdown().await;
}
