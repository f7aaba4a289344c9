//! Reads the properties of the cluster that the translation depends on.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use shoal_api_types::{
    client::{Client, Filters},
    wire::{DeployedService, DeploymentCheck, PortConfig, Service},
};

use super::ports::address;
use crate::{
    error::Result,
    stack::{
        compose::{Loaded, Port},
        convert::Stack,
    },
};

#[derive(Debug, Default)]
pub(crate) struct Facts {
    /// Every node acts on the `shoal.container.*` labels.
    pub(super) supports_options: bool,
    /// The names of the stack's existing services.
    pub(super) deployed: BTreeSet<String>,
    /// The existing services' names, with the target of each port that they publish.
    pub(super) published: BTreeSet<(String, u32)>,
    /// The addresses by which the cluster knows its nodes.
    pub(super) node_addresses: Vec<IpAddr>,
    /// The reasons why the cluster refuses to add loopback ports to existing services, by the
    /// service's key. Release 0.3.0 deployed them without these ports.
    pub(super) refused_loopback: BTreeMap<String, String>,
}

impl Facts {
    /// The facts for checking the files when no cluster answers.
    pub(crate) fn assumed() -> Self {
        Self {
            supports_options: true,
            ..Self::default()
        }
    }

    pub(crate) async fn read(
        api: &Client,
        loaded: &Loaded,
        supports_options: bool,
    ) -> Result<Self> {
        let (stack, services) = (Stack(&loaded.name), &loaded.project.services.0);
        let existing = api.services(&stack.filters(), false).await?;
        let mut facts = Self {
            supports_options,
            deployed: existing.iter().map(|old| old.spec.name.clone()).collect(),
            ..Self::default()
        };
        for spec in existing.iter().map(|old| &old.spec) {
            facts.published.extend(
                spec.ports()
                    .iter()
                    .map(|port| (spec.name.clone(), port.target_port)),
            );
        }

        let mut ports = services.values().flat_map(|service| &service.ports.0);
        if !supports_options || ports.all(|port| port.host_ip.is_empty()) {
            return Ok(facts);
        }

        // A token may be unable to list the nodes.
        let nodes = api.nodes(&Filters::default()).await.unwrap_or_default();
        facts.node_addresses = nodes
            .iter()
            .filter_map(|node| address(&node.status.addr))
            .collect();

        for (name, service) in services {
            if let Some(old) = existing
                .iter()
                .find(|old| old.spec.name == stack.scope(name))
                && let Some(why) = refusal(api, old, &service.ports.0, &existing).await?
            {
                facts.refused_loopback.insert(name.clone(), why);
            }
        }
        Ok(facts)
    }
}

/// Asks whether the cluster would refuse the loopback ports among `ports` as the first ones of `old`.
async fn refusal(
    api: &Client,
    old: &Service,
    ports: &[Port],
    stack: &[Service],
) -> Result<Option<String>> {
    let options =
        shoal_api_types::convert::container_options::parse(&old.spec.labels).unwrap_or_default();
    if options.network_mode.is_some()
        || options
            .port_addresses
            .iter()
            .any(|entry| entry.addr.is_loopback())
    {
        return Ok(None);
    }

    let mut added = Vec::new();
    for port in ports
        .iter()
        .filter(|port| address(&port.host_ip).is_some_and(|addr| addr.is_loopback()))
    {
        let port = PortConfig {
            protocol: port.protocol.clone(),
            target_port: port.target,
            published_port: port.published,
            publish_mode: "host".to_owned(),
            ..PortConfig::default()
        };
        // The deployment may move a port within the stack.
        let mut known = stack
            .iter()
            .flat_map(|service| service.spec.ports())
            .chain(&added);
        if !known.any(|other| other.published_port == port.published_port) {
            added.push(port);
        }
    }
    if added.is_empty() {
        return Ok(None);
    }

    let mut spec = old.spec.clone();
    spec.endpoint_spec.get_or_insert_default().ports = added;
    let id = Some(old.id.clone());
    let request = DeploymentCheck {
        services: vec![DeployedService { id, spec }],
        ..DeploymentCheck::default()
    };
    let mut problems = api.check_deployment(&request).await?.problems;
    Ok(problems.pop().map(|problem| problem.message))
}
