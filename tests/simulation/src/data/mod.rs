//! Stateful workloads: databases on volumes, cluster images and scheduled jobs.
//!
//! The managers' decisions are real. The nodes' disks and the transfers between them are models.

mod images;
mod schedules;
mod volumes;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};
use shoal_types::{
    ServiceId,
    image::CopyStatus,
    object::NodeDescription,
    spec::{ServiceMode, ServiceSpec, UpdateOrder, VolumePolicy},
};

pub(crate) use self::{
    images::is_cluster_image,
    schedules::RunWitness,
    volumes::{TransferStep, sources, waits_at_home},
};
use crate::world::{What, World};

/// The contents of a machine's disk, which survive crashes and reboots.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    /// The volumes by name, and the host directories by path.
    volumes: BTreeMap<String, volumes::Replica>,
    images: BTreeSet<String>,
    /// Images that were built on this node but are not in its assignments yet. Simulated prunes
    /// skip them.
    just_built: BTreeSet<String>,
    /// The status of each cluster image in the node's assignments.
    image_statuses: BTreeMap<String, CopyStatus>,
}

impl Disk {
    /// Adds the volumes and images to a node's description.
    pub(crate) fn describe(&self, description: &mut NodeDescription) {
        let volumes = self
            .volumes
            .iter()
            .filter(|(name, _)| !name.starts_with('/'));
        let copies = volumes.map(|(name, replica)| (name.clone(), replica.describe()));
        description.extensions.volumes = copies.collect();
        let paths = self.volumes.keys().filter(|name| name.starts_with('/'));
        let paths = paths.map(|path| (crate::projects::STACK.to_owned(), path.into()));
        description.extensions.host_paths = paths.collect();
        let images = &mut description.extensions.images;
        images.clone_from(&self.image_statuses);
    }
}

/// The simulation's own record of writes and job runs. The checks use it as the expected result.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The IDs of all writes, by volume. Volumes whose policy allows data loss are not tracked.
    writes: BTreeMap<String, BTreeSet<u64>>,
    last_write: u64,
    /// For each scheduled job, the latest run number at the time when fault injection stopped.
    pub(crate) runs_at_healing: BTreeMap<ServiceId, u64>,
}

impl World {
    /// Does a node's periodic work on its disk, and reports the changes.
    pub(crate) fn disk_tick(&mut self, host: usize) {
        let pause = self.between(100_000, 700_000);
        self.later(host, pause, What::DiskTick);
        self.sync_images(host);
        self.send_description(host);
    }
}

/// Gives a new service a random workload type: a database, a scheduled job, a service with a
/// locally built image, or a single writer.
pub(crate) fn specialize(spec: &mut ServiceSpec, rng: &mut StdRng) {
    match rng.random_range(0..6) {
        0 => schedules::schedule(spec, rng),
        1 => images::rebuild(spec, rng),
        2 => {
            spec.mode = ServiceMode::Replicated { replicas: 1 };
            spec.extensions.single_writer = true;
            let label = ServiceSpec::WRITERS_LABEL.to_owned();
            spec.labels.insert(label, "one".to_owned());
        }
        _ => {
            let (follow, stay) = (Some(VolumePolicy::Follow), Some(VolumePolicy::Stay));
            let policies = [follow, follow, stay, None];
            spec.extensions.volume_policy = policies.choose(rng).copied().flatten();
            let replicas = rng.random_range(1..=2);
            spec.mode = ServiceMode::Replicated { replicas };
            spec.task.container.stop_grace = Duration::from_secs(1);
            spec.task.container.mounts = vec![volumes::mount(&spec.name, replicas > 1)];
        }
    }
    restrict(spec, rng);
}

/// Adjusts a spec after a random edit, so that it is still valid for its workload type.
pub(crate) fn restrict(spec: &mut ServiceSpec, rng: &mut StdRng) {
    if spec.task.extensions.image_origin.is_some() && rng.random() {
        images::rebuild(spec, rng);
    }
    if spec.mode.is_job() {
        (spec.update.order, spec.rollback.order) = (UpdateOrder::StopFirst, UpdateOrder::StopFirst);
    }
    if !spec.task.container.mounts.is_empty() {
        volumes::restrict(spec);
    }
}
