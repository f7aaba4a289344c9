//! Stops Docker's projects, keeps them stopped, or restarts them. The journal is written first.

use std::{cmp::Reverse, time::Duration};

use futures_util::future::join_all;
use serde_json::{Value, json};
use shoal_api_types::client::Client;
use shoal_project::{model::event::Silent, run::wait::Wait};

use super::{find, journal::Journal, list};
use crate::{
    error::{CliError, Result},
    json::text,
    migrate::{
        phase::{State, restarts},
        protocol::{Entry, below, is_active, is_task, items, name_of, project_of},
    },
};

const STOP_TIMEOUT: Duration = Duration::from_mins(5);
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(30);
const START_TIMEOUT: Duration = Duration::from_mins(2);

pub(super) async fn stop(
    docker: &Client,
    journal: &mut Journal,
    mut entries: Vec<Entry>,
) -> Result<Vec<String>> {
    for entry in &mut entries {
        check_unchanged(docker, entry).await?;
        entry.state = Some(State::Stopping);
    }
    let earlier = journal.entries.clone();
    journal.replace([earlier.clone(), entries.clone()].concat())?;

    let stopped = join_all(entries.iter_mut().map(|entry| stop_project(docker, entry))).await;
    let killed = stopped.into_iter().collect::<Result<Vec<_>>>()?;
    journal.replace([earlier, entries].concat())?;
    Ok(killed.concat())
}

async fn check_unchanged(docker: &Client, entry: &Entry) -> Result {
    let mut is_same = true;
    for (id, spec) in &entry.services {
        is_same &= find(docker, &["services", id])
            .await?
            .is_some_and(|now| now["Spec"] == *spec);
    }
    for container in &entry.containers {
        let now = find(docker, &["containers", &container.id, "json"]).await?;
        is_same &= now.is_some_and(|now| now["State"]["Running"] == container.was_running);
    }

    // A task that has moved writes to other data than the plan copies.
    for (id, nodes) in &entry.task_nodes {
        is_same &= assigned_nodes(docker, id)
            .await?
            .iter()
            .all(|node| nodes.contains(node));
    }

    if is_same {
        return Ok(());
    }
    Err(CliError::message(format!(
        "{} has changed since the plan was made",
        entry.project
    )))
}

async fn stop_project(docker: &Client, entry: &mut Entry) -> Result<Vec<String>> {
    entry
        .containers
        .sort_by_key(|container| Reverse(container.depth));
    for wave in entry.containers.chunk_by(|a, b| a.depth == b.depth) {
        let stops = wave
            .iter()
            .map(|container| docker.container_action(&container.id, "stop").into_future());
        for stopped in join_all(stops).await {
            stopped?;
        }
    }

    let mut killed = Vec::new();
    for container in &mut entry.containers {
        let now = docker
            .get_untyped(&["containers", &container.id, "json"])
            .await?;
        text(&now, "/State/StartedAt").clone_into(&mut container.started_at);
        if container.was_running
            && now["State"]["ExitCode"] == 137
            && now["Config"]["StopSignal"] != "SIGKILL"
        {
            killed.push(name_of(&now).to_owned());
        }
    }

    for (id, spec) in &entry.services {
        update_service(docker, id, &without_tasks(spec, entry.shares_server)).await?;
    }
    Wait::within(&Silent, STOP_TIMEOUT)
        .until(async |is_late| {
            if !runs(docker, entry).await? {
                return Ok(Some(()));
            }
            if entry.services.is_empty() || is_late {
                return Err(CliError::message(format!(
                    "a container of {} is still running",
                    entry.project
                )));
            }
            Ok(None)
        })
        .await?;
    Ok(killed)
}

fn without_tasks(spec: &Value, frees_ports: bool) -> Value {
    let mut spec = spec.clone();
    if spec["Mode"]["Replicated"].is_object() {
        spec["Mode"]["Replicated"]["Replicas"] = json!(0);
    } else {
        let constraints = &mut spec["TaskTemplate"]["Placement"]["Constraints"];
        let mut all = items(constraints).to_vec();
        all.push(json!("node.id==migrated-to-shoal"));
        *constraints = all.into();
    }
    if frees_ports {
        spec["EndpointSpec"]["Ports"] = json!([]);
    }
    spec
}

async fn update_service(docker: &Client, id: &str, spec: &Value) -> Result {
    let mut attempts = 0;
    Wait::unlimited(&Silent)
        .until(async |_| {
            let Some(now) = find(docker, &["services", id]).await? else {
                return Ok(Some(()));
            };
            let update = docker.post_untyped(&["services", id, "update"], spec);
            match update
                .query("version", now["Version"]["Index"].to_string())
                .await
            {
                // Swarm itself changes the version, for example when it allocates a port.
                Err(_) if attempts < 10 => attempts += 1,
                result => return Ok(result.map(Some)?),
            }
            Ok(None)
        })
        .await
}

async fn runs(docker: &Client, entry: &Entry) -> Result<bool> {
    if !entry.services.is_empty() {
        let tasks = list(docker, &["tasks"]).await?;
        let mut own = tasks
            .iter()
            .filter(|task| entry.services.contains_key(text(task, "/ServiceID")));
        if own.any(|task| is_active(task) || task["DesiredState"] == "ready") {
            return Ok(true);
        }
    }
    let running = list(docker, &["containers", "json"]).await?;
    Ok(running
        .iter()
        .any(|container| project_of(container) == entry.project))
}

/// Gives the projects to the cluster for good, unless one of them has run since its stop.
pub(super) async fn commit(docker: &Client, journal: &mut Journal, projects: &[String]) -> Result {
    for entry in journal
        .entries
        .iter()
        .filter(|entry| projects.contains(&entry.project))
    {
        if entry.state == Some(State::Stopping) {
            check_writers(docker, entry).await?;
        }

        let mut has_run = false;
        for container in &entry.containers {
            if let Some(now) = find(docker, &["containers", &container.id, "json"]).await? {
                has_run |= text(&now, "/State/StartedAt") != container.started_at;
                // With `always`, a restart of Docker starts even a stopped container.
                set_policy(docker, &container.id, &json!({"Name": "no"})).await?;
            }
        }
        if has_run || runs(docker, entry).await? {
            return Err(CliError::message(format!(
                "{} was started again in Docker, so the cluster's copy of its data is outdated",
                entry.project
            )));
        }
    }
    journal.set(projects, State::Committed)
}

pub(super) async fn check_stopped(docker: &Client, entries: &[Entry]) -> Result {
    for entry in entries {
        let running = list(docker, &["containers", "json"]).await?;
        if running
            .iter()
            .any(|container| is_task(container) && project_of(container) == entry.project)
        {
            return Err(CliError::message(format!(
                "a container of {} is still running",
                entry.project
            )));
        }
        check_writers(docker, entry).await?;
    }
    Ok(())
}

/// A container may have started since the plan was made, for example from a cron job.
async fn check_writers(docker: &Client, entry: &Entry) -> Result {
    let writes = |mount: &Value| {
        mount["RW"] == true
            && entry
                .paths
                .iter()
                .any(|path| below(text(mount, "/Source"), path).is_some())
    };
    for summary in list(docker, &["containers", "json"]).await? {
        let found = find(docker, &["containers", text(&summary, "/Id"), "json"]).await?;
        if let Some(container) = found.filter(|found| items(&found["Mounts"]).iter().any(writes)) {
            return Err(CliError::message(format!(
                "container {} still writes to the data",
                name_of(&container)
            )));
        }
    }
    Ok(())
}

async fn set_policy(docker: &Client, id: &str, policy: &Value) -> Result {
    let body = json!({"RestartPolicy": policy});
    Ok(docker
        .post_untyped(&["containers", id, "update"], &body)
        .await?)
}

/// Restarts `projects`, and all that are not committed. A failure does not stop the others.
pub(super) async fn restart(
    docker: &Client,
    journal: &mut Journal,
    projects: &[String],
) -> Result<Vec<String>> {
    if !projects.is_empty() {
        journal.set(projects, State::Stopping)?;
    }
    let entries = journal.entries.iter().cloned();
    let (stopped, others): (Vec<_>, Vec<_>) =
        entries.partition(|entry| entry.state.is_some_and(restarts));
    let names: Vec<String> = stopped.iter().map(|entry| entry.project.clone()).collect();
    if names.is_empty() {
        return Ok(names);
    }

    let mut errors = Vec::new();
    for mut entry in stopped {
        for (id, spec) in &entry.services {
            let nodes = entry.task_nodes.get(id).map_or(&[][..], Vec::as_slice);
            errors.extend(restore_service(docker, id, spec, nodes).await.err());
        }
        entry.containers.sort_by_key(|container| container.depth);
        for container in &entry.containers {
            errors.extend(
                set_policy(docker, &container.id, &container.restart_policy)
                    .await
                    .err(),
            );
            if container.was_running {
                let started = docker.container_action(&container.id, "start").await;
                errors.extend(started.err().map(CliError::from));
            }
        }
    }

    // The user may have replaced the containers.
    errors.retain(|error| !error.to_string().contains("No such container"));
    CliError::all(errors)?;
    journal.replace(others)?;
    Ok(names)
}

/// Gives a service its original spec. Swarm would start its tasks on any node, with empty volumes,
/// so each replica is first led to its entry of `nodes`. Wider constraints replace no task.
async fn restore_service(docker: &Client, id: &str, spec: &Value, nodes: &[String]) -> Result {
    let Some(now) = find(docker, &["services", id])
        .await?
        .filter(|now| now["Spec"] != *spec)
    else {
        return Ok(());
    };
    let all = list(docker, &["nodes"]).await?;
    let replicas = now["Spec"]["Mode"]["Replicated"]["Replicas"].as_u64();
    let Some(replicas) = replicas.filter(|_| all.len() > 1 && !nodes.is_empty()) else {
        return update_service(docker, id, spec).await;
    };

    let mut spec = spec.clone();
    let constraints = items(&spec["TaskTemplate"]["Placement"]["Constraints"]).to_vec();
    for count in (1..=nodes.len()).filter(|count| *count as u64 >= replicas) {
        let others = all
            .iter()
            .map(|node| text(node, "/ID"))
            .filter(|other| nodes[..count].iter().all(|node| node != other));
        let mut step = spec.clone();
        step["Mode"]["Replicated"]["Replicas"] = json!(count);
        step["TaskTemplate"]["Placement"]["Constraints"] = others
            .map(|other| json!(format!("node.id!={other}")))
            .chain(constraints.clone())
            .collect();
        update_service(docker, id, &step).await?;

        Wait::within(&Silent, ASSIGNMENT_TIMEOUT)
            .until(async |is_late| {
                if assigned_nodes(docker, id).await?.len() >= count {
                    return Ok(Some(()));
                }
                if is_late {
                    return Err(CliError::message(format!(
                        "{} waits for Swarm node {}, which has its data: see docker node ls",
                        text(&spec, "/Name"),
                        nodes[count - 1]
                    )));
                }
                Ok(None)
            })
            .await?;
    }

    spec["TaskTemplate"]["Placement"]["Constraints"] = constraints.into();
    update_service(docker, id, &spec).await
}

/// Returns the node of each task that the service is meant to run.
async fn assigned_nodes(docker: &Client, service: &str) -> Result<Vec<String>> {
    let tasks = list(docker, &["tasks"]).await?;
    let own = tasks.iter().filter(|task| {
        task["ServiceID"] == service && matches!(text(task, "/DesiredState"), "ready" | "running")
    });
    Ok(own
        .map(|task| text(task, "/NodeID").to_owned())
        .filter(|node| !node.is_empty())
        .collect())
}

pub(super) async fn await_tasks(docker: &Client, services: &[String]) -> Result {
    let wait = Wait::within(&Silent, START_TIMEOUT);
    for id in services {
        let is_running =
            |task: &Value| task["ServiceID"] == *id && task["Status"]["State"] == "running";
        wait.until(async |is_late| {
            if find(docker, &["services", id]).await?.is_none()
                || list(docker, &["tasks"]).await?.iter().any(is_running)
            {
                return Ok(Some(()));
            }
            if is_late {
                return Err(CliError::message(format!(
                    "a restored service has no running task: see docker service ps {id}"
                )));
            }
            Ok(None)
        })
        .await?;
    }
    Ok(())
}

/// Lets the tasks that Swarm is starting appear, as after an interrupted migration. Their nodes
/// decide which data is copied.
pub(super) async fn settle(docker: &Client) {
    let is_starting = |task: &Value| {
        task["DesiredState"] == "running"
            && text(task, "/Status/Err").is_empty()
            && matches!(
                text(task, "/Status/State"),
                "new" | "pending" | "assigned" | "accepted" | "preparing" | "ready" | "starting"
            )
    };
    // A host that is no manager has no list of tasks.
    let _ = Wait::within(&Silent, ASSIGNMENT_TIMEOUT)
        .until(async |_| {
            let Ok(tasks) = list(docker, &["tasks"]).await else {
                return Ok(Some(()));
            };
            Ok((!tasks.iter().any(is_starting)).then_some(()))
        })
        .await;
}
