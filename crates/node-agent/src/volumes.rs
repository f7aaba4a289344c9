//! Reports the node's volumes to the managers, and checks a task's claims against them.

use std::{collections::BTreeMap, time::Duration};

use shoal_engine::{
    Engine,
    blueprint::Blueprint,
    container::StepError,
    volumes::{VolumeError, Volumes},
};
use shoal_types::{
    object::{Task, VolumeCopy},
    text::error_chain,
};
use tokio::{task::spawn_blocking, time};
use tracing::warn;

/// The maximum number of volumes in the node's description, which the managers store. Claimed volumes come first.
const REPORT_LIMIT: usize = 2000;
/// The volumes are listed this often even without a notification, because other programs may change their directory.
const RESCAN: Duration = Duration::from_mins(1);
/// The minimum interval between reports, so that a burst of changes causes few writes on the managers.
const GATHER: Duration = Duration::from_millis(100);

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
        let copy = VolumeCopy {
            epoch: volume.epoch,
            has_options: !volume.options.is_empty(),
        };
        (volume.name, copy)
    });
    Some(copies.collect())
}

/// Calls `report` with the node's volumes whenever they may have changed. Never returns.
pub(crate) async fn watch(engine: Engine, report: impl Fn(BTreeMap<String, VolumeCopy>)) {
    let mut changed = engine.volumes().watch_named();
    loop {
        let volumes = engine.volumes().clone();
        if let Ok(Some(copies)) = spawn_blocking(move || list(&volumes)).await {
            report(copies);
        }
        time::sleep(GATHER).await;
        // The sender lives as long as the engine, and a timeout starts a rescan.
        let _ = time::timeout(RESCAN, changed.changed()).await;
    }
}

/// Checks that the node has the current copy of each volume that `task` claims, and creates the volumes that are used for the first
/// time. Returns the names of the created volumes.
pub(crate) async fn claim(
    engine: &Engine,
    task: &Task,
    blueprint: &Blueprint,
) -> Result<Vec<String>, StepError> {
    let mut created = Vec::new();
    for claim in task.extensions.volumes.clone() {
        let mount = blueprint.volumes().find(|mount| mount.name == claim.name);
        let labels = mount.map(|mount| mount.labels.clone()).unwrap_or_default();
        let volumes = engine.volumes().clone();
        let check = move || volumes.claim(&claim.name, claim.epoch, claim.may_create, &labels);
        match spawn_blocking(check).await.map_err(StepError::transient)? {
            Ok(volume) => created.extend(volume.is_new.then_some(volume.name)),
            Err(error @ VolumeError::Io(_)) => return Err(StepError::transient(error)),
            Err(error) => return Err(StepError::permanent(error)),
        }
    }
    Ok(created)
}
