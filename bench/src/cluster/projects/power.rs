//! All nodes lose power, and boot again.

use std::time::{Duration, Instant};

use anyhow::Result;
use nix::sys::signal::Signal;
use tokio::time::sleep;

use super::{backups, cluster::Cluster, figures::Figures, placement, sites};

/// The time in which the kernel removes the old namespaces, which a real boot would not wait for.
const OFF_PER_PROJECT: Duration = Duration::from_millis(100);

pub(super) async fn measure(cluster: &mut Cluster<'_>, figures: &mut Figures) -> Result<()> {
    if cluster.is_shoal() {
        backups::wait_idle(cluster).await?;
    }

    // Killing a node takes a while, and the others must not react to its loss.
    let machines = &mut cluster.machines;
    for node in &mut machines.nodes {
        node.sandbox()?.signal_helpers(Signal::SIGSTOP)?;
    }
    for node in &mut machines.nodes {
        node.cut_power(&machines.hub)?;
    }
    machines.hub.flush_neighbours()?;
    sleep(OFF_PER_PROJECT * u32::from(figures.size)).await;

    let began = Instant::now();
    for node in &mut machines.nodes {
        node.boot(&machines.hub)?;
    }

    if figures
        .time(
            "power loss → every site answers",
            began,
            sites::wait(cluster),
        )
        .await?
    {
        placement::measure(cluster, "after the power loss", figures).await?;
        sites::check(cluster).await?;
    }
    Ok(())
}
