//! Removes a daemon's router, containers, networks, cgroups and directories.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail};
use shoal_engine::{
    datapath::{Datapath, rootless::stop_forwarder},
    runtime::Runtime,
};
use shoal_types::text::error_chain;

use super::{
    directories::{self, Directories},
    host_config::{network_config, runtime_config},
    uplinks,
};

/// How long the supervisor may take to list its containers.
const SUPERVISOR_TIMEOUT: Duration = Duration::from_secs(30);

/// Removes everything that a stopped daemon created, and nothing else. Missing directories are not an error. Continues after
/// errors, and reports all of them.
pub(crate) async fn purge(data: &Path, exec: &Path) -> Result<Vec<(PathBuf, Vec<String>)>> {
    crate::rootless::check_data_root(data)?;
    let Some(dirs) = Directories::open_existing(data, exec)? else {
        for directory in [data, exec] {
            if directory.exists() {
                bail!(
                    "{} was not created by a daemon: nothing was removed",
                    directory.display()
                );
            }
        }
        return Ok(Vec::new());
    };
    crate::rootless::save(&dirs)?;

    let mut errors = Vec::new();
    if let Err(error) = stop_forwarder(&dirs.exec.join(directories::layout::ROOTLESS)) {
        errors.push(format!(
            "failed to stop the forwarder of published ports: {error}"
        ));
    }
    if let Err(error) = shoal_node_agent::stop_router(&dirs.exec).await {
        errors.push(error_chain(&error));
    }
    if let Err(error) = remove_containers(&dirs).await {
        errors.push(format!("{error:#}"));
    }
    let config = network_config(&dirs, uplinks::legacy(&dirs.instance), Vec::new());
    // The uplink pool in `config` does not matter, because removal finds everything by name.
    for error in Datapath::remove_all(config).await {
        errors.push(error_chain(&error));
    }
    // These mounts may exist only in this process's mount namespace.
    match directories::foreign_mounts(&dirs.data, &dirs.exec) {
        Ok(mounted) => errors.extend(mounted.iter().map(|target| {
            let target = target.display();
            format!(
                "the file system mounted on {target} would lose all its files: unmount it first"
            )
        })),
        Err(error) => errors.push(format!("failed to list mounts: {error}")),
    }
    if !errors.is_empty() {
        bail!("not everything was removed:\n  {}", errors.join("\n  "));
    }
    Ok(directories::remove(&dirs.data, &dirs.exec)?)
}

async fn remove_containers(dirs: &Directories) -> Result<()> {
    let config = runtime_config(dirs)?;
    let answer = async {
        let runtime = Runtime::open(config).await;
        let runtime = runtime.context("failed to connect to the supervisor")?;
        let containers = runtime
            .list()
            .await
            .context("failed to list the containers")?;
        anyhow::Ok((runtime, containers))
    };
    let answer = tokio::time::timeout(SUPERVISOR_TIMEOUT, answer).await;
    let (runtime, containers) = answer.map_err(|_elapsed| {
        anyhow!(
            "the supervisor (shoal supervisor --exec-root {}) does not answer: kill it and try again",
            dirs.exec.display()
        )
    })??;
    let mut deleting = tokio::task::JoinSet::new();
    for container in containers {
        let runtime = runtime.clone();
        deleting.spawn(async move {
            let deleted = runtime.delete(&container.id).await;
            deleted.with_context(|| format!("failed to remove container {}", container.id))
        });
    }
    let mut failed = Vec::new();
    while let Some(deleted) = deleting.join_next().await {
        if let Err(error) = deleted? {
            failed.push(format!("{error:#}"));
        }
    }
    if !failed.is_empty() {
        bail!("{}", failed.join("; "));
    }
    shoal_engine::volumes::unmount_images(&dirs.data.join("volumes"))
        .context("failed to unmount the images of protected volumes")?;
    // Unmount volumes before removing any directory, because their data does not belong to the daemon.
    for target in runtime.mounts_below(&dirs.data.join("volumes")).await? {
        let unmounted = runtime.unmount(target.clone()).await;
        unmounted.with_context(|| format!("failed to unmount {}", target.display()))?;
    }
    runtime
        .shutdown_supervisor()
        .await
        .context("failed to stop the supervisor")
}
