//! Runs programs to completion.

use std::process::{Command, ExitStatus, Stdio};

use anyhow::{Context, Result, ensure};

/// A command's output and exit status.
#[derive(Debug, Clone)]
pub struct Output {
    pub status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    /// Returns the standard output. Fails the test if the command failed.
    #[track_caller]
    pub fn success(self, command: &str) -> String {
        assert!(self.status.success(), "{command} failed: {self:#?}");
        self.stdout
    }

    /// Returns the error message. Fails the test if the command succeeded.
    #[track_caller]
    pub fn refusal(self, command: &str) -> String {
        assert!(!self.status.success(), "{command} succeeded: {self:#?}");
        self.stderr
    }
}

pub(crate) fn run(command: &mut Command) -> Output {
    let output = command.stdin(Stdio::null()).output();
    let output = output.unwrap_or_else(|error| panic!("start {command:?}: {error}"));
    Output {
        status: output.status,
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

pub(crate) fn ok(command: &mut Command) -> Result<()> {
    let output = command
        .output()
        .with_context(|| format!("start {command:?}"))?;
    ensure!(
        output.status.success(),
        "{command:?} failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}
