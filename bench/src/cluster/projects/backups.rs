//! Backups to a directory that all nodes share.

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, de::IgnoredAny};
use tokio::time::sleep;

use super::{cluster::Cluster, figures::Figures, options::Row, project::LAYER_MEBIBYTES, sites};
use crate::{
    deadline::Deadline,
    process,
    stats::{Unit, median},
};

/// In the cluster's directory.
pub(super) const RECOVERY_FILE: &str = "recovery";
const CLUSTER: &str = "_cluster";

/// The state of all backups.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Overview {
    repositories: Vec<Repository>,
    #[serde(default)]
    projects: Vec<Repository>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Repository {
    name: String,
    #[serde(rename = "LastID")]
    last_id: Option<String>,
    progress: Option<IgnoredAny>,
    error: Option<String>,
}

impl Overview {
    pub(super) async fn read(cluster: &Cluster<'_>) -> Result<Self> {
        cluster.get("/swarm/backups").await
    }

    fn all(&self) -> impl Iterator<Item = &Repository> {
        self.repositories.iter().chain(&self.projects)
    }

    fn find(&self, name: &str) -> Option<&Repository> {
        self.all().find(|repository| repository.name == name)
    }

    fn has_new(&self, before: &Self, name: &str) -> bool {
        let old = before.find(name).and_then(|old| old.last_id.as_ref());
        self.find(name).is_some_and(|new| {
            new.error.is_none() && new.last_id.is_some() && new.last_id.as_ref() != old
        })
    }

    /// Returns the projects that have got no new restore point or no new backup of their volume,
    /// and the cluster if it has no new backup.
    pub(super) async fn not_saved_since<'a>(
        &self,
        cluster: &'a Cluster<'_>,
    ) -> Result<Vec<&'a str>> {
        let now = Self::read(cluster).await?;
        let is_new = |name: &str| now.has_new(self, name);

        let names = cluster.projects.iter().map(|project| project.name.as_str());
        let missing = names.filter(|name| {
            !is_new(&format!("_project.{name}")) || !is_new(&format!("{name}_data"))
        });
        Ok(missing
            .chain((!is_new(CLUSTER)).then_some(CLUSTER))
            .collect())
    }
}

/// Waits until no backup is requested or running.
pub(super) async fn wait_idle(cluster: &Cluster<'_>) -> Result<Overview> {
    let limit = Deadline::after(cluster.plan.projects.timeout());
    loop {
        let overview = Overview::read(cluster).await?;
        if overview
            .all()
            .all(|repository| repository.progress.is_none())
        {
            return Ok(overview);
        }

        ensure!(!limit.passed(), "backups are still running");
        sleep(Duration::from_secs(1)).await;
    }
}

/// Backs everything up, and returns the instant at which the command ended.
async fn save_all(cluster: &Cluster<'_>, before: &Overview) -> Result<Instant> {
    cluster
        .cli(&cluster.dir, &["backup", "run", "--quiet"])
        .await?;
    let ended = Instant::now();

    let missing = before.not_saved_since(cluster).await?;
    ensure!(missing.is_empty(), "no new backup of {missing:?}");
    Ok(ended)
}

pub(super) async fn save_cluster(cluster: &Cluster<'_>) -> Result<()> {
    let args = ["backup", "run", "--quiet", CLUSTER];
    cluster.cli(&cluster.dir, &args).await.map(drop)
}

pub(super) async fn first(cluster: &Cluster<'_>, figures: &mut Figures) -> Result<()> {
    let target = cluster.dir.join("backups");
    fs::create_dir(&target)?;
    let before = Overview::read(cluster).await?;

    let (case, began) = ("first backup of all", Instant::now());
    let target = target.to_string_lossy();
    let args = [
        "backup",
        "init",
        "--yes",
        "--recovery-file",
        RECOVERY_FILE,
        &target,
    ];
    cluster.cli(&cluster.dir, &args).await?;

    // A recovery needs all backups, so a peer cannot be cut off before one.
    if cluster.plan.projects.wants(Row::Recovery) {
        let took = save_all(cluster, &before).await? - began;
        figures.add(case, Unit::Seconds, &[took.as_secs_f64()]);
    } else {
        figures
            .time(case, began, save_all(cluster, &before))
            .await?;
    }
    Ok(())
}

pub(super) async fn later(cluster: &Cluster<'_>, figures: &mut Figures) -> Result<()> {
    wait_idle(cluster).await?;
    let plain = plain_restic(cluster).await.context("plain restic")?;
    sites::change_data(cluster).await?;

    let (case, before) = ("later backup of all", wait_idle(cluster).await?);
    figures
        .time(case, Instant::now(), save_all(cluster, &before))
        .await?;

    let limit = 3.0 * plain * f64::from(figures.size);
    figures.add_reference("three restic runs per project", case, Unit::Seconds, limit);
    Ok(())
}

/// Returns the median seconds of a later `restic backup` of one changed file.
async fn plain_restic(cluster: &Cluster<'_>) -> Result<f64> {
    let program = cluster.plan.tools.find("restic")?;
    let restic = async |args: &[&str]| {
        let mut command = cluster.command(&program);
        command
            .env("RESTIC_PASSWORD", "bench")
            .args(["--repo", "plain"]);
        cluster.output(command.args(args)).await
    };
    restic(&["init"]).await?;

    let mut times = Vec::new();
    for round in 0..6 {
        fs::write(cluster.dir.join("value"), round.to_string())?;
        let began = Instant::now();
        restic(&["backup", "value"]).await?;
        times.push(began.elapsed().as_secs_f64());
    }
    median(&times[1..]).context("no samples")
}

pub(super) async fn unchanged(cluster: &mut Cluster<'_>, figures: &mut Figures) -> Result<()> {
    save_cluster(cluster).await?;
    wait_idle(cluster).await?;

    let (before, began) = (
        process::read_mebibytes(&cluster.processes()?),
        Instant::now(),
    );
    save_cluster(cluster).await?;
    let took = began.elapsed().as_secs_f64();
    let read = process::read_mebibytes(&cluster.processes()?) - before;

    let case = "unchanged cluster backup, data read";
    let layers = f64::from(LAYER_MEBIBYTES) * f64::from(figures.size);
    figures.add(case, Unit::Mebibytes, &[read]);
    figures.add_reference("the projects' own layers", case, Unit::Mebibytes, layers);
    figures.add("unchanged cluster backup", Unit::Seconds, &[took]);
    Ok(())
}
