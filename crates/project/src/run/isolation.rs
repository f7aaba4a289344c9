//! Asks the leader about the devices, addresses and loopback ports that a project needs.

use shoal_api_types::{
    client::Client,
    wire::{self, DeployedService, DeploymentCheck, DeploymentProblem, ServiceSpec},
};
use shoal_compose::Loaded;

use super::survey::FullSurvey;
use crate::{
    error::Result,
    model::stack::{NAMESPACE, Stack},
    translate::isolation::{
        facts::{Facts, address},
        gpu_requests,
    },
};

impl Facts {
    pub async fn read(api: &Client, loaded: &Loaded, survey: &FullSurvey) -> Result<Self> {
        let (stack, services) = (Stack(&loaded.name), &loaded.project.services.0);
        let (existing, features) = (&survey.project.existing.services, &survey.manager.features);
        let specs = existing
            .iter()
            .map(|old| (old.spec.name.clone(), old.spec.clone()));
        let mut facts = Self {
            deployed: specs.collect(),
            ..Self::default()
        };

        if services.values().any(gpu_requests::are_requested) {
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
            if !ports.is_empty() {
                let mut spec = ServiceSpec::default();
                spec.endpoint_spec.get_or_insert_default().ports = ports;
                let problem = probe(api, &stack, &name, old, spec).await?;
                facts
                    .refused_loopback
                    .extend(problem.map(|problem| (name.clone(), problem.message)));
            }
        }
        Ok(facts)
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
