//! Asks the cluster's scheduler whether all services of a plan would get nodes.

use std::collections::BTreeSet;

use shoal_api_types::wire::{DeploymentCheck, Service, ServiceSpec};

use super::{
    checks,
    plan::{Plan, Project},
    target::Target,
};
use crate::error::Result;

/// Returns the IDs of the nodes that get data of the service `name`.
pub(super) fn homes<'a>(
    target: &'a Target<'_>,
    project: &Project,
    name: &str,
) -> BTreeSet<&'a str> {
    let copied = project.copied.get(name).into_iter().flatten();
    let nodes = copied.filter_map(|(_, host)| target.successors.get(host));
    let nodes = nodes.chain(project.with_data.contains(name).then_some(&target.node));
    nodes.map(|node| node.id.as_str()).collect()
}

/// Constrains `spec` to its only home, because the cluster does not have the data yet.
pub(super) fn bind(spec: &mut ServiceSpec, homes: &BTreeSet<&str>) {
    if let [home] = Vec::from_iter(homes)[..] {
        let placement = spec.task_template.placement.get_or_insert_default();
        placement.constraints.push(format!("node.id=={home}"));
    }
}

/// Checks the projects together, because they compete for the nodes' resources and ports.
pub(super) async fn problems(
    target: &Target<'_>,
    plan: &Plan,
    existing: &[Service],
) -> Result<Vec<String>> {
    let (mut pending, mut found) = (vec![&plan.projects[..]], Vec::new());
    while let Some(projects) = pending.pop() {
        let request = request(target, plan, projects, existing);
        match target.session.api.check_deployment(&request).await {
            Err(error) if error.status() == Some(413) && projects.len() > 1 => pending.extend(projects.chunks(1)),
            verdict => found.extend(verdict?.problems.iter().map(|problem| format!(
                "{} could not start: {}. Change the service or the nodes, or select another node for its data with --node",
                problem.name, problem.message
            ))),
        }
    }
    Ok(found)
}

fn request(
    target: &Target<'_>,
    plan: &Plan,
    projects: &[Project],
    existing: &[Service],
) -> DeploymentCheck {
    let mut request = DeploymentCheck {
        checks_placement: true,
        ..DeploymentCheck::default()
    };
    for project in projects {
        let own = checks::request(target, project, existing);
        request.networks.extend(own.networks);
        for mut service in own.services {
            let homes = homes(target, project, &service.spec.name);
            bind(&mut service.spec, &homes);
            request.services.push(service);
        }
    }
    let mut seen = BTreeSet::new();
    request
        .networks
        .retain(|network| seen.insert(network.name.clone()));

    for node in &target.nodes {
        for ((_, key), value) in plan
            .node_labels
            .iter()
            .filter(|((id, _), _)| *id == node.id)
        {
            let labels = request
                .node_labels
                .entry(node.id.clone())
                .or_insert_with(|| node.spec.labels.clone());
            labels.remove(key);
            labels.extend(value.clone().map(|value| (key.clone(), value)));
        }
    }
    request
}
