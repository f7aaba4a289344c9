//! Decides which of Docker's images a service gets. This module does no IO.

use serde_json::Value;
use shoal_api_types::wire::{Platform, ServiceSpec};
use shoal_project::model::{hazard::Kind, scratch::is_transient};

use crate::{
    error::Result,
    json::text,
    migrate::{
        decode,
        plan::Project,
        protocol::{Survey, is_active, is_running, items, name_of},
        storage::Storage,
    },
};

/// Chooses the image of the first of a service's containers, each of which comes with its host.
pub(in crate::migrate) fn of_containers(
    project: &mut Project,
    storage: &mut Storage<'_>,
    name: &str,
    containers: &[(&Survey, &Value)],
) {
    let (host, first) = containers[0];
    let image = host.image_of(first);
    project.images.insert(name.to_owned(), image.clone());
    project
        .image_hosts
        .insert(name.to_owned(), host.node_id().to_owned());

    let mut running = containers.iter().filter(|(_, other)| is_running(other));
    if let Some((there, other)) =
        running.find(|(there, other)| differ(image, there.image_of(other)))
    {
        storage.problems.insert(format!(
            "{name} runs different images in {} on {} and in {} on {}: recreate its containers from one image",
            name_of(first), host.hostname(), name_of(other), there.hostname()
        ));
    }
    if image["ExportOf"].is_null() {
        return;
    }

    storage.omitted.insert(format!(
        "{name}: the layers of its image, which Docker no longer has. It runs a copy of its container's files, including those that it has written, until the next deployment"
    ));
    if host
        .injected
        .get(text(first, "/Id"))
        .is_some_and(|files| !files.keys().all(|path| is_transient(path)))
    {
        let why = "gets an image of its container's files, including the secrets that Compose wrote there. To avoid that, recreate the container first";
        storage.hazard(Kind::Image, name, why);
    }
}

/// IDs depend on the host's image store, so the contents are compared if they are known.
fn differ(a: &Value, b: &Value) -> bool {
    let lists = [
        "/RootFS/Layers",
        "/Config/Env",
        "/Config/Entrypoint",
        "/Config/Cmd",
    ];
    let is_equal = |path: &&str| {
        a.pointer(path).map(items).unwrap_or_default()
            == b.pointer(path).map(items).unwrap_or_default()
    };
    a["Id"] != b["Id"]
        && a["Architecture"] == b["Architecture"]
        && (a["RootFS"].is_null() || !lists.iter().all(is_equal))
}

/// Chooses the image of a Swarm service, which has these `tasks`.
pub(in crate::migrate) fn of_service(
    project: &mut Project,
    storage: &mut Storage<'_>,
    service: &Value,
    tasks: &[&Value],
    spec: &mut ServiceSpec,
) -> Result {
    let (survey, name) = (storage.survey, spec.name.clone());
    let wanted = &service["Spec"]["TaskTemplate"]["ContainerSpec"];
    let mut active = tasks.iter().filter(|task| is_active(task));
    let mut started = active
        .clone()
        .filter_map(|task| task["Spec"].get("ContainerSpec"));
    if started.any(|own| own["Image"] != wanted["Image"] || own["Env"] != wanted["Env"]) {
        storage.problems.insert(format!(
            "{name} has tasks with an earlier image or earlier variables: finish its update, or run docker service rollback {name}"
        ));
    }

    let running = survey.hosts().flat_map(|host| {
        host.tasks_of(text(service, "/ID"))
            .into_iter()
            .map(move |container| (host, container))
    });
    let running: Vec<_> = running.collect();
    if let Some((host, container)) = running.first() {
        of_containers(project, storage, &name, &running);
        if host.image_of(container)["ExportOf"].is_string() {
            inherit(spec, &container["Config"])?;
        }
        return Ok(());
    }

    let is_unseen = |task: &&Value| survey.hosts().all(|host| task["NodeID"] != host.node_id());
    if active.any(is_unseen) && !spec.image().contains('@') {
        let why = format!(
            "runs only on nodes that are left out, where {} may name another image",
            spec.image()
        );
        storage.hazard(Kind::Image, &name, &why);
    }
    let stored = survey
        .hosts()
        .find_map(|host| Some((host, host.images.get(spec.image())?)));
    let (host, image) = stored.unwrap_or((survey, &Value::Null));
    project.images.insert(name.clone(), image.clone());
    project.image_hosts.insert(name, host.node_id().to_owned());
    Ok(())
}

/// Adds the settings that a task's container got from its image, because an export has only files.
fn inherit(spec: &mut ServiceSpec, config: &Value) -> Result {
    let own = spec.container_mut();
    let words = |field: &str| -> Vec<String> {
        items(&config[field])
            .iter()
            .map(|word| text(word, "").to_owned())
            .collect()
    };
    (own.command, own.args) = (words("Entrypoint"), words("Cmd"));
    text(config, "/User").clone_into(&mut own.user);
    text(config, "/WorkingDir").clone_into(&mut own.dir);
    text(config, "/StopSignal").clone_into(&mut own.stop_signal);
    own.healthcheck = decode(config["Healthcheck"].clone())?;

    // The spec's own variables may be templates, whose values differ between tasks.
    for entry in words("Env") {
        if own
            .env
            .iter()
            .all(|other| other.split('=').next() != entry.split('=').next())
        {
            own.env.push(entry);
        }
    }
    Ok(())
}

/// Limits the services to the architectures of their images. `machine` is that of the Docker host.
pub(in crate::migrate) fn set_platforms(project: &mut Project, machine: &str) {
    for spec in project.entry.starts.iter_mut().map(|start| &mut start.spec) {
        let image = &project.images[&spec.name];
        let architecture = match text(image, "/Architecture") {
            "" => continue,
            // No node reports this name, and 64-bit ARM also runs 32-bit programs.
            "arm" if machine.starts_with("arm") || machine == "aarch64" => machine,
            other => other,
        };

        // Swarm has recorded all platforms of an image from a registry.
        let placement = spec.task_template.placement.get_or_insert_default();
        if placement.platforms.is_empty() {
            placement.platforms.push(Platform {
                architecture: architecture.to_owned(),
                os: "linux".to_owned(),
            });
        }
    }
}
