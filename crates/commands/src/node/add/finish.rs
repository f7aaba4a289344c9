//! The last step: tests the swarm with containers, and reports what the servers lack.

use std::{collections::BTreeMap, time::Duration};

use shoal_api_types::{
    client::Client,
    wire::{Availability, Node},
};

use super::{server::Server, swarm::Swarm};
use crate::{
    check,
    error::{CliError, Result},
    output,
};

/// The time in which a node applies its networks and hears from its new peers.
const SETTLE: Duration = Duration::from_secs(2);
const AGAIN: &str =
    "The servers are in the swarm. To repeat the test, run: shoal doctor --containers";

/// The servers have joined, so only a failed check of one of them is an error.
pub(super) async fn run(api: &Client, servers: &[Server], with_containers: bool) -> Result {
    match Swarm::read(api).await {
        Ok(swarm) => report_swarm(&swarm),
        Err(error) => output::note(format!("WARNING: failed to read the swarm: {error}")),
    }
    futures_util::future::join_all(servers.iter().map(report_host)).await;
    if !with_containers {
        return Ok(());
    }

    output::note("Testing each node with containers");
    let warnings = conclude(test_nodes(api, servers).await)?;
    for warning in &warnings {
        output::note(format!("WARNING: {warning}"));
    }
    if !warnings.is_empty() {
        output::note(AGAIN);
    }
    Ok(())
}

pub(super) async fn node_ids(servers: &[Server]) -> Result<Vec<String>> {
    let mut listed = Vec::new();
    for server in servers {
        let info = server.api.info().await;
        listed.push(
            info.map_err(server.failed("reach the daemon"))?
                .swarm
                .node_id,
        );
    }
    Ok(listed)
}

async fn test_nodes(api: &Client, servers: &[Server]) -> Result<check::Report> {
    let report = check::run(api, &node_ids(servers).await?).await?;
    output::note(report.text());
    Ok(report)
}

/// Returns the warnings about the test, or the error that ends the command.
fn conclude(result: Result<check::Report>) -> Result<Vec<String>> {
    match result {
        Ok(report) if report.blames_listed() => Err(CliError::message(AGAIN)),
        Ok(report) => Ok(report.warnings()),
        Err(error) if error.is_silent() => Err(error),
        Err(error) => Ok(vec![format!(
            "the nodes were not tested, because the test could not be set up: {error}"
        )]),
    }
}

fn report_swarm(swarm: &Swarm) {
    if swarm.is_encrypted() {
        output::note("All traffic between nodes is encrypted.");
    }
    let (public, inside): (Vec<_>, Vec<_>) = swarm
        .nodes
        .iter()
        .partition(|node| node.status.lan_addr.is_empty());
    for node in public.iter().filter(|_| !inside.is_empty()) {
        let (name, address) = (node.name(), &node.status.addr);
        output::note(format!(
            "Visitors reach the nodes behind NAT through {name} ({address})."
        ));
        if node.spec.availability == Availability::Active {
            output::note(format!(
                "  To start no tasks there, run: shoal node update --availability pause {name}"
            ));
        }
    }

    for name in repeated_names(&swarm.nodes) {
        output::note(format!(
            "WARNING: several nodes are named {name:?}, so commands need their IDs. Rename a server with \
             \"hostnamectl set-hostname NAME\" and restart its daemon, or remove an old node with \"shoal node rm ID\""
        ));
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_setup_is_a_warning_but_an_interruption_is_an_error() {
        let warnings = conclude(Err(CliError::message("no free subnet"))).unwrap();
        assert!(warnings[0].contains("not tested") && warnings[0].ends_with("no free subnet"));
        assert!(conclude(Err(CliError::Interrupted)).is_err());
    }
}
