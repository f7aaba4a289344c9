//! Starts and stops a five-service application with Docker Compose.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    time::Instant,
};

use anyhow::{Context, Result, ensure};

use super::{Plan, directory, host, millis};
use crate::{stats::Series, swarm::daemon::Daemon};

const SAMPLES: usize = 5;

pub(super) fn measure(
    daemon: &Daemon,
    compose: &Path,
    plan: &Plan,
    up: &mut Series,
    down: &mut Series,
) -> Result<()> {
    let place = directory(daemon, "compose")?;
    let file = place.join("compose.yaml");
    fs::write(&file, application(&daemon.image)).context("write the application")?;
    let run = |words: &[&str]| {
        let began = Instant::now();
        let output = Command::new(compose)
            .env("DOCKER_HOST", host(daemon))
            .arg("--file")
            .arg(&file)
            .args(words)
            .stdin(Stdio::null())
            .output()
            .context("start docker-compose")?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{words:?}: {said}");
        Ok(millis(began))
    };
    while plan.deadline.allows(down.samples.len(), SAMPLES) {
        up.samples.push(run(&["up", "--detach"])?);
        down.samples.push(run(&["down", "--volumes"])?);
    }
    Ok(())
}

/// The Compose file: two networks, a volume and dependencies. The stop signal is SIGKILL because `sleep` as PID 1 ignores
/// SIGTERM, and the ten-second grace period would dominate the result.
fn application(image: &str) -> String {
    let service = |name: &str, rest: &str| {
        format!(
            "  {name}:\n    image: {image}\n    command: sleep 1000000\n    stop_signal: SIGKILL\n{rest}"
        )
    };
    let services = [
        service("db", "    volumes: [data:/data]\n    networks: [back]\n"),
        service("cache", "    networks: [back]\n"),
        service(
            "api",
            "    depends_on: [db, cache]\n    networks: [back, front]\n",
        ),
        service(
            "worker",
            "    depends_on: [db, cache]\n    networks: [back]\n",
        ),
        service("web", "    depends_on: [api]\n    networks: [front]\n"),
    ];
    format!(
        "name: shop\nservices:\n{}networks:\n  front:\n  back:\nvolumes:\n  data:\n",
        services.concat()
    )
}
