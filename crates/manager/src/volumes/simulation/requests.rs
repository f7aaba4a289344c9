//! Makes each request of the life cycle through the function that serves it in the leader.

use std::time::Duration;

use rand::RngExt;
use shoal_raft_store::{Change, VolumeChange};
use shoal_types::{
    Id, NodeId, Slot,
    object::{OperationSource, PointSource},
};

use super::{
    project::{service_of, set_protection},
    world::World,
};
use crate::volumes::{
    homes::{
        merge::{plan_merge, select_after},
        request::{release_volume, set_volume_home},
    },
    lifecycle::{self, Action},
    mounts::next_task,
    moves::{
        request::move_volume,
        transfers::{Discard, discards},
    },
    protection::conversion::{Conversion, conversions},
    replicas::request::FailoverRequest,
    restore::request::{Restore, start_restore},
};

impl World {
    /// Requests `action`, on `node` if it needs one. Returns whether it has started.
    pub(super) fn request(&mut self, name: &str, action: Action, node: NodeId) -> bool {
        let (state, now) = (&self.state, self.now().wall);
        let id = Id::from_random(self.rng.random());

        match action {
            Action::Move => {
                move_volume(state, name, node, id, now).is_ok_and(|all| self.commit(all))
            }
            Action::Restore => self.restore(name),
            Action::Convert => self.convert(name),
            Action::Snapshot | Action::Backup => {
                self.save(name, action, &self.tick.to_string()).is_some()
            }
            Action::Failover => {
                let request = FailoverRequest {
                    name: name.to_owned(),
                    is_forced: self.rng.random(),
                    ..FailoverRequest::default()
                };
                let steady = self.now().steady;
                self.leader.replicator.observe(state, steady);
                self.leader.replicator.request_failover(request).is_ok()
            }
            Action::Merge => self.merge(name),
            Action::Home => set_volume_home(state, name, node, id, now)
                .is_ok_and(|all| self.overrule(name, all)),
            Action::Release => {
                release_volume(state, name).is_ok_and(|all| self.overrule(name, all))
            }
            Action::Remove => self.discard(name),
        }
    }

    fn overrule(&mut self, name: &str, mut changes: Vec<Change>) -> bool {
        if changes.is_empty() {
            return false;
        }

        changes.extend(select_after(&self.state, name, &changes));
        self.points.expected.remove(name);
        self.give_up_data(name);
        self.commit(changes)
    }

    /// Restores any backup of the volume, or any snapshot on its home.
    fn restore(&mut self, name: &str) -> bool {
        let home = self.state.volume(name).and_then(|volume| volume.body.home);
        let mut sources = Vec::new();
        for (volume, snapshot) in self.backups.keys().filter(|key| key.0 == name).cloned() {
            sources.push((OperationSource::Backup { volume, snapshot }, None));
        }
        if let Some(node) = home {
            for snapshot in self.host(node).disk.image(name).named.keys().cloned() {
                let volume = name.to_owned();
                sources.push((OperationSource::Snapshot { volume, snapshot }, home));
            }
        }

        let (source, node) = self.pick(&sources);
        let request = Restore {
            name: name.to_owned(),
            source,
            data_at: None,
            node,
        };
        let id = Id::from_random(self.rng.random());
        start_restore(&self.state, &request, id, self.now().wall)
            .is_ok_and(|change| self.commit(vec![change]))
    }

    /// Deploys the volume with protection, which converts it if it is a directory.
    fn convert(&mut self, name: &str) -> bool {
        let (service, copies) = (service_of(name), self.copies);
        let failover = self.pick(&["auto", "auto", "manual"]);
        self.edit_service(service, |spec| set_protection(spec, copies, failover));

        let mut task = next_task(self.state.service_named(service).unwrap(), Slot(1));
        task.spec
            .container
            .mounts
            .retain(|mount| mount.target.ends_with(name));
        let steps = conversions(&self.state, &task, self.now().wall);
        matches!(steps[..], [(Conversion::Start(_), _)])
    }

    /// Takes a snapshot or a backup with this ID.
    pub(super) fn save(&mut self, name: &str, action: Action, id: &str) -> Option<PointSource> {
        let volume = self.state.volume(name)?.clone();
        lifecycle::check(&self.state, &volume, action, self.now().wall).ok()?;
        let node = volume.body.home.filter(|home| self.is_connected(*home))?;
        let image = self.host(node).disk.image(name);
        let data = image
            .live
            .filter(|live| live.epoch == volume.body.epoch)?
            .data;

        let id = id.to_owned();
        if action == Action::Backup {
            self.backups.insert((name.to_owned(), id.clone()), data);
            return Some(PointSource::Backup { id });
        }
        image.named.insert(id.clone(), data);
        Some(PointSource::Snapshot { node, name: id })
    }

    fn merge(&mut self, name: &str) -> bool {
        let Ok(merges) = plan_merge(&self.state, name) else {
            return false;
        };

        for merge in merges {
            let id = Id::from_random(self.rng.random());
            let changes = merge.changes(&self.state, id, self.now().wall);
            if matches!(
                changes.first(),
                Some(Change::Volume(VolumeChange::Claim { .. }))
            ) {
                self.give_up_data(&merge.name);
            }
            assert!(self.commit(changes));

            for source in merge.sources {
                if self.is_connected(source) {
                    self.host(source).disk.image(&merge.name).set_aside();
                }
            }
        }
        true
    }

    /// Deletes the superseded copies, as the leader would a week later.
    fn discard(&mut self, name: &str) -> bool {
        let mut expired = discards(
            &self.state,
            self.now().wall.after(Duration::from_hours(8 * 24)),
        );
        expired.retain(|discard| discard.name == name);

        for Discard { node, epoch, .. } in &expired {
            let image = self.host(*node).disk.image(name);
            image
                .live
                .take_if(|live| live.epoch == *epoch && !live.is_touched);
        }
        !expired.is_empty()
    }
}
