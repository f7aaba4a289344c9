//! Groups of members over the router: leaders die, links are cut, members come back.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use shoal_types::{RaftId, object::kind};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

use super::world::{compact_beyond, config_id, create, tuning};
use crate::{
    DataKey, Leadership, MembershipError, ProposeError, RaftTuning, Router, State, Store,
    StoreConfig,
};

pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct Group {
    pub(super) dir: TempDir,
    pub(super) router: Router,
    pub(super) tuning: RaftTuning,
    pub(super) members: BTreeMap<RaftId, Store>,
}

impl Group {
    /// Creates a group of `count` voters. The first one, if any, bootstraps it.
    pub(super) async fn new(count: u64, tuning: RaftTuning) -> Self {
        let mut group = Self {
            dir: tempfile::tempdir().expect("a directory"),
            router: Router::new(),
            tuning,
            members: BTreeMap::new(),
        };
        for id in 1..=count {
            group.start(RaftId(id)).await;
        }
        let Some(first) = group.members.get(&RaftId(1)) else {
            return group;
        };
        first.bootstrap().await.expect("bootstrap the group");
        for id in 2..=count {
            let added = first.add_member(RaftId(id), format!("member-{id}")).await;
            added.expect("add the member");
        }
        group
    }

    pub(super) fn config(&self, id: RaftId) -> StoreConfig {
        StoreConfig {
            dir: self.dir.path().join(id.to_string()),
            raft: id,
            has_state: false,
            tuning: self.tuning.clone(),
            // Each member has its own key, which is stable across restarts.
            key: DataKey::from_bytes([u8::try_from(id.0).expect("few"); 32]),
        }
    }

    pub(super) async fn start(&mut self, id: RaftId) {
        let store = Store::open_with_peers(self.config(id), self.router.peers(id)).await;
        let store = store.expect("the store opens");
        self.router.attach(id, store.clone());
        self.members.insert(id, store);
    }

    pub(super) async fn stop(&mut self, id: RaftId) {
        self.router.detach(id);
        if let Some(store) = self.members.remove(&id) {
            store.shutdown().await;
        }
    }

    /// Waits until a running member is the leader, and returns it.
    pub(super) async fn leader(&self) -> Store {
        let found = timeout(TIMEOUT, async {
            loop {
                let leader = self.members.values().find(|store| leads(store));
                if let Some(leader) = leader {
                    return leader.clone();
                }
                sleep(Duration::from_millis(10)).await;
            }
        });
        found.await.expect("a leader is elected")
    }

    /// Waits until all running members have the same state, and returns it.
    pub(super) async fn settled(&self) -> Arc<State> {
        let found = timeout(TIMEOUT, async {
            loop {
                let leader = self.leader().await;
                if let Ok(state) = leader.read().await {
                    let mut others = self.members.values().map(Store::state);
                    if others.all(|other| other.version() == state.version() && *other == *state) {
                        return state;
                    }
                }
                sleep(Duration::from_millis(20)).await;
            }
        });
        found.await.unwrap_or_else(|_| {
            let versions = self.members.values().map(|s| {
                (
                    s.id(),
                    s.state().version(),
                    *s.leadership().borrow(),
                    s.stats(),
                )
            });
            panic!("members do not agree: {:?}", versions.collect::<Vec<_>>())
        })
    }

    pub(super) async fn end(self) {
        for store in self.members.values() {
            store.shutdown().await;
        }
    }
}

pub(super) fn leads(store: &Store) -> bool {
    store.leadership().borrow().is_leader()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_replicates_writes_to_all_members() {
    let group = Group::new(3, tuning()).await;
    let leader = group.leader().await;
    for number in 0..50 {
        leader
            .propose(create(number))
            .await
            .expect("the store is the leader");
    }
    let state = group.settled().await;
    assert_eq!(state.list::<kind::Config>().count(), 50);
    let follower = group.members.values().find(|s| s.id() != leader.id());
    let follower = follower.expect("there is a follower");
    let refused = follower.propose(create(99)).await;
    match refused {
        Err(ProposeError::NotLeader { leader: named }) => assert_eq!(named, Some(leader.id())),
        other => panic!("{other:?}"),
    }
    let members = leader.members();
    assert!(members.len() == 3 && members.iter().all(|member| member.voter));
    assert_eq!(members[1].addr, "member-2");
    group.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_can_hand_over_leadership_to_a_follower() {
    let mut group = Group::new(3, tuning()).await;
    let first = group.leader().await;
    first
        .propose(create(1))
        .await
        .expect("the store is the leader");
    let next = group.members.keys().find(|id| **id != first.id()).copied();
    let next = next.expect("there is a follower");
    first
        .transfer_leader(next)
        .await
        .expect("transfer leadership");
    let mut leadership = group.members[&next].leadership();
    let gained = timeout(TIMEOUT, leadership.wait_for(|now| now.is_leader())).await;
    gained.expect("no timeout").expect("it runs");
    let second = group.members[&next].clone();
    second
        .propose(create(2))
        .await
        .expect("the store is the leader");
    let stale = first.transfer_leader(next).await;
    assert!(matches!(stale, Err(MembershipError::NotLeader { .. })));
    let unknown = second.remove_member(RaftId(9)).await;
    assert!(matches!(
        unknown,
        Err(MembershipError::NoMember { id: RaftId(9) })
    ));

    second.remove_member(next).await.expect("it is removed");
    let lost = timeout(TIMEOUT, leadership.wait_for(|now| !now.is_leader())).await;
    lost.expect("no timeout").expect("it runs");
    group.stop(next).await;
    let third = group.leader().await;
    assert_ne!(third.id(), next);
    third
        .propose(create(3))
        .await
        .expect("the store is the leader");
    assert_eq!(group.settled().await.list::<kind::Config>().count(), 3);
    assert_eq!(third.members().len(), 2);
    group.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_cannot_acknowledge_writes_without_a_quorum() {
    let group = Group::new(
        3,
        RaftTuning {
            propose_timeout: Duration::from_secs(2),
            ..tuning()
        },
    )
    .await;
    let old = group.leader().await;
    old.propose(create(1))
        .await
        .expect("the store is the leader");
    let mut leadership = old.leadership();
    group.router.isolate(old.id());
    let proposal = old.propose(create(2)).await;
    assert!(
        matches!(
            proposal,
            Err(ProposeError::Timeout | ProposeError::NotLeader { .. })
        ),
        "{proposal:?}"
    );
    let lost = timeout(TIMEOUT, leadership.wait_for(|now| !now.is_leader())).await;
    lost.expect("no timeout").expect("it runs");
    assert!(
        old.read().await.is_err(),
        "a read succeeded without a quorum"
    );
    let new = group.leader().await;
    assert_ne!(new.id(), old.id());
    new.propose(create(3))
        .await
        .expect("the store is the leader");
    group.router.heal();
    let state = group.settled().await;
    assert!(state.get(config_id(3)).is_some());
    group.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_follower_catches_up_from_a_snapshot() {
    let tuning = RaftTuning {
        snapshot_after: 100,
        keep_entries: 10,
        ..tuning()
    };
    let mut group = Group::new(3, tuning).await;
    let leader = group.leader().await;
    let away = group
        .members
        .keys()
        .rfind(|id| **id != leader.id())
        .copied();
    let away = away.expect("there is a follower");
    group.stop(away).await;
    for number in 0..500 {
        leader
            .propose(create(number))
            .await
            .expect("there is a majority");
    }
    compact_beyond(&leader, 300).await;
    group.start(away).await;
    let back = group.members[&away].clone();
    assert!(back.state().list::<kind::Config>().count() < 500);
    let state = group.settled().await;
    assert_eq!(state.list::<kind::Config>().count(), 500);
    assert!(back.stats().snapshot_index > 300, "{:?}", back.stats());
    // The state also survives a restart.
    group.stop(away).await;
    group.start(away).await;
    group.settled().await;
    group.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_catches_up_after_its_data_is_replaced_with_an_older_copy() {
    let mut group = Group::new(3, tuning()).await;
    let leader = group.leader().await;
    let mut others = group.members.keys().filter(|id| **id != leader.id());
    let back = *others.next().expect("there is a follower");
    let write = async |numbers: std::ops::Range<u64>| {
        for number in numbers {
            let written = leader.propose(create(number)).await;
            written.expect("there is a majority");
        }
    };
    write(0..20).await;
    group.settled().await;
    group.stop(back).await;
    let (dir, old) = (group.config(back).dir, group.dir.path().join("old"));
    copy(&dir, &old);
    group.start(back).await;
    write(20..60).await;
    group.settled().await;

    group.stop(back).await;
    std::fs::remove_dir_all(&dir).expect("remove the newer directory");
    std::fs::rename(&old, &dir).expect("restore the older directory");
    group.start(back).await;
    write(60..80).await;
    assert_eq!(group.settled().await.list::<kind::Config>().count(), 80);
    group.end().await;
}

fn copy(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("readable") {
        let entry = entry.expect("readable");
        let to = to.join(entry.file_name());
        if entry.file_type().expect("it has one").is_dir() {
            copy(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).expect("copied");
        }
    }
}

/// Numbers that are proposed, and those that were acknowledged.
#[derive(Default)]
struct Ledger {
    next: AtomicU64,
    acknowledged: Mutex<BTreeSet<u64>>,
}

async fn write(
    stores: Arc<Mutex<BTreeMap<RaftId, Store>>>,
    ledger: Arc<Ledger>,
    stop: Arc<AtomicBool>,
) {
    while !stop.load(Ordering::Relaxed) {
        let leader = {
            let stores = stores.lock();
            stores.values().find(|store| leads(store)).cloned()
        };
        let Some(leader) = leader else {
            sleep(Duration::from_millis(5)).await;
            continue;
        };
        let number = ledger.next.fetch_add(1, Ordering::Relaxed);
        if leader.propose(create(number)).await.is_ok() {
            ledger.acknowledged.lock().insert(number);
        } else {
            sleep(Duration::from_millis(5)).await;
        }
    }
}

/// One run of faults under load. Afterwards all members agree, and nothing acknowledged is lost.
async fn chaos(members: u64, seed: u64, length: Duration) {
    let tuning = RaftTuning {
        snapshot_after: 300,
        keep_entries: 50,
        propose_timeout: Duration::from_secs(2),
        ..tuning()
    };
    let mut group = Group::new(members, tuning).await;
    let running = Arc::new(Mutex::new(group.members.clone()));
    let ledger = Arc::new(Ledger::default());
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..8)
        .map(|_| tokio::spawn(write(running.clone(), ledger.clone(), stop.clone())))
        .collect();
    let mut rng = StdRng::seed_from_u64(seed);
    let end = Instant::now() + length;
    let mut faults = 0;
    while Instant::now() < end {
        let ids: Vec<RaftId> = group.members.keys().copied().collect();
        let pick = |rng: &mut StdRng| ids[rng.random_range(0..ids.len())];
        let leader = group.members.values().find(|store| leads(store));
        let leader = leader.map(Store::id);
        match rng.random_range(0..5) {
            0 => group.router.isolate(pick(&mut rng)),
            1 => group.router.isolate(leader.unwrap_or(ids[0])),
            2 => {
                for _ in 0..members {
                    group.router.cut(pick(&mut rng), pick(&mut rng));
                }
            }
            3 => {
                let id = leader.unwrap_or(ids[0]);
                running.lock().remove(&id);
                group.stop(id).await;
                sleep(Duration::from_millis(rng.random_range(0..900))).await;
                group.start(id).await;
                let store = group.members[&id].clone();
                running.lock().insert(id, store);
            }
            _ => {
                if let Some(leader) = leader {
                    // The member may no longer be the leader.
                    let _ = group.members[&leader].transfer_leader(pick(&mut rng)).await;
                }
            }
        }
        faults += 1;
        sleep(Duration::from_millis(rng.random_range(200..1200))).await;
        group.router.heal();
        sleep(Duration::from_millis(rng.random_range(0..600))).await;
    }
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.expect("it ends in order");
    }
    let leader = group.leader().await;
    let last = ledger.next.fetch_add(1, Ordering::Relaxed);
    leader
        .propose(create(last))
        .await
        .expect("the group has recovered");
    let state = group.settled().await;
    let acknowledged = std::mem::take(&mut *ledger.acknowledged.lock());
    let missing: Vec<u64> = acknowledged
        .iter()
        .copied()
        .filter(|number| state.get(config_id(*number)).is_none())
        .collect();
    assert!(missing.is_empty(), "seed {seed}: lost {missing:?}");
    assert!(!acknowledged.is_empty());
    tracing::info!(
        seed,
        members,
        faults,
        acknowledged = acknowledged.len(),
        "healed"
    );
    group.end().await;
}

/// `SHOAL_CHAOS_SEEDS` sets the number of seeds, and `SHOAL_SEED` the first one.
fn seeds() -> std::ops::Range<u64> {
    let number =
        |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let first = number("SHOAL_SEED", 1);
    first..first + number("SHOAL_CHAOS_SEEDS", 1)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn three_members_keep_acknowledged_writes_under_faults() {
    for seed in seeds() {
        chaos(3, seed, Duration::from_secs(8)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn five_raft_members_lose_no_committed_data_during_random_faults() {
    for seed in seeds() {
        chaos(5, seed, Duration::from_secs(6)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_raft_group_recovers_after_all_members_were_shut_down() {
    let mut group = Group::new(3, tuning()).await;
    let leader = group.leader().await;
    for number in 0..20 {
        leader
            .propose(create(number))
            .await
            .expect("the store is the leader");
    }
    let ids: Vec<RaftId> = group.members.keys().copied().collect();
    for id in &ids {
        group.stop(*id).await;
    }
    for id in &ids {
        group.start(*id).await;
    }
    assert_eq!(group.settled().await.list::<kind::Config>().count(), 20);
    let leader = group.leader().await;
    leader.bootstrap().await.expect("it has a group");
    assert!(matches!(
        *leader.leadership().borrow(),
        Leadership::Leader { .. }
    ));
    group.end().await;
}
