//! Takes away every trace of a daemon: containers, networks, cgroups and directories.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail};
use shoal_engine::{datapath::Datapath, runtime::Runtime};

use super::{home::Home, network_config, roots, runtime_config, uplinks};

/// A supervisor that has not listed its containers by then does not answer at all.
const PATIENCE: Duration = Duration::from_secs(30);

/// Removes everything the daemon of these directories made, and nothing that others put there. It must not run; nothing is
/// wrong with directories that do not exist. Goes on after an error, and reports all of them.
pub(crate) async fn purge(data: &Path, exec: &Path) -> Result<Vec<(PathBuf, Vec<String>)>> {
    let Some(home) = Home::open_existing(data, exec)? else {
        for directory in [data, exec] {
            if directory.exists() {
                bail!(
                    "{} was not made by a daemon: nothing is removed",
                    directory.display()
                );
            }
        }
        return Ok(Vec::new());
    };
    let mut errors = Vec::new();
    if let Err(error) = remove_containers(&home).await {
        errors.push(format!("{error:#}"));
    }
    let config = network_config(&home, uplinks::legacy(&home.instance), Vec::new());
    // Removal finds everything by name, whatever the pool is.
    for error in Datapath::remove_all(config).await {
        errors.push(super::translate::chain(&error));
    }
    // They may be there for this process alone.
    match roots::mounts_in_the_way(&home.data, &home.exec) {
        Ok(mounted) => errors.extend(mounted.iter().map(|target| {
            let target = target.display();
            format!("something is mounted on {target}, and would be emptied: unmount it first")
        })),
        Err(error) => errors.push(format!("list what is mounted: {error}")),
    }
    if !errors.is_empty() {
        bail!("not everything was removed:\n  {}", errors.join("\n  "));
    }
    Ok(roots::remove(&home.data, &home.exec)?)
}

async fn remove_containers(home: &Home) -> Result<()> {
    let config = runtime_config(home)?;
    let answer = async {
        let runtime = Runtime::open(config).await;
        let runtime = runtime.context("reach the supervisor")?;
        let containers = runtime.list().await.context("list the containers")?;
        anyhow::Ok((runtime, containers))
    };
    let answer = tokio::time::timeout(PATIENCE, answer).await;
    let (runtime, containers) = answer.map_err(|_elapsed| {
        anyhow!(
            "the process that keeps the containers (shoal supervisor --exec-root {}) does not answer: end it, and try again",
            home.exec.display()
        )
    })??;
    let mut deleting = tokio::task::JoinSet::new();
    for container in containers {
        let runtime = runtime.clone();
        deleting.spawn(async move {
            let deleted = runtime.delete(&container.id).await;
            deleted.with_context(|| format!("remove container {}", container.id))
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
    // What they hold is not ours: it must be out of reach when directories are removed.
    for target in runtime.mounts_below(&home.data.join("volumes")).await? {
        let unmounted = runtime.unmount(target.clone()).await;
        unmounted.with_context(|| format!("unmount {}", target.display()))?;
    }
    runtime
        .shutdown_supervisor()
        .await
        .context("end the supervisor")
}
