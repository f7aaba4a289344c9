//! Runs additional processes in containers.

use std::os::fd::OwnedFd;
use std::time::Duration;

use super::connection::Disconnected;
use super::error::{ExecError, OperationError};
use super::runtime::{Runtime, unexpected};
use crate::plan::ExecPlan;
use crate::protocol::{Failure, Reply, Request};
use crate::state::ExecOutcome;

/// A process to be run in a running container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExecSpec {
    /// The program and its arguments.
    pub args: Vec<String>,
    /// `NAME=value` entries that override the container's environment.
    pub env: Vec<String>,
    /// The user, in Docker's syntax; `None` for the container's user.
    pub user: Option<String>,
    /// An absolute path in the container; `None`: the container's working directory.
    pub cwd: Option<String>,
    /// The time after which the process and its descendants are killed; `None` for no timeout.
    pub timeout: Option<Duration>,
    /// How many bytes to keep from the start of the combined output. At most 16 MiB.
    pub output_limit: usize,
}

impl Runtime {
    /// Runs a process in a running container, with the first process's namespaces, cgroups, root, environment,
    /// capabilities, seccomp filter and limits. Returns when the process and its descendants have exited.
    ///
    /// It is killed when this runtime's process exits, when the supervisor is replaced ([`ExecError::Interrupted`]) and
    /// when the container exits. Cancelling the call does not kill it, but its timeout still applies.
    pub async fn exec(&self, container: &str, spec: ExecSpec) -> Result<ExecOutcome, ExecError> {
        let plan = plan(spec)?;
        let request = Request::Exec {
            id: container.to_owned(),
            plan,
        };
        match self.ask_to_exec(&request).await? {
            (Reply::Executed(outcome), _) => Ok(outcome),
            (other, _) => Err(unexpected(container, other).into()),
        }
    }

    /// Sends a request that starts a process. It is not idempotent, so it is never retried.
    pub(super) async fn ask_to_exec(
        &self,
        request: &Request,
    ) -> Result<(Reply, Vec<OwnedFd>), ExecError> {
        let connection = self.inner.connect().await.map_err(OperationError::from)?;
        match connection.call(request).await {
            Err(Disconnected) | Ok((Reply::Failed(Failure::Interrupted), _)) => {
                Err(ExecError::Interrupted)
            }
            Ok((Reply::Failed(Failure::Start { message, exit_code }), _)) => {
                Err(ExecError::Start { message, exit_code })
            }
            Ok(answer) => Ok(answer),
        }
    }
}

pub(super) fn plan(spec: ExecSpec) -> Result<ExecPlan, ExecError> {
    let texts = spec.args.iter().chain(&spec.env);
    let mut texts = texts.chain(&spec.user).chain(&spec.cwd);
    if spec.args.first().is_none_or(String::is_empty) {
        return Err(ExecError::Invalid("no command specified"));
    }
    if texts.any(|text| text.contains('\0')) {
        return Err(ExecError::Invalid(
            "an argument, variable, user or directory contains a NUL character",
        ));
    }
    if spec.cwd.as_ref().is_some_and(|cwd| !cwd.starts_with('/')) {
        return Err(ExecError::Invalid(
            "the working directory is not an absolute path",
        ));
    }
    let milliseconds = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    Ok(ExecPlan {
        args: spec.args,
        env: spec.env,
        user: spec.user,
        cwd: spec.cwd,
        timeout_ms: spec.timeout.map(milliseconds),
        output_limit: spec.output_limit,
    })
}
