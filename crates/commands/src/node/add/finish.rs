//! The last step: tests the swarm with containers, and reports what the servers lack.

use std::{collections::BTreeMap, time::Duration};

use shoal_api_types::{client::Client, wire::Node};

use super::{server::Server, swarm::Swarm};
use crate::{
    check,
    error::{CliError, Result},
    output,
};

/// The time in which a node applies its networks and hears from its new peers.
const SETTLE: Duration = Duration::from_secs(2);

pub(super) async fn run(api: &Client, servers: &[Server], with_containers: bool) -> Result {
    let swarm = Swarm::read(api).await?;
    if swarm.is_encrypted() {
        output::note("All traffic between nodes is encrypted.");
    }
    for name in repeated_names(&swarm.nodes) {
        output::note(format!(
            "WARNING: several nodes are named {name:?}, so commands need their IDs. Rename a server with \
             \"hostnamectl set-hostname NAME\" and restart its daemon, or remove an old node with \"shoal node rm ID\""
        ));
    }
    futures_util::future::join_all(servers.iter().map(report_host)).await;
    if !with_containers {
        return Ok(());
    }

    output::note("Testing each node with containers");
    let again = "The servers are in the swarm. To repeat the test, run: shoal doctor --containers";
    let report = match check::run(api).await {
        Err(error) if error.is_silent() => return Err(error),
        result => result
            .map_err(|error| error.wrap("failed to test the nodes: ", format!("\n{again}")))?,
    };
    output::note(report.text());
    if report.has_failed() {
        return Err(CliError::message(again));
    }
    Ok(())
}

async fn report_host(server: &Server) {
    if server.api.info().await.is_ok_and(|info| !info.memory_limit) {
        server.warn(
            "memory limits have no effect, because the kernel's memory controller is off. Add \
             cgroup_enable=memory to the kernel's command line, and reboot",
        );
    }

    let mut diagnosis = server.api.doctor().await;
    if diagnosis
        .as_ref()
        .is_ok_and(|found| !found.findings.is_empty())
    {
        tokio::time::sleep(SETTLE).await;
        diagnosis = server.api.doctor().await;
    }
    match diagnosis {
        Ok(found) => {
            for text in found.warnings.iter().chain(&found.findings) {
                server.warn(text.trim_start_matches("WARNING: "));
            }
        }
        Err(error) => server.warn(&format!("failed to run \"shoal doctor\": {error}")),
    }
}

fn repeated_names(nodes: &[Node]) -> Vec<&str> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for node in nodes {
        *counts.entry(node.name()).or_default() += 1;
    }
    counts.retain(|_, count| *count > 1);
    counts.into_keys().collect()
}
