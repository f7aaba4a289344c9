//! Reports the node's volumes to the managers, and checks a task's claims against them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use shoal_engine::{
    Engine,
    blueprint::Blueprint,
    container::StepError,
    volumes::{Parts, Volume, VolumeError, Volumes},
};
use shoal_types::{
    object::{NodeDescription, Task, VolumeCopy},
    spec::MountKind,
    template::{self, Scope},
    text::error_chain,
    wire::{Assignments, ReplicaCopy},
};
use tokio::{sync::watch, task::spawn_blocking, time};
use tracing::warn;

/// The maximum number of volumes in the node's description, which the managers store. Claimed volumes come first.
const REPORT_LIMIT: usize = 2000;
/// The volumes are listed this often even without a notification, because other programs may change their directory.
const RESCAN: Duration = Duration::from_mins(1);
/// The interval at which empty volumes are checked for their first file.
const FILL_CHECK: Duration = Duration::from_secs(1);
/// Shipped files may be many, so the pause between two checks is this many times their duration.
const PARTS_PAUSE: u32 = 100;
/// Each check covers the volumes of tasks, and this many of the others in turn, which standalone containers may fill.
const FILL_BATCH: usize = 16;
/// The interval at which the node looks for plugins that run outside of the daemon.
const PLUGIN_RESCAN: Duration = Duration::from_secs(10);
/// The minimum interval between reports, so that a burst of changes causes few writes on the managers.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// Lists the volumes for the node's description. Returns `None` if that fails.
pub(crate) fn list(volumes: &Volumes) -> Option<BTreeMap<String, VolumeCopy>> {
    let listed = volumes.named().inspect_err(|error| {
        warn!(
            error = error_chain(error),
            "failed to list the node's volumes"
        );
    });
    let mut named = listed.ok()?;
    named.sort_by_key(|volume| volume.epoch == 0);
    let copies = named.into_iter().take(REPORT_LIMIT).map(|volume| {
        let content = content(&volume);
        let copy = VolumeCopy {
            epoch: volume.epoch,
            // Like a volume with options, a single file of the host cannot be copied.
            has_options: volume.has_options()
                || volume
                    .host_path()
                    .is_some_and(|path| path.exists() && !path.is_dir()),
            is_image: volume.is_image,
            is_empty: content.are_empty,
            allows_overlap: content.allow_overlap,
            has_only_caches: content.are_caches,
            options_digest: VolumeCopy::digest_of(&volume.options),
            was_sent: volumes.was_sent(&volume.name),
            // An assignment marks a received copy even if its task never starts.
            has_task_data: volumes.has_task_data(&volume.name)
                && (volumes.was_sent(&volume.name) || !volumes.is_untouched(&volume.name)),
        };
        (volume.name, copy)
    });
    Some(copies.collect())
}

fn content(volume: &Volume) -> Parts {
    match shoal_types::anonymous::generation(&volume.name) {
        Some(_) => volume.parts(),
        None => Parts {
            are_empty: volume.is_empty(),
            ..Parts::default()
        },
    }
}

/// Returns the named volumes of the set's tasks, except those that only one task ever uses.
pub(crate) fn mounted_by(set: &Assignments) -> BTreeSet<String> {
    set.tasks
        .iter()
        .flat_map(|task| mounted_by_task(task))
        .collect()
}

/// Like [`mounted_by`], for one task.
pub(crate) fn mounted_by_task(task: &Task) -> BTreeSet<String> {
    let claims = task.extensions.volumes.iter();
    let mut names: BTreeSet<_> = claims.map(|claim| claim.name.clone()).collect();
    names.extend(task.anonymous_volume());
    for mount in &task.spec.container.mounts {
        if let MountKind::Volume { name, .. } = &mount.kind
            && !name.is_empty()
            && template::scope(name) != Scope::Task
        {
            names.insert(template::expanded(name, task, &NodeDescription::default()));
        }
    }
    names
}

/// Records that tasks have mounted these volumes, which protects their data from a prune.
pub(crate) fn mark(volumes: &Volumes, names: &BTreeSet<String>) {
    for name in names {
        if let Err(error) = volumes.mark_task_data(name) {
            let error = error_chain(&error);
            warn!(
                volume.name = name,
                error, "failed to record that a task mounts the volume"
            );
        }
    }
}

/// Calls `report` with the node's volumes whenever they may have changed. Never returns.
pub(crate) async fn watch(
    engine: Engine,
    mut assignments: watch::Receiver<Option<Arc<Assignments>>>,
    report: impl Fn(BTreeMap<String, VolumeCopy>),
) {
    let mut changed = engine.volumes().watch_named();
    let mounted_in =
        |set: &Option<Arc<Assignments>>| set.as_deref().map(mounted_by).unwrap_or_default();

    loop {
        let mounted = mounted_in(&assignments.borrow());
        let (volumes, names) = (engine.volumes().clone(), mounted.clone());
        let listed = spawn_blocking(move || {
            mark(&volumes, &names);
            list(&volumes)
        });

        let (mut empty, mut slots) = (Vec::new(), Vec::new());
        if let Ok(Some(copies)) = listed.await {
            for (name, copy) in &copies {
                let is_slot = shoal_types::anonymous::generation(name).is_some();
                let parts = Parts {
                    are_empty: copy.is_empty,
                    allow_overlap: copy.allows_overlap,
                    are_caches: copy.has_only_caches,
                };
                if is_slot && parts != Parts::default() && mounted.contains(name) {
                    slots.push((name.clone(), parts));
                } else if !is_slot && copy.is_empty {
                    empty.push(name.clone());
                }
            }
            report(copies);
        }

        time::sleep(DEBOUNCE).await;
        // All arms are cancel-safe. The senders live as long as the agent.
        tokio::select! {
            _ = changed.changed() => {}
            Ok(()) = async { assignments.wait_for(|set| mounted_in(set) != mounted).await.map(drop) } => {}
            () = first_file(engine.volumes(), &empty, &mounted), if !empty.is_empty() => {}
            () = changed_parts(engine.volumes(), &slots), if !slots.is_empty() => {}
            () = time::sleep(RESCAN) => {}
        }
    }
}

/// Calls `report` with the node's replicas whenever they may have changed.
pub(crate) async fn watch_replicas(engine: Engine, report: impl Fn(BTreeMap<String, ReplicaCopy>)) {
    let mut changed = engine.volumes().watch_named();
    changed.mark_changed();

    while changed.changed().await.is_ok() {
        let volumes = engine.volumes().clone();
        if let Ok(copies) = spawn_blocking(move || volumes.replica_copies()).await {
            report(copies);
        }
        time::sleep(DEBOUNCE).await;
    }
}

/// Waits until one of the `empty` volumes has a file. `mounted` has the volumes of tasks.
async fn first_file(volumes: &Arc<Volumes>, empty: &[String], mounted: &BTreeSet<String>) {
    let (of_tasks, others): (Vec<_>, Vec<_>) = empty
        .iter()
        .cloned()
        .partition(|name| mounted.contains(name));
    let mut batches = others.chunks(FILL_BATCH).cycle();

    loop {
        time::sleep(FILL_CHECK).await;

        let names = [&of_tasks, batches.next().unwrap_or_default()].concat();
        let volumes = volumes.clone();
        let are_empty = move || {
            names.iter().all(|name| {
                volumes
                    .get(name)
                    .is_ok_and(|volume| content(&volume).are_empty)
            })
        };
        if !spawn_blocking(are_empty).await.unwrap_or(false) {
            return;
        }
    }
}

/// Waits until the volume of a slot no longer has the `reported` content.
async fn changed_parts(volumes: &Arc<Volumes>, reported: &[(String, Parts)]) {
    let mut pause = FILL_CHECK;
    loop {
        time::sleep(pause).await;

        let (volumes, reported) = (volumes.clone(), reported.to_vec());
        let check = move || {
            let (start, mut all) = (std::time::Instant::now(), reported.iter());
            all.all(|(name, parts)| {
                volumes
                    .get(name)
                    .is_ok_and(|volume| volume.parts() == *parts)
            })
            .then(|| start.elapsed())
        };
        let Ok(Some(duration)) = spawn_blocking(check).await else {
            return;
        };
        pause = FILL_CHECK.max(duration * PARTS_PAUSE);
    }
}

/// Calls `report` with the names of the node's volume plugins whenever they may have changed. Never returns.
pub(crate) async fn watch_plugins(
    engine: Engine,
    report: impl Fn(Vec<String>, shoal_engine::LogPluginReport),
) {
    let (mut changed, mut logs) = (engine.volumes().drivers().watch(), engine.log_plugins());
    loop {
        let names = engine.volume_plugins().await;
        report(names, logs.borrow_and_update().clone());
        tokio::select! {
            _ = time::timeout(PLUGIN_RESCAN, changed.changed()) => {}
            Ok(()) = logs.changed() => {}
        }
    }
}

/// Checks that the node has the current copy of each volume that `task` claims, and creates the volumes that are used for the first
/// time. Returns the names of the created volumes.
///
/// `is_confirmed` means that a manager has sent the task since the agent started. After a power failure, the saved assignments may
/// be outdated, so they alone cannot start a task on a copy that was sent to another node.
pub(crate) async fn claim(
    volumes: &Arc<Volumes>,
    task: &Task,
    blueprint: &Blueprint,
    is_confirmed: bool,
) -> Result<Vec<String>, StepError> {
    let mut created = Vec::new();
    for claim in task.extensions.volumes.clone() {
        if !is_confirmed && volumes.is_untouched(&claim.name) {
            return Err(StepError::Transient(format!(
                "waiting for a manager to confirm that volume {} has not moved to another node",
                claim.name
            )));
        }
        let mount = blueprint.volumes().find(|mount| mount.name == claim.name);
        let labels = mount.map(|mount| mount.labels.clone()).unwrap_or_default();
        let volumes = volumes.clone();
        let check = move || volumes.claim(&claim.name, claim.epoch, claim.first_use, &labels);
        match spawn_blocking(check).await.map_err(StepError::transient)? {
            Ok(volume) => created.extend(volume.is_new.then_some(volume.name)),
            Err(error @ VolumeError::Io(_)) => return Err(StepError::transient(error)),
            Err(error) => return Err(StepError::permanent(error)),
        }
    }
    Ok(created)
}

#[cfg(test)]
mod tests {
    use shoal_types::object::{FirstUse, VolumeClaim};

    use super::*;
    use crate::task::{
        blueprint::blueprint,
        tests::{node, task},
    };

    #[tokio::test]
    async fn saved_assignments_do_not_start_a_task_on_a_sent_copy() {
        let directory = tempfile::tempdir().unwrap();
        let volumes = Arc::new(Volumes::open(directory.path().to_owned()).unwrap());
        let mut task = task();
        task.extensions.volumes.push(VolumeClaim {
            name: "data".to_owned(),
            epoch: 5,
            first_use: FirstUse::Create,
        });
        let blueprint = blueprint(&task, None, &node()).unwrap();
        let start = |is_confirmed| claim(&volumes, &task, &blueprint, is_confirmed);
        assert_eq!(start(false).await.unwrap(), ["data"]);
        assert_eq!(list(&volumes).unwrap()["data"].epoch, 5);
        volumes.mark_untouched("data").unwrap();
        assert!(matches!(start(false).await, Err(StepError::Transient(_))));
        assert!(start(true).await.unwrap().is_empty());
    }
}
