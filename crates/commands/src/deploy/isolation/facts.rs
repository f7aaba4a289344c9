//! Reads the properties of the cluster that the translation depends on.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use shoal_api_types::{
    client::Client,
    convert::{container_options, options},
    wire::{
        self, DeployedService, DeploymentCheck, DeploymentProblem, ErrorCode, PortConfig,
        ServiceSpec,
    },
};

use super::{UNAPPLIED, gpus, ports::address, privileges};
use crate::{
    deploy::survey::Survey,
    error::Result,
    names::NAMESPACE,
    stack::{
        compose::{Loaded, Port},
        convert::Stack,
    },
};

#[derive(Debug, Default)]
pub(crate) struct Facts {
    /// Every node acts on the `shoal.container.*` labels.
    pub(super) supports_options: bool,
    /// The specs of the stack's existing services, by name.
    pub(super) deployed: BTreeMap<String, ServiceSpec>,
    /// The addresses by which the cluster knows its nodes.
    pub(super) node_addresses: Vec<IpAddr>,
    /// The CDI devices of all nodes; `None` if they are unknown.
    pub(super) cdi_devices: Option<Vec<String>>,
    /// The reasons why the cluster refuses a service's first loopback ports, by the service's name.
    pub(super) refused_loopback: BTreeMap<String, String>,
    /// The keys that a service runs without and that the token may not use, by the service's name.
    pub(super) denied: BTreeMap<String, Vec<(&'static str, String)>>,
}

impl Facts {
    /// The facts for checking the files when no cluster answers.
    pub(crate) fn assumed() -> Self {
        Self {
            supports_options: true,
            ..Self::default()
        }
    }

    /// Returns whether the existing service `name` has always been deployed with `key` ignored.
    pub(super) fn runs_without(&self, name: &str, key: &str) -> bool {
        self.deployed.get(name).is_some_and(|spec| {
            let unapplied = spec.labels.get(UNAPPLIED);
            !spec.labels.contains_key(options::COMPOSE)
                || unapplied.is_some_and(|keys| keys.split(',').any(|other| other == key))
        })
    }

    pub(in crate::deploy) async fn read(
        api: &Client,
        loaded: &Loaded,
        survey: &Survey,
    ) -> Result<Self> {
        let (stack, services) = (Stack(&loaded.name), &loaded.project.services.0);
        let (existing, features) = (&survey.existing.services, &survey.manager.features);
        let supports_options = features.supports_projects;
        let specs = existing
            .iter()
            .map(|old| (old.spec.name.clone(), old.spec.clone()));
        let mut facts = Self {
            supports_options,
            deployed: specs.collect(),
            ..Self::default()
        };

        if services.values().any(gpus::are_requested) {
            facts.cdi_devices = Some(features.cdi_devices.clone());
        }

        let mut ports = services.values().flat_map(|service| &service.ports.0);
        if ports.any(|port| !port.host_ip.is_empty()) {
            facts.node_addresses = survey
                .nodes
                .iter()
                .filter_map(|node| address(&node.status.addr))
                .collect();
        }

        for (name, service) in services {
            let name = stack.scope(name);
            let old = existing.iter().find(|old| old.spec.name == name);

            let ports = facts.first_loopback_ports(&name, &service.ports.0);
            if supports_options && !ports.is_empty() {
                let mut spec = ServiceSpec::default();
                spec.endpoint_spec.get_or_insert_default().ports = ports;
                let problem = probe(api, &stack, &name, old, spec).await?;
                facts
                    .refused_loopback
                    .extend(problem.map(|problem| (name.clone(), problem.message)));
            }

            for key in privileges::KEYS {
                if facts.runs_without(&name, key)
                    && let Some(spec) = privileges::take(&mut service.clone(), key)
                    && let Some(problem) = probe(api, &stack, &name, old, spec).await?
                    && problem.code == Some(ErrorCode::Forbidden)
                {
                    facts
                        .denied
                        .entry(name.clone())
                        .or_default()
                        .push((key, problem.message));
                }
            }
        }
        Ok(facts)
    }

    /// Returns the loopback ports among `ports`, unless the service `name` already has such a port.
    fn first_loopback_ports(&self, name: &str, ports: &[Port]) -> Vec<PortConfig> {
        let old = self
            .deployed
            .get(name)
            .and_then(|spec| container_options::parse(&spec.labels).ok());
        if old
            .unwrap_or_default()
            .port_addresses
            .iter()
            .any(|entry| entry.addr.is_loopback())
        {
            return Vec::new();
        }

        // The deployment may move a port within the stack.
        let published = self.deployed.values().flat_map(ServiceSpec::ports);
        let mut known: BTreeSet<u32> = published.map(|port| port.published_port).collect();
        let loopback = ports
            .iter()
            .filter(|port| address(&port.host_ip).is_some_and(|addr| addr.is_loopback()));
        let added = loopback.filter(|port| known.insert(port.published));
        added
            .map(|port| PortConfig {
                protocol: port.protocol.clone(),
                target_port: port.target,
                published_port: port.published,
                publish_mode: port.mode.clone(),
                ..PortConfig::default()
            })
            .collect()
    }
}

/// Asks whether the cluster would refuse the service `name` if it had only the settings in `spec`.
async fn probe(
    api: &Client,
    stack: &Stack<'_>,
    name: &str,
    old: Option<&wire::Service>,
    mut spec: ServiceSpec,
) -> Result<Option<DeploymentProblem>> {
    name.clone_into(&mut spec.name);
    spec.labels.insert(NAMESPACE.to_owned(), stack.0.to_owned());
    spec.mode = old.map(|old| old.spec.mode.clone()).unwrap_or_default();
    "shoal/hello".clone_into(&mut spec.container_mut().image);

    let id = old.map(|old| old.id.clone());
    let request = DeploymentCheck {
        services: vec![DeployedService { id, spec }],
        ..DeploymentCheck::default()
    };
    let problems = api.check_deployment(&request).await?.problems;
    Ok(problems.into_iter().find(|problem| problem.name == name))
}
