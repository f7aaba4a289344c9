//! Measures the overview of 20,000 tasks, which agents only simulate.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;

use super::{Plan, machines::Machines, millis, node::Side, tasks};
use crate::{
    deadline::Deadline,
    stats::{Series, Unit},
    swarm::daemon::text,
};

const AGENTS: usize = 10;
const SERVICES: usize = 200;
const REPLICAS: usize = 100;
const FIRST_VIEW: &str = "/swarm/overview?tables=services,problems,stacks,nodes";
const TASK_VIEW: &str = "/swarm/overview?tables=tasks";
const LIMIT: Duration = Duration::from_mins(4);

pub(crate) async fn measure(plan: &Plan, side: &Side) -> (Result<()>, Vec<Series>) {
    let cases = [
        "first view",
        "first page of tasks",
        "service created → shown",
    ];
    let mut series = cases.map(|case| Series::new(format!("20,000 tasks: {case}"), Unit::Millis));
    let result = take(plan, side, &mut series).await;
    (result, series.into())
}

async fn take(plan: &Plan, side: &Side, [first, page, change]: &mut [Series; 3]) -> Result<()> {
    let dir = plan.dir.join("overview");
    let mut machines = Machines::managers_only(side, &dir, 1).await?;
    machines.add_agents(&dir, AGENTS).await?;
    let (mut writer, mut viewer) = (machines.engine(0), machines.engine(0));
    let spec = |name: String, replicas| {
        let mut spec = tasks::sleepers(&name, "none", replicas);
        spec["TaskTemplate"]["Placement"] = json!({ "Constraints": ["node.role==worker"] });
        spec
    };
    for number in 0..SERVICES {
        let spec = spec(format!("service-{number}"), REPLICAS);
        writer.post("/services/create", &spec).await?;
    }
    let limit = Deadline::after(LIMIT);
    while viewer.get("/swarm/overview").await?["Counts"]["RunningTasks"] != SERVICES * REPLICAS {
        ensure!(!limit.passed(), "timed out waiting for the tasks to run");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    for round in 0..if plan.quick { 5_u32 } else { 20 } {
        for (path, series) in [(FIRST_VIEW, &mut *first), (TASK_VIEW, &mut *page)] {
            let started = Instant::now();
            viewer.get_bytes(path).await?;
            series.samples.push(millis(started.elapsed()));
        }
        let before = viewer.get(FIRST_VIEW).await?;
        let watch = async {
            let mut shown = before.clone();
            while shown["Total"] == before["Total"] {
                let path = format!("{FIRST_VIEW}&after={}", text(&shown["Tag"]));
                shown = viewer.get(&path).await?;
            }
            anyhow::Ok(Instant::now())
        };
        let write = async {
            // The daemon checks for changes periodically, so the rounds start at different phases.
            tokio::time::sleep(Duration::from_millis(50) * (round % 5 + 2)).await;
            let (started, spec) = (Instant::now(), spec(format!("added-{round}"), 1));
            writer.post("/services/create", &spec).await?;
            anyhow::Ok(started)
        };
        let (shown_at, started) = tokio::try_join!(watch, write)?;
        change
            .samples
            .push(millis(shown_at.duration_since(started)));
    }
    Ok(())
}
