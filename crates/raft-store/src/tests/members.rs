//! Adding and removing members.

use std::time::Duration;

use shoal_types::{RaftId, object::kind};
use tokio::time::{sleep, timeout};

use super::{
    group::{Group, TIMEOUT},
    world::{create, tuning},
};
use crate::{MemberHealth, MembershipError, RaftTuning, Store};

fn quick() -> RaftTuning {
    RaftTuning {
        propose_timeout: Duration::from_secs(2),
        ..tuning()
    }
}

/// Waits until the leader's view of its members satisfies `wanted`.
async fn health_is(leader: &Store, wanted: impl Fn(&[MemberHealth]) -> bool) -> Vec<MemberHealth> {
    let found = timeout(TIMEOUT, async {
        loop {
            let health = leader.health();
            if wanted(&health) {
                return health;
            }
            sleep(Duration::from_millis(10)).await;
        }
    });
    let found = found.await;
    found.unwrap_or_else(|_| panic!("timed out with {:?}", leader.health()))
}

fn another(group: &Group, than: &[RaftId]) -> RaftId {
    let other = group.members.keys().find(|id| !than.contains(id));
    *other.expect("there are more")
}

#[tokio::test(flavor = "multi_thread")]
async fn the_raft_membership_stays_unchanged_if_a_new_member_does_not_respond() {
    let group = Group::new(1, quick()).await;
    let leader = group.leader().await;
    let before = leader.members();
    let added = leader.add_member(RaftId(7), "nowhere:1".to_owned()).await;
    match added {
        Err(MembershipError::NoAnswer { id, addr }) => {
            assert_eq!((id, addr.as_str()), (RaftId(7), "nowhere:1"));
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(leader.members(), before);
    leader
        .propose(create(1))
        .await
        .expect("the store is still the leader");
    group.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn adding_a_member_again_requires_the_same_address() {
    let group = Group::new(2, quick()).await;
    let leader = group.leader().await;
    let before = (leader.members(), leader.stats().last_index);
    let again = leader.add_member(RaftId(2), "member-2".to_owned()).await;
    again.expect("it is one already");
    assert_eq!((leader.members(), leader.stats().last_index), before);
    let moved = leader.add_member(RaftId(2), "elsewhere".to_owned()).await;
    assert!(
        matches!(moved, Err(MembershipError::OtherAddress { .. })),
        "{moved:?}"
    );
    leader
        .set_address(RaftId(2), "elsewhere".to_owned())
        .await
        .expect("a majority is there");
    leader
        .add_member(RaftId(2), "elsewhere".to_owned())
        .await
        .expect("it is there now");
    group.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_can_be_added_and_removed_concurrently() {
    let mut group = Group::new(1, quick()).await;
    for id in 2..=7 {
        group.start(RaftId(id)).await;
    }
    let leader = group.leader().await;
    let added = (2..=7).map(|id| leader.add_member(RaftId(id), format!("member-{id}")));
    for added in futures_util::future::join_all(added).await {
        added.expect("each gets its vote");
    }
    assert!(leader.members().iter().all(|member| member.voter));
    let removed = (2..=4).map(|id| leader.remove_member(RaftId(id)));
    for removed in futures_util::future::join_all(removed).await {
        removed.expect("each may go");
    }
    let left: Vec<u64> = leader.members().iter().map(|member| member.id.0).collect();
    assert_eq!(left, [1, 5, 6, 7]);
    leader
        .propose(create(1))
        .await
        .expect("the store is still the leader");
    group.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_finishes_adding_a_member() {
    let mut group = Group::new(3, quick()).await;
    group.start(RaftId(4)).await;
    let first = group.leader().await;
    for number in 0..30 {
        first
            .propose(create(number))
            .await
            .expect("the store is the leader");
    }
    first
        .add_learner(RaftId(4), "member-4".to_owned())
        .await
        .expect("the member catches up");
    let learner = first.members().pop().expect("there are four");
    assert!(learner.id == RaftId(4) && !learner.voter);
    let first_id = first.id();
    group.stop(first_id).await;
    let second = group.leader().await;
    second
        .add_member(RaftId(4), "member-4".to_owned())
        .await
        .expect("it gets its vote");
    assert!(second.members().iter().all(|member| member.voter));
    let removed = second.remove_member(first_id).await;
    removed.expect("a dead member can go");
    assert_eq!(group.settled().await.list::<kind::Config>().count(), 30);
    group.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_a_member_is_refused_if_quorum_would_be_lost() {
    let mut group = Group::new(3, quick()).await;
    let leader = group.leader().await;
    leader
        .propose(create(1))
        .await
        .expect("the store is the leader");
    let health = health_is(&leader, |health| {
        health.len() == 3 && health.iter().all(|m| m.reachable)
    })
    .await;
    assert!(health.iter().all(|m| m.voter && m.matched.is_some()));
    let gone = another(&group, &[leader.id()]);
    let left = another(&group, &[leader.id(), gone]);
    assert_eq!(
        group.members[&left].health(),
        [],
        "only the leader tracks health"
    );
    group.stop(gone).await;
    health_is(&leader, |health| {
        health.iter().all(|m| m.reachable == (m.id != gone))
    })
    .await;

    let refused = leader.remove_member(left).await;
    assert!(
        matches!(
            refused,
            Err(MembershipError::WouldLoseQuorum {
                voters: 2,
                reachable: 1,
                needed: 2
            })
        ),
        "{refused:?}"
    );
    let own = leader.remove_member(leader.id()).await;
    assert!(
        matches!(own, Err(MembershipError::WouldLoseQuorum { .. })),
        "{own:?}"
    );
    assert_eq!(leader.members().len(), 3);
    // The dead member can be removed, and then the other one.
    leader.remove_member(gone).await.expect("it is dead");
    leader
        .remove_member(left)
        .await
        .expect("one of one is left");
    assert_eq!(leader.members().len(), 1);
    let last = leader.remove_member(leader.id()).await;
    assert!(matches!(last, Err(MembershipError::LastVoter { .. })));
    leader.propose(create(2)).await.expect("it is alone");
    group.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_a_raft_member_requires_a_quorum() {
    let mut group = Group::new(2, quick()).await;
    let leader = group.leader().await;
    let gone = another(&group, &[leader.id()]);
    group.stop(gone).await;
    health_is(&leader, |health| {
        health.iter().all(|m| m.reachable == (m.id != gone))
    })
    .await;
    let refused = leader.remove_member(gone).await;
    assert!(
        matches!(
            refused,
            Err(MembershipError::NoQuorum {
                voters: 2,
                reachable: 1,
                needed: 2
            })
        ),
        "{refused:?}"
    );
    group.start(gone).await;
    let leader = group.leader().await;
    assert_eq!(leader.members().len(), 2);
    let other = another(&group, &[leader.id()]);
    leader.remove_member(other).await.expect("both are back");
    group.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_graceful_shutdown_transfers_leadership_first() {
    let mut group = Group::new(3, tuning()).await;
    let old = group.leader().await;
    old.propose(create(1))
        .await
        .expect("the store is the leader");
    health_is(&old, |health| health.iter().all(|m| m.reachable)).await;
    old.hand_over().await.expect("the others can take it");
    assert!(!old.leadership().borrow().is_leader());
    group.members.remove(&old.id());
    let new = group.leader().await;
    new.propose(create(2))
        .await
        .expect("the store is the leader");
    old.hand_over().await.expect("there is nothing to do");
    old.shutdown().await;
    group.router.detach(old.id());
    group.end().await;
}
