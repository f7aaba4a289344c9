//! Converts the services of a Swarm stack, whose specs Shoal understands. This module does no IO.

mod mounts;
pub(super) mod placement;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shoal_api_types::wire::{self, NetworkCreate, SecretSpec, ServiceSpec};

use super::{
    images::choice,
    plan::Project,
    protocol::{SecretSource, Start, Survey, fields, is_active, is_set, items},
    storage::Storage,
};
use crate::{
    error::{CliError, Result},
    json::text,
};

/// Fills in `project`, except for the [`placement`] of its services.
pub(super) fn describe(project: &mut Project, storage: &mut Storage<'_>) -> Result {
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

        mounts::rewrite(project, storage, id, &mut spec, &tasks);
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

        choice::of_service(project, storage, service, &tasks, &mut spec)?;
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

/// Returns a node on which a task has the secret, or else the manager.
fn secret_host<'a>(survey: &'a Survey, id: &str) -> &'a Survey {
    let has_secret = |host: &&Survey| {
        survey.tasks.iter().any(|task| {
            let mut secrets = items(&task["Spec"]["ContainerSpec"]["Secrets"]).iter();
            task["NodeID"] == host.node_id()
                && is_active(task)
                && secrets.any(|file| file["SecretID"] == id)
        })
    };
    survey.hosts().find(has_secret).unwrap_or(survey)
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
                    node: secret_host(survey, &id).node_id().to_owned(),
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
