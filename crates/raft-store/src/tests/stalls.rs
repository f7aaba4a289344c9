//! Frozen members, healed partitions, full disks and interrupted transfers.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use shoal_types::{RaftId, object::kind};
use tokio::{
    io::AsyncReadExt,
    runtime::Runtime,
    time::{Instant, sleep, timeout},
};

use super::{
    full_disk::Tmpfs,
    group::{Group, TIMEOUT},
    world::{compact_beyond, create, create_sized, tuning},
};
use crate::{Leadership, Line, Peer, PeerError, Peers, RaftTuning, ReadError, SnapshotBody, Store};

/// A member that runs on its own thread, so that it can be frozen.
struct Freezable {
    runtime: Option<Runtime>,
    store: Store,
}

impl Freezable {
    async fn start(group: &mut Group, id: RaftId) -> Self {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let peers = group.router.peers(id);
        let opened = runtime.spawn(Store::open_with_peers(group.config(id), peers));
        let store = opened.await.expect("it ends").expect("the store opens");
        group.router.attach(id, store.clone());
        group.members.insert(id, store.clone());
        Self {
            runtime: Some(runtime),
            store,
        }
    }

    /// Blocks the member for `length`, as if its process were stopped.
    fn freeze(&self, length: Duration) {
        let runtime = self.runtime.as_ref().expect("it is there until dropped");
        runtime.spawn(async move { std::thread::sleep(length) });
    }
}

impl Drop for Freezable {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Two ordinary voters and a third that can be frozen.
async fn group_with_freezable(tuning: RaftTuning) -> (Group, Freezable) {
    let mut group = Group::new(2, tuning).await;
    let third = Freezable::start(&mut group, RaftId(3)).await;
    let leader = group.leader().await;
    let added = leader.add_member(RaftId(3), "member-3".to_owned()).await;
    added.expect("add the member");
    leader
        .propose(create(0))
        .await
        .expect("the store is the leader");
    (group, third)
}

fn term(store: &Store) -> u64 {
    match *store.leadership().borrow() {
        Leadership::Leader { term } => term,
        Leadership::Follower { .. } => 0,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_leader_resumes_as_a_follower() {
    let (group, frozen) = group_with_freezable(tuning()).await;
    let leader = group.leader().await;
    leader
        .transfer_leader(RaftId(3))
        .await
        .expect("transfer leadership");
    let mut leadership = frozen.store.leadership();
    let gained = timeout(TIMEOUT, leadership.wait_for(|now| now.is_leader())).await;
    gained.expect("no timeout").expect("it runs");
    frozen
        .store
        .propose(create(1))
        .await
        .expect("the store is the leader");

    frozen.freeze(tuning().election_max * 5);
    // A proposal to the frozen leader may be acknowledged only if it was committed.
    let asked = frozen.store.propose(create(2));
    let others = async {
        let new = timeout(TIMEOUT, async {
            loop {
                let new = [1, 2].map(|id| &group.members[&RaftId(id)]);
                if let Some(new) = new.into_iter().find(|store| term(store) > 0) {
                    return new.clone();
                }
                sleep(Duration::from_millis(10)).await;
            }
        });
        let new = new.await.expect("one of the others takes over");
        new.propose(create(3)).await.expect("there is a majority");
    };
    let (asked, ()) = tokio::join!(asked, others);
    let lost = timeout(TIMEOUT, leadership.wait_for(|now| !now.is_leader())).await;
    lost.expect("no timeout").expect("it runs");
    let state = group.settled().await;
    let written = state.get_by_name::<kind::Config>("config-2").is_some();
    assert!(
        written || asked.is_err(),
        "the write is missing despite {asked:?}"
    );
    assert!(state.get_by_name::<kind::Config>("config-3").is_some());
    group.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_follower_does_not_cause_an_election() {
    let (group, frozen) = group_with_freezable(tuning()).await;
    let leader = group.leader().await;
    assert_ne!(leader.id(), RaftId(3));
    let before = term(&leader);
    let until = Instant::now() + Duration::from_secs(5);
    frozen.freeze(Duration::from_secs(5));
    let mut number = 10;
    while Instant::now() < until {
        leader
            .propose(create(number))
            .await
            .expect("the store is the leader");
        number += 1;
        sleep(Duration::from_millis(5)).await;
    }
    group.settled().await;
    assert_eq!(term(&leader), before, "there was an election");
    group.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partitioned_member_rejoins_without_an_election() {
    let group = Group::new(3, tuning()).await;
    let leader = group.leader().await;
    let before = term(&leader);
    let others = group.members.keys();
    let away = others.copied().find(|id| *id != leader.id());
    group.router.isolate(away.expect("there is a follower"));
    // Long enough for several elections that it cannot win.
    let until = Instant::now() + tuning().election_max * 6;
    let mut number = 0;
    while Instant::now() < until {
        leader
            .propose(create(number))
            .await
            .expect("the store is the leader");
        number += 1;
        sleep(Duration::from_millis(10)).await;
    }
    group.router.heal();
    let state = group.settled().await;
    assert_eq!(state.list::<kind::Config>().count() as u64, number);
    assert_eq!(term(&leader), before, "there was an election");
    group.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn the_cluster_keeps_working_when_a_follower_has_a_full_disk() {
    let disk = Tmpfs::new(4096);
    let mut group = Group::new(2, tuning()).await;
    let dir = group.dir.path().join("3");
    std::os::unix::fs::symlink(disk.path(), dir).expect("it can be made");
    group.start(RaftId(3)).await;
    let leader = group.leader().await;
    let added = leader.add_member(RaftId(3), "member-3".to_owned()).await;
    added.expect("add the member");
    let ballast = disk.path().join("ballast");
    std::fs::write(&ballast, vec![1; 3500 << 10]).expect("the disk has space");
    let full = group.members[&RaftId(3)].clone();
    let mut number = 0;
    loop {
        leader
            .propose(create_sized(number, 8000))
            .await
            .expect("the others are a majority");
        number += 1;
        assert!(number < 500, "the disk never filled up");
        if matches!(full.read().await, Err(ReadError::Storage(_))) {
            break;
        }
    }
    leader
        .propose(create(number))
        .await
        .expect("the store is the leader");
    std::fs::remove_file(&ballast).expect("it is there");
    group.stop(RaftId(3)).await;
    group.start(RaftId(3)).await;
    let state = group.settled().await;
    assert_eq!(state.list::<kind::Config>().count() as u64, number + 1);
    group.end().await;
}

/// Truncates one snapshot transfer to `receiver`, and delivers no others until `repaired` is set.
struct BreaksOff {
    through: Arc<dyn Peers>,
    receiver: Mutex<Option<Store>>,
    broken: AtomicUsize,
    repaired: AtomicBool,
}

impl Peers for BreaksOff {
    fn call<'a>(
        &'a self,
        to: &'a Peer,
        request: Vec<u8>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, PeerError>> {
        self.through.call(to, request, limit)
    }

    fn open<'a>(
        &'a self,
        to: &'a Peer,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Box<dyn Line>, PeerError>> {
        self.through.open(to, limit)
    }

    fn is_gone<'a>(&'a self, peer: &'a Peer) -> BoxFuture<'a, bool> {
        self.through.is_gone(peer)
    }

    fn send_snapshot<'a>(
        &'a self,
        to: &'a Peer,
        request: Vec<u8>,
        body: SnapshotBody,
        idle: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, PeerError>> {
        if self.repaired.load(Ordering::Relaxed) {
            return self.through.send_snapshot(to, request, body, idle);
        }

        let receiver = self.receiver.lock().take();
        Box::pin(async move {
            let receiver = receiver.ok_or(PeerError::Timeout { id: to.id })?;
            let half = body.len() / 2;
            let answer = receiver
                .receive_snapshot(&request, Box::new(body.take(half)))
                .await;
            answer.expect_err("a partial snapshot is refused");
            self.broken.fetch_add(1, Ordering::Relaxed);
            Err(PeerError::Timeout { id: to.id })
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_snapshot_transfer_is_retried() {
    let mut group = Group::new(
        0,
        RaftTuning {
            snapshot_after: 100,
            keep_entries: 10,
            ..tuning()
        },
    )
    .await;
    let peers = Arc::new(BreaksOff {
        through: group.router.peers(RaftId(1)),
        receiver: Mutex::new(None),
        broken: AtomicUsize::new(0),
        repaired: AtomicBool::new(false),
    });
    let leader = Store::open_with_peers(group.config(RaftId(1)), peers.clone()).await;
    let leader = leader.expect("open the store");
    group.router.attach(RaftId(1), leader.clone());
    group.members.insert(RaftId(1), leader.clone());
    leader.bootstrap().await.expect("bootstrap the group");
    for id in [2, 3].map(RaftId) {
        group.start(id).await;
        let added = leader.add_member(id, format!("member-{id}")).await;
        added.expect("add the member");
    }
    group.stop(RaftId(3)).await;
    for number in 0..400 {
        leader
            .propose(create(number))
            .await
            .expect("the store is the leader");
    }
    // The member returns after the leader has purged the entries that it needs.
    compact_beyond(&leader, 300).await;
    group.start(RaftId(3)).await;
    let third = group.members[&RaftId(3)].clone();
    *peers.receiver.lock() = Some(third);
    let broke = timeout(TIMEOUT, async {
        while peers.broken.load(Ordering::Relaxed) == 0 {
            sleep(Duration::from_millis(5)).await;
        }
    });
    broke.await.expect("it is sent one");
    group.stop(RaftId(3)).await;
    let snapshots = group.dir.path().join("3/snapshots");
    let left = std::fs::read_dir(snapshots).expect("it is there");
    let unfinished = left.filter(|entry| {
        let path = entry.as_ref().expect("the read succeeds").path();
        path.extension().is_some_and(|extension| extension == "tmp")
    });
    assert_eq!(unfinished.count(), 0, "a partial snapshot remains");

    peers.repaired.store(true, Ordering::Relaxed);
    group.start(RaftId(3)).await;
    assert_eq!(group.settled().await.list::<kind::Config>().count(), 400);
    group.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_dead_leader_is_replaced_within_two_seconds_by_default() {
    const ROUNDS: u64 = 3;
    // The timeouts leave room for the leader's lease and three elections. A benchmark measures the time.
    let tuning = RaftTuning::default();
    assert!(tuning.election_max * 4 < Duration::from_secs(2));

    let mut group = Group::new(3, tuning).await;
    for round in 0..ROUNDS {
        let leader = group.leader().await;
        leader
            .propose(create(round * 2))
            .await
            .expect("the store is the leader");
        group.settled().await;
        let id = leader.id();
        group.router.isolate(id);
        let dead = group.members.remove(&id).expect("it ran");
        let new = group.leader().await;
        new.propose(create(round * 2 + 1))
            .await
            .expect("the store is the leader");
        group.router.detach(id);
        dead.shutdown().await;
        group.router.heal();
        group.start(id).await;
    }
    group.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_keeps_its_term_through_a_stall_like_earlier_ones() {
    let election_limit = Duration::from_secs(20);
    let (group, frozen) = group_with_freezable(RaftTuning {
        election_limit,
        ..tuning()
    })
    .await;
    group
        .leader()
        .await
        .transfer_leader(RaftId(3))
        .await
        .expect("transfer leadership");
    let mut leadership = frozen.store.leadership();
    let gained = timeout(TIMEOUT, leadership.wait_for(|now| now.is_leader())).await;
    gained.expect("no timeout").expect("it runs");
    let before = term(&frozen.store);

    // Alone, a follower cannot win an election, so each observes a gap within this term.
    for follower in [1, 2] {
        group.settled().await;
        group.router.isolate(RaftId(follower));
        sleep(Duration::from_secs(2)).await;
        group.router.heal();
        frozen
            .store
            .propose(create(follower))
            .await
            .expect("the store is the leader");
    }
    group.settled().await;

    frozen.freeze(tuning().election_max * 4);
    sleep(tuning().election_max * 5).await;
    frozen
        .store
        .propose(create(3))
        .await
        .expect("the store is still the leader");
    assert_eq!(frozen.store.stats().term, before);
    group.end().await;
}
