//! Runs clients in the switch's network namespace, where they reach only the nodes.

use std::{path::Path, process::Stdio, time::Duration};

use anyhow::{Context as _, Result, ensure};
use serde::de::DeserializeOwned;
use tokio::{process::Command, time::timeout};

use super::{cluster::Cluster, project::Project};
use crate::cluster::node::Side;

impl Cluster<'_> {
    /// Returns a command that has none of the user's settings.
    pub(super) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/proc/{}/ns/net", self.machines.hub.pid()))
            .arg("--")
            .arg(program)
            .env_clear()
            .envs(self.plan.tools.environment())
            .env("HOME", &self.dir)
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    /// Runs a command that must succeed, and returns its output.
    pub(super) async fn output(&self, command: &mut Command) -> Result<String> {
        let output = timeout(self.plan.projects.timeout(), command.output()).await??;
        let [text, errors] =
            [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        ensure!(output.status.success(), "{}: {text}{errors}", output.status);
        Ok(text.into_owned())
    }

    /// Runs the side's CLI in `dir`, against the first manager.
    pub(super) async fn cli(&self, dir: &Path, args: &[&str]) -> Result<String> {
        let mut command = match &self.machines.side {
            Side::Shoal { program } => self.command(program),
            Side::Dockerd { tools, .. } => self.command(&tools.find("docker")?),
        };
        let host = format!("unix://{}", self.machines.engine(0).socket().display());
        command.current_dir(dir).args(["--host", &host]).args(args);

        let output = self.output(&mut command).await;
        output.with_context(|| format!("{} in {}", args.join(" "), dir.display()))
    }

    /// Runs `shoal deploy`. The sites' names are not in DNS, so the benchmark checks them itself.
    pub(super) async fn deploy(&self, project: &Project) -> Result<()> {
        let args = ["deploy", "--yes", "--quiet", "--no-check"];
        self.cli(&project.dir, &args).await.map(drop)
    }

    /// Requests `path` from the first manager's API.
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let mut engine = self.machines.engine(0);
        let body = timeout(Duration::from_mins(1), engine.get_bytes(path)).await;
        let body = body.with_context(|| format!("request {path}"))??;
        serde_json::from_slice(&body).with_context(|| format!("decode {path}"))
    }
}
