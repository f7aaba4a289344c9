//! Runs and times shell commands in a node's sandbox, where `shoal` and `docker` use its daemon.

use std::{
    ffi::OsString,
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tokio::{
    io::AsyncReadExt as _,
    process::{Child, Command},
    time::timeout,
};

use super::{Plan, node::Node};
use crate::process;

/// The number of lines of output that an error shows.
const TAIL_LINES: usize = 6;

/// An environment on one node that has none of the user's settings.
#[derive(Debug, Clone)]
pub(super) struct Shell {
    init: u32,
    dir: PathBuf,
    variables: Vec<(OsString, OsString)>,
    limit: Duration,
}

impl Shell {
    /// Scripts start in `dir`, which is also their home, and fail after `limit`.
    pub(super) fn new(plan: &Plan, node: &mut Node, dir: &Path, limit: Duration) -> Result<Self> {
        let bin = dir.join("bin");
        if !bin.exists() {
            fs::create_dir_all(&bin)?;
            symlink(&plan.shoal, bin.join("shoal"))?;
        }

        let mut variables = plan.tools.environment();
        for (_, path) in variables.iter_mut().filter(|(name, _)| name == "PATH") {
            *path = [bin.as_os_str(), path].join(":".as_ref());
        }
        let host = format!("unix://{}", node.engine.socket().display());
        let shell = Self {
            init: node.sandbox()?.init(),
            dir: dir.to_owned(),
            variables,
            limit,
        };
        Ok(shell.with("HOME", dir).with("DOCKER_HOST", host))
    }

    /// Returns this shell with another variable.
    pub(super) fn with(&self, name: &str, value: impl Into<OsString>) -> Self {
        let mut shell = self.clone();
        shell.variables.push((name.into(), value.into()));
        shell
    }

    /// Runs a script that must succeed, and returns its output.
    pub(super) async fn run(&self, script: &str) -> Result<String> {
        let mut running = self.start(script)?;
        let status = running.wait().await?;
        ensure!(status.success(), "{status}: {}", running.tail());
        Ok(running.output())
    }

    /// Starts a script. Its standard error joins its output.
    pub(super) fn start(&self, script: &str) -> Result<Running> {
        let mut command = Command::new("nsenter");
        command
            .args(["--net", "--mount", "--uts", "--pid", "--target"])
            .arg(self.init.to_string())
            .args(["--", "/bin/sh", "-euc"])
            .arg(format!("exec 2>&1; cd \"$0\"; {script}"))
            .arg(&self.dir)
            .env_clear()
            .envs(self.variables.iter().cloned())
            .stdin(Stdio::null())
            .stdout(Stdio::piped());
        Ok(Running {
            began: Instant::now(),
            child: command.spawn().context("start nsenter (util-linux)")?,
            output: Vec::new(),
            limit: self.limit,
        })
    }
}

/// A script that has been started. It ends with its sandbox at the latest.
#[derive(Debug)]
pub(super) struct Running {
    pub(super) began: Instant,
    child: Child,
    output: Vec<u8>,
    limit: Duration,
}

impl Running {
    /// Reads all output, and waits until the script has exited.
    pub(super) async fn wait(&mut self) -> Result<ExitStatus> {
        while self.read().await? > 0 {}
        Ok(self.child.wait().await?)
    }

    /// Reads the output until it contains `text`.
    pub(super) async fn wait_for(&mut self, text: &str) -> Result<()> {
        let mut searched = 0;
        while !String::from_utf8_lossy(&self.output[searched..]).contains(text) {
            searched = self.output.len().saturating_sub(text.len());
            let count = self.read().await?;
            ensure!(count > 0, "ended without {text:?}: {}", self.tail());
        }
        Ok(())
    }

    /// Kills the script, unless it has exited.
    pub(super) async fn stop(&mut self) -> Result<()> {
        // `nsenter` stays outside the PID namespace, and exits when its child does.
        if let Some(script) = self.child.id().and_then(process::first_child) {
            // Ignore a process that has already exited.
            let _ = kill(Pid::from_raw(i32::try_from(script)?), Signal::SIGKILL);
        }
        self.child.wait().await?;
        Ok(())
    }

    pub(super) fn output(&self) -> String {
        String::from_utf8_lossy(&self.output).into_owned()
    }

    /// Returns the end of the output, in one line.
    pub(super) fn tail(&self) -> String {
        let output = self.output();
        let lines: Vec<&str> = output.lines().collect();
        let tail = lines[lines.len().saturating_sub(TAIL_LINES)..].join(" ⏎ ");
        tail.chars().take(1000).collect()
    }

    async fn read(&mut self) -> Result<usize> {
        let pipe = self.child.stdout.as_mut().context("the output is piped")?;
        self.output.reserve(1 << 16);
        let left = self.limit.saturating_sub(self.began.elapsed());
        if let Ok(count) = timeout(left, pipe.read_buf(&mut self.output)).await {
            return Ok(count?);
        }

        self.stop().await?;
        bail!("timed out after {:?}: {}", self.limit, self.tail())
    }
}
