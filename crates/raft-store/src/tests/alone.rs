//! Recovery from quorum loss by forcing a single-member group.

use std::{sync::Arc, time::Duration};

use shoal_types::{RaftId, object::kind};
use tokio::time::timeout;

use super::{
    group::{Group, TIMEOUT, leads},
    world::{config, config_id, create, tuning},
};
use crate::{Leadership, MembershipError, NoPeers, OpenError, RaftTuning, Router, Store};

const SURVIVOR: RaftId = RaftId(1);

/// Creates a group of three with some state, and stops it. The first member stops last.
async fn lost(tuning: RaftTuning) -> Group {
    let mut group = Group::new(3, tuning).await;
    let leader = group.leader().await;
    for number in 0..30 {
        leader
            .propose(create(number))
            .await
            .expect("the store is the leader");
    }
    group.settled().await;
    for id in [3, 2, 1].map(RaftId) {
        group.stop(id).await;
    }
    group
}

async fn open_alone(group: &mut Group) -> Store {
    let config = group.config(SURVIVOR);
    let store = Store::open_alone(config, group.router.peers(SURVIVOR)).await;
    let store = store.expect("open the store");
    group.router.attach(SURVIVOR, store.clone());
    store
        .bootstrap()
        .await
        .expect("it has a group and leads it");
    store
}

#[tokio::test(flavor = "multi_thread")]
async fn forcing_a_new_cluster_keeps_the_state_of_the_surviving_member() {
    let mut group = lost(tuning()).await;
    let alone = open_alone(&mut group).await;
    assert_eq!(alone.state().list::<kind::Config>().count(), 30);
    let members = alone.members();
    assert_eq!(members.len(), 1);
    assert!(members[0].id == SURVIVOR && members[0].voter);
    alone
        .propose(create(30))
        .await
        .expect("the store is the leader");
    let number = alone.group();
    alone.shutdown().await;
    // Forcing again changes nothing, and a normal restart works too.
    let alone = open_alone(&mut group).await;
    assert_eq!(alone.group(), number);
    alone.shutdown().await;
    group.start(SURVIVOR).await;
    for id in [4, 5].map(RaftId) {
        group.start(id).await;
    }
    let leader = group.leader().await;
    assert_eq!(leader.group(), number);
    for id in [4, 5].map(RaftId) {
        let added = leader.add_member(id, format!("member-{id}")).await;
        added.expect("add the member");
    }
    leader
        .propose(create(31))
        .await
        .expect("the store is the leader");
    assert_eq!(group.settled().await.list::<kind::Config>().count(), 32);
    group.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_new_cluster_ignores_members_of_the_old_cluster() {
    let quick = RaftTuning {
        propose_timeout: Duration::from_secs(2),
        ..tuning()
    };
    let mut group = lost(quick).await;
    let alone = open_alone(&mut group).await;
    let mut leadership = alone.leadership();
    let led = *leadership.borrow_and_update();
    alone
        .propose(create(100))
        .await
        .expect("the store is the leader");
    // The other two return, and form a quorum of the old group.
    for id in [2, 3].map(RaftId) {
        group.start(id).await;
    }
    let mut old = group.leader().await;
    for round in 0..5 {
        // Each election raises their term.
        let next = RaftId(5 - old.id().0);
        old.propose(create(200 + round))
            .await
            .expect("the store is the leader");
        old.transfer_leader(next).await.expect("the other is there");
        let mut gained = group.members[&next].leadership();
        let gained = timeout(TIMEOUT, gained.wait_for(|now| now.is_leader())).await;
        gained.expect("no timeout").expect("it runs");
        old = group.members[&next].clone();
    }
    let term = |leadership: Leadership| match leadership {
        Leadership::Leader { term } => term,
        Leadership::Follower { .. } => 0,
    };
    assert!(
        term(*old.leadership().borrow()) > term(led),
        "the old group must have a higher term"
    );
    alone
        .propose(create(101))
        .await
        .expect("the store is still the leader");
    assert_eq!(
        *leadership.borrow_and_update(),
        led,
        "leadership was interrupted"
    );
    let state = alone.read().await.expect("the store is the leader");
    assert!(state.get(config_id(200)).is_none());
    assert!(state.get(config_id(101)).is_some());
    assert!(old.state().get(config_id(101)).is_none());
    assert_ne!(old.group(), alone.group());
    // A member of the old group cannot be added with its old state.
    let added = alone.add_member(RaftId(2), "member-2".to_owned()).await;
    assert!(
        matches!(added, Err(MembershipError::NoAnswer { .. })),
        "{added:?}"
    );
    assert_eq!(alone.members().len(), 1);
    assert!(leads(&old));
    alone.shutdown().await;
    group.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forcing_a_new_cluster_works_with_a_fully_compacted_log() {
    let tuning = RaftTuning {
        snapshot_after: 10,
        keep_entries: 0,
        ..tuning()
    };
    let mut group = lost(tuning).await;
    let alone = open_alone(&mut group).await;
    assert_eq!(alone.state().list::<kind::Config>().count(), 30);
    alone
        .propose(create(30))
        .await
        .expect("the store is the leader");
    alone.shutdown().await;
    group.end().await;
}

#[tokio::test]
async fn forcing_a_new_cluster_fails_if_the_data_directory_is_empty() {
    let dir = tempfile::tempdir().expect("a directory");
    let error = Store::open_alone(config(dir.path()), Arc::new(NoPeers)).await;
    let error = error.err().expect("there is no state");
    assert!(matches!(error, OpenError::NoGroup { .. }), "{error}");
    // And it can still join a group.
    let router = Router::new();
    let store = Store::open_with_peers(config(dir.path()), router.peers(SURVIVOR)).await;
    let store = store.expect("open the store");
    assert_eq!(store.group(), None);
    store.shutdown().await;
}
