//! Starts an isolated copy of a container on restored data, to test that the data is usable.
//!
//! Like a build step, the container has no record. It owns its volumes, so the next daemon removes
//! both after a crash.

use std::{collections::BTreeMap, path::Path, time::Duration};

use shoal_image::{Image, Lease};
use shoal_runtime::{ContainerFile, Keep};
use shoal_types::{ContainerId, project_files::PATH_LABEL, spec::LogDriver};
use tokio::time;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::Scratch;
use crate::{
    blueprint::{Blueprint, HostOptions, MountPoint, MountSource, NetworkMode, VolumeUse},
    container::{
        Container,
        health::{Check, Health, HealthStatus, Monitor},
        make::RunContext,
    },
    engine::Engine,
    error::EngineError,
    spawn::{blocking, to_completion},
};

/// How long a container without a health check must keep running.
const SURVIVAL: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The bounds of the time to become healthy. A database first replays its log.
const MIN_WAIT: Duration = Duration::from_mins(1);
const MAX_WAIT: Duration = Duration::from_mins(30);

pub struct Trial {
    /// The blueprint of the original container.
    pub blueprint: Blueprint,
    pub image: Lease,
    pub files: Vec<ContainerFile>,
    /// The data that replaces each volume.
    pub restored: BTreeMap<String, Scratch>,
}

impl Engine {
    /// Runs a trial, and returns whether the container has a health check. Fails if it exits or
    /// does not become healthy.
    pub async fn run_trial(&self, trial: Trial) -> Result<bool, EngineError> {
        let (engine, cancelled) = (self.clone(), CancellationToken::new());
        let _cancel_on_drop = cancelled.clone().drop_guard();

        to_completion(async move {
            let id = random_id();
            engine.inner.creating.lock().insert(id);
            let mut container = Container::unlisted(&engine, id);
            let result = Box::pin(run(&mut container, trial, &cancelled)).await;

            let mut removed = container.delete(Keep::default()).await;
            if removed.is_ok() {
                removed = container.remove_volumes().await;
            }
            if let Err(error) = removed {
                let error = error.into_text();
                warn!(container.id = %id, error, "failed to remove the container of a verification");
            }
            engine.inner.creating.lock().remove(&id);
            result
        })
        .await
    }
}

async fn run(
    container: &mut Container,
    trial: Trial,
    cancelled: &CancellationToken,
) -> Result<bool, EngineError> {
    let id = container.id();
    let mut names = BTreeMap::new();
    for (volume, data) in trial.restored {
        let name = random_id().to_string();
        names.insert(volume, name.clone());
        blocking(move || data.into_volume(&name, id))
            .await
            .map_err(EngineError::failed)?;
    }

    let blueprint = isolated(trial.blueprint, id, &names);
    let image: &Image = &trial.image;
    let endpoints = container.endpoints(Vec::new(), &blueprint.spec);
    let context = RunContext::default();
    Box::pin(container.create(&blueprint, image, context, trial.files, &endpoints)).await?;
    let started = container.start().await.map_err(EngineError::failed)?;

    let check = Check::of(blueprint.spec.health.as_ref(), Some(image));
    let runtime = container.runtime().clone();
    let passed = async {
        let Some(mut check) = check else {
            time::sleep(SURVIVAL).await;
            return Ok(false);
        };

        let attempts = check.interval.saturating_mul(check.retries);
        let wait = check
            .start_period
            .saturating_add(attempts)
            .clamp(MIN_WAIT, MAX_WAIT);
        (check.interval, check.start_interval) = (PROBE_INTERVAL, PROBE_INTERVAL);
        let mut monitor = Monitor::start(runtime, id, check, started, Health::new(false));
        let healthy = async {
            while monitor.latest().status != HealthStatus::Healthy {
                monitor.changed().await;
            }
            true
        };
        let timed = time::timeout(wait, healthy).await;
        timed
            .map_err(|_elapsed| format!("did not become healthy within {} seconds", wait.as_secs()))
    };

    let exited = container.exited();
    let result: Result<bool, String> = tokio::select! {
        result = passed => result,
        exit = exited => Err(format!("exited with status {}", exit?.code)),
        () = cancelled.cancelled() => Err("was stopped".to_owned()),
    };
    result.map_err(|reason| {
        EngineError::Failed(format!(
            "the service's container {reason} on the restored data, without a network; inspect \
             the data with \"shoal volume restore --as\""
        ))
    })
}

/// Removes everything through which the container could affect the original or the host.
fn isolated(
    original: Blueprint,
    id: ContainerId,
    restored: &BTreeMap<String, String>,
) -> Blueprint {
    let mounts = original.mounts.into_iter();
    Blueprint {
        id,
        name: id.short().to_owned(),
        mounts: mounts
            .filter_map(|mount| isolated_mount(mount, restored))
            .collect(),
        host: HostOptions {
            runtime: original.host.runtime,
            apparmor: original.host.apparmor,
            limits: original.host.limits,
            ..HostOptions::default()
        },
        log: Some(LogDriver {
            name: "none".to_owned(),
            ..LogDriver::default()
        }),
        network: NetworkMode::None,
        ..original
    }
}

fn isolated_mount(
    mut mount: MountPoint,
    restored: &BTreeMap<String, String>,
) -> Option<MountPoint> {
    match &mut mount.source {
        MountSource::Volume(used) => {
            if let Some(name) = restored.get(&used.name) {
                (used.name, used.no_copy) = (name.clone(), true);
            } else if used.labels.contains_key(PATH_LABEL) {
                (mount.read_only, used.no_copy) = (true, true);
            } else {
                *used = VolumeUse {
                    name: random_id().to_string(),
                    anonymous: true,
                    ..VolumeUse::default()
                };
            }
        }
        MountSource::Bind(bind) => {
            // A socket accepts connections even on a read-only mount.
            let source = bind.source.canonicalize().ok()?;
            let has_sockets = source.starts_with("/run") || source == Path::new("/");
            if !(source.is_file() || (source.is_dir() && mount.read_only && !has_sockets)) {
                return None;
            }
            (mount.read_only, bind.non_recursive) = (true, true);
        }
        MountSource::Tmpfs(_) | MountSource::Image(_) => {}
    }
    Some(mount)
}

fn random_id() -> ContainerId {
    ContainerId::from_random(rand::random())
}
