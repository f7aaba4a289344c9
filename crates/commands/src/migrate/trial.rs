//! Lets the nodes set up a container of each service before Docker stops, without its program.
//!
//! This fetches the images, and finds what only a node can refuse: a sysctl, a set of CPUs, a
//! profile, a system path or a network file system.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use serde_json::json;
use shoal_api_types::{
    client::Filters,
    convert::options,
    wire::{Mount, ServiceSpec, Task, TaskState},
};
use shoal_project::{run::wait::Wait, text::printable};
use shoal_types::{TaskCause, spec::ContainerOptions};

use super::{
    decode,
    fit::{bind, homes},
    plan::Project,
    protocol::{below, is_system},
    refuse,
    target::{Target, is_usable},
};
use crate::{
    error::{CliError, Result},
    output::{self, Terminal},
    service,
};

/// No image has this program, so a task ends after all other steps of its start.
const NO_PROGRAM: &str = "/shoal-migrate-trial";
/// The time for a job to get tasks, and for a task to recover from an error.
const TIMEOUT: Duration = Duration::from_mins(1);
const FETCH_TIMEOUT: Duration = Duration::from_mins(30);

/// The result on each node, by its ID.
type Outcomes = BTreeMap<String, Result<(), String>>;

/// Fails if a service cannot start on a node that it needs. It is kept off other such nodes.
pub(super) async fn run(target: &Target<'_>, projects: &mut [Project]) -> Result {
    let (mut done, mut problems) = (BTreeMap::<String, Outcomes>::new(), Vec::new());
    for project in projects {
        for index in 0..project.entry.starts.len() {
            let homes = homes(target, project, &project.entry.starts[index].spec.name);
            let spec = &mut project.entry.starts[index].spec;
            if spec.mode.replicas() == Some(0) {
                continue;
            }

            let mut job = job(spec, &target.origin)?;
            bind(&mut job, &homes);
            let key = json!(job).to_string();
            if !done.contains_key(&key) {
                let outcomes = perform(target, &job).await;
                done.insert(
                    key.clone(),
                    outcomes.map_err(|error| {
                        error.wrap(format!("failed to try {}: ", spec.name), "")
                    })?,
                );
            }

            let outcomes = &done[&key];
            let can_avoid = spec.mode.global.is_none() && outcomes.values().any(Result::is_ok);
            for node in &target.nodes {
                let is_home = homes.contains(node.id.as_str());
                let error = match outcomes.get(&node.id) {
                    Some(Err(error)) => error.as_str(),
                    None if is_home => "the node is unavailable, or does not meet its requirements",
                    _ => continue,
                };
                let line = format!("{} cannot start on {}: {error}", spec.name, node.name());
                if !can_avoid || is_home {
                    problems.push(line);
                } else if homes.is_empty() {
                    let constraint = format!("node.id!={}", node.id);
                    output::note(format!(
                        "{}\nIt gets the constraint {constraint}",
                        printable::one_line(&line)
                    ));
                    spec.task_template
                        .placement
                        .get_or_insert_default()
                        .constraints
                        .push(constraint);
                }
            }
        }
    }
    refuse(problems.iter())
}

pub(super) fn job_name(origin: &str) -> String {
    format!("shoal-migrate-{origin}")
}

/// Returns a job with those settings of `spec` that depend on the node. It has no data or ports.
pub(super) fn job(spec: &ServiceSpec, origin: &str) -> Result<ServiceSpec> {
    let mut task = spec.task_template.clone();
    let mut container = task.container_spec.unwrap_or_default();
    let has_group = spec.labels.contains_key(options::GROUP_NODE);
    container.mounts.retain(|mount| is_tried(mount, has_group));
    for volume in container
        .mounts
        .iter_mut()
        .filter_map(|mount| mount.volume_options.as_mut())
    {
        volume.no_copy = true;
    }
    task.networks.retain(|network| network.target == "host");
    container.sysctls.retain(|name, _| !name.contains(".eth"));

    let mut labels = spec.labels.clone();
    labels.retain(|label, _| {
        label
            .strip_prefix(ContainerOptions::PREFIX)
            .is_some_and(|key| !matches!(key, "network_mode" | "port_addresses" | "links"))
    });
    labels.insert(options::VOLUMES.to_owned(), "any".to_owned());
    let placement = task.placement.unwrap_or_default();

    decode(json!({
        "Name": job_name(origin),
        "Labels": labels,
        "Mode": {"GlobalJob": {}},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": container.image,
                "Command": [NO_PROGRAM],
                "Init": false,
                "User": "0",
                "Mounts": container.mounts,
                "Privileges": container.privileges,
                "Sysctls": container.sysctls,
                "CapabilityAdd": container.capability_add,
                "Ulimits": container.ulimits,
                "OomScoreAdj": container.oom_score_adj,
            },
            "LogDriver": task.log_driver,
            "Networks": task.networks,
            "Resources": {"Limits": task.resources.unwrap_or_default().limits},
            "RestartPolicy": {"Condition": "none"},
            "Placement": {"Constraints": placement.constraints, "Platforms": placement.platforms},
        },
    }))
}

/// Returns whether the node must provide `mount`, and can mount it while Docker does.
fn is_tried(mount: &Mount, has_group: bool) -> bool {
    let source = mount.source.as_str();
    if source.is_empty() || json!(mount).to_string().contains("{{") {
        return false;
    }
    if mount.kind == "bind" {
        // A group goes to the node that has its paths, and Shoal stands in for Docker's own.
        let is_emulated = source.ends_with("/docker.sock")
            || below(source, "/var/lib/docker/containers").is_some();
        return !is_emulated
            && (is_system(source) || !has_group)
            && mount
                .bind_options
                .iter()
                .all(|bind| !bind.create_mountpoint);
    }

    let drivers = mount
        .volume_options
        .iter()
        .flat_map(|volume| &volume.driver_config);
    drivers
        .filter_map(|driver| driver.options.get("type"))
        .any(|kind| matches!(kind.as_str(), "nfs" | "nfs4" | "cifs"))
}

async fn perform(target: &Target<'_>, job: &ServiceSpec) -> Result<Outcomes> {
    let api = &target.session.api;
    let auth = service::registry_auth(target.session, job, target.with_registry_auth)?;
    // It exists only after an interruption.
    let _ = api.remove_service(&job.name).await;
    let id = api.create_service(job, auth.as_deref()).await?.id;

    let outcomes = watch(target, &id).await;
    api.remove_service(&id).await?;
    outcomes
}

async fn watch(target: &Target<'_>, job: &str) -> Result<Outcomes> {
    let (api, started) = (&target.session.api, Instant::now());
    let (all, own) = (Filters::default(), Filters::default().with("service", job));
    Wait::unlimited(&Terminal)
        .until(async |_| {
            let (mut tasks, nodes) =
                tokio::try_join!(api.tasks(&own).into_future(), api.nodes(&all).into_future())?;
            tasks.retain(|task| {
                nodes
                    .iter()
                    .any(|node| node.id == task.node_id && is_usable(node))
            });
            // The scheduler keeps the service off these nodes too.
            tasks.retain(|task| {
                task.status.state != TaskState::Pending || task.status.err.is_empty()
            });

            let age = started.elapsed();
            let outcomes = tasks
                .iter()
                .map(|task| Some((task.node_id.clone(), outcome(task, age)?)));
            match outcomes.collect::<Option<Outcomes>>() {
                Some(outcomes) if !outcomes.is_empty() => Ok(Some(outcomes)),
                Some(_) if age > TIMEOUT => Err(CliError::message(
                    "no active node has its platform and devices, and meets its constraints",
                )),
                _ => Ok(None),
            }
        })
        .await
}

/// Returns `None` while the task may still get further.
fn outcome(task: &Task, age: Duration) -> Option<Result<(), String>> {
    let status = &task.status;
    // Some runtimes look for the program only after the container has started.
    let has_started = matches!(
        TaskCause::from_text(&status.err),
        Some(TaskCause::Exited | TaskCause::OutOfMemory)
    );
    if has_started || status.state == TaskState::Complete || status.err.contains(NO_PROGRAM) {
        Some(Ok(()))
    } else if status.state.is_terminal() || (!status.err.is_empty() && age > TIMEOUT) {
        Some(Err(status.err.clone()))
    } else {
        (age > FETCH_TIMEOUT).then(|| Err("it has not fetched the image".to_owned()))
    }
}
