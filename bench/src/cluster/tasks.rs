//! Helpers for services with running tasks.

use std::time::Duration;

use anyhow::{Result, bail};
use serde_json::{Value, json};

use super::machines::Machines;
use crate::{
    deadline::Deadline,
    http::{Engine, filters},
};

/// The polling interval, which is also the resolution of every polled measurement.
pub(super) const POLL: Duration = Duration::from_millis(20);
const LIMIT: Duration = Duration::from_secs(90);

/// Returns the spec of a service whose tasks sleep, use no swarm network, and stop immediately.
pub(super) fn sleepers(name: &str, image: &str, replicas: usize) -> Value {
    json!({
        "Name": name,
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": image,
                "Command": ["sleep", "1000000"],
                "StopSignal": "SIGKILL",
            },
            "RestartPolicy": { "Condition": "any" },
        },
        "Mode": { "Replicated": { "Replicas": replicas } },
    })
}

/// Returns the tasks of a service whose desired and observed states are both `running`.
pub(super) async fn running(engine: &mut Engine, service: &str) -> Result<Vec<Value>> {
    let query = filters(&[("service", service), ("desired-state", "running")]);
    let tasks = engine.get(&format!("/tasks?{query}")).await?;
    let mut tasks = tasks.as_array().cloned().unwrap_or_default();
    tasks.retain(|task| task["Status"]["State"] == "running");
    Ok(tasks)
}

/// Waits until exactly `count` tasks run.
pub(super) async fn wait_running(
    engine: &mut Engine,
    service: &str,
    count: usize,
) -> Result<Vec<Value>> {
    let limit = Deadline::after(LIMIT);
    loop {
        let tasks = running(engine, service).await?;
        if tasks.len() == count {
            return Ok(tasks);
        }
        if limit.passed() {
            bail!("{} of {count} tasks of {service} run", tasks.len());
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Counts a service's running containers on all nodes. With `all`, stopped containers count too.
pub(super) async fn containers(machines: &mut Machines, service: &str, all: bool) -> Result<usize> {
    let label = format!("com.docker.swarm.service.name={service}");
    let query = filters(&[("label", &label)]);
    let mut count = 0;
    for node in &mut machines.nodes {
        let path = format!("/containers/json?all={all}&{query}");
        let containers = node.engine.get(&path).await?;
        count += containers.as_array().map_or(0, Vec::len);
    }
    Ok(count)
}

/// Waits until no node has a container of a service.
pub(super) async fn gone(machines: &mut Machines, service: &str) -> Result<()> {
    let limit = Deadline::after(LIMIT);
    while containers(machines, service, true).await? > 0 {
        if limit.passed() {
            bail!("containers of {service} are left");
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}
