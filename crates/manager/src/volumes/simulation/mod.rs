//! Runs the leader's decisions against modelled nodes, with random faults. It checks that:
//!
//! 1. a task starts only on the current data, and on one instant of all its volumes;
//! 2. a former home acknowledges no write after a newer epoch has started;
//! 3. the promoted snapshot exists, and lacks no more than the promised writes;
//! 4. every acknowledged write remains on some node.
//!
//! `SHOAL_FAILOVER_SEEDS` selects the seeds, such as `0..20000`.

mod agent;
mod disk;
mod interactions;
mod ledger;
mod scenarios;
mod world;

use std::{env, panic};

use rand::RngExt;
use shoal_raft_store::State;
use shoal_types::{NodeId, object::ReplicaState, wire::LeaseAction};

use self::world::{World, spec};
use super::replicas::request::FailoverRequest;
use crate::testing::node_id;

impl World {
    fn inject_fault(&mut self, copies: u8) {
        let any = node_id(self.rng.random_range(1..=4));
        let node = if self.rng.random() { self.home() } else { any };
        let until = self.tick + self.rng.random_range(1..80);

        match self.rng.random_range(0..16) {
            0..3 => self.host(node).silent_until = until,
            3 | 4 => self.host(node).power_off(until),
            5 | 6 => self.host(any).full_until = until + 30,
            7 => _ = self.host(node).stopping.get_or_insert(LeaseAction::Suspend),
            8 => _ = self.host(node).stopping.get_or_insert(LeaseAction::Flush),
            9 | 10 => self.change_leader(1),
            11 => self.change_leader((until - self.tick) / 2),
            12 | 13 => _ = self.start_move(any),
            14 => {
                let request = FailoverRequest {
                    name: self.names[0].to_owned(),
                    is_forced: self.rng.random(),
                    ..FailoverRequest::default()
                };
                drop(self.leader.replicator.request_failover(request));
            }
            _ => {
                let failover = if self.rng.random() { "auto" } else { "manual" };
                let mut spec = spec(self.names, copies, failover);
                spec.extensions = self
                    .state
                    .service_named("db")
                    .unwrap()
                    .spec
                    .extensions
                    .clone();
                self.update(spec);
            }
        }
    }

    /// Returns whether the task writes, and exactly the wanted replicas are current.
    fn is_healthy(&self, copies: u8) -> bool {
        let roles: Vec<_> = self.record().replicas.values().copied().collect();
        let mut images = self
            .hosts
            .values()
            .flat_map(|host| host.disk.images.values());

        self.ledger.last_write() == self.tick
            && self.volume().body.moving.is_none()
            && roles == vec![ReplicaState::Eligible; usize::from(copies) - 1]
            && self.record().is_armed == self.record().lease.is_some()
            && images.all(|image| image.snapshots.len() <= 3)
    }

    fn assert_all_writes_remain(&self) {
        for name in self.names {
            let images = self
                .hosts
                .values()
                .filter_map(|host| host.disk.images.get(*name));
            let contents = images.flat_map(|image| {
                image
                    .diverged
                    .iter()
                    .copied()
                    .chain(image.live.map(|live| live.data))
            });
            assert!(
                !self.ledger.reachable(contents).contains(&false),
                "diverged writes were deleted"
            );
        }
    }
}

/// Returns the number of automatic failovers.
fn simulate(seed: u64) -> u32 {
    let names: &[&str] = if seed & 1 == 0 {
        &["data"]
    } else {
        &["data", "log"]
    };
    let copies = if seed & 2 == 0 { 2 } else { 3 };
    let mut service = spec(names, copies, "auto");
    service.extensions.compose = seed & 4 == 0;
    service.extensions.single_writer = seed & 8 == 0;
    let mut world = World::new(seed, names, service);

    world.has_faults = true;
    for _ in 0..12 {
        world.inject_fault(copies);
        let pause = world.rng.random_range(0..35);
        world.run(pause);
    }

    world.has_faults = false;
    let has_recovered = (0..400).any(|_| {
        world.run(1);
        // A daemon stops even if no leader answers.
        for host in world
            .hosts
            .values_mut()
            .filter(|host| host.stopping.is_some())
        {
            host.power_off(0);
        }
        world.is_healthy(copies)
    });
    let tasks = world
        .state
        .tasks()
        .map(|task| (task.node, task.desired, &task.status));
    assert!(
        has_recovered,
        "{:?}\n{:?}\n{:?}",
        world.volume(),
        world.hosts,
        tasks.collect::<Vec<_>>()
    );
    world.assert_all_writes_remain();
    world.automatic_failovers
}

#[test]
fn random_faults_never_break_the_failover_invariants() {
    let seeds = env::var("SHOAL_FAILOVER_SEEDS").unwrap_or_else(|_| "0..300".to_owned());
    let (first, end) = seeds.split_once("..").expect("a range such as 0..20000");
    let (first, end): (u64, u64) = (first.parse().unwrap(), end.parse().unwrap());

    let (mut failovers, mut failed) = (0, Vec::new());
    for seed in first..end {
        match panic::catch_unwind(|| simulate(seed)) {
            Ok(count) => failovers += u64::from(count),
            Err(_) => failed.push(seed),
        }
        if failed.len() == 10 {
            break;
        }
    }

    println!("{failovers} automatic failovers");
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
    assert!(
        failovers >= (end - first) / 10,
        "the faults cause too few failovers"
    );
}

/// Returns the state of a healthy cluster, and the node with its replica.
pub(super) fn replicated_state() -> (State, NodeId) {
    let (world, _, replica) = scenarios::cluster("auto");
    (world.state, replica)
}
