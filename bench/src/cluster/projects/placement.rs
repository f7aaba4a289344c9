//! How the projects' tasks and volumes are spread over the nodes.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::sleep;

use super::{
    cluster::{Cluster, NODES},
    figures::{Figures, float},
};
use crate::{deadline::Deadline, http::filters, stats::Unit, swarm::daemon::text};

const TASKS_PER_PROJECT: usize = 3;

/// A running task.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) id: String,
    pub(super) project: String,
    node: String,
    has_volume: bool,
}

#[derive(Debug, Deserialize)]
struct Service {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "Spec")]
    spec: ServiceSpec,
}

#[derive(Debug, Deserialize)]
struct ServiceSpec {
    #[serde(rename = "Name")]
    name: String,
}

/// Waits until the projects have their number of running tasks, and returns those.
pub(super) async fn tasks(cluster: &Cluster<'_>) -> Result<Vec<Task>> {
    let limit = Deadline::after(Duration::from_mins(5));
    let wanted = TASKS_PER_PROJECT * cluster.projects.len();
    loop {
        match running(cluster).await {
            Ok(tasks) if tasks.len() == wanted => return Ok(tasks),
            Ok(tasks) => ensure!(!limit.passed(), "{} of {wanted} tasks run", tasks.len()),
            Err(error) => ensure!(!limit.passed(), error),
        }
        sleep(Duration::from_secs(1)).await;
    }
}

async fn running(cluster: &Cluster<'_>) -> Result<Vec<Task>> {
    let services: Vec<Service> = cluster.get("/services").await?;
    let query = filters(&[("desired-state", "running")]);
    let mut tasks: Vec<Value> = cluster.get(&format!("/tasks?{query}")).await?;
    tasks.retain(|task| task["Status"]["State"] == "running");

    let tasks = tasks.iter().filter_map(|task| {
        let service = services
            .iter()
            .find(|service| task["ServiceID"] == service.id)?;
        let (project, role) = service.spec.name.split_once('_')?;
        let is_known = cluster.projects.iter().any(|known| known.name == project);
        is_known.then(|| Task {
            id: text(&task["ID"]).to_owned(),
            project: project.to_owned(),
            node: text(&task["NodeID"]).to_owned(),
            has_volume: role == "db",
        })
    });
    Ok(tasks.collect())
}

/// Reports what the fullest node has, as a multiple of an equal share.
pub(super) async fn measure(
    cluster: &Cluster<'_>,
    when: &str,
    figures: &mut Figures,
) -> Result<()> {
    let tasks = tasks(cluster).await?;
    for (what, has_volume) in [("volumes", true), ("stateless tasks", false)] {
        let count = |node: &str| {
            tasks
                .iter()
                .filter(|task| task.node == node && task.has_volume == has_volume)
                .count()
        };
        let counts: Vec<usize> = cluster
            .machines
            .nodes
            .iter()
            .map(|node| count(&node.id))
            .collect();
        eprintln!("bench: {figures}: {what} per node: {counts:?}");

        let largest = counts.iter().copied().max().unwrap_or_default();
        let share = float(largest * NODES) / float(counts.iter().sum());
        figures.add(
            &format!("largest share of {what} {when}"),
            Unit::Times,
            &[share],
        );
    }
    Ok(())
}
