//! Finds what a retiring node has that the cluster cannot move.

use std::{collections::BTreeSet, path::Path};

use shoal_raft_store::State;
use shoal_types::{
    Slot, host_path,
    image::digest_of,
    object::{PointSource, kind},
};

use super::{plan::Planner, tasks::is_replicated};
use crate::{
    schedule::Request,
    volumes::{directories, mounts::next_task, nodes::copy_on, sets::host_paths},
};

/// The facts that only the node itself knows.
#[derive(Debug, Default)]
pub struct Inventory {
    /// The standalone containers.
    pub containers: Vec<String>,
    /// The volumes that have files on the server.
    pub volumes: BTreeSet<String>,
    /// The tags of its images. A build on another node cannot use them as base images.
    pub tags: Vec<String>,
}

/// Returns the images that services and their rollbacks name without a digest. Nodes do not copy them.
pub fn unpinned_images(state: &State) -> BTreeSet<&str> {
    let all = state
        .service_images()
        .chain(crate::projects::deployments::images(state));
    all.filter(|name| {
        digest_of(name).is_none() && shoal_types::project_files::id_of(name).is_none()
    })
    .collect()
}

impl Planner<'_> {
    pub(super) fn find_leftovers(&mut self) {
        self.find_host_paths();

        if let Some(inventory) = self.inventory {
            if !inventory.tags.is_empty() {
                let (shown, others) = inventory.tags.split_at(inventory.tags.len().min(20));
                self.plan.notes.insert(format!("these image tags stay behind, so \"shoal save\" any that you cannot pull or build again: {}{}", shown.join(", "), if others.is_empty() { "" } else { ", and more" }));
            }

            for name in &inventory.containers {
                self.lose(format!(
                    "container {name} belongs to no service. Deploy it as one, or remove it there"
                ));
            }
            for name in inventory
                .volumes
                .iter()
                .filter(|own| !host_path::is_reserved(own))
            {
                if copy_on(self.node, name).is_none_or(|copy| copy.has_options) {
                    self.lose(format!(
                        "volume {name} cannot move, because it belongs to one container or has driver options. \
                         Copy its files to a named volume, and remove it there"
                    ));
                }
            }
        }

        for record in self.state.list::<kind::LocalPoint>() {
            let mut sources = record.body.point.volumes.values();
            if sources.any(
                |own| matches!(own, PointSource::Snapshot { node, .. } if *node == self.node.id),
            ) {
                self.plan.notes.insert(format!(
                    "the restore point {} loses its snapshots on the node",
                    record.name
                ));
            }
        }
        self.plan.notes.insert(
            "the node's logs, its build cache, and images that no release uses stay behind"
                .to_owned(),
        );
    }

    fn find_host_paths(&mut self) {
        let (state, node) = (self.state, self.node);
        // The plan lists these as volumes to restore.
        let abandons = self.abandons();
        let is_saved = |path: &Path| {
            abandons
                && directories::all(state).any(|(volume, own)| {
                    path.starts_with(own)
                        && (volume.is_restored()
                            || (volume.body.home == Some(node.id) && !volume.body.users.is_empty()))
                })
        };
        let mut paths = BTreeSet::new();
        for (stack, path) in &node.description.extensions.host_paths {
            let homes = state.get_by_name::<kind::Homes>(stack);
            let nodes = homes.and_then(|own| own.body.paths.get(path));
            if nodes.is_none_or(|nodes| nodes.contains(&node.id)) {
                paths.insert(path.as_path());
            } else if host_path::is_data(path) && !is_saved(path) {
                self.lose(format!("{} has earlier files of {stack} there. Copy what you need, and rename or unmount the directory", host_paths::describe(path)));
            }
        }

        for service in state.services() {
            // A service without tasks may have run on any node that suits it.
            let nodes: BTreeSet<_> = state
                .tasks_of(service.id)
                .filter_map(|task| task.node)
                .collect();
            let has_run =
                nodes.contains(&node.id) || (nodes.is_empty() && !service.spec.extensions.compose);
            if has_run && Request::of(&next_task(service, Slot(1))).suits(node) {
                let is_alone = is_replicated(service) && nodes.len() == 1;
                let needed =
                    host_paths::of(&service.spec.task).filter(|own| own.is_written || is_alone);
                paths.extend(needed.map(|own| own.path));
            }
        }

        for path in paths.into_iter().filter(|path| !is_saved(path)) {
            self.lose(format!(
                "{} cannot move. Copy its files to another node, and give its services the constraint node.hostname==NODE",
                host_paths::describe(path)
            ));
        }
    }
}
