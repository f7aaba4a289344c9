//! Converts the services of a Swarm stack, whose specs Shoal understands. This module does no IO.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shoal_api_types::{
    convert::options,
    wire::{self, Mount, NetworkCreate, SecretSpec, ServiceSpec},
};

use super::{
    plan::Project,
    protocol::{
        SecretSource, Start, below, fields, is_active, is_running, is_set, is_system, items, label,
    },
    storage::{Storage, is_anonymous},
};
use crate::{
    error::{CliError, Result},
    json::text,
    stack::{changes, migrated::PLACEMENT_LABEL},
};

/// Fills in `project`. `node` is the ID of the node that gets the data.
pub(super) fn describe(project: &mut Project, storage: &mut Storage<'_>, node: &str) -> Result {
    let survey = storage.survey;
    for service in survey.services_of(&project.entry.project) {
        let (id, mut spec) = (
            text(service, "/ID"),
            decode::<ServiceSpec>(service["Spec"].clone())?,
        );
        let name = spec.name.clone();
        let tasks: Vec<&Value> = survey
            .tasks
            .iter()
            .filter(|task| task["ServiceID"] == id)
            .collect();
        let is_running_now = tasks.iter().any(|task| is_active(task));
        if spec.mode.is_job() && is_running_now {
            storage.problems.insert(format!(
                "job {name} is still running: wait until it has completed"
            ));
        }
        let mut unknown = Vec::new();
        missing("", &service["Spec"], &json!(spec), &mut unknown);
        storage.omitted.extend(
            unknown
                .iter()
                .map(|field| format!("{name}: {}", &field[1..])),
        );

        let local = survey
            .containers
            .iter()
            .filter(|c| is_running(c) && label(c, "com.docker.swarm.service.id") == id);
        let local: Vec<&Value> = local.collect();
        let copied = mounts(project, storage, &mut spec, &local, &tasks);
        let may_end = spec
            .task_template
            .restart_policy
            .iter()
            .any(|policy| matches!(policy.condition.as_str(), "none" | "on-failure"));
        let newest = tasks
            .iter()
            .max_by_key(|task| text(task, "/CreatedAt").to_owned());
        let has_ended = may_end
            && !is_running_now
            && newest
                .is_some_and(|task| matches!(text(task, "/Status/State"), "complete" | "failed"));
        if spec.mode.is_job() || (has_ended && spec.mode.replicated.is_none()) {
            storage
                .omitted
                .insert(format!("{name}, which has ended and would run again"));
            continue;
        }
        if has_ended {
            spec.mode.replicated.get_or_insert_default().replicas = Some(0);
        } else {
            project
                .entry
                .services
                .insert(id.to_owned(), service["Spec"].clone());
        }

        place(storage, &mut spec, &copied, node);
        let image = local
            .first()
            .map_or_else(|| spec.image(), |container| text(container, "/Image"));
        project
            .images
            .insert(name, survey.images.get(image).cloned().unwrap_or_default());
        // A port that Swarm has chosen keeps its number.
        if is_set(&service["Endpoint"]["Ports"]) {
            spec.endpoint_spec.get_or_insert_default().ports =
                decode(service["Endpoint"]["Ports"].clone())?;
        }
        networks(project, storage, &mut spec)?;
        files(project, storage, &mut spec)?;
        project.entry.starts.push(Start {
            spec,
            after: Vec::new(),
        });
    }
    Ok(())
}

fn decode<T: DeserializeOwned>(value: Value) -> Result<T> {
    wire::json::from_value(value)
        .map_err(|error| CliError::message(format!("failed to decode an object of Swarm: {error}")))
}

/// Collects the paths of the fields that are set in `original`, and that `kept` lacks.
fn missing(path: &str, original: &Value, kept: &Value, found: &mut Vec<String>) {
    if kept.is_null() {
        found.extend(is_set(original).then(|| path.to_owned()));
        return;
    }
    for (field, value) in fields(original) {
        missing(&format!("{path}.{field}"), value, &kept[field], found);
    }
    for (index, value) in items(original).iter().enumerate() {
        missing(path, value, &kept[index], found);
    }
}

/// Rewrites the mounts, and returns those whose data is copied.
fn mounts(
    project: &Project,
    storage: &mut Storage<'_>,
    spec: &mut ServiceSpec,
    local: &[&Value],
    tasks: &[&Value],
) -> Vec<Mount> {
    let (survey, name) = (storage.survey, spec.name.clone());
    // Without a running task, any node of an earlier one may have the newest data.
    let is_idle = !tasks.iter().any(|task| is_active(task));
    let has_task = |node: &&Value| {
        tasks
            .iter()
            .any(|task| task["NodeID"] == node["ID"] && (is_idle || is_active(task)))
    };
    let others = survey
        .nodes
        .iter()
        .filter(|node| node["ID"] != survey.info["Swarm"]["NodeID"])
        .filter(has_task);
    let others = others
        .map(|node| text(node, "/Description/Hostname"))
        .collect::<Vec<_>>()
        .join(", ");
    anonymous(storage, spec, local, &others);

    let mounted = || {
        local
            .iter()
            .flat_map(|container| items(&container["Mounts"]))
    };
    for container in local {
        let mut container = (*container).clone();
        let configs = &spec.container_mut().configs;
        if let Some(changes) = container["Changes"].as_array_mut() {
            let targets: Vec<_> = configs
                .iter()
                .map(|file| format!("/{}", file.target().trim_start_matches('/')))
                .collect();
            changes.retain(|change| {
                targets
                    .iter()
                    .all(|target| below(target, text(change, "/Path")).is_none())
            });
        }
        storage.changes(&name, &container);
    }

    let mut copied = Vec::new();
    for mount in spec
        .container_mut()
        .mounts
        .iter_mut()
        .filter(|mount| !mount.source.is_empty())
    {
        let source = mount.source.clone();
        let driver = mount
            .volume_options
            .as_ref()
            .and_then(|options| options.driver_config.clone());
        let is_shared = |kind: &String| matches!(kind.as_str(), "nfs" | "nfs4" | "cifs");
        let is_copied = if let Some(driver) = driver.filter(|driver| {
            driver.options.get("type").is_some_and(is_shared)
                && survey
                    .volume(&source)
                    .is_none_or(|volume| is_set(&volume["Options"]))
        }) {
            storage.external(&source, &driver);
            false
        } else if !others.is_empty() && !is_system(&source) {
            storage.refuse(
                &source,
                &format!(
                    "has data on other Swarm nodes ({others}), and only this node's is copied"
                ),
            );
            false
        } else if mount.kind == "bind" {
            storage.bind(&project.entry.project, mount)
        } else if source.contains("{{") {
            let own = mounted().filter(|other| other["Destination"] == mount.target);
            per_slot(
                storage,
                mount,
                &name,
                &own.map(|other| text(other, "/Name")).collect(),
            )
        } else {
            storage.volume(mount)
        };
        copied.extend(is_copied.then(|| mount.clone()));
    }
    copied
}

/// Refuses anonymous volumes that may have files. `others` names the other nodes with tasks.
fn anonymous(storage: &mut Storage<'_>, spec: &ServiceSpec, local: &[&Value], others: &str) {
    const WHY: &str = "is an anonymous volume, which Swarm DELETES when its task is stopped";
    let (survey, name) = (storage.survey, &spec.name);
    let mounted = local
        .iter()
        .flat_map(|container| items(&container["Mounts"]));
    for mount in mounted.filter(|mount| is_anonymous(text(mount, "/Name"))) {
        let volume = format!("{name}:{}", text(mount, "/Destination"));
        let facts = survey.paths.get(text(mount, "/Source"));
        if facts.is_some_and(|facts| facts.bytes > 0) {
            storage.refuse(&volume, WHY);
        }
        storage.omitted.insert(format!("{volume} {WHY}"));
    }
    if others.is_empty() {
        return;
    }

    storage
        .omitted
        .insert(format!("{name}: files outside its volumes on {others}"));
    let Some(image) = survey.images.get(spec.image()) else {
        let why = format!(
            "may have anonymous volumes, which Swarm would DELETE. To let the plan check, run on the host: docker pull {}",
            spec.image()
        );
        return storage.refuse(name, &why);
    };
    let declared = fields(&image["Config"]["Volumes"]);
    let mut targets: BTreeSet<&str> = declared
        .map(|(path, _)| path.trim_end_matches('/'))
        .collect();
    for mount in changes::mounts(spec) {
        let target = mount.target.trim_end_matches('/');
        if mount.kind == "volume" && mount.source.is_empty() {
            targets.insert(target);
        } else {
            targets.remove(target);
        }
    }
    for target in targets {
        storage.refuse(&format!("{name}:{target}"), WHY);
    }
}

/// Plans the copies of the volumes `names`, if the cluster's tasks will derive the same names.
fn per_slot(
    storage: &mut Storage<'_>,
    mount: &Mount,
    service: &str,
    names: &BTreeSet<&str>,
) -> bool {
    let template = mount
        .source
        .replace(' ', "")
        .replace("{{.Service.Name}}", service);
    let is_derived = |slot: usize| {
        names.contains(
            template
                .replace("{{.Task.Slot}}", &slot.to_string())
                .as_str(),
        )
    };
    if names.is_empty() || !(1..=names.len()).all(is_derived) {
        storage.refuse(&mount.source, "would name other volumes in the cluster");
        return false;
    }
    for name in names {
        storage.volume(&mut Mount {
            source: (*name).to_owned(),
            ..mount.clone()
        });
    }
    true
}

/// Replaces the constraints that describe Swarm's nodes, and keeps the tasks with their data.
fn place(storage: &mut Storage<'_>, spec: &mut ServiceSpec, copied: &[Mount], node: &str) {
    let placement = spec.task_template.placement.get_or_insert_default();
    for constraint in std::mem::take(&mut placement.constraints) {
        let plain = constraint.replace(' ', "");
        if plain.starts_with("node.platform.") || plain == "node.role==manager" {
            placement.constraints.push(constraint);
        } else {
            storage
                .omitted
                .insert(format!("{}: the constraint {constraint}", spec.name));
        }
    }
    if copied.is_empty() {
        return;
    }

    spec.labels
        .insert(options::VOLUMES.to_owned(), "follow".to_owned());
    let kept = spec.labels.entry(PLACEMENT_LABEL.to_owned()).or_default();
    // Only the writable volumes of a single replica get a home.
    if spec.mode.replicas() != Some(1) || copied.iter().any(|mount| mount.read_only) {
        *kept = format!("node.id=={node}");
        placement.constraints.push(kept.clone());
    }
}

fn networks(project: &mut Project, storage: &mut Storage<'_>, spec: &mut ServiceSpec) -> Result {
    let survey = storage.survey;
    let legacy = std::mem::take(&mut spec.networks);
    if spec.task_template.networks.is_empty() {
        spec.task_template.networks = legacy;
    }

    for attachment in &mut spec.task_template.networks {
        // Docker lists a node-local network under another ID than Swarm's, which only tasks show.
        let mut of_tasks = survey
            .tasks
            .iter()
            .flat_map(|task| items(&task["NetworksAttachments"]));
        let of_task = of_tasks.find(|other| other["Network"]["ID"] == attachment.target);
        let name = of_task.map_or("", |other| text(other, "/Network/Spec/Name"));
        let mut all = survey.networks.iter();
        let found =
            all.find(|network| network["Id"] == attachment.target || network["Name"] == name);
        let Some(found) =
            found.filter(|network| matches!(text(network, "/Driver"), "overlay" | "host"))
        else {
            storage.problems.insert(format!(
                "{} uses a network that is neither an overlay nor the host's",
                spec.name
            ));
            continue;
        };

        text(found, "/Name").clone_into(&mut attachment.target);
        if found["Driver"] == "overlay"
            && project
                .networks
                .iter()
                .all(|other| other.name != attachment.target)
        {
            let kept = [
                "Name",
                "Driver",
                "Internal",
                "Attachable",
                "EnableIPv6",
                "Labels",
                "Options",
            ];
            let kept = kept.into_iter().filter(|field| !found[*field].is_null());
            let mut network: NetworkCreate =
                decode(kept.map(|field| (field, found[field].clone())).collect())?;
            network
                .options
                .retain(|option, _| !option.ends_with("vxlanid_list"));
            project.networks.push(network);
        }
    }
    Ok(())
}

fn files(project: &mut Project, storage: &mut Storage<'_>, spec: &mut ServiceSpec) -> Result {
    let (survey, container) = (storage.survey, spec.container_mut());
    for file in &mut container.secrets {
        let (id, name) = (
            std::mem::take(&mut file.secret_id),
            file.secret_name.clone(),
        );
        if let Some(found) = survey.secrets.iter().find(|secret| secret["ID"] == id)
            && !project.secrets.contains_key(&name)
        {
            let mut secret: SecretSpec = decode(found["Spec"].clone())?;
            if (secret.driver.take(), secret.templating.take()) != (None, None) {
                storage.omitted.insert(format!(
                    "the driver of secret {name}: it keeps the content that one task has now"
                ));
            }
            project.secret_specs.push(secret);
            project.secrets.insert(
                name.clone(),
                SecretSource::Swarm {
                    id,
                    name,
                    image: container.image.clone(),
                },
            );
        }
    }
    for file in &mut container.configs {
        let id = std::mem::take(&mut file.config_id);
        if let Some(found) = survey.configs.iter().find(|config| config["ID"] == id)
            && project
                .configs
                .iter()
                .all(|other| other.name != file.config_name)
        {
            project.configs.push(decode(found["Spec"].clone())?);
        }
    }
    Ok(())
}
