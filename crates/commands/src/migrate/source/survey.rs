//! Collects everything that a plan needs, so that the client makes one round trip.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, Metadata},
    os::unix::fs::MetadataExt as _,
    path::PathBuf,
};

use serde_json::Value;
use shoal_api_types::client::{Client, DataKind};
use shoal_project::model::stack::NAMESPACE;

use super::{find, list};
use crate::{
    error::{CliError, Result},
    json::text,
    migrate::protocol::{
        MAX_SECRET_BYTES, PathFacts, Survey, below, directory_of, is_running, is_system, is_task,
        items, label, project_of,
    },
};

pub(super) async fn read(
    docker: &Client,
    projects: &[String],
    services: Vec<Value>,
) -> Result<Survey> {
    let info = docker.get_untyped(&["info"]).await.map_err(|_| {
        CliError::message(format!(
            "Docker does not answer at {}. Start it, or name its socket: ssh://HOST/PATH",
            docker.endpoint()
        ))
    })?;
    let mut survey = Survey {
        info,
        services,
        networks: list(docker, &["networks"]).await?,
        volumes: items(&docker.get_untyped(&["volumes"]).await?["Volumes"]).to_vec(),
        ..Survey::default()
    };
    if survey.info["Swarm"]["ControlAvailable"] == true {
        survey.services = list(docker, &["services"]).await?;
        survey.tasks = list(docker, &["tasks"]).await?;
        survey.nodes = list(docker, &["nodes"]).await?;
        survey.secrets = list(docker, &[DataKind::Secret.plural()]).await?;
        survey.configs = list(docker, &[DataKind::Config.plural()]).await?;
    }

    let is_wanted = |name: &str| {
        !name.is_empty() && (projects.is_empty() || projects.iter().any(|other| other == name))
    };
    let (mut images, mut mounts) = (BTreeSet::new(), Vec::new());
    let all = docker
        .get_untyped(&["containers", "json"])
        .flag("all", true)
        .await?;
    for id in items(&all).iter().map(|summary| text(summary, "/Id")) {
        let Some(mut container) = find(docker, &["containers", id, "json"]).await? else {
            continue;
        };
        if is_wanted(project_of(&container)) {
            crate::migrate::source::images::add(docker, &mut survey, &container).await?;
            mounts.extend_from_slice(items(&container["Mounts"]));
            if is_running(&container) {
                container["Changes"] = find(docker, &["containers", id, "changes"])
                    .await?
                    .unwrap_or_default();
                mark_content(&mut container);
                survey.injected.insert(id.to_owned(), injected(&container));
            }
        }
        survey.containers.push(container);
    }
    for service in survey
        .services
        .iter()
        .filter(|service| is_wanted(label(service, NAMESPACE)))
    {
        let container = &service["Spec"]["TaskTemplate"]["ContainerSpec"];
        images.extend(container["Image"].as_str().map(str::to_owned));
        mounts.extend_from_slice(items(&container["Mounts"]));
    }

    for name in images {
        let image = find(docker, &["images", &name, "json"]).await?;
        survey.images.extend(image.map(|image| (name, image)));
    }
    for mount in &mounts {
        let source = text(mount, "/Source");
        let volume = survey.volume(mount["Name"].as_str().unwrap_or(source));
        let path = volume
            .map_or(Some(source), directory_of)
            .unwrap_or_default()
            .to_owned();
        let is_copied = volume.is_some() || !is_system(&path);
        if is_copied && path.starts_with('/') && !survey.paths.contains_key(&path) {
            if let Ok(real) = fs::canonicalize(&path) {
                survey
                    .real_paths
                    .insert(path.clone(), real.to_string_lossy().into_owned());
            }
            survey.paths.extend(facts(&path).map(|facts| (path, facts)));
        }
    }
    survey.firewall = crate::migrate::source::firewall::read(&survey);
    Ok(survey)
}

/// Sets `HasContent` for each changed path that is a file, and not empty.
fn mark_content(container: &mut Value) {
    let root = format!("/proc/{}/root", container["State"]["Pid"]);
    for change in container["Changes"].as_array_mut().into_iter().flatten() {
        let file = fs::symlink_metadata(format!("{root}{}", text(change, "/Path")));
        change["HasContent"] = file
            .is_ok_and(|file| file.is_file() && file.len() > 0)
            .into();
    }
}

/// Compose copies secrets and configs without a `file` into a new container, and records nothing.
/// They are read-only by default, and their archive gives them a time in whole seconds.
fn injected(container: &Value) -> BTreeMap<String, PathFacts> {
    let created = text(container, "/Created")
        .parse::<jiff::Timestamp>()
        .unwrap_or_default();
    let changes = items(&container["Changes"])
        .iter()
        .filter(|_| !is_task(container));
    let found = changes.filter_map(|change| {
        let path = text(change, "/Path");
        let mut mounts = items(&container["Mounts"]).iter();
        if mounts.any(|mount| below(path, text(mount, "/Destination")).is_some()) {
            return None;
        }

        let outside = format!("/proc/{}/root{path}", container["State"]["Pid"]);
        let file = fs::symlink_metadata(&outside).ok()?;
        let is_copied = file.mtime_nsec() == 0
            && file.mtime() >= created.as_second()
            && file.permissions().readonly();
        let fits = file.is_file() && (1..MAX_SECRET_BYTES).contains(&file.len());
        if !fits || !(is_copied || path.starts_with("/run/secrets/")) {
            return None;
        }
        Some((path.to_owned(), facts(&outside)?))
    });
    found.collect()
}

fn facts(path: &str) -> Option<PathFacts> {
    let root = fs::metadata(path).ok()?;
    let size = |file: &Metadata| file.len().min(file.blocks().max(1) * 512);
    let mut bytes = if root.is_file() { size(&root) } else { 0 };

    // The size is an estimate, because containers change the files meanwhile.
    let mut pending = vec![PathBuf::from(path)];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(found) if found.is_dir() => pending.push(entry.path()),
                Ok(found) => bytes += size(&found) / found.nlink().max(1),
                Err(_) => {}
            }
        }
    }
    Some(PathFacts {
        is_file: root.is_file(),
        is_special: !root.is_file() && !root.is_dir(),
        bytes,
        mode: root.mode() & 0o777,
        owner: (root.uid(), root.gid()),
    })
}
