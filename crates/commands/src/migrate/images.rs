//! Brings the exact images that Docker runs to the nodes, before anything stops.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use futures_util::StreamExt as _;
use serde_json::{Value, json};
use shoal_api_types::{
    client::{Filters, JsonStream},
    wire::{Progress, ServiceSpec, TaskState},
};

use super::{
    POLL, decode,
    host::{self, Host},
    plan::Project,
    protocol::items,
    target::{Target, is_usable},
};
use crate::{
    error::{CliError, Result},
    json::text,
    output::{self, human},
    service,
};

/// No image has this program, so its task ends as soon as its node has the image.
const NO_PROGRAM: &str = "/shoal-migrate-fetch";
const FETCH_TIMEOUT: Duration = Duration::from_mins(30);

/// Pins the image of each service.
pub(super) async fn provide(target: &Target<'_>, host: &Host, projects: &mut [Project]) -> Result {
    let mut done = BTreeMap::<_, ServiceSpec>::new();
    for project in projects {
        for spec in project.entry.starts.iter_mut().map(|start| &mut start.spec) {
            let (image, name) = (&project.images[&spec.name], spec.image().to_owned());
            let key = (name.clone(), text(image, "/Id").to_owned());
            if let Some(same) = done.get(&key) {
                same.image().clone_into(&mut spec.container_mut().image);
                let platforms = same
                    .task_template
                    .placement
                    .clone()
                    .unwrap_or_default()
                    .platforms;
                spec.task_template
                    .placement
                    .get_or_insert_default()
                    .platforms = platforms;
                continue;
            }

            let holder = project
                .image_hosts
                .get(&spec.name)
                .map_or(host, |node| host.on(node));
            let pinned = pin(target, holder, spec, image).await;
            pinned.map_err(|error| error.wrap(format!("failed to provide image {name}: "), ""))?;
            done.insert(key, spec.clone());
        }
    }
    Ok(())
}

async fn pin(target: &Target<'_>, host: &Host, spec: &mut ServiceSpec, image: &Value) -> Result {
    let (api, given) = (&target.session.api, spec.image().to_owned());
    let auth = service::registry_auth(target.session, spec, target.with_registry_auth)?;
    let name = given.split('@').next().unwrap_or_default();
    let (repository, tag) = name
        .rsplit_once(':')
        .filter(|(_, tag)| !tag.contains('/'))
        .unwrap_or((name, "latest"));

    // An image from a registry stays one, so that `shoal deploy --pull` finds its updates.
    let mut digests = items(&image["RepoDigests"])
        .iter()
        .filter_map(|entry| entry.as_str()?.split_once('@'));
    let digest = digests.find(|(other, _)| repository.ends_with(other));
    let mut reference = digest.map(|(_, digest)| format!("{repository}:{tag}@{digest}"));
    if image.is_null() {
        reference = Some(given.clone());
    }
    if let Some(wanted) = &reference {
        output::note(format!("Pulling image {name}"));
        match async { last_line(api.pull_image(wanted, auth.as_deref()).await?).await }.await {
            Err(error) if image.is_null() => return Err(error),
            Err(_) => reference = None,
            Ok(_) => {}
        }
    }

    spec.container_mut().image = if let Some(reference) = reference {
        reference
    } else {
        let id = copy(target, host, name, image).await?;
        // Other services may use the cluster's image of that name.
        let tag = match api.image(name).await {
            Ok(other) if other.id != id => format!("migrated-{}", human::short_id(&id)),
            Err(error) if !error.is_not_found() => return Err(error.into()),
            _ => tag.to_owned(),
        };
        api.tag_image(&id, repository, &tag).await?;
        format!("{repository}:{tag}")
    };
    service::pin_image(api, spec, true, auth.as_deref()).await;

    if target.nodes.len() > 1 {
        spread(target, spec, auth.as_deref()).await?;
    }
    Ok(())
}

/// Returns the image's ID on the manager. Docker's containerd store has other IDs.
async fn copy(target: &Target<'_>, host: &Host, name: &str, image: &Value) -> Result<String> {
    let (api, id) = (&target.session.api, text(image, "/Id"));
    if let Ok(present) = api.image(id).await {
        return Ok(present.id);
    }

    let size = human::size(image["Size"].as_u64().unwrap_or_default(), 3);
    output::note(format!("Copying image {name} ({size})"));
    let (child, _input, archive) = host.stream(["save", &host.socket, id])?;
    let load = async { last_line(api.load_images().tar(archive).await?).await };
    let (line, ()) = tokio::try_join!(load, host::ended(child))?;
    Ok(api
        .image(line.split_whitespace().last().unwrap_or(id))
        .await?
        .id)
}

async fn last_line(mut messages: JsonStream<Progress>) -> Result<String> {
    let mut last = String::new();
    while let Some(message) = messages.next().await {
        let message = message?;
        if !message.error.is_empty() {
            return Err(CliError::message(message.error));
        }
        if !message.stream.is_empty() {
            last = message.stream;
        }
    }
    Ok(last)
}

/// Makes the nodes fetch the image, by means of a temporary job that runs nothing.
async fn spread(target: &Target<'_>, of: &ServiceSpec, auth: Option<&str>) -> Result {
    let (api, name) = (
        &target.session.api,
        format!("shoal-migrate-{}", target.origin),
    );
    let platform = &target.node.description.platform;
    let job: ServiceSpec = decode(
        json!({"Name": name, "Mode": {"GlobalJob": {}}, "TaskTemplate": {
            "ContainerSpec": {"Image": of.image(), "Command": [NO_PROGRAM]},
            "RestartPolicy": {"Condition": "none"},
            "Placement": {"Platforms": [platform]},
        }}),
    )?;
    // It exists only after an interruption.
    let _ = api.remove_service(&name).await;
    let id = api.create_service(&job, auth).await?.id;

    let deadline = Instant::now() + FETCH_TIMEOUT;
    let (all, own) = (Filters::default(), Filters::default().with("service", &id));
    let result = loop {
        let (mut tasks, nodes) =
            tokio::try_join!(api.tasks(&own).into_future(), api.nodes(&all).into_future())?;
        tasks.retain(|task| {
            matches!(
                task.status.state,
                TaskState::Complete | TaskState::Failed | TaskState::Rejected
            )
        });
        if let Some(task) = tasks.iter().find(|task| {
            task.status.state == TaskState::Rejected && !task.status.err.contains(NO_PROGRAM)
        }) {
            break Err(CliError::message(task.status.err.clone()));
        }

        let mut wanted = nodes
            .iter()
            .filter(|node| is_usable(node) && node.description.platform == *platform);
        match wanted.find(|node| tasks.iter().all(|task| task.node_id != node.id)) {
            None => break Ok(()),
            Some(node) if Instant::now() > deadline => {
                break Err(CliError::message(format!(
                    "{} has not fetched it",
                    node.name()
                )));
            }
            Some(_) => tokio::time::sleep(POLL).await,
        }
    };
    api.remove_service(&id).await?;
    result
}
