//! Deployments and backups on nodes that behave like oversold virtual servers.

use std::{
    convert::Infallible,
    hash::{DefaultHasher, Hasher as _},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use tokio::{join, select, time::sleep};

use super::{
    backups::{self, Overview},
    cluster::{Cluster, NODES},
    figures::Figures,
    limits::Limits,
    placement,
    project::Project,
    sites,
};
use crate::{deadline::Deadline, stats::Unit};

/// The largest number of projects that are deployed. The others must keep their tasks.
const DEPLOYED: usize = 5;

pub(super) async fn measure(cluster: &mut Cluster<'_>, figures: &mut Figures) -> Result<()> {
    let span = Duration::from_secs(cluster.plan.projects.throttled_seconds);
    let count = DEPLOYED.min(cluster.projects.len() / 2);
    let deployed = &cluster.projects[..count];

    sites::change_data(cluster).await?;
    let saved = backups::wait_idle(cluster).await?;
    let mut bystanders = placement::tasks(cluster).await?;
    bystanders.retain(|task| deployed.iter().all(|project| project.name != task.project));
    let first_term = term(cluster).await?;

    let limits = Limits::apply(&cluster.plan.cgroup)?;
    cluster
        .cli(&cluster.dir, &["backup", "run", "--detach"])
        .await?;
    let deployments = async {
        deploy_for(cluster, deployed, span, figures).await?;
        figures.count("throttled: elections", term(cluster).await? - first_term);
        anyhow::Ok(())
    };
    let work = async { join!(deployments, watch_backups(cluster, &saved, 2 * span)) };
    let (result, (missing, took)) = select! {
        results = work => results,
        Err(error) = pause_nodes(&limits) => return Err(error),
    };
    drop(limits);
    result?;

    figures.count("throttled: unfinished backups", missing);
    if missing == 0 {
        figures.add(
            "throttled: backup of all",
            Unit::Seconds,
            &[took.as_secs_f64()],
        );
    }

    cluster.machines.settled().await?;
    let tasks = placement::tasks(cluster).await?;
    bystanders.retain(|old| tasks.iter().all(|task| task.id != old.id));
    figures.count(
        "throttled: replaced tasks of other projects",
        bystanders.len(),
    );

    // A failed deployment may have left either version, and its lock.
    for project in &cluster.projects[..count] {
        cluster
            .cli(
                &project.dir,
                &["deploy", "--yes", "--no-check", "--lock-wait"],
            )
            .await?;
    }
    sites::check(cluster).await
}

/// Deploys changes of `projects`, one at a time.
async fn deploy_for(
    cluster: &Cluster<'_>,
    projects: &[Project],
    span: Duration,
    figures: &mut Figures,
) -> Result<()> {
    let end = Deadline::after(span);
    let (mut finished, mut failed) = (0, 0);
    for project in projects.iter().cycle().take_while(|_| !end.passed()) {
        project.change_source()?;
        if let Err(error) = cluster.deploy(project).await {
            eprintln!("bench: failed to deploy {}: {error:#}", project.name);
            failed += 1;
            sleep(Duration::from_secs(1)).await;
        } else {
            finished += 1;
        }
    }

    figures.count("throttled: finished deployments", finished);
    figures.count("throttled: failed deployments", failed);
    Ok(())
}

/// Waits up to `limit` for new backups. Returns the number that is missing, and the time taken.
async fn watch_backups(
    cluster: &Cluster<'_>,
    before: &Overview,
    limit: Duration,
) -> (usize, Duration) {
    let began = Instant::now();
    let mut missing = cluster.projects.len() + 1;
    while missing > 0 && began.elapsed() < limit {
        sleep(Duration::from_secs(5)).await;
        match before.not_saved_since(cluster).await {
            Ok(names) => missing = names.len(),
            Err(error) => eprintln!("bench: failed to list the backups: {error:#}"),
        }
    }
    (missing, began.elapsed())
}

/// Freezes a random node for up to 2 s, every 5 to 15 s. Each run has the same sequence.
async fn pause_nodes(limits: &Limits<'_>) -> Result<Infallible> {
    let mut hasher = DefaultHasher::new();
    let mut random = |below: u64| {
        hasher.write_u8(0);
        hasher.finish() % below
    };

    loop {
        sleep(Duration::from_millis(5000 + random(10_000))).await;

        let node = usize::try_from(random(NODES as u64))?;
        limits.set_frozen(node, true)?;
        sleep(Duration::from_millis(1 + random(2000))).await;
        limits.set_frozen(node, false)?;
    }
}

/// Returns the highest Raft term among the managers.
async fn term(cluster: &Cluster<'_>) -> Result<usize> {
    let mut highest = None;
    for node in 0..NODES {
        let metrics = cluster.machines.engine(node).get_bytes("/metrics").await?;
        let term = str::from_utf8(&metrics)?
            .lines()
            .find_map(|line| line.strip_prefix("shoal_raft_term "));
        highest = highest.max(term.map(str::parse).transpose()?);
    }
    highest.context("the metrics have no Raft term")
}
