use std::{fs, time::Duration};

use shoal_types::{
    ClusterId, RaftId, Timestamp, Version,
    format::FeatureLevel,
    object::{Cluster, File, Secret, SnapshotSettings, Trust, kind},
};

use super::world::{
    compact_beyond, config, config_id, create, create_sized, label, lone, remove, secret_id, tuning,
};
use crate::{
    Change, Command, DiskError, Leadership, OpenError, ProposeError, RaftTuning, ReadError,
    RecvError, Rejection, Store, StoreConfig,
};

#[tokio::test]
async fn acknowledged_writes_are_visible_at_once_and_after_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = lone(config(dir.path())).await;
    let mut commits = store.changes();
    let first = store
        .propose(create(1))
        .await
        .expect("the write is accepted");
    let state = store.state();
    assert_eq!(state.version(), first.version);
    let object = state.get(config_id(1)).expect("it is there");
    assert_eq!(object.meta.version, first.version);

    let refused = store.propose(create(1)).await;
    assert!(matches!(
        refused,
        Err(ProposeError::Rejected(Rejection::Exists { .. }))
    ));
    let second = store.propose(label(1, first.version, "a")).await;
    let second = second.expect("the version is the newest");
    let refused = store.propose(label(1, first.version, "b")).await;
    assert!(matches!(
        refused,
        Err(ProposeError::Rejected(Rejection::OutOfSequence { .. }))
    ));
    for version in [first.version, second.version] {
        let commit = commits.recv().await.expect("no commit is lost");
        assert_eq!((commit.version, commit.changes.len()), (version, 1));
    }
    let mut since = store.changes_after(first.version);
    assert!(matches!(since.try_recv(), Ok(Some(_))));
    assert_eq!(since.try_recv(), Ok(None));

    let before = store.state();
    store.shutdown().await;
    let store = Store::open(config(dir.path()))
        .await
        .expect("it opens again");
    store.bootstrap().await.expect("it leads again");
    let after = store.read().await.expect("the store is the leader");
    assert!(
        after.version() > before.version(),
        "a new term has an entry of its own, {} after {}",
        after.version(),
        before.version()
    );
    assert!(after.objects().eq(before.objects()));
    store.shutdown().await;
}

#[tokio::test]
async fn bootstrapping_a_raft_group_again_has_no_effect() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = lone(config(dir.path())).await;
    let term = *store.leadership().borrow();
    assert!(matches!(term, Leadership::Leader { .. }));
    store.bootstrap().await.expect("it has a group");
    assert_eq!(*store.leadership().borrow(), term);
    let members = store.members();
    assert_eq!(members.len(), 1);
    assert!(members[0].voter && members[0].id == RaftId(1));
    store.shutdown().await;
}

#[tokio::test]
async fn a_store_that_has_not_joined_a_cluster_refuses_reads_and_writes() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(dir.path()))
        .await
        .expect("open the store");
    let refused = store.propose(create(1)).await;
    assert!(matches!(
        refused,
        Err(ProposeError::NotLeader { leader: None })
    ));
    let refused = store.read().await;
    assert!(matches!(
        refused,
        Err(ReadError::NotLeader { leader: None })
    ));
    assert_eq!(store.state().version(), Version(0));
    store.snapshot().await.expect("there is nothing to do");
    store.shutdown().await;
}

#[tokio::test]
async fn two_stores_cannot_open_the_same_directory_at_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = lone(config(dir.path())).await;
    let error = Store::open(config(dir.path()))
        .await
        .err()
        .expect("the directory is locked");
    assert!(matches!(error, OpenError::InUse { .. }), "{error}");
    first.shutdown().await;
    let second = Store::open(config(dir.path())).await.expect("it is free");
    second.shutdown().await;
    let other = StoreConfig {
        raft: RaftId(2),
        ..config(dir.path())
    };
    let error = Store::open(other)
        .await
        .err()
        .expect("member 1 owns the directory");
    assert!(
        matches!(error, OpenError::Log(DiskError::OtherMember { .. })),
        "{error}"
    );
}

#[tokio::test]
async fn reading_and_writing_fail_after_the_store_is_shut_down() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = lone(config(dir.path())).await;
    let mut leadership = store.leadership();
    store.shutdown().await;
    store.shutdown().await;
    assert!(matches!(
        store.propose(create(1)).await,
        Err(ProposeError::Stopped)
    ));
    assert!(matches!(store.read().await, Err(ReadError::Stopped)));
    let lost = leadership.wait_for(|now| !now.is_leader()).await;
    assert!(lost.is_ok());
}

#[tokio::test]
async fn an_oversized_raft_command_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = lone(config(dir.path())).await;
    let limit = tuning().max_command_bytes;
    let refused = store.propose(create_sized(1, limit)).await;
    assert!(matches!(refused, Err(ProposeError::TooLarge { .. })));
    let accepted = store.propose(create_sized(2, limit - 200)).await;
    accepted.expect("it is larger than a segment, and fits");
    store.shutdown().await;
}

#[tokio::test]
async fn raft_snapshots_are_postponed_while_the_log_is_small() {
    let dir = tempfile::tempdir().expect("a directory");
    let tuning = RaftTuning {
        snapshot_after: 10,
        ..tuning()
    };
    let config = StoreConfig {
        tuning,
        ..config(dir.path())
    };
    let store = lone(config).await;
    for number in 0..4 {
        let large = store.propose(create_sized(number, 100_000)).await;
        large.expect("the write is accepted");
    }
    store.snapshot().await.expect("the write succeeds");
    let written = store.stats().snapshot_index;
    for number in 500..700 {
        store
            .propose(create(number))
            .await
            .expect("the write is accepted");
    }
    assert_eq!(store.stats().snapshot_index, written);
    store.snapshot().await.expect("the write succeeds");
    assert!(store.stats().snapshot_index >= written + 200);
    store.shutdown().await;
}

#[tokio::test]
async fn the_store_keeps_the_configured_number_of_raft_snapshots() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = lone(config(dir.path())).await;
    let mut cluster = Cluster::new(ClusterId::from_random([1; 17]), Trust::default());
    cluster.snapshots = SnapshotSettings {
        interval: 20,
        older: 3,
        ..SnapshotSettings::default()
    };
    let made = Command {
        at: Timestamp(0),
        changes: vec![Change::CreateCluster(Box::new(cluster))],
    };
    store.propose(made).await.expect("the write is accepted");
    for number in 0..200 {
        let written = store.stats().snapshot_index;
        let applied = store.propose(create(number)).await;
        let version = applied.expect("the write is accepted").version.0;
        if version - written >= 20 {
            wait_for_snapshot(&store, written).await;
        }
    }
    let files = fs::read_dir(dir.path().join("snapshots")).expect("it is there");
    assert_eq!(files.count(), 4);
    store.shutdown().await;
}

async fn wait_for_snapshot(store: &Store, after: u64) {
    let written = async {
        while store.stats().snapshot_index <= after {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let done = tokio::time::timeout(Duration::from_secs(20), written).await;
    done.expect("a snapshot is written");
}

#[tokio::test]
async fn a_snapshot_compacts_the_log_without_losing_state() {
    let dir = tempfile::tempdir().expect("a directory");
    let tuning = RaftTuning {
        snapshot_after: 200,
        keep_entries: 50,
        ..tuning()
    };
    let config = StoreConfig {
        tuning,
        ..config(dir.path())
    };
    let store = lone(config.clone()).await;
    for round in 0..5 {
        let batch = (0..200).map(|i| store.propose(create(round * 200 + i)));
        for result in futures_util::future::join_all(batch).await {
            result.expect("the write is accepted");
        }
        store
            .propose(remove(round * 200))
            .await
            .expect("it is there");
    }
    compact_beyond(&store, 500).await;
    store
        .propose(create(5000))
        .await
        .expect("the write is accepted");
    let stats = store.stats();
    assert!(stats.snapshot_index >= 1000, "{stats:?}");
    let before = store.state();
    store.shutdown().await;

    let names = |dir: &str| -> Vec<String> {
        let entries = fs::read_dir(config.dir.join(dir)).expect("it is there");
        let names = entries.map(|e| e.expect("the read succeeds").file_name());
        names.map(|n| n.to_string_lossy().into_owned()).collect()
    };
    let snapshots = names("snapshots");
    assert!(snapshots.len() <= 2, "{snapshots:?}");
    assert!(snapshots.iter().all(|name| name.ends_with(".snapshot")));
    // Without compaction, a thousand commands would need many more 64 KiB segments.
    assert!(names("log").len() <= 3, "{:?}", names("log"));

    let store = lone(config.clone()).await;
    let after = store.read().await.expect("the store is the leader");
    assert!(after.objects().eq(before.objects()));
    // Changes from before the snapshot are no longer available.

    let mut commits = store.changes_after(Version(1));
    assert!(matches!(
        commits.recv().await,
        Err(RecvError::Lagged { .. })
    ));
    store.shutdown().await;

    for name in snapshots {
        fs::remove_file(config.dir.join("snapshots").join(name)).expect("remove the file");
    }
    let error = Store::open(config)
        .await
        .err()
        .expect("the damage is detected");
    assert!(matches!(error, OpenError::Snapshot(_)), "{error}");
}

#[tokio::test]
async fn a_state_watcher_wakes_when_a_write_satisfies_its_condition() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = lone(config(dir.path())).await;
    let mut states = store.watch();
    let waiter = tokio::spawn(async move {
        let found = states.wait_for(|state| state.get(config_id(3)).is_some());
        found.await.map(|state| state.version())
    });
    for number in 1..=3 {
        store
            .propose(create(number))
            .await
            .expect("the write is accepted");
    }
    let version = tokio::time::timeout(Duration::from_secs(5), waiter).await;
    let version = version
        .expect("no timeout")
        .expect("it ends")
        .expect("open");
    assert!(
        version
            >= store
                .state()
                .get(config_id(3))
                .expect("it is there")
                .meta
                .version
    );
    store.shutdown().await;
}

#[tokio::test]
async fn a_raised_feature_level_survives_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = lone(config(dir.path())).await;
    let propose = |change| {
        let (at, changes) = (Timestamp(0), vec![change]);
        store.propose(Command { at, changes })
    };
    let cluster = Cluster::new(ClusterId::from_random([1; 17]), Trust::default());
    let created = propose(Change::CreateCluster(Box::new(cluster))).await;
    created.expect("the first cluster");
    let secret = |n| Secret::new(secret_id(n), format!("secret-{n}"), File::new("data"));

    propose(Change::create_named(secret(1))).await.expect("new");
    assert_eq!(store.state().feature_level(), FeatureLevel::default());
    let raise = store.state().raise_to_floor().expect("no node is too old");
    propose(raise).await.expect("no node is too old");
    assert_eq!(store.state().feature_level(), FeatureLevel::FLOOR);

    store.shutdown().await;
    let store = lone(config(dir.path())).await;
    let state = store.read().await.expect("the store is the leader");
    assert_eq!(state.feature_level(), FeatureLevel::FLOOR);
    assert_eq!(state.list::<kind::Secret>().count(), 1);
    store.shutdown().await;
}

#[tokio::test]
async fn the_store_refuses_a_feature_level_that_a_node_lacks() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = lone(config(dir.path())).await;
    let command = |change| Command {
        at: Timestamp(0),
        changes: vec![change],
    };
    let old = Change::CreateNode(Box::new(super::released::old_node()));
    store.propose(command(old)).await.expect("new");
    let cluster = Cluster::new(ClusterId::from_random([1; 17]), Trust::default());
    let create = Change::CreateCluster(Box::new(cluster));
    store.propose(command(create)).await.expect("new");

    let refused = store.propose(command(Change::RaiseFeatureLevel(FeatureLevel::FLOOR)));
    assert!(matches!(
        refused.await,
        Err(ProposeError::Rejected(Rejection::NodeTooOld { .. }))
    ));
    assert_eq!(store.state().feature_level(), FeatureLevel::default());
    store.shutdown().await;
}

#[tokio::test]
async fn a_quiet_group_writes_a_snapshot_early() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path());
    config.tuning.snapshot_pause = Duration::ZERO;
    let store = lone(config).await;

    for result in futures_util::future::join_all((0..500).map(|i| store.propose(create(i)))).await {
        result.expect("the write is accepted");
    }

    let written = tokio::time::timeout(Duration::from_mins(1), async {
        while store.stats().snapshot_index == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    written.await.expect("a snapshot is written");
    store.shutdown().await;
}
