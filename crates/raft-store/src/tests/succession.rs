//! Fast failover when the leader's process exits, before the election timeout.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use shoal_types::{RaftId, object::kind};
use tokio::time::{sleep, timeout};

use super::{
    group::{Group, TIMEOUT, leads},
    world::{create, tuning},
};
use crate::{Leadership, Line, Peer, PeerError, Peers, RaftTuning, SnapshotBody, Store};

/// Returns an election timeout that is much longer than these tests.
fn patient() -> RaftTuning {
    RaftTuning {
        election_min: Duration::from_millis(300),
        election_max: TIMEOUT * 10,
        ..tuning()
    }
}

fn term(store: &Store) -> u64 {
    match *store.leadership().borrow() {
        Leadership::Leader { term } => term,
        Leadership::Follower { .. } => panic!("it does not lead"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exited_leader_is_replaced_before_the_election_timeout() {
    for count in [3, 5] {
        let mut group = Group::new(count, patient()).await;
        let leader = group.leader().await;
        leader
            .propose(create(1))
            .await
            .expect("the store is the leader");
        group.settled().await;
        let before = term(&leader);
        group.stop(leader.id()).await;
        for other in group.members.values() {
            other.hung_up();
        }
        let next = group.leader().await;
        assert!(term(&next) > before);
        next.propose(create(2))
            .await
            .expect("the store is the leader");
        assert_eq!(group.settled().await.list::<kind::Config>().count(), 2);
        group.end().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leadership_transfer_does_not_wait_for_the_leader_lease_to_expire() {
    for count in [2, 3] {
        let group = Group::new(count, patient()).await;
        let leader = group.leader().await;
        group.settled().await;

        let transferred = leader.transfer_leader(RaftId(2)).await;
        transferred.expect("transfer leadership");

        assert_eq!(group.leader().await.id(), RaftId(2));
        group.end().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_member_is_not_elected() {
    let mut group = Group::new(3, patient()).await;
    let leader = group.leader().await;
    assert_eq!(leader.id(), RaftId(1), "it founded the group");
    // The second would be the first to stand for election.
    group.router.cut(RaftId(1), RaftId(2));
    for number in 0..20 {
        leader
            .propose(create(number))
            .await
            .expect("the third is enough");
    }
    group.stop(RaftId(1)).await;
    group.router.heal();
    for other in group.members.values() {
        other.hung_up();
    }
    assert_eq!(group.leader().await.id(), RaftId(3));
    assert_eq!(group.settled().await.list::<kind::Config>().count(), 20);
    group.end().await;
}

/// Falsely reports the leader as gone, and counts the requests to other members.
struct Mistaken {
    through: Arc<dyn Peers>,
    asked: AtomicUsize,
}

impl Peers for Mistaken {
    fn call<'a>(
        &'a self,
        to: &'a Peer,
        request: Vec<u8>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, PeerError>> {
        Box::pin(async move {
            let answer = self.through.call(to, request, limit).await;
            self.asked.fetch_add(1, Ordering::Relaxed);
            answer
        })
    }

    fn open<'a>(
        &'a self,
        to: &'a Peer,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Box<dyn Line>, PeerError>> {
        self.through.open(to, limit)
    }

    fn is_gone<'a>(&'a self, _peer: &'a Peer) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(true))
    }

    fn send_snapshot<'a>(
        &'a self,
        to: &'a Peer,
        request: Vec<u8>,
        body: SnapshotBody,
        idle: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, PeerError>> {
        self.through.send_snapshot(to, request, body, idle)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_false_report_of_a_dead_leader_does_not_cause_an_election() {
    let mut group = Group::new(1, patient()).await;
    let leader = group.leader().await;
    let mistaken = Arc::new(Mistaken {
        through: group.router.peers(RaftId(2)),
        asked: AtomicUsize::new(0),
    });
    let second = Store::open_with_peers(group.config(RaftId(2)), mistaken.clone()).await;
    let second = second.expect("open the store");
    group.router.attach(RaftId(2), second.clone());
    group.members.insert(RaftId(2), second.clone());
    group.start(RaftId(3)).await;
    for id in [2, 3].map(RaftId) {
        let added = leader.add_member(id, format!("member-{id}")).await;
        added.expect("add the member");
    }
    group.settled().await;
    let before = term(&leader);
    second.hung_up();
    let refused = timeout(TIMEOUT, async {
        while mistaken.asked.load(Ordering::Relaxed) < 3 {
            sleep(Duration::from_millis(5)).await;
        }
    });
    refused.await.expect("it asks more than once");
    assert!(leads(&leader) && term(&leader) == before);
    leader
        .propose(create(1))
        .await
        .expect("the store is the leader");
    assert_eq!(group.settled().await.list::<kind::Config>().count(), 1);
    assert_eq!(term(&leader), before, "there was an election");
    group.end().await;
}
