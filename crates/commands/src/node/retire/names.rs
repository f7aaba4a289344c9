//! Finds the host names and addresses that lead to a retiring node.

use std::{collections::BTreeSet, net::IpAddr};

use shoal_api_types::{
    client::Filters,
    wire::{LOGIN_LABEL, Node, NodeState, RetirePlan},
};
use shoal_project::run::{probe::resolve, retry::concurrently};

use crate::{error::Result, remote::address::SshAddress, session::Session};

/// A route's host name that may lead to the node.
pub(super) struct Host {
    pub(super) name: String,
    pub(super) lead: Lead,
    pub(super) addresses: Vec<IpAddr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lead {
    /// It resolves to this address of the node, and to no other node.
    Only(IpAddr),
    Also(IpAddr),
    /// It resolves to no node's known address, as behind a load balancer.
    Unknown,
}

impl Host {
    /// Adds the host to the losses or notes of a retirement without a successor.
    pub(super) fn add_to(&self, plan: &mut RetirePlan) {
        let host = &self.name;
        match self.lead {
            Lead::Only(_) => plan.losses.push(format!(
                "{host} resolves only to this server. Point its DNS records at other nodes, and wait until the old ones have expired"
            )),
            Lead::Also(_) => plan.notes.push(format!("{host} also resolves to this server. Remove that DNS record")),
            Lead::Unknown => plan.notes.push(format!(
                "{host} resolves to no node's known address. Check that its DNS records or load balancer lead to other nodes"
            )),
        }
    }
}

/// Returns the host names, and adds the rest to the losses and notes of `plan`.
pub(super) async fn check(
    session: &Session,
    node: &Node,
    plan: &mut RetirePlan,
) -> Result<Vec<Host>> {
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
    let found = hosts.iter().zip(concurrently(lookups).await);
    let found = found.filter_map(|(host, addresses)| {
        let lead = judge(&addresses, &own, &others)?;
        Some(Host {
            name: (*host).to_owned(),
            lead,
            addresses,
        })
    });
    let hosts = found.collect();

    if !plan.has_successor
        && !routes.is_empty()
        && router.nodes.iter().map(|own| &own.id).eq([&node.id])
    {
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
    Ok(hosts)
}

/// The login usually has the public address of a node whose address in the swarm is private.
pub(super) async fn addresses(node: &Node) -> Vec<IpAddr> {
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

/// A host resolves to `found`. An unknown address may be the server's other one, such as for IPv6.
fn judge(found: &[IpAddr], own: &[IpAddr], others: &[IpAddr]) -> Option<Lead> {
    let among = |known: &[IpAddr]| {
        found
            .iter()
            .copied()
            .find(|address| known.contains(address))
    };
    match (among(own), among(others)) {
        _ if found.iter().any(IpAddr::is_loopback) => None,
        (Some(address), None) => Some(Lead::Only(address)),
        (Some(address), Some(_)) => Some(Lead::Also(address)),
        (None, None) => Some(Lead::Unknown),
        (None, Some(_)) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_judged_by_the_nodes_that_it_leads_to() {
        let [own, other, unknown] = [1, 2, 3].map(|last| IpAddr::from([192, 0, 2, last]));
        for (found, expected) in [
            (vec![own], Some(Lead::Only(own))),
            (vec![own, unknown], Some(Lead::Only(own))),
            (vec![own, other], Some(Lead::Also(own))),
            (vec![unknown], Some(Lead::Unknown)),
            (vec![], Some(Lead::Unknown)),
            (vec![other], None),
        ] {
            assert_eq!(judge(&found, &[own], &[other]), expected, "{found:?}");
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
