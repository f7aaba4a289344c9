//! The CPU time and memory of the engine's processes, when idle and for one deployment.

use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::time::sleep;

use super::{backups, cluster::Cluster, figures::Figures, sites};
use crate::{process, stats::Unit};

/// The interval of the health checks. A multiple of it has equally many runs of each.
const PERIOD: Duration = Duration::from_secs(30);
/// The time for the work that follows a command, such as the removal of a container.
const REST: Duration = Duration::from_secs(2);

/// CPU time in seconds, or in seconds per second.
#[derive(Debug, Clone, Copy)]
struct Cpu {
    own: f64,
    /// Includes exited children, such as runc and the health checks.
    total: f64,
}

fn cpu(cluster: &mut Cluster<'_>) -> Result<Cpu> {
    let pids = cluster.processes()?;
    let own = process::cpu_time_of(&pids).as_secs_f64();
    Ok(Cpu {
        own,
        total: own + process::children_time(&pids).as_secs_f64(),
    })
}

async fn idle_rate(cluster: &mut Cluster<'_>) -> Result<Cpu> {
    if cluster.is_shoal() {
        backups::wait_idle(cluster).await?;
    }
    sleep(REST).await;

    let (before, began) = (cpu(cluster)?, Instant::now());
    sleep(if cluster.plan.quick {
        PERIOD
    } else {
        2 * PERIOD
    })
    .await;
    let (after, seconds) = (cpu(cluster)?, began.elapsed().as_secs_f64());

    Ok(Cpu {
        own: (after.own - before.own) / seconds,
        total: (after.total - before.total) / seconds,
    })
}

pub(super) async fn idle(cluster: &mut Cluster<'_>, figures: &mut Figures) -> Result<()> {
    let rate = idle_rate(cluster).await?;
    cluster.idle_rate = Some(rate.total);
    figures.add("idle CPU", Unit::Percent, &[rate.own * 100.0]);
    figures.add(
        "idle CPU with child processes",
        Unit::Percent,
        &[rate.total * 100.0],
    );

    let (mut pss, mut anonymous) = (Vec::new(), 0.0);
    for node in &mut cluster.machines.nodes {
        let memory = node.sandbox()?.memory()?;
        pss.push(memory.pss);
        anonymous += memory.anonymous;
    }
    figures.add("idle PSS", Unit::Mebibytes, &[pss.iter().sum()]);
    figures.add("idle PSS per node", Unit::Mebibytes, &pss);
    figures.add("idle anonymous memory", Unit::Mebibytes, &[anonymous]);

    sites::check(cluster).await
}

pub(super) async fn change(cluster: &mut Cluster<'_>, figures: &mut Figures) -> Result<()> {
    let rate = match cluster.idle_rate {
        Some(rate) => rate,
        None => idle_rate(cluster).await?.total,
    };

    let (mut gross, mut net) = (Vec::new(), Vec::new());
    for round in 0..if cluster.plan.quick { 3 } else { 7 } {
        let (before, began) = (cpu(cluster)?, Instant::now());
        let project = &cluster.projects[round % cluster.projects.len()];
        project.change_source()?;
        cluster.deploy(project).await?;
        sleep(REST).await;

        let used = cpu(cluster)?.total - before.total;
        gross.push(used * 1e3);
        net.push((used - rate * began.elapsed().as_secs_f64()) * 1e3);
    }

    sites::check(cluster).await?;
    figures.add("changed deployment, CPU time", Unit::Millis, &gross);
    figures.add(
        "changed deployment, CPU time above idle",
        Unit::Millis,
        &net,
    );
    Ok(())
}
