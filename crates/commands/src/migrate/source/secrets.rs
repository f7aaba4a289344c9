//! Reads the content of secrets, which Docker's API does not return.

use std::{
    fs,
    io::{self, Read as _},
    time::Duration,
};

use serde_json::json;
use shoal_api_types::client::{Client, Filters};
use shoal_project::{model::event::Silent, run::wait::Wait};

use super::list;
use crate::{
    error::{CliError, Result},
    json::text,
    migrate::protocol::SecretSource,
};

/// The temporary service that brings a secret to this node.
const READER: &str = "shoal-migrate-secret";
const READER_TIMEOUT: Duration = Duration::from_mins(2);

pub(super) async fn read(docker: &Client, source: &SecretSource) -> Result<Vec<u8>> {
    match source {
        SecretSource::File(path) => fs::read(path).map_err(CliError::file(path)),
        SecretSource::Container { id, path } => {
            let archive = docker.download_path(id, path).raw().await?;
            first_file(&archive).map_err(CliError::file(path))
        }
        SecretSource::Swarm {
            id, name, image, ..
        } => from_swarm(docker, id, name, image).await,
    }
}

fn first_file(archive: &[u8]) -> io::Result<Vec<u8>> {
    let (mut archive, mut content) = (tar::Archive::new(archive), Vec::new());
    if let Some(entry) = archive.entries()?.next() {
        entry?.read_to_end(&mut content)?;
    }
    Ok(content)
}

async fn from_swarm(docker: &Client, id: &str, name: &str, image: &str) -> Result<Vec<u8>> {
    let info = docker.get_untyped(&["info"]).await?;
    let root = text(&info, "/DockerRootDir");
    if let Some(content) = from_task(docker, root, id).await? {
        return Ok(content);
    }

    let file = json!({"Name": "secret", "UID": "0", "GID": "0", "Mode": 0o400});
    let spec = json!({"Name": READER, "TaskTemplate": {
        "ContainerSpec": {
            "Image": image,
            "Command": ["sleep", "120"],
            "StopSignal": "SIGKILL",
            "Healthcheck": {"Test": ["NONE"]},
            "Secrets": [{"SecretID": id, "SecretName": name, "File": file}],
        },
        "RestartPolicy": {"Condition": "none"},
        "Placement": {"Constraints": [format!("node.id=={}", text(&info, "/Swarm/NodeID"))]},
    }});
    // It exists only if an earlier helper was killed.
    let _ = docker.remove_service(READER).await;
    docker.post_untyped(&["services", "create"], &spec).await?;
    let content = await_reader(docker, root, id).await;
    docker.remove_service(READER).await?;

    content?.ok_or_else(|| {
        CliError::message(format!(
            "no task on this node has the secret, and \"sleep\" did not run in {image}. Give it to any service on this node, with docker service update --secret-add {name} SERVICE"
        ))
    })
}

async fn await_reader(docker: &Client, root: &str, id: &str) -> Result<Option<Vec<u8>>> {
    let filters = Filters::default().with("service", READER);
    Wait::within(&Silent, READER_TIMEOUT)
        .until(async |is_late| {
            let content = from_task(docker, root, id).await?;
            let tasks = docker.get_untyped(&["tasks"]).filters(&filters).await?;
            if content.is_some() || !text(&tasks, "/0/Status/Err").is_empty() || is_late {
                return Ok(Some(content));
            }
            Ok(None)
        })
        .await
}

/// Docker keeps the secrets of a running task in a tmpfs below its data root.
async fn from_task(docker: &Client, root: &str, id: &str) -> Result<Option<Vec<u8>>> {
    let running = list(docker, &["containers", "json"]).await?;
    Ok(running.iter().find_map(|container| {
        let container = text(container, "/Id");
        fs::read(format!("{root}/containers/{container}/mounts/secrets/{id}")).ok()
    }))
}
