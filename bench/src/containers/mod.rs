//! Standalone container cases. Both sides receive the same requests.

mod compose;
mod output;
pub(crate) mod paired;
mod traffic;

use std::{
    fs,
    path::PathBuf,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::{
    deadline::Deadline,
    http::Engine,
    process,
    stats::{Series, Unit},
    swarm::daemon::{Daemon, text},
};

/// The number of clients in the parallel case.
const AT_ONCE: usize = 16;

/// The programs to use and the number of samples to take.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    /// The Docker CLI.
    pub(crate) docker: PathBuf,
    /// Docker Compose, if it is installed.
    pub(crate) compose: Option<PathBuf>,
    pub(crate) samples: usize,
    /// The duration of the parallel case.
    pub(crate) burst: Duration,
    pub(crate) idle: usize,
    pub(crate) deadline: Deadline,
}

/// Runs every case of `plan` and returns the results and the errors. A failed case keeps the samples taken so far.
pub(crate) async fn measure(daemon: &mut Daemon, plan: &Plan) -> (Vec<Series>, Vec<String>) {
    let mut series = Vec::new();
    let mut failed = Vec::new();
    let mut keep = |taken: Series, result: Result<()>| {
        if let Err(error) = result {
            failed.push(format!("{}: {error:#}", taken.case));
        }
        series.push(taken);
    };

    let mut taken = Series::new("docker run --rm IMAGE true", Unit::Millis);
    let result = by_command_line(daemon, plan, &mut taken);
    keep(taken, result);
    let mut taken = Series::new("API lifecycles per second, 16 clients", Unit::PerSecond);
    let result = at_once(daemon, plan, &mut taken).await;
    keep(taken, result);
    let mut taken = Series::new("exec of true through the API", Unit::Millis);
    let result = executed(daemon, plan, &mut taken).await;
    keep(taken, result);
    let mut taken = Series::new(
        "output throughput, attached and logged",
        Unit::MebibytesPerSecond,
    );
    let result = output::measure(daemon, plan, &mut taken).await;
    keep(taken, result);
    if let Some(compose) = &plan.compose {
        let mut up = Series::new("compose up, five services", Unit::Millis);
        let mut down = Series::new("compose down, five services", Unit::Millis);
        let result = compose::measure(daemon, compose, plan, &mut up, &mut down);
        keep(up, result);
        keep(down, Ok(()));
    }
    let case = format!(
        "memory outside the daemon per container, {} idle",
        plan.idle
    );
    let mut taken = Series::new(case, Unit::Mebibytes);
    let result = idle(daemon, plan, &mut taken).await;
    keep(taken, result);
    (series, failed)
}

fn by_command_line(daemon: &Daemon, plan: &Plan, series: &mut Series) -> Result<()> {
    while plan.deadline.allows(series.samples.len(), plan.samples) {
        let started = Instant::now();
        let output = Command::new(&plan.docker)
            .env("DOCKER_HOST", host(daemon))
            .args(["run", "--rm", &daemon.image, "true"])
            .stdin(Stdio::null())
            .output()
            .context("start docker")?;
        series.samples.push(millis(started));
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}: {said}", output.status);
    }
    Ok(())
}

async fn at_once(daemon: &Daemon, plan: &Plan, series: &mut Series) -> Result<()> {
    while plan.deadline.allows(series.samples.len(), 3) {
        let (started, until) = (Instant::now(), Deadline::after(plan.burst));
        let mut workers = JoinSet::new();
        for _ in 0..AT_ONCE {
            let (mut engine, image) = (daemon.engine.another(), daemon.image.clone());
            workers.spawn(async move {
                let mut ended = 0_u32;
                while !until.passed() {
                    run(&mut engine, &image).await?;
                    ended += 1;
                }
                anyhow::Ok(ended)
            });
        }
        let mut all = 0;
        while let Some(ended) = workers.join_next().await {
            all += ended.context("a worker")??;
        }
        let rate = f64::from(all) / started.elapsed().as_secs_f64();
        series.samples.push(rate);
    }
    Ok(())
}

/// Runs one container from creation to removal. Returns the duration of the start request in milliseconds.
async fn run(engine: &mut Engine, image: &str) -> Result<f64> {
    let id = create(engine, &json!({ "Image": image, "Cmd": ["true"] })).await?;
    let began = Instant::now();
    start(engine, &id).await?;
    let start_time = millis(began);
    let path = format!("/containers/{id}/wait");
    let ended = engine.post(&path, &json!({})).await?;
    ensure!(
        ended["StatusCode"] == 0,
        "the container exited with an error"
    );
    engine.delete(&format!("/containers/{id}")).await?;
    Ok(start_time)
}

/// Sends the requests of `docker run --rm`: the client waits for the removal on a second connection, and then starts the container.
async fn run_and_auto_remove(engine: &mut Engine, image: &str) -> Result<()> {
    let body = json!({ "Image": image, "Cmd": ["true"], "HostConfig": { "AutoRemove": true } });
    let id = create(engine, &body).await?;
    let mut waiter = engine.another();
    let path = format!("/containers/{id}/wait?condition=removed");
    let removed = waiter.open(&path).await?;
    start(engine, &id).await?;
    let ended: Value = serde_json::from_slice(&removed.collect().await?.to_bytes())?;
    ensure!(
        ended["StatusCode"] == 0,
        "the container exited with an error"
    );
    Ok(())
}

async fn create(engine: &mut Engine, body: &Value) -> Result<String> {
    let created = engine.post("/containers/create", body).await?;
    Ok(text(&created["Id"]).to_owned())
}

async fn start(engine: &mut Engine, id: &str) -> Result<()> {
    let path = format!("/containers/{id}/start");
    engine.post(&path, &json!({})).await.map(drop)
}

async fn remove(engine: &mut Engine, id: &str) -> Result<()> {
    let path = format!("/containers/{id}?force=1&v=1");
    engine.delete(&path).await.map(drop)
}

async fn executed(daemon: &mut Daemon, plan: &Plan, series: &mut Series) -> Result<()> {
    let engine = &mut daemon.engine;
    let id = sleeper(engine, &daemon.image).await?;
    let result = async {
        while plan.deadline.allows(series.samples.len(), plan.samples) {
            let began = Instant::now();
            let body = json!({ "AttachStdout": true, "Cmd": ["true"] });
            let path = format!("/containers/{id}/exec");
            let created = engine.post(&path, &body).await?;
            let exec = text(&created["Id"]).to_owned();
            let start = format!("/exec/{exec}/start");
            // The response ends when the process's output ends.
            engine.post(&start, &json!({ "Detach": false })).await?;
            let ended = engine.get(&format!("/exec/{exec}/json")).await?;
            series.samples.push(millis(began));
            ensure!(ended["ExitCode"] == 0, "the exec failed: {ended}");
        }
        Ok(())
    }
    .await;
    result.and(remove(engine, &id).await)
}

async fn sleeper(engine: &mut Engine, image: &str) -> Result<String> {
    sleeper_on(engine, image, "bridge").await
}

async fn sleeper_on(engine: &mut Engine, image: &str, network: &str) -> Result<String> {
    let body = json!({
        "Image": image,
        "Cmd": ["sleep", "1000000"],
        "StopSignal": "SIGKILL",
        "HostConfig": { "NetworkMode": network },
    });
    let id = create(engine, &body).await?;
    start(engine, &id).await?;
    Ok(id)
}

/// Measures the PSS of all helper processes, excluding the daemon and the processes in containers.
async fn idle(daemon: &mut Daemon, plan: &Plan, series: &mut Series) -> Result<()> {
    let before = outside(daemon)?;
    let mut ids = Vec::new();
    let result = async {
        for _ in 0..plan.idle {
            ids.push(sleeper(&mut daemon.engine, &daemon.image).await?);
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        let grown = outside(daemon)? - before;
        let count = u32::try_from(plan.idle).context("a number")?;
        series.samples.push(grown / f64::from(count));
        Ok(())
    }
    .await;
    for id in ids {
        remove(&mut daemon.engine, &id).await?;
    }
    result
}

fn outside(daemon: &Daemon) -> Result<f64> {
    let daemon_itself = u32::try_from(daemon.sandbox.daemon()?.as_raw()).context("a pid")?;
    let mut pids = process::in_namespace_of(daemon.sandbox.init())?;
    pids.retain(|pid| *pid != daemon_itself);
    Ok(process::memory(&pids).pss)
}

fn host(daemon: &Daemon) -> String {
    format!("unix://{}", daemon.engine.socket().display())
}

fn millis(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e3
}

/// Creates a directory for the files of one case.
pub(crate) fn directory(daemon: &Daemon, name: &str) -> Result<PathBuf> {
    let beside = daemon.engine.socket().with_file_name(name);
    fs::create_dir_all(&beside).with_context(|| format!("make {}", beside.display()))?;
    Ok(beside)
}
