//! Finds what a plan leaves behind, and what the cluster would refuse.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use serde_json::Value;
use shoal_api_types::{
    client::Filters,
    wire::{DeployedService, DeploymentCheck, Node, Service, ServiceSpec},
};
use shoal_project::{
    model::{
        hazard::{Hazard, Kind},
        spec,
        stack::NAMESPACE,
    },
    text::human,
};

use super::{
    PARALLEL,
    plan::{Plan, Project},
    protocol::{
        PROJECT_LABEL, Start, Survey, below, fields, is_running, is_system, is_task, items, label,
        name_of, project_of,
    },
    storage::{Destination, Storage},
    target::Target,
};
use crate::{error::Result, json::text};

/// Describes the project as a deployment. It replaces the services that an earlier run has staged.
pub(super) fn request(
    target: &Target<'_>,
    project: &Project,
    existing: &[Service],
) -> DeploymentCheck {
    let services = project.entry.starts.iter().map(|Start { spec, .. }| {
        let old = existing
            .iter()
            .find(|old| old.spec.name == spec.name && target.holds(old));
        DeployedService {
            id: old.map(|old| old.id.clone()),
            spec: spec.clone(),
        }
    });
    DeploymentCheck {
        networks: project.networks.clone(),
        services: services.collect(),
        ..DeploymentCheck::default()
    }
}

/// Returns the reasons for which the cluster would not run the services.
pub(super) async fn objections(
    target: &Target<'_>,
    project: &Project,
    existing: &[Service],
) -> Result<Vec<String>> {
    let (request, mut found) = (request(target, project, existing), Vec::new());
    let verdict = target
        .session
        .api
        .check_deployment(&request)
        .flag("hostPaths", true)
        .await?;
    for used in &verdict.host_paths {
        let specs = request
            .services
            .iter()
            .filter(|other| other.spec.name == used.service);
        let mut mounts = specs.flat_map(|service| spec::mounts(&service.spec));
        let is_created = mounts.any(|mount| {
            mount.source == used.path
                && mount.bind_options.iter().any(|bind| bind.create_mountpoint)
        });
        if !is_created
            && !is_system(&used.path)
            && !used
                .nodes
                .iter()
                .any(|node| node.meets_constraints && node.has_files == Some(true))
        {
            found.push(format!(
                "{} mounts {}, where its node has no files: copy them first",
                used.service, used.path
            ));
        }
    }
    found.extend(
        verdict
            .problems
            .iter()
            .map(|problem| format!("{}: {}", problem.name, problem.message)),
    );
    Ok(found)
}

/// Finds the mounts that keep referring to Docker, on a server that also is a node.
pub(super) fn docker_mounts(survey: &Survey, spec: &ServiceSpec) -> Vec<Hazard> {
    let (name, root) = (&spec.name, text(&survey.info, "/DockerRootDir"));
    let binds = spec::mounts(spec)
        .iter()
        .filter(|mount| mount.kind == "bind");
    let hazards = binds.filter_map(|mount| {
        let path = mount.source.as_str();
        let is_socket = matches!(path, "/var/run/docker.sock" | "/run/docker.sock");
        if !is_socket && below(survey.real_path(path), root)?.is_empty() {
            return None;
        }

        let effect = if is_system(path) {
            "shows Docker's containers or data instead of the cluster's. Remove Docker and its directory afterwards, and reboot"
        } else {
            "is deleted with Docker's directory. Omit its --leave, so that it is copied"
        };
        let text = format!("{name} mounts {path}, which {effect}");
        Some(Hazard::new(Kind::Docker, &format!("{name}:{path}"), name, &text))
    });
    hazards.collect()
}

/// Lists what stays on the host, and refuses a host whose files have shifted owners.
pub(super) fn surroundings(storage: &mut Storage<'_>, names: &[String]) {
    let survey = storage.survey;
    let is_selected = |project: &str| names.iter().any(|name| name == project);
    let networks = |container: &Value| -> BTreeSet<String> {
        let all = fields(&container["NetworkSettings"]["Networks"]).map(|(name, _)| name.clone());
        all.filter(|name| !matches!(name.as_str(), "ingress" | "none" | "host" | "bridge"))
            .collect()
    };
    let (moved, others): (Vec<&Value>, Vec<&Value>) = survey
        .containers
        .iter()
        .partition(|c| is_selected(project_of(c)));
    let used: BTreeSet<String> = moved
        .iter()
        .flat_map(|container| networks(container))
        .collect();

    let omitted = &mut storage.omitted;
    for container in others {
        let name = name_of(container);
        match project_of(container) {
            "" if is_task(container) => {}
            "" => {
                omitted.insert(format!("container {name}, which belongs to no project"));
            }
            project if survey.journal.iter().any(|entry| entry.project == project) => {}
            project => {
                omitted.insert(format!(
                    "project {project}, which is stopped or not selected"
                ));
            }
        }
        for network in networks(container)
            .intersection(&used)
            .filter(|_| is_running(container))
        {
            omitted.insert(format!(
                "the connection to container {name} through network {network}"
            ));
        }
    }
    for service in survey.services_of("") {
        omitted.insert(format!(
            "service {}, which belongs to no stack",
            text(service, "/Spec/Name")
        ));
    }
    for volume in &survey.volumes {
        let name = text(volume, "/Name");
        let is_own =
            is_selected(label(volume, PROJECT_LABEL)) || is_selected(label(volume, NAMESPACE));
        let mut mounts = moved
            .iter()
            .flat_map(|container| items(&container["Mounts"]));
        if is_own
            && !mounts.any(|mount| mount["Name"] == name)
            && storage.copies.values().all(|origin| origin.name != name)
        {
            omitted.insert(format!("volume {name}, which no container uses"));
        }
    }
    omitted.insert("the containers' logs, and the addresses that Docker has assigned".to_owned());

    if items(&survey.info["SecurityOptions"])
        .iter()
        .any(|option| option == "name=userns" || option == "name=rootless")
    {
        storage.problems.insert(
            "Docker runs rootless or with userns-remap, so the files would get wrong owners"
                .to_owned(),
        );
    }
}

/// Checks the copies that `node` receives.
pub(super) async fn check_volumes(
    target: &Target<'_>,
    node: &Node,
    plan: &mut Plan,
    leave: &[String],
) -> Result {
    let api = &target.session.api;
    let known = api.swarm_volumes(&Filters::default()).await?;
    for name in known
        .iter()
        .map(|volume| &volume.name)
        .filter(|name| leave.contains(name))
    {
        if api
            .volume_space(name, &node.id, &target.origin)
            .await
            .is_ok_and(|space| space.exists)
        {
            plan.problems.insert(format!(
                "an earlier run has copied a part of {name}. Run on {}: shoal volume rm {name}",
                node.name()
            ));
        }
    }

    let named: Vec<(&str, u64)> = plan
        .copies
        .iter()
        .filter(|((id, _), _)| *id == node.id)
        .map(|((_, to), origin)| match to {
            Destination::Volume(name) => (name.as_str(), origin.bytes),
            // No volume has this name, so the node only reports its free space.
            Destination::Anonymous { .. } => (target.origin.as_str(), origin.bytes),
        })
        .collect();
    let checks: Vec<_> = named
        .iter()
        .map(|(name, _)| {
            api.volume_space(name, &node.id, &target.origin)
                .into_future()
        })
        .collect();
    let answers: Vec<_> = stream::iter(checks).buffered(PARALLEL).collect().await;

    let (mut needed, mut free) = (0, u64::MAX);
    for ((name, bytes), answer) in named.into_iter().zip(answers) {
        let is_elsewhere = known
            .iter()
            .filter(|volume| volume.name == name)
            .any(|volume| {
                volume
                    .home
                    .iter()
                    .chain(volume.copies.iter().map(|copy| &copy.node))
                    .any(|other| {
                        !plan
                            .copies
                            .contains_key(&(other.id.clone(), Destination::Volume(name.to_owned())))
                    })
            });
        match answer {
            Err(error) if error.status() != Some(409) => return Err(error.into()),
            Ok(space) if !is_elsewhere => {
                free = space.free_bytes;
                needed += if space.exists { 0 } else { bytes };
            }
            _ => {
                let mut stacks = plan.projects.iter().map(|project| &project.entry.project);
                let remedy = match stacks.find(|stack| name.starts_with(&format!("{stack}_"))) {
                    Some(stack) => format!(
                        "shoal stack rm --volumes {stack} deletes that stack with ALL its volumes and stored variables, including the writes made in the cluster"
                    ),
                    None => format!("run shoal volume rm {name} on the node that has it"),
                };
                plan.problems.insert(format!(
                    "the cluster already has a volume {name}, which is never overwritten. If you do not need it, {remedy}"
                ));
            }
        }
    }

    if needed > free {
        plan.problems.insert(format!(
            "the data needs {}, but {} has {} free. Select another node with --node, or omit data with --leave",
            human::size(needed, 3), node.name(), human::size(free, 3)
        ));
    }
    Ok(())
}
