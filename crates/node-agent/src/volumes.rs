//! Reports the node's volumes to the managers, and checks a task's claims against them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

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
/// The interval at which the node looks for plugins that run outside of the daemon.
const PLUGIN_RESCAN: Duration = Duration::from_secs(10);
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
            has_options: volume.has_options(),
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

/// Calls `report` with the names of the node's volume plugins whenever they may have changed. Never returns.
pub(crate) async fn watch_plugins(engine: Engine, report: impl Fn(Vec<String>)) {
    let mut changed = engine.volumes().drivers().watch();
    loop {
        report(engine.volume_plugins().await);
        let _ = time::timeout(PLUGIN_RESCAN, changed.changed()).await;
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
