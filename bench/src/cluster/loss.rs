//! Measures how quickly the tasks of a failed worker are replaced.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use serde_json::{Value, json};

use super::{
    machines::Machines,
    millis,
    tasks::{self, POLL},
};
use crate::{
    deadline::Deadline,
    http::Engine,
    stats::{Series, Unit},
    swarm::daemon::text,
};

pub(super) const SERVICE: &str = "loss";
/// Two replicas on each of five nodes.
pub(super) const REPLICAS: usize = 10;
const LIMIT: Duration = Duration::from_secs(90);

/// The time limit for the samples of one heartbeat setting.
const TIME: Duration = Duration::from_mins(6);
/// The dispatcher heartbeat period for the fastest failure detection.
const TUNED: Duration = Duration::from_secs(1);

/// Powers workers off, first with the default heartbeat period and then with the short one.
pub(crate) async fn measure(machines: &mut Machines, trials: usize) -> (Result<()>, Vec<Series>) {
    let lost_power = "worker loses power → its tasks running elsewhere";
    let mut moved = Series::new(lost_power, Unit::Millis);
    let tuned = format!("{lost_power}, --dispatcher-heartbeat {TUNED:?}");
    let mut moved_tuned = Series::new(tuned, Unit::Millis);
    let result = async {
        start(machines).await?;
        lose(machines, &mut moved, trials).await?;
        let leader = machines.settled().await?;
        let mut engine = machines.engine(leader);
        set_heartbeat(&mut engine, TUNED).await?;
        lose(machines, &mut moved_tuned, trials).await?;
        let leader = machines.settled().await?;
        let mut engine = machines.engine(leader);
        // Restore the default.
        set_heartbeat(&mut engine, Duration::ZERO).await?;
        engine.delete(&format!("/services/{SERVICE}")).await?;
        Ok(())
    }
    .await;
    (result, vec![moved, moved_tuned])
}

/// Powers off the two workers alternately.
async fn lose(machines: &mut Machines, times: &mut Series, trials: usize) -> Result<()> {
    let deadline = Deadline::after(TIME);
    while deadline.allows(times.samples.len(), trials) {
        let worker = machines.managers().end + times.samples.len() % 2;
        let took = lost(machines, worker).await?;
        eprintln!("bench: worker lost: {took:.0?}");
        times.samples.push(millis(took));
    }
    Ok(())
}

/// Does the same as `swarm update --dispatcher-heartbeat`.
async fn set_heartbeat(engine: &mut Engine, period: Duration) -> Result<()> {
    let swarm = engine.get("/swarm").await?;
    let mut spec = swarm["Spec"].clone();
    let nanos = u64::try_from(period.as_nanos())?;
    spec["Dispatcher"]["HeartbeatPeriod"] = json!(nanos);
    let path = format!("/swarm/update?version={}", swarm["Version"]["Index"]);
    engine.post(&path, &spec).await.map(drop)
}

/// Powers off a worker and times the replacement of its tasks, then powers it on again.
async fn lost(machines: &mut Machines, worker: usize) -> Result<Duration> {
    let tasks = whole(machines).await?;
    let id = machines.nodes[worker].id.clone();
    let on_it = |task: &Value| text(&task["NodeID"]) == id;
    if !tasks.iter().any(on_it) {
        // Rebalance, because a restarted worker has no tasks.
        spread(machines).await?;
    }
    let leader = machines.settled().await?;
    let mut engine = machines.engine(leader);
    let started = Instant::now();
    machines.nodes[worker].cut_power(&machines.hub)?;
    let took = loop {
        let running = tasks::running(&mut engine, SERVICE).await?;
        if running.iter().filter(|task| !on_it(task)).count() == REPLICAS {
            break started.elapsed();
        }
        if started.elapsed() > LIMIT {
            bail!("the tasks of node {} are not replaced", worker + 1);
        }
        tokio::time::sleep(POLL).await;
    };
    machines.nodes[worker].boot(&machines.hub)?;
    machines.nodes[worker].answers().await?;
    Ok(took)
}

/// Restarts all tasks, so that every node has some.
async fn spread(machines: &mut Machines) -> Result<()> {
    let leader = machines.settled().await?;
    let mut engine = machines.engine(leader);
    engine.delete(&format!("/services/{SERVICE}")).await?;
    tasks::gone(machines, SERVICE).await?;
    start(machines).await?;
    whole(machines).await.map(drop)
}

/// Creates the service whose tasks are watched.
pub(super) async fn start(machines: &mut Machines) -> Result<()> {
    let leader = machines.settled().await?;
    let spec = tasks::sleepers(SERVICE, &machines.image, REPLICAS);
    let mut engine = machines.engine(leader);
    engine.post("/services/create", &spec).await.map(drop)
}

/// Waits until all nodes are ready and all tasks run, and returns the tasks.
pub(super) async fn whole(machines: &mut Machines) -> Result<Vec<Value>> {
    let leader = machines.settled().await?;
    let mut engine = machines.engine(leader);
    tasks::wait_running(&mut engine, SERVICE, REPLICAS).await
}
