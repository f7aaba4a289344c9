//! Cluster images: building, copying, pruning and losing them.

use rand::{RngExt, rngs::StdRng};
use shoal_manager::{
    for_simulation::assignments,
    images::{holders, origin},
};
use shoal_raft_store::State;
use shoal_types::{
    image::{CopyStatus, ImageRole, digest_of},
    spec::{ServiceSpec, TaskSpec},
};

use crate::{mutants::Mutant, world::World};

/// The number of nodes that should have a copy of each cluster image.
const COPIES: usize = 3;

pub(crate) fn is_cluster_image(reference: &str) -> bool {
    digest_of(reference).is_some()
}

/// Gives `spec` an image that no node has yet.
pub(super) fn rebuild(spec: &mut ServiceSpec, rng: &mut StdRng) {
    spec.task.container.image = format!("built@sha256:{:016x}", rng.random::<u64>());
}

impl World {
    /// Simulates a deployment through the manager `host`: builds the image there if it is new, and
    /// records the image's origin in `spec`.
    pub(crate) fn pin_image(&mut self, host: usize, state: &State, spec: &mut ServiceSpec) {
        let current = state.service_named(&spec.name).map(|old| &*old.spec.task);
        let reference = spec.task.container.image.clone();
        let machine = &mut self.hosts[host];
        if let Some(id) = digest_of(&reference)
            && current.is_none_or(|current| current.container.image != reference)
        {
            machine.disk.images.insert(id.to_owned());
            machine.disk.just_built.insert(id.to_owned());
        }
        let found = origin(state, current, &reference, Some(machine.node));
        if spec.task.extensions.image_origin != found {
            spec.task.extensions.image_origin = found;
        }
    }

    /// Returns whether `host` has the image of `spec`, after fetching it if necessary.
    pub(crate) fn has_image(&mut self, host: usize, spec: &TaskSpec) -> bool {
        spec.cluster_image().is_none_or(|id| self.fetch(host, id))
    }

    fn fetch(&mut self, host: usize, id: &str) -> bool {
        if self.hosts[host].disk.images.contains(id) {
            return true;
        }
        let sources = holders(self.witness.state(), id).into_iter();
        let mut sources = sources.filter_map(|node| self.reach(host, node));
        let is_available = sources.any(|source| self.hosts[source].disk.images.contains(id));
        is_available && self.hosts[host].disk.images.insert(id.to_owned())
    }

    /// Fetches the images that the node should copy, and updates the statuses that it reports.
    pub(super) fn sync_images(&mut self, host: usize) {
        if self.chaos && self.rng.random_ratio(1, 20) {
            self.remove_images(host);
        }
        let Some(set) = self.hosts[host].agent.assignments.clone() else {
            return;
        };
        self.hosts[host].disk.image_statuses.clear();
        for (reference, role) in &set.extensions.images {
            let Some(id) = digest_of(reference) else {
                continue;
            };
            let has_failed = *role == ImageRole::Copy && !self.fetch(host, id);
            let disk = &mut self.hosts[host].disk;
            disk.just_built.remove(id);
            if has_failed {
                disk.image_statuses
                    .insert(id.to_owned(), CopyStatus::Failed);
            } else if disk.images.contains(id) {
                disk.image_statuses
                    .insert(id.to_owned(), CopyStatus::Present);
            }
        }
    }

    /// Deletes images from the node in two ways. A prune removes unprotected images. Simulated data
    /// loss removes images of which another manager has reported a copy.
    fn remove_images(&mut self, host: usize) {
        if self.hosts[host].disk.images.is_empty() {
            return;
        }
        let state = self.witness.state();
        let protected = assignments(state, self.hosts[host].node).extensions.images;
        let is_protected = |id: &str| {
            !self.is(Mutant::PruneEverything)
                && protected.keys().any(|name| digest_of(name) == Some(id))
        };
        let is_elsewhere = |id: &str| {
            self.hosts.iter().enumerate().any(|(index, other)| {
                let node = state.node(&other.node).filter(|node| node.is_manager());
                let status = node.and_then(|node| node.description.extensions.images.get(id));
                index != host
                    && status == Some(&CopyStatus::Present)
                    && other.disk.images.contains(id)
            })
        };
        let disk = &self.hosts[host].disk;
        let mut kept = disk.images.clone();
        kept.retain(|id| disk.just_built.contains(id) || (is_protected(id) && !is_elsewhere(id)));
        self.hosts[host].disk.images = kept;
    }

    /// Returns an error if a service's current or previous image has too few copies.
    pub(crate) fn missing_copies(&self, state: &State) -> Option<String> {
        let previous = state
            .services()
            .filter_map(|s| Some(&*s.previous.as_ref()?.spec));
        let specs = state
            .services()
            .map(|service| &service.spec)
            .chain(previous);
        let mut ids = specs.filter_map(|spec| spec.task.cluster_image());
        ids.find_map(|id| {
            let copies = self
                .hosts
                .iter()
                .filter(|host| host.disk.images.contains(id));
            let copies = copies.count();
            (copies < COPIES.min(self.hosts.len())).then(|| format!("{id} has {copies} copies"))
        })
    }
}
