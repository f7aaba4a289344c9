//! The service cases: sends requests to a daemon and times the results.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::daemon::{Daemon, text};
use crate::{
    deadline::Deadline,
    http::{Engine, filters},
    stats::{Series, Unit},
};

/// The network all services are attached to.
pub(super) const NETWORK: &str = "shoal-bench";

/// How long an operation may run past the sampling deadline before it counts as failed.
const GRACE: Duration = Duration::from_secs(30);

/// How long an idle daemon is observed. One kernel tick of 10 ms then equals 0.05% of a CPU.
const REST: Duration = Duration::from_secs(20);

/// The number of samples to take.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    /// The replica counts, each with its number of samples.
    pub(crate) sizes: Vec<(usize, usize)>,
    pub(crate) kills: usize,
    /// The polling interval, which is also the resolution of every polled measurement.
    pub(crate) poll: Duration,
    pub(crate) deadline: Deadline,
}

/// How often the daemon is polled, and the time at which an operation fails.
#[derive(Clone, Copy)]
struct Polling {
    interval: Duration,
    limit: Deadline,
}

/// Runs every case of `plan` and returns the results and the errors. A failed case keeps the samples taken so far.
pub(crate) async fn measure(daemon: &mut Daemon, plan: &Plan) -> (Vec<Series>, Vec<String>) {
    let mut series = Vec::new();
    let mut failed = Vec::new();
    let mut keep = |what: String, result: Result<()>| {
        if let Err(error) = result {
            failed.push(format!("{what}: {error:#}"));
        }
    };

    let mut memory = idle_memory(0);
    for _ in 0..3 {
        let taken = take_memory(daemon, &mut memory).await;
        keep("idle memory".to_owned(), taken);
    }
    series.extend(memory);
    let mut cpu = idle_cpu(0);
    let taken = take_cpu(daemon, &mut cpu).await;
    keep("idle CPU".to_owned(), taken);
    series.push(cpu);

    // Divide the remaining time among the most expensive cases, which start many tasks.
    let starts = plan.deadline.share(0.7);
    let polling = Polling {
        interval: plan.poll,
        limit: plan.deadline.plus(GRACE),
    };
    for (replicas, samples) in &plan.sizes {
        let (result, measured) = up_and_down(daemon, *replicas, *samples, starts, polling).await;
        keep(format!("{replicas} replicas"), result);
        series.extend(measured);
    }

    let mut kills = Series::new("kill -9 of a task → replacement running", Unit::Millis);
    let result = killed_tasks(daemon, plan.kills, plan.deadline, polling, &mut kills).await;
    keep(kills.case.clone(), result);
    series.push(kills);
    (series, failed)
}

/// Measures the memory and the CPU time of a daemon that runs 100 idle tasks.
pub(crate) async fn measure_sampling(daemon: &mut Daemon) -> Result<Vec<Series>> {
    const TASKS: usize = 100;
    let polling = Polling {
        interval: Duration::from_millis(200),
        limit: Deadline::after(4 * GRACE),
    };
    create(daemon, &service("idle", &daemon.image, TASKS)).await?;
    let done = |tasks: &[Value]| tasks.len() >= TASKS;
    wait_running(&mut daemon.engine, "idle", polling, done).await?;
    // Let the daemon finish the work that follows a start.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let (mut memory, mut cpu) = (idle_memory(TASKS), idle_cpu(TASKS));
    take_cpu(daemon, &mut cpu).await?;
    // The mapped pages of the binary vary within a sampling interval, so the samples cover three intervals.
    for _ in 0..15 {
        take_memory(daemon, &mut memory).await?;
    }
    Ok(memory.into_iter().chain([cpu]).collect())
}

/// For one replica count, measures service creation, memory use and service removal.
async fn up_and_down(
    daemon: &mut Daemon,
    replicas: usize,
    samples: usize,
    deadline: Deadline,
    polling: Polling,
) -> (Result<()>, Vec<Series>) {
    let mut up = Series::new(
        format!("service create → all running, N = {replicas}"),
        Unit::Millis,
    );
    let mut down = Series::new(
        format!("service rm → no containers, N = {replicas}"),
        Unit::Millis,
    );
    let mut memory = idle_memory(replicas);
    let mut cpu = idle_cpu(replicas);
    let mut taken = 0;
    let result = async {
        while deadline.allows(taken, samples) {
            let name = format!("up-{replicas}-{taken}");
            let started = Instant::now();
            create(daemon, &service(&name, &daemon.image, replicas)).await?;
            let done = |tasks: &[Value]| tasks.len() >= replicas;
            let running = wait_running(&mut daemon.engine, &name, polling, done).await?;
            up.samples.push(millis(started.elapsed()));
            // Verify that every task reported as running has a process.
            let pids = running.iter().map(pid).collect::<Result<Vec<_>>>()?;
            daemon.sandbox.check_alive(&pids)?;
            if replicas >= 10 {
                take_memory(daemon, &mut memory).await?;
                if taken == 0 {
                    take_cpu(daemon, &mut cpu).await?;
                }
            }
            let started = Instant::now();
            remove(&mut daemon.engine, &name, polling).await?;
            down.samples.push(millis(started.elapsed()));
            taken += 1;
        }
        Ok(())
    }
    .await;
    if result.is_err() {
        // Try to leave the daemon idle for the next case.
        let name = format!("up-{replicas}-{taken}");
        drop(remove(&mut daemon.engine, &name, polling).await);
    }
    let mut series = vec![up, down];
    series.extend(
        memory
            .into_iter()
            .chain([cpu])
            .filter(|series| !series.samples.is_empty()),
    );
    (result, series)
}

async fn killed_tasks(
    daemon: &mut Daemon,
    samples: usize,
    deadline: Deadline,
    polling: Polling,
    series: &mut Series,
) -> Result<()> {
    let name = "kill";
    create(daemon, &service(name, &daemon.image, 3)).await?;
    let result = async {
        let tasks = |tasks: &[Value]| tasks.len() >= 3;
        while deadline.allows(series.samples.len(), samples) {
            let running = wait_running(&mut daemon.engine, name, polling, tasks).await?;
            // Let the daemon become idle, so that leftover work from the last replacement is not measured.
            tokio::time::sleep(Duration::from_secs(1)).await;
            let victim = running.first().context("no task is running")?;
            let pid = pid(victim)?;
            let (id, slot) = (text(&victim["ID"]).to_owned(), victim["Slot"].clone());
            let started = Instant::now();
            daemon.sandbox.kill(pid)?;
            wait_running(&mut daemon.engine, name, polling, |tasks| {
                tasks
                    .iter()
                    .any(|task| task["Slot"] == slot && text(&task["ID"]) != id)
            })
            .await?;
            series.samples.push(millis(started.elapsed()));
        }
        Ok(())
    }
    .await;
    let removed = remove(&mut daemon.engine, name, polling).await;
    result.and(removed)
}

fn idle_memory(tasks: usize) -> [Series; 3] {
    let case = |kind| format!("memory of daemon and helpers, {tasks} tasks ({kind})");
    [
        Series::new(case("PSS"), Unit::Mebibytes),
        Series::new(case("RSS"), Unit::Mebibytes),
        Series::new(case("anonymous"), Unit::Mebibytes),
    ]
}

async fn take_memory(daemon: &mut Daemon, [pss, rss, anonymous]: &mut [Series; 3]) -> Result<()> {
    // Give the daemon time to release temporary memory.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let memory = daemon.sandbox.memory()?;
    pss.samples.push(memory.pss);
    rss.samples.push(memory.rss);
    anonymous.samples.push(memory.anonymous);
    Ok(())
}

fn idle_cpu(tasks: usize) -> Series {
    let case = format!("idle CPU of daemon and helpers, {tasks} tasks");
    Series::new(case, Unit::Percent)
}

async fn take_cpu(daemon: &mut Daemon, series: &mut Series) -> Result<()> {
    let (before, began) = (daemon.sandbox.cpu_time()?, Instant::now());
    tokio::time::sleep(REST).await;
    let spent = daemon.sandbox.cpu_time()?.saturating_sub(before);
    let share = spent.as_secs_f64() / began.elapsed().as_secs_f64();
    series.samples.push(share * 100.0);
    Ok(())
}

/// The service spec for both daemons. The stop signal is SIGKILL because `sleep` as PID 1 ignores SIGTERM, and the ten-second
/// grace period would dominate the result.
fn service(name: &str, image: &str, replicas: usize) -> Value {
    json!({
        "Name": name,
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": image,
                "Command": ["sleep", "1000000"],
                "StopSignal": "SIGKILL",
            },
            "RestartPolicy": { "Condition": "any", "Delay": 0 },
            "Networks": [{ "Target": NETWORK }],
        },
        "Mode": { "Replicated": { "Replicas": replicas } },
    })
}

/// Returns the PID of a running task in the daemon's PID namespace.
fn pid(task: &Value) -> Result<u32> {
    let pid = task["Status"]["ContainerStatus"]["PID"].as_u64();
    let pid = pid.and_then(|pid| u32::try_from(pid).ok());
    pid.with_context(|| format!("a running task has no pid: {task}"))
}

async fn create(daemon: &mut Daemon, spec: &Value) -> Result<()> {
    daemon.engine.post("/services/create", spec).await.map(drop)
}

/// Polls until the running tasks of `service` satisfy `done`, and returns them.
async fn wait_running(
    engine: &mut Engine,
    service: &str,
    polling: Polling,
    done: impl Fn(&[Value]) -> bool,
) -> Result<Vec<Value>> {
    let query = filters(&[("service", service), ("desired-state", "running")]);
    loop {
        let tasks = engine.get(&format!("/tasks?{query}")).await?;
        let tasks = tasks.as_array().cloned().unwrap_or_default();
        let is_running = |task: &Value| task["Status"]["State"] == "running";
        let (running, others): (Vec<_>, Vec<_>) = tasks.into_iter().partition(is_running);
        if done(&running) {
            return Ok(running);
        }
        if polling.limit.passed() {
            let other = others.first().map_or(&Value::Null, |task| &task["Status"]);
            bail!(
                "time is over: {} tasks of {service} run, {} do not: {other}",
                running.len(),
                others.len()
            );
        }
        tokio::time::sleep(polling.interval).await;
    }
}

/// Removes a service and polls until none of its containers is listed.
async fn remove(engine: &mut Engine, service: &str, polling: Polling) -> Result<()> {
    engine.delete(&format!("/services/{service}")).await?;
    let label = format!("com.docker.swarm.service.name={service}");
    let query = filters(&[("label", &label)]);
    loop {
        let containers = engine
            .get(&format!("/containers/json?all=1&{query}"))
            .await?;
        let left = containers.as_array().map_or(0, Vec::len);
        if left == 0 {
            return Ok(());
        }
        if polling.limit.passed() {
            bail!("timed out: {left} containers of {service} are left");
        }
        tokio::time::sleep(polling.interval).await;
    }
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}
