//! Tells the user whether the traffic between nodes is protected.

use std::time::Duration;

use shoal_api_types::{
    client::Client,
    wire::{SwarmInfo, TRAFFIC_EXPOSED},
};
use shoal_project::run::wait::Wait;

use crate::{
    error::{CliError, Result},
    output::{self, Terminal},
};

/// Waits briefly for the node's first assignments, from which a worker derives its warnings.
pub(super) async fn info_after_join(api: &Client) -> Result<SwarmInfo> {
    let wait = Wait::within(&Terminal, Duration::from_secs(2)).every(Duration::from_millis(10));
    wait.until(async |is_late| {
        let info = api.info().await?.swarm;
        let lacks_managers = info.remote_managers.as_ref().is_some_and(Vec::is_empty);
        Ok((is_late || !lacks_managers).then_some(info))
    })
    .await
}

pub(super) fn warn(info: &SwarmInfo) {
    let warnings = info.warnings.iter();
    warnings
        .filter(|text| text.starts_with(TRAFFIC_EXPOSED))
        .for_each(output::note);
}

/// Fails if the daemon has ignored the `requested` setting, as Docker does.
pub(super) async fn report(api: &Client, requested: Option<bool>) -> Result {
    let swarm = api.swarm().await?;
    let is_encrypted = swarm.spec.encryption_config.encrypt_traffic == Some(true);
    if requested.is_some_and(|requested| requested != is_encrypted) {
        return Err(CliError::message(
            "--encrypt had no effect: set it with \"shoal swarm update\" on a manager that runs Shoal",
        ));
    }

    if is_encrypted {
        output::note(format!(
            "All traffic between nodes is encrypted. Nodes need WireGuard, and must reach each other at {}/udp.",
            swarm.data_path_port + 1
        ));
    } else if let Ok(info) = api.info().await {
        warn(&info.swarm);
    }
    Ok(())
}
