//! Recovers all projects on new nodes.

use std::{fs, time::Instant};

use anyhow::{Context as _, Result};
use serde_json::json;
use tokio::time::timeout;

use super::{backups, cluster::Cluster, figures::Figures, placement, sites};

pub(super) async fn measure(cluster: &mut Cluster<'_>, figures: &mut Figures) -> Result<()> {
    // Other rows may have deployed new versions since the last backup.
    backups::wait_idle(cluster).await?;
    backups::save_cluster(cluster).await?;
    backups::wait_idle(cluster).await?;
    cluster.replace_nodes().await?;

    // `shoal recover` sends this request after it has installed the servers.
    let file = fs::read_to_string(cluster.dir.join(backups::RECOVERY_FILE))?;
    let (request, mut engine) = (json!({ "RecoveryFile": file }), cluster.machines.engine(0));
    let recover = async {
        let response = engine.post("/swarm/recover", &request);
        timeout(cluster.plan.projects.timeout(), response)
            .await
            .context("request the recovery")??;
        sites::wait(cluster).await
    };

    if figures
        .time("recovery → every site answers", Instant::now(), recover)
        .await?
    {
        placement::measure(cluster, "after the recovery", figures).await?;
        sites::check(cluster).await?;
    }
    Ok(())
}
