//! Observes the [`Behavior`] of tasks for the leader. Nothing runs inside a container for this.

mod abort;
mod files;
mod pages;
mod processes;
mod stores;
mod unmounted;

use std::{collections::BTreeMap, time::Duration};

use futures_util::{StreamExt as _, stream};
use shoal_engine::{
    runtime::{Changes, Phase, StorageDriver},
    sockets,
};
use shoal_types::{
    TaskId,
    behavior::{Behavior, FIRST_EPHEMERAL_PORT, ImageTraits, Probe},
    object::Task,
};
use tokio::{task::spawn_blocking, time::timeout};

use crate::task::{blueprint::volumes_of, mounts::mounts, worker::WorkerContext};

const MAX_PORTS: usize = 32;
const CONCURRENCY: usize = 16;

/// A network file system may not answer.
const FILES_TIMEOUT: Duration = Duration::from_secs(5);

/// Answers [`Open::Observe`](shoal_types::wire::Open::Observe). Tasks that cannot be observed are left out.
pub(crate) async fn report(context: &WorkerContext, request: &str) -> String {
    let probes: BTreeMap<TaskId, Probe> = serde_json::from_str(request).unwrap_or_default();
    let (set, _) = context.newest();

    let mut observations = Vec::new();
    for task in &set.tasks {
        if let Some(probe) = probes.get(&task.id) {
            observations.push(async move { Some((task.id, observe(context, task, probe).await?)) });
        }
    }
    let found: Vec<_> = stream::iter(observations)
        .buffer_unordered(CONCURRENCY)
        .collect()
        .await;
    let found: BTreeMap<_, _> = found.into_iter().flatten().collect();
    serde_json::json!(found).to_string()
}

async fn observe(context: &WorkerContext, task: &Task, probe: &Probe) -> Option<Behavior> {
    let (engine, id) = (&context.engine, task.id.container());
    if engine.runtime().is_fake() {
        return Some(Behavior::default());
    }

    if let Some(abort) = &probe.abort {
        abort::perform(context, task, abort).await;
        return Some(Behavior::default());
    }

    let image = engine.images().get(&task.spec.container.image).ok();
    let mounts = mounts(
        task,
        &volumes_of(image.as_deref()),
        &context.description.borrow(),
    )
    .ok()?;
    let mut behavior = Behavior {
        image: image
            .map(|image| ImageTraits::of(&image.config.to_value()))
            .unwrap_or_default(),
        ..Behavior::default()
    };

    let state = engine.runtime().state(id.as_str()).await.ok()?;
    let mut pids = None;
    if let Some(Phase::Running(process)) = state.map(|state| state.phase) {
        let mut listeners = sockets::listening(process.pid).await;
        listeners.retain(|addr| !addr.ip().is_loopback());
        if !task.spec.host_network && task.spec.extensions.options.network_mode.is_none() {
            behavior.listens = Some(!listeners.is_empty());
            let ports = listeners.iter().map(std::net::SocketAddr::port);
            behavior.ports = ports
                .filter(|port| *port < FIRST_EPHEMERAL_PORT)
                .take(MAX_PORTS)
                .collect();
        }

        // The pages come first, because an application may open its database for its first request.
        behavior.pages = pages::request(task, process.pid, &listeners, probe).await;
        pids = Some((
            process.pid,
            engine
                .runtime()
                .processes(id.as_str())
                .await
                .unwrap_or_default(),
        ));
    }

    let (volumes, task, probe) = (engine.volumes().clone(), task.clone(), probe.clone());
    let runtime = engine.runtime().clone();
    let scan = spawn_blocking(move || {
        let program = pids.and_then(|(first, all)| processes::read(first, &all));
        behavior.is_running = program.is_some();
        files::describe(
            &mut behavior,
            &task,
            &mounts,
            &volumes,
            program.as_ref(),
            &probe,
        );

        if let Some(program) = &program {
            // With another driver, the changes would be computed from all files.
            let has_layer = runtime.storage_driver() == StorageDriver::Overlay;
            let layer = has_layer
                .then(|| runtime.changes(id.as_str(), false).ok())
                .flatten();
            behavior.unmounted_databases =
                unmounted::databases(program, layer.as_ref().map(Changes::path), |path| {
                    mounts.iter().any(|mount| path.starts_with(&mount.target))
                });
        }
        behavior
    });
    timeout(FILES_TIMEOUT, scan).await.ok()?.ok()
}
