//! Finds the host names and addresses that lead to a retiring node.

use std::{collections::BTreeSet, net::IpAddr};

use shoal_api_types::{
    client::Filters,
    wire::{LOGIN_LABEL, Node, NodeState, RetirePlan},
};
use shoal_project::run::{probe::resolve, retry::concurrently};

use crate::{error::Result, remote::address::SshAddress, session::Session};

/// Adds them to the losses and notes of `plan`.
pub(super) async fn check(session: &Session, node: &Node, plan: &mut RetirePlan) -> Result {
    let (api, all) = (&session.api, Filters::default());
    let (nodes, routes, router, access, backups, info) = tokio::try_join!(
        api.nodes(&all).into_future(),
        api.routes(&all).into_future(),
        api.router().into_future(),
        api.api_access().into_future(),
        api.backup_overview().into_future(),
        api.info().into_future(),
    )?;

    let (endpoint, is_connected) = (api.endpoint().to_string(), info.swarm.node_id == node.id);
    let mut own = addresses(node).await;
    if is_connected && endpoint.starts_with("ssh://") && !crate::remote::uses_fallback() {
        own.extend(lookup(&endpoint).await);
    }
    let others = nodes
        .iter()
        .filter(|other| other.id != node.id && other.status.state != NodeState::Down);
    let others = concurrently(others.map(addresses)).await.concat();

    let hosts: BTreeSet<&str> = routes
        .iter()
        .map(|route| route.host.as_str())
        .filter(|host| *host != "*")
        .collect();
    let lookups = hosts
        .iter()
        .map(async |host| resolve(&host.replace('*', "wildcard")).await);
    for (host, found) in hosts.iter().zip(concurrently(lookups).await) {
        judge(host, &found, &own, &others, plan);
    }

    if !routes.is_empty() && router.nodes.iter().map(|own| &own.id).eq([&node.id]) {
        let constraints = &router.spec.constraints;
        // The successor of a manager gets its role during the retirement.
        if !constraints.iter().all(|text| text.starts_with("node.role")) {
            plan.losses.push(format!(
                "the router runs on no other node. Let another one meet its constraints: {}",
                constraints.join(", ")
            ));
        }
    }
    if lookup(target_host(&backups.target))
        .await
        .iter()
        .any(|address| own.contains(address))
    {
        plan.losses.push(format!(
            "the backups are on this server, at {}. Change the target",
            backups.target
        ));
    }

    if access.port != 0 && node.manager_status.is_some() {
        plan.notes.push("a CI job whose SHOAL_HOST names only this server needs the other managers. See: shoal ci status".to_owned());
    }
    if is_connected
        && (session.context == crate::remote::DEFAULT || !endpoint.starts_with("ssh://"))
    {
        plan.notes.push(format!(
            "{endpoint} leads to this node. Afterwards, use another manager"
        ));
    }
    Ok(())
}

/// The login usually has the public address of a node whose address in the swarm is private.
async fn addresses(node: &Node) -> Vec<IpAddr> {
    let mut found = lookup(node.spec.labels.get(LOGIN_LABEL).map_or("", String::as_str)).await;
    found.extend(node.status.addr.parse::<IpAddr>().ok());
    found
}

async fn lookup(address: &str) -> Vec<IpAddr> {
    match address.parse::<SshAddress>() {
        Ok(address) => resolve(&address.host).await,
        Err(_) => Vec::new(),
    }
}

/// Returns the server of a backup target, with its user and port. A directory has none.
fn target_host(target: &str) -> &str {
    let rest = target.split_once(':').map_or("", |(_, rest)| rest);
    match rest.split_once("//") {
        Some((_, url)) => url.split('/').next(),
        None => rest.split([':', '/']).next(),
    }
    .unwrap_or_default()
}

/// `host` resolves to `found`. An unknown address may be the server's other one, such as for IPv6.
fn judge(host: &str, found: &[IpAddr], own: &[IpAddr], others: &[IpAddr], plan: &mut RetirePlan) {
    let has = |known: &[IpAddr]| found.iter().any(|address| known.contains(address));
    match (has(own), has(others)) {
        _ if found.iter().any(IpAddr::is_loopback) => {}
        (true, false) => plan.losses.push(format!(
            "{host} resolves only to this server. Point its DNS records at other nodes, and wait until the old ones have expired"
        )),
        (true, true) => plan.notes.push(format!("{host} also resolves to this server. Remove that DNS record")),
        (false, false) => plan.notes.push(format!(
            "{host} resolves to no node's known address. Check that its DNS records or load balancer lead to other nodes"
        )),
        (false, true) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_leads_to_no_other_node_is_a_loss() {
        let [own, other, unknown] = [1, 2, 3].map(|last| IpAddr::from([192, 0, 2, last]));
        for (found, expected) in [
            (vec![own], (1, 0)),
            (vec![own, unknown], (1, 0)),
            (vec![own, other], (0, 1)),
            (vec![unknown], (0, 1)),
            (vec![], (0, 1)),
            (vec![other], (0, 0)),
        ] {
            let mut plan = RetirePlan::default();
            judge("shop.example", &found, &[own], &[other], &mut plan);
            assert_eq!((plan.losses.len(), plan.notes.len()), expected, "{found:?}");
        }
    }

    #[test]
    fn each_remote_backup_target_has_a_server() {
        let targets = [
            "s3:https://a:9000/b",
            "s3:a/b",
            "sftp:u@a:b",
            "sftp://u@a:22//b",
            "/b",
        ];
        assert_eq!(
            targets.map(target_host),
            ["a:9000", "a", "u@a", "u@a:22", ""]
        );
    }
}
