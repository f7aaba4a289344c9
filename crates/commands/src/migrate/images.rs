//! Brings the exact images that Docker runs to the nodes, before anything stops.

pub(super) mod choice;

use std::collections::BTreeMap;

use futures_util::StreamExt as _;
use serde_json::Value;
use shoal_api_types::{
    client::{Call, Client, JsonStream},
    wire::{ImageInspect, Progress, ServiceSpec},
};
use shoal_project::text::human;

use super::{
    host::{self, Host},
    plan::Project,
    protocol::items,
    target::Target,
};
use crate::{
    error::{CliError, Result},
    json::text,
    output, service,
};

/// Pins the image of each service.
pub(super) async fn provide(target: &Target<'_>, host: &Host, projects: &mut [Project]) -> Result {
    let mut done = BTreeMap::<_, ServiceSpec>::new();
    for project in projects {
        for spec in project.entry.starts.iter_mut().map(|start| &mut start.spec) {
            let (image, name) = (&project.images[&spec.name], spec.image().to_owned());
            let key = (
                name.clone(),
                ["/Id", "/ExportOf"].map(|field| text(image, field).to_owned()),
            );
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
    let reference = digest.map(|(_, digest)| format!("{repository}:{tag}@{digest}"));

    spec.container_mut().image = if image.is_null() {
        // No container has shown an image, so Docker would pull this one too.
        let reference = format!("{repository}:{tag}{}", &given[name.len()..]);
        pull(api, &reference, auth.as_deref()).await?;
        reference
    } else if let Some(reference) = reference
        && pull(api, &reference, auth.as_deref())
            .await
            .is_ok_and(|pulled| is_same(&pulled, image))
    {
        reference
    } else if let Some(container) = image["ExportOf"].as_str() {
        // An export has no command or variables, so the next deployment must not find it by name.
        // That deployment gets the image that Docker would start next.
        if !image["Tagged"].is_null() {
            let id = copy(api, host, name, &image["Tagged"]).await?;
            add_tag(api, &id, repository, Some(tag)).await?;
        }
        output::note(format!("Copying the files of a container of {}", spec.name));
        let import = api.import_image("-").query(
            "platform",
            format!("linux/{}", text(image, "/Architecture")),
        );
        let id = transfer(api, host, ["export", container], import).await?.id;
        add_tag(api, &id, repository, None).await?
    } else {
        let id = copy(api, host, name, image).await?;
        add_tag(api, &id, repository, Some(tag)).await?
    };
    service::pin_image(api, spec, true, auth.as_deref()).await;
    Ok(())
}

async fn pull(api: &Client, reference: &str, auth: Option<&str>) -> Result<ImageInspect> {
    output::note(format!(
        "Pulling image {}",
        reference.split('@').next().unwrap_or_default()
    ));
    last_line(api.pull_image(reference, auth).await?).await?;
    Ok(api.image(reference).await?)
}

/// One digest or archive may hold several platforms, of which the manager takes its own.
fn is_same(ours: &ImageInspect, theirs: &Value) -> bool {
    items(&theirs["RootFS"]["Layers"])
        .iter()
        .eq(&ours.root_fs.layers)
}

/// Returns the image's ID on the manager. Docker's containerd store has other IDs.
async fn copy(api: &Client, host: &Host, name: &str, image: &Value) -> Result<String> {
    let id = text(image, "/Id");
    if let Ok(present) = api.image(id).await
        && is_same(&present, image)
    {
        return Ok(present.id);
    }

    let size = human::size(image["Size"].as_u64().unwrap_or_default(), 3);
    output::note(format!("Copying image {name} ({size})"));
    let loaded = transfer(api, host, ["save", id], api.load_images()).await?;
    if !is_same(&loaded, image) {
        return Err(CliError::message(format!(
            "the manager has loaded another variant than the one that runs: connect to a manager with the architecture {}",
            image["Architecture"]
        )));
    }
    Ok(loaded.id)
}

/// Sends the archive that the helper's `command` writes to `call`, and returns the new image.
async fn transfer(
    api: &Client,
    host: &Host,
    [command, id]: [&str; 2],
    call: Call<JsonStream<Progress>>,
) -> Result<ImageInspect> {
    let (child, _input, archive) = host.stream([command, &host.socket, id])?;
    let load = async { last_line(call.tar(archive).await?).await };
    let (line, ()) = tokio::try_join!(load, host::ended(child))?;
    Ok(api
        .image(line.split_whitespace().last().unwrap_or(id))
        .await?)
}

/// Returns a reference that includes the ID, because a tag alone may be looked up in a registry.
/// The `wanted` tag is never taken from another image, which services may use.
async fn add_tag(api: &Client, id: &str, repository: &str, wanted: Option<&str>) -> Result<String> {
    let mut tag = format!("migrated-{}", human::short_id(id));
    if let Some(wanted) = wanted {
        match api.image(&format!("{repository}:{wanted}")).await {
            Ok(other) if other.id != id => {}
            Err(error) if !error.is_not_found() => return Err(error.into()),
            _ => wanted.clone_into(&mut tag),
        }
    }

    api.tag_image(id, repository, &tag).await?;
    Ok(format!("{repository}:{tag}@{id}"))
}

/// Returns the last message, in which a load or an import names its image.
async fn last_line(mut messages: JsonStream<Progress>) -> Result<String> {
    let mut last = String::new();
    while let Some(message) = messages.next().await {
        let message = message?;
        if !message.error.is_empty() {
            return Err(CliError::message(message.error));
        }
        if !message.stream.is_empty() {
            last = message.stream;
        } else if message.status.starts_with("sha256:") {
            last = message.status;
        }
    }
    Ok(last)
}
