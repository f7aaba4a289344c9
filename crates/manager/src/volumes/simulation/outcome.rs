//! Ends the faults, and checks the state that the cluster reaches.

use std::collections::BTreeSet;

use shoal_types::{
    object::{Activity, FirstUse, ReplicaState, Replication, UpdateState, Volume},
    spec::{Availability, ServiceMode},
};

use super::{project::service_of, world::World};
use crate::{
    testing::node_id,
    volumes::{
        copies::outdated::outdated, lifecycle::Action, mounts, replicas::unit::failover_obstacle,
        sets::members::ServiceGroup,
    },
};

impl World {
    /// Returns whether all tasks write, and exactly the wanted replicas are current.
    pub(super) fn is_healthy(&self) -> bool {
        let is_current = |record: &Replication| {
            let roles: Vec<_> = record.replicas.values().copied().collect();
            roles == vec![ReplicaState::Eligible; usize::from(self.copies) - 1]
                && record.is_armed == record.lease.is_some()
        };
        let is_sound = |volume: &Volume| {
            let (record, protect) = (&volume.extensions.replication, &volume.extensions.protect);
            let wants_replicas = protect.as_ref().is_some_and(|protect| protect.copies > 1);
            volume.activity() == Activity::Idle
                && record.as_deref().map_or(!wants_replicas, is_current)
        };
        let mut images = self
            .hosts
            .values()
            .flat_map(|host| host.disk.images.values());

        self.ledgers
            .values()
            .all(|ledger| ledger.last_write() == self.tick)
            && self.state.volumes().all(|volume| is_sound(volume))
            && (self.has_overrides || images.all(|image| image.snapshots.len() <= 3))
    }

    /// Runs until the cluster stays healthy. It gets help only if a user has overruled it.
    pub(super) fn assert_recovery(&mut self) {
        self.has_faults = false;
        for node in (1..=4).map(node_id) {
            self.set_availability(node, Availability::Active);
            let host = self.host(node);
            (host.silent_until, host.full_until) = (0, 0);
            // A daemon stops even if no leader answers.
            if host.stopping.is_some() {
                host.power_off(0);
            }
        }

        let mut healthy_ticks = 0;
        for tick in 1..600_u32 {
            if tick % 20 == 1 {
                self.resume_services();
            }
            if tick.is_multiple_of(5) && self.is_mixed() {
                self.restore_project();
            }
            if tick.is_multiple_of(20) && self.has_overrides && healthy_ticks == 0 {
                self.repair();
            }

            self.run(1);
            healthy_ticks = if self.is_healthy() {
                healthy_ticks + 1
            } else {
                0
            };
            if healthy_ticks == 5 {
                return;
            }
        }

        let tasks = self.state.tasks().filter(|task| task.desired.wants_run());
        let tasks: Vec<_> = tasks
            .map(|task| (task.status.state, &task.status.err))
            .collect();
        let volumes: Vec<_> = self.state.volumes().collect();
        panic!("no recovery: {tasks:?}\n{volumes:?}\n{:?}", self.hosts);
    }

    /// Gives each group time to reach one node, which is the state that a plan describes. Its tasks
    /// are healthy even while the move waits for a leader or a retry.
    pub(super) fn gather_groups(&mut self) {
        for _ in 0..600 {
            let is_gathered = ServiceGroup::all(&self.state).iter().all(|group| {
                let records = group.records(&self.state);
                records
                    .iter()
                    .all(|volume| volume.body.home == records[0].body.home)
            });
            if is_gathered && self.is_healthy() {
                return;
            }
            self.run(1);
        }
        assert!(self.is_healthy(), "no recovery while a group gathers");
    }

    /// Starts the stopped services, and repeats the updates that a failure has paused.
    pub(super) fn resume_services(&mut self) {
        for service in self.state.services().cloned().collect::<Vec<_>>() {
            let is_paused = service
                .update
                .as_ref()
                .is_some_and(|own| own.state == UpdateState::Paused);
            if is_paused || service.replicas() == Some(0) {
                self.edit_service(&service.spec.name, |spec| {
                    spec.mode = ServiceMode::Replicated { replicas: 1 };
                    spec.task.force_update += 1;
                });
            }
        }
    }

    /// Follows the advice that waiting tasks and `shoal status` give.
    fn repair(&mut self) {
        for volume in self.state.volumes().cloned().collect::<Vec<_>>() {
            let name = volume.name.as_str();
            let copies = self.state.volume_copies(name);
            let copies: BTreeSet<_> = copies.map(|(node, copy)| (copy.epoch, node.id)).collect();
            let home = volume.body.home.filter(|home| {
                outdated(&self.state, &volume).is_none()
                    && match volume.body.first_use() {
                        FirstUse::Create => true,
                        FirstUse::Adopt => copies.iter().any(|(_, node)| node == home),
                        FirstUse::Refuse => copies.contains(&(volume.body.epoch, *home)),
                    }
            });

            match (volume.activity(), home, copies.last()) {
                (Activity::Idle, Some(home), _) => {
                    for (_, other) in copies.iter().filter(|(_, node)| *node != home) {
                        self.host(*other).disk.image(name).set_aside();
                    }
                    let first = self
                        .state
                        .volume(self.names_of(service_of(name))[0])
                        .unwrap();
                    self.request(name, Action::Move, first.body.home.unwrap_or(home));
                }
                (Activity::Idle | Activity::Released, _, Some((_, newest))) => {
                    _ = self.request(name, Action::Home, *newest);
                }
                (Activity::Idle | Activity::Missing, ..) => {
                    _ = self.request(name, Action::Restore, node_id(1));
                }
                _busy => {}
            }
        }
    }

    pub(super) fn assert_all_writes_remain(&self) {
        for (name, ledger) in &self.ledgers {
            let images = self
                .hosts
                .values()
                .filter_map(|host| host.disk.images.get(name));
            let contents = images.flat_map(|image| {
                let kept = image.diverged.iter().chain(image.named.values());
                kept.copied().chain(image.live.map(|live| live.data))
            });
            assert!(
                !ledger.reachable(contents).contains(&false),
                "writes to {name} were deleted"
            );
        }
    }

    pub(super) fn assert_promise_is_kept(&self) {
        let Some(promise) = &self.promise else { return };
        for volume in self.state.volumes() {
            let service = self.state.service_named(service_of(&volume.name)).unwrap();
            if mounts::requests_protection(&service.spec.task) {
                let obstacle = failover_obstacle(&self.state, volume);
                assert_eq!(
                    promise.get(&volume.name),
                    obstacle.as_ref(),
                    "the plan was wrong"
                );
            }
        }
    }
}
