//! Moves a retiring node's volumes, and waits for its replicas and images.

use std::collections::BTreeSet;

use shoal_types::{
    Id, NodeId,
    anonymous::generation,
    host_path,
    image::CopyStatus,
    object::{Activity, ReplicaState, Task, Volume},
};

use super::plan::{Action, Planner};
use crate::{
    images, private_images,
    volumes::{
        self, VolumeError, directories,
        groups::ServiceGroup,
        mounts, needs,
        nodes::{copy_on, has_btrfs, has_image, is_lost, node_name},
        sets, split,
    },
};

fn replica_on(volume: &Volume, node: NodeId) -> Option<ReplicaState> {
    volume
        .extensions
        .replication
        .as_ref()?
        .replicas
        .get(&node)
        .copied()
}

impl Planner<'_> {
    /// Plans either the named volumes or the anonymous ones.
    pub(super) fn move_volumes(&mut self, are_anonymous: bool) {
        let (state, node) = (self.state, self.node);
        let recorded = state
            .volumes()
            .filter(|own| [own.body.home, own.destination()].contains(&Some(node.id)));
        let reported = node.description.extensions.volumes.keys();
        let mut names: BTreeSet<&String> = recorded.map(|own| &own.name).chain(reported).collect();
        names.retain(|name| {
            generation(name).is_some() == are_anonymous
                && !crate::projects::forks::is_in_fork(state, name)
                && !host_path::is_reserved(name)
                && copy_on(node, name).is_none_or(|copy| !copy.has_options)
        });

        // A backup can bring a saved host directory to another node.
        let saved =
            directories::saved_on(state, node.id).filter(|_| self.abandons() && !are_anonymous);
        names.extend(saved.map(|(own, _)| &own.name));

        while let Some(name) = names.pop_first() {
            let volume = state.volume(name);
            if let Some(moving) = volume.and_then(|own| own.body.moving) {
                self.step(
                    Action::AwaitMove,
                    format!(
                        "wait until volume {name} is on {}",
                        node_name(state, moving.to)
                    ),
                );
            } else if volume.is_some_and(|own| {
                (!self.is_down() || own.destination().is_some_and(|id| !is_lost(state, id)))
                    && matches!(
                        own.activity(),
                        Activity::Staging | Activity::Replacing | Activity::Promoting
                    )
            }) {
                self.step(Action::Await, format!("wait until volume {name} is ready"));
            } else if self.must_move(name) {
                let companions = self.move_volume(name);
                names.retain(|name| !companions.contains(name));
            }
        }
    }

    /// Returns whether the node has the volume's current data. Reports any other data as a loss.
    fn must_move(&mut self, name: &str) -> bool {
        let (state, id, copy) = (self.state, self.node.id, copy_on(self.node, name));
        let has_files = copy.is_some_and(|copy| !copy.is_empty)
            || (generation(name).is_none()
                && self.inventory.is_some_and(|own| own.volumes.contains(name)));

        let is_lone_data = if let Some(volume) = state.volume(name) {
            let home = volume.body.home;
            if home == Some(id) {
                return copy.is_some() || !volumes::volume_services(state, volume).is_empty();
            }
            // The user has accepted the loss of this copy with the restore that replaced it.
            let is_redundant = replica_on(volume, id).is_some()
                || (self.abandons() && volume.is_restored())
                || copy.is_some_and(|copy| volume.body.supersedes(copy.epoch));
            !is_redundant || home.is_none_or(|home| is_lost(state, home))
        } else if state.volume_copies(name).count() == 1 && !split::is_node_local(state, name, id) {
            // An empty volume may be declared as external, or may have been filled since the report.
            return has_files || (generation(name).is_none() && !self.is_down());
        } else {
            true
        };

        if has_files && is_lone_data {
            let remedy = if self.is_down() {
                "To save it, start the server".to_owned()
            } else {
                let node = node_name(state, id);
                format!(
                    "Save it with \"shoal volume export --node {node} {name}\", or remove it there"
                )
            };
            self.lose(format!(
                "volume {name} has a copy there that cannot move, and whose files may be on no other node. {remedy}"
            ));
        }
        false
    }

    /// Plans the move of a volume, and returns those that go with it.
    fn move_volume(&mut self, name: &str) -> Vec<String> {
        let (state, volume) = (self.state, self.state.volume(name));
        if self.abandons() {
            let is_cache = volume.is_some_and(|own| own.extensions.is_expendable)
                || (generation(name).is_some()
                    && !needs::stranded(state, self.node).contains(&name));
            self.plan
                .stranded
                .extend((!is_cache).then(|| name.to_owned()));
            return Vec::new();
        }
        if self.is_down() {
            self.lose(format!(
                "volume {name} cannot move while the node is down. Start the server, or use \"shoal node replace\", which \
                 continues from its replica or backup"
            ));
            return Vec::new();
        }

        let group = ServiceGroup::of_volume(state, name);
        let set = volume.map(|own| sets::of_group(state, own, group.as_ref()));
        let names = set
            .as_ref()
            .map_or_else(|| vec![name.to_owned()], sets::linked::VolumeSet::names);
        let (failure, all) = (set.and_then(|own| own.last_failure()), names.join(", "));
        if let Some(failure) = failure.filter(|own| own.at >= self.since) {
            self.lose(format!(
                "volume {all} failed to move to {}: {}",
                node_name(state, failure.to),
                failure.message
            ));
            return names;
        }

        let mut tasks = self.unplaced_tasks();
        tasks.retain(|task| {
            mounts::used(task).any(|own| names.contains(&own))
                || group
                    .iter()
                    .any(|own| own.services().any(|service| service.id == task.service))
        });
        let (mut targets, is_protected) = (
            self.targets(),
            names.iter().any(|own| has_image(state, own)),
        );
        targets.sort_by_key(|node| {
            (
                failure.is_some_and(|own| own.to == node.id),
                volume.and_then(|own| replica_on(own, node.id)).is_none(),
            )
        });

        let mut reason =
            "no other node is active and healthy. Add one: shoal node add USER@HOST".to_owned();
        for target in targets {
            let (to, host) = (target.id, node_name(state, target.id));
            reason = match volumes::move_volume(state, name, to, Id::from_random([0; 17]), self.now)
            {
                Err(VolumeError::Moving { name, .. } | VolumeError::Busy { name }) => {
                    self.step(Action::Await, format!("wait until volume {name} is ready"));
                    return names;
                }
                Err(refusal) => refusal.to_string(),
                Ok(_) if is_protected && !has_btrfs(target) => format!("{host} cannot use btrfs"),
                Ok(_) if !self.book(&tasks, to) => format!("{host} has no room for its tasks"),
                Ok(_) => {
                    // The scheduler chooses the node of an anonymous volume that is in use.
                    let host = if generation(name).is_some() {
                        "another node"
                    } else {
                        &host
                    };
                    self.step(
                        Action::Move {
                            volume: name.to_owned(),
                            to,
                        },
                        describe(&all, host, &tasks),
                    );
                    return names;
                }
            };
        }
        self.lose(format!("volume {all} cannot move: {reason}"));
        names
    }

    /// Waits until each protected volume has its copies on other nodes, as far as there are any.
    pub(super) fn await_replicas(&mut self) {
        let (state, id) = (self.state, self.node.id);
        for volume in state.volumes() {
            let (name, role) = (&volume.name, replica_on(volume, id));
            let (Some(protect), Some(home)) = (&volume.extensions.protect, volume.body.home) else {
                continue;
            };
            if !protect.is_image() || (role.is_none() && copy_on(self.node, name).is_none()) {
                continue;
            }

            let failover = volume
                .extensions
                .replication
                .as_ref()
                .and_then(|own| own.last_failover);
            if role == Some(ReplicaState::Diverged) && !self.is_down() {
                self.lose(format!("volume {name} has writes there that its failover has abandoned. Wait until they are a snapshot, and save what you need: shoal volume snapshot ls {name}"));
            } else if role == Some(ReplicaState::Diverged)
                || failover.is_some_and(|own| own.from == id)
            {
                self.plan.notes.insert(format!(
                    "the writes that the failover of {name} has abandoned stay behind"
                ));
            }
            if is_lost(state, home) {
                if home != id {
                    self.lose(format!(
                        "volume {name} has lost its home, so it needs this copy. See: shoal status"
                    ));
                }
                continue;
            }
            self.plan
                .notes
                .insert(format!("the node's snapshots of {name} stay behind"));

            let (users, mut hosts) = (sets::of_tasks(state, volume).users, self.targets());
            hosts.retain(|own| has_btrfs(own) && users.iter().all(|user| user.request.suits(own)));
            let (wanted, possible) = (usize::from(protect.copies), hosts.len());
            if possible < wanted {
                self.plan.notes.insert(format!(
                    "volume {name} will have {possible} of its {wanted} copies"
                ));
            }

            let current = state.nodes().filter(|own| {
                own.id != id
                    && !is_lost(state, own.id)
                    && (own.id == home
                        || replica_on(volume, own.id) == Some(ReplicaState::Eligible))
            });
            if current.count() < wanted.min(possible) {
                self.step(
                    Action::Await,
                    format!("wait until volume {name} has its copies on other nodes"),
                );
            }
        }
    }

    pub(super) fn await_images(&mut self) {
        let (state, node) = (self.state, self.node);
        let mut is_copying = false;
        for (id, own) in &node.description.extensions.images {
            let mut copies = images::copies(state, id);
            copies.retain(|(other, _)| other.id != node.id && !other.is_sick());
            let has = |wanted| copies.iter().any(|(_, status)| *status == wanted);
            let is_last = *own == CopyStatus::Present && !has(Some(CopyStatus::Present));

            if !images::is_used(state, id) {
                continue;
            }
            if is_last && self.is_down() {
                self.lose(format!(
                    "image {id} is on no other node. Start the server, or build and deploy it again"
                ));
            } else {
                is_copying |= is_last || has(None);
            }
        }

        // The credentials of a private image may have expired.
        for image in state
            .services()
            .filter_map(|own| own.spec.task.private_image())
        {
            let holders = state
                .nodes()
                .filter(|own| !is_lost(state, own.id) && private_images::holds(own, image));
            is_copying |= holders.map(|own| own.id).eq([node.id]);
        }
        if is_copying {
            self.step(
                Action::Await,
                "wait until other nodes have its images".to_owned(),
            );
        }
    }
}

fn describe(volumes: &str, host: &str, tasks: &[&Task]) -> String {
    let services: BTreeSet<&str> = tasks.iter().map(|own| own.service_name.as_str()).collect();
    let effect = if tasks.is_empty() {
        ""
    } else {
        ", which restarts "
    };
    format!(
        "move volume {volumes} to {host}{effect}{}",
        Vec::from_iter(services).join(", ")
    )
}
