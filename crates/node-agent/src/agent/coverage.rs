//! Keeps the volumes of the node's saved directories, and reports written data that no spec shows.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use shoal_engine::{
    Selection, Snapshot,
    blueprint::{MountPoint, MountSource},
    clock,
    volumes::Volumes,
};
use shoal_types::{
    Desired,
    coverage::{Selector, WrittenMount},
    host_path::{self, SavedDirectory},
    project_files::PATH_LABEL,
    text::error_chain,
    wire::Assignments,
};
use tokio::{task::spawn_blocking, time};
use tracing::warn;

use super::{Inner, host_paths::has_files};

/// The most mounts that a node reports.
const LIMIT: usize = 1000;
const RESCAN: Duration = Duration::from_secs(10);
/// A container with `--rm` that is younger than this is a command rather than a server.
const COMMAND_TIME: Duration = Duration::from_mins(10);

impl Inner {
    pub(super) async fn track_coverage(self: Arc<Self>) {
        let mut assignments = self.assignments.subscribe();
        let inputs = |set: &Option<Arc<Assignments>>| {
            set.as_ref()
                .map(|set| {
                    (
                        set.extensions.directories.clone(),
                        set.extensions.has_backups,
                    )
                })
                .unwrap_or_default()
        };

        loop {
            let set = assignments.borrow().clone();
            let current = inputs(&set);
            let (directories, has_backups) = current.clone();
            let is_idle = directories.is_empty() && !has_backups;

            let containers = if has_backups {
                self.engine.containers(Selection::All).await
            } else {
                Ok(Vec::new())
            };
            let volumes = self.engine.volumes().clone();
            let scan = spawn_blocking(move || {
                register(&volumes, &directories);
                Some(written_mounts(&volumes, set.as_deref()?, &containers.ok()?))
            });
            if let Ok(Some(mounts)) = scan.await {
                self.describe(|node| &mut node.extensions.written_mounts, mounts);
            }

            // Both arms are cancel-safe. The sender lives as long as `self`.
            tokio::select! {
                _ = async { assignments.wait_for(|set| inputs(set) != current).await.is_ok() } => {}
                () = time::sleep(RESCAN), if !is_idle => {}
            }
        }
    }
}

fn register(volumes: &Volumes, directories: &BTreeMap<String, SavedDirectory>) {
    for (name, saved) in directories {
        if let Err(error) = volumes.register_directory(name, saved) {
            let error = error_chain(&error);
            warn!(
                volume.name = name,
                error, "failed to create the volume of a host directory"
            );
        }
    }
}

fn written_mounts(
    volumes: &Volumes,
    set: &Assignments,
    containers: &[Snapshot],
) -> BTreeSet<WrittenMount> {
    // Jobs and one-off commands are meant to start with empty volumes.
    let lasting = set
        .tasks
        .iter()
        .filter(|task| task.desired == Desired::Running && task.spec.extensions.one_off.is_none());
    let services: BTreeMap<_, _> = lasting
        .map(|task| (task.id.container(), &task.service_name))
        .collect();

    let mut found = BTreeSet::new();
    for container in containers {
        let desired = &container.desired;
        let is_command = desired.auto_remove && clock::now().since(desired.created) < COMMAND_TIME;
        let owner = match services.get(&container.id()) {
            Some(service) => Selector::Service((*service).clone()),
            None if container.is_managed || is_command => continue,
            None => Selector::Container(container.name().to_owned()),
        };

        for mount in desired
            .blueprint
            .mounts
            .iter()
            .filter(|mount| mount.is_writable())
        {
            let data = match &mount.source {
                MountSource::Volume(used) if used.anonymous => None,
                _ if container.is_managed => continue,
                MountSource::Volume(used) => Some(Selector::Volume(used.name.clone())),
                _ => mount.host_path().map(|path| Selector::Path(path.into())),
            };
            if found.len() < LIMIT && has_data(volumes, mount) {
                found.insert(WrittenMount {
                    owner: owner.clone(),
                    data,
                });
            }
        }
    }
    found
}

fn has_data(volumes: &Volumes, mount: &MountPoint) -> bool {
    match &mount.source {
        MountSource::Bind(bind) => host_path::is_data(&bind.source) && has_files(&bind.source),
        // A task's own copy of shipped files is meant to be discarded.
        MountSource::Volume(used) if !used.labels.contains_key(PATH_LABEL) => {
            volumes.get(&used.name).is_ok_and(|volume| {
                !volume.is_empty()
                    && volume
                        .options
                        .get("type")
                        .is_none_or(|kind| kind != "tmpfs")
            })
        }
        _ => false,
    }
}
