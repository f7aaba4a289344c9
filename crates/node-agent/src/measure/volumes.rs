//! Keeps the sizes of the projects' volumes in the ledger up to date.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};
use tracing::debug;

use crate::{task::worker::WorkerContext, volumes::mounted_by_task};

/// New and removed volumes are noticed after this many sampling intervals.
const LIST_INTERVALS: u32 = 6;
/// A volume is measured again after this many sampling intervals at the earliest.
const MEASURE_INTERVALS: u32 = 30;
/// Measuring a directory lists its files, so a large one is measured less often.
const REST_FACTOR: u32 = 2000;
const LONGEST_REST: Duration = Duration::from_hours(24);

/// Runs until it is dropped.
pub(crate) async fn measure_volumes(context: Arc<WorkerContext>) {
    let mut due = BTreeMap::new();
    loop {
        sleep(context.engine.sampling_interval() * LIST_INTERVALS).await;
        if let Err(error) = pass(&context, &mut due).await {
            debug!(%error, "failed to measure the volumes of projects");
        }
    }
}

/// `due` has the time of each volume's next measurement.
async fn pass(context: &WorkerContext, due: &mut BTreeMap<String, Instant>) -> io::Result<()> {
    // An external volume has no label, so it counts for the project that has mounted it last.
    let set = context.assignments.borrow().clone().unwrap_or_default();
    let mut users = BTreeMap::new();
    for task in &set.tasks {
        if let Some(stack) = super::project_of(&task.service_labels) {
            users.extend(mounted_by_task(task).into_iter().map(|name| (name, stack)));
        }
    }

    let present = context.description.borrow().extensions.volumes.clone();
    due.retain(|name, _| present.contains_key(name));
    let names: Vec<String> = present.keys().cloned().collect();
    context.measurements.later(move |ledger| {
        let volumes = &mut ledger.meter.volumes;
        volumes.retain(|name, _| names.binary_search(name).is_ok());
    });

    // The data of a volume with options is elsewhere, for example on an NFS server.
    for (name, _) in present.into_iter().filter(|(_, copy)| !copy.has_options) {
        let began = Instant::now();
        if due.get(&name).is_some_and(|at| *at > began) {
            continue;
        }
        let (engine, own) = (context.engine.clone(), name.clone());
        let Ok(volume) = spawn_blocking(move || engine.volumes().get(&own)).await? else {
            continue;
        };
        let project = users.get(&name).copied();
        let project = project.or_else(|| super::project_of(&volume.labels));
        let project = project.filter(|_| volume.plugin.is_none());

        let measured = match project {
            Some(_) => context.engine.volume_usage(&name).await.ok(),
            None => None,
        };
        let shortest = context.engine.sampling_interval() * MEASURE_INTERVALS;
        let rest = (began.elapsed() * REST_FACTOR).min(LONGEST_REST);
        due.insert(name.clone(), began + rest.max(shortest));

        if let Some((project, usage)) = project.map(str::to_owned).zip(measured) {
            context.measurements.later(move |ledger| {
                let size = ledger.meter.volumes.entry(name).or_default();
                (size.project, size.bytes) = (project, usage.used_bytes);
            });
        }
    }
    Ok(())
}
