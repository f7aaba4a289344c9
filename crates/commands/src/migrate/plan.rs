//! Makes the plan of a migration, and checks it against the cluster. It changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use shoal_api_types::{
    client::Filters,
    convert::{container_options::port_addresses, options},
    wire::{Mount, NetworkCreate, Node, SecretSpec, VariableChange},
};
use shoal_project::model::{history::History, stack::Stack};
use shoal_project::{
    model::{
        hazard::Hazard,
        stack::{NAMESPACE, check_new_name},
    },
    ops::adopt,
    plan::safety,
    text::human,
};

use super::{
    checks::{check_volumes, docker_mounts, objections, surroundings},
    compose, definition, exposure, fit,
    images::choice,
    losses,
    protocol::{Entry, SecretSource, Start, Survey, is_running, is_task, label, project_of},
    storage::{Copies, Destination, Storage},
    swarm::{
        self,
        placement::{self, NodeLabels},
    },
    target::Target,
};
use crate::{
    error::{CliError, Result},
    stack::compose::Condition,
};

#[derive(Default)]
pub(super) struct Project {
    pub(super) entry: Entry,
    pub(super) networks: Vec<NetworkCreate>,
    /// The networks that the project uses as external ones.
    pub(super) foreign_networks: BTreeSet<String>,
    /// They get their content from `secrets`.
    pub(super) secret_specs: Vec<SecretSpec>,
    pub(super) secrets: BTreeMap<String, SecretSource>,
    pub(super) configs: Vec<SecretSpec>,
    /// Those of Compose get their content from here.
    pub(super) config_sources: BTreeMap<String, SecretSource>,
    pub(super) variables: Vec<VariableChange>,
    /// Docker's description of each service's image, or null if the host lacks it.
    pub(super) images: BTreeMap<String, Value>,
    /// The services that mount copied data.
    pub(super) with_data: BTreeSet<String>,
    /// For each service of a stack, its copied mounts with the IDs of the Swarm nodes that have them.
    pub(super) copied: BTreeMap<String, Vec<(Mount, String)>>,
    /// For each service of a stack, the ID of the Swarm node that has its image.
    pub(super) image_hosts: BTreeMap<String, String>,
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) projects: Vec<Project>,
    pub(super) copies: Copies,
    pub(super) node_labels: NodeLabels,
    /// The names of the nodes of a Swarm that has several, by their IDs.
    pub(super) hostnames: BTreeMap<String, String>,
    pub(super) omitted: BTreeSet<String>,
    pub(super) problems: BTreeSet<String>,
    pub(super) hazards: Vec<Hazard>,
}

/// Returns the projects and stacks that `names` select. No names select all that run.
pub(super) fn select(survey: &Survey, names: &[String]) -> Result<Vec<String>> {
    let containers = survey
        .containers
        .iter()
        .filter(|c| !is_task(c) && (is_running(c) || !names.is_empty()));
    let mut known: BTreeSet<&str> = containers.map(project_of).collect();
    known.extend(
        survey
            .services
            .iter()
            .map(|service| label(service, NAMESPACE)),
    );
    known.extend(survey.journal.iter().map(|entry| entry.project.as_str()));
    known.remove("");

    let hint = if survey.info["Swarm"]["LocalNodeState"] == "active" && survey.nodes.is_empty() {
        ". It is a Swarm worker: promote it to migrate a stack"
    } else {
        ""
    };
    if known.is_empty() {
        return Err(CliError::message(format!(
            "the host runs no Compose project and no stack{hint}"
        )));
    }
    if let Some(name) = names.iter().find(|name| !known.contains(name.as_str())) {
        let known = Vec::from_iter(known).join(", ");
        return Err(CliError::message(format!(
            "the host has no project or stack {name:?}, only {}{hint}",
            known.escape_debug()
        )));
    }
    let all = known.into_iter().map(str::to_owned);
    Ok(all
        .filter(|name| names.is_empty() || names.contains(name))
        .collect())
}

pub(super) async fn make(
    target: &Target<'_>,
    survey: &Survey,
    names: &[String],
    leave: &[String],
) -> Result<Plan> {
    let (api, all) = (&target.session.api, Filters::default());
    let (services, networks) = tokio::try_join!(
        api.services(&all, false).into_future(),
        api.networks(&all).into_future()
    )?;
    let networks: Vec<String> = networks.into_iter().map(|network| network.name).collect();

    let (mut storage, mut projects) = (Storage::new(survey, names, leave), Vec::new());
    storage.successors.clone_from(&target.successors);
    for name in names {
        check_new_name(name)?;
        History::read(api, &Stack(name)).await?.check_holds()?;
        let mut own = services
            .iter()
            .filter(|service| service.spec.labels.get(NAMESPACE) == Some(name));
        if own.any(|service| !target.holds(service)) {
            return Err(CliError::message(format!(
                "the cluster already has a stack {name}, which is never overwritten. Remove it, or name only the other projects"
            )));
        }

        let mut project = Project::default();
        project.entry.project.clone_from(name);
        project.entry.cluster.clone_from(&target.cluster);
        project.entry.shares_server = target.nodes.iter().any(|node| {
            survey
                .hosts()
                .any(|host| host.hostname() == node.description.hostname)
        });
        if survey.services_of(name).is_empty() {
            let file = compose::describe(&mut project, &mut storage, &networks);
            if let Err(error) = Box::pin(adapt(target, &mut project, &file)).await {
                storage
                    .problems
                    .extend(error.to_string().lines().map(str::to_owned));
            }
        } else {
            swarm::describe(&mut project, &mut storage)?;
            if survey
                .containers_of(name)
                .iter()
                .any(|c| is_running(c) && !is_task(c))
            {
                storage.problems.insert(format!(
                    "{name} is both a stack and a Compose project: stop the project"
                ));
            }
        }
        if project.entry.shares_server {
            let starts = project.entry.starts.iter();
            storage
                .hazards
                .extend(starts.flat_map(|start| docker_mounts(survey, &start.spec)));
        }
        exposure::review(&mut project, &mut storage, &target.nodes);
        project
            .networks
            .retain(|network| !networks.contains(&network.name));

        for start in &project.entry.starts {
            losses::of_spec(&mut storage, &start.spec);
        }
        choice::set_platforms(&mut project, &target.node.description.platform.architecture);
        definition::apply(&mut project, &mut storage);
        projects.push(project);
    }

    let node_labels = placement::apply(&mut projects, &mut storage, &target.nodes);
    for project in &mut projects {
        storage
            .problems
            .extend(objections(target, project, &services).await?);
        project.entry.paths = storage
            .copies
            .values()
            .filter(|origin| origin.host == survey.node_id())
            .map(|origin| origin.path.clone())
            .collect();
    }
    storage.check(names);
    for host in survey.hosts() {
        storage.on(host, |storage| surroundings(storage, names));
    }
    let hosts = survey.hosts().filter(|_| !survey.others.is_empty());
    let mut plan = Plan {
        projects,
        copies: storage.copies,
        node_labels,
        hostnames: hosts
            .map(|host| (host.node_id().to_owned(), host.hostname().to_owned()))
            .collect(),
        omitted: storage.omitted,
        problems: storage.problems,
        hazards: storage.hazards,
    };
    for node in target.successors.values() {
        check_volumes(target, node, &mut plan, leave).await?;
    }
    if plan.problems.is_empty() {
        let unplaced = fit::problems(target, &plan, &services).await?;
        plan.problems.extend(unplaced);
    }
    Ok(plan)
}

/// Applies the rules of `shoal deploy` to the file of a Compose project.
async fn adapt(target: &Target<'_>, project: &mut Project, file: &Value) -> Result {
    let desired = adopt::prepare(&target.session.engine(), &project.entry.project, file).await?;
    for service in &desired.services {
        let mut spec = service.unresolved();
        if project.with_data.contains(&spec.name) || spec.labels.contains_key(options::GROUP_NODE) {
            spec.labels
                .insert(options::GROUP_NODE.to_owned(), target.node.id.clone());
        }
        let awaited = service
            .depends_on
            .iter()
            .filter(|other| other.condition == Condition::Healthy);
        let after = awaited.map(|other| other.service.clone()).collect();
        project.entry.starts.push(Start { spec, after });
    }

    (project.networks, project.secret_specs) = (desired.networks, desired.secrets);
    project.configs = desired.configs;
    for network in &mut project.networks {
        if project.foreign_networks.contains(&network.name) {
            network.labels.remove(NAMESPACE);
        }
    }
    Ok(())
}

const PLAIN_NOTE: [&str; 2] = [
    "    Anyone who may deploy the project, also with a token, can read a plain variable: shoal project env ls prints it.",
    "    To hide a password, first list it under environment, write $$NAME in the shell command or health check, and run docker compose up.",
];

/// Marks a variable whose value deployments can read.
pub(super) fn variable_name(change: &VariableChange) -> String {
    let mark = if change.spec.is_plain { " (plain)" } else { "" };
    format!("{}{mark}", change.spec.name)
}

impl Plan {
    pub(super) fn names(&self) -> Vec<String> {
        self.projects
            .iter()
            .map(|project| project.entry.project.clone())
            .collect()
    }

    fn node_lines(&self, target: &Target<'_>, node: &Node) -> Vec<String> {
        let (mut lines, new) = (Vec::new(), node.name());
        for (_, old) in self
            .hostnames
            .iter()
            .filter(|(id, _)| target.successors[*id].id == node.id)
        {
            lines.push(format!("{new} takes the place of Swarm node {old}"));
        }
        for ((_, key), value) in self
            .node_labels
            .iter()
            .filter(|((id, _), _)| *id == node.id)
        {
            lines.extend(
                value
                    .as_ref()
                    .map(|value| format!("Label {new} with {key}={value}")),
            );
        }

        let copies: Vec<_> = self
            .copies
            .iter()
            .filter(|((id, _), _)| *id == node.id)
            .collect();
        lines.extend((!copies.is_empty()).then(|| format!("Copy to {new}:")));
        for ((_, to), origin) in copies {
            let (name, mut size) = (&origin.name, human::size(origin.bytes, 3));
            size.extend(
                self.hostnames
                    .get(&origin.host)
                    .map(|host| format!(", from {host}")),
            );
            lines.push(match to {
                Destination::Volume(volume) if volume == name => {
                    format!("  volume {name} ({size})")
                }
                Destination::Volume(volume) => format!("  {name} ({size}) as volume {volume}"),
                Destination::Anonymous { slot, .. } => {
                    format!("  anonymous volume {name} of replica {slot} ({size})")
                }
            });
        }
        lines
    }

    pub(super) fn lines(&self, target: &Target<'_>) -> Vec<String> {
        let mut lines = Vec::new();
        for project in &self.projects {
            lines.push(format!("Create stack {}:", project.entry.project));
            for Start { spec, .. } in &project.entry.starts {
                let mut facts = vec![
                    spec.image()
                        .split('@')
                        .next()
                        .unwrap_or_default()
                        .to_owned(),
                ];
                match spec.mode.replicas() {
                    Some(0) => facts.push("not started, because it has ended".to_owned()),
                    Some(count @ 2..) => facts.push(format!("{count} replicas")),
                    _ => {}
                }
                facts.extend(spec.ports().iter().map(|port| {
                    let addresses: Vec<_> = port_addresses(spec, port)
                        .iter()
                        .map(|address| format!(" on {address}"))
                        .collect();
                    format!("port {}{}", port.published_port, addresses.join(" and"))
                }));
                lines.push(format!("  service {} ({})", spec.name, facts.join(", ")));
            }
            lines.extend(
                project
                    .networks
                    .iter()
                    .map(|network| format!("  network {}", network.name)),
            );
            lines.extend(
                project
                    .secrets
                    .keys()
                    .map(|name| format!("  secret {name}")),
            );
            lines.extend(
                project
                    .configs
                    .iter()
                    .map(|config| format!("  config {}", config.name)),
            );
            let names: BTreeSet<_> = project.variables.iter().map(variable_name).collect();
            if !names.is_empty() {
                lines.push(format!(
                    "  stored variables {} (change them with shoal project env set)",
                    Vec::from_iter(names).join(", ")
                ));
            }
            if project.variables.iter().any(|change| change.spec.is_plain) {
                lines.extend(PLAIN_NOTE.map(str::to_owned));
            }
        }

        for node in &target.nodes {
            lines.extend(self.node_lines(target, node));
        }
        lines.push("Not carried:".to_owned());
        lines.extend(self.omitted.iter().map(|line| format!("  {line}")));

        let hazards: BTreeSet<String> = self.hazards.iter().map(safety::line).collect();
        lines.extend((!hazards.is_empty()).then(|| "Hazards:".to_owned()));
        lines.extend(hazards.iter().map(|line| format!("  {line}")));
        lines
    }
}
