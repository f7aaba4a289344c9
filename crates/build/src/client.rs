//! The interfaces through which a build reaches its client.

use std::{future::ready, sync::Arc};

use futures_util::future::BoxFuture;
use shoal_engine::{Tree, image::RegistryAuth};
use tokio::net::UnixStream;

use crate::{check::Warning, error::BuildError, parse::Lines};

/// Provides the files of a build and receives its progress.
pub trait Client: Send + Sync + 'static {
    /// Returns the context, without the files that the `.dockerignore` lines in `ignored` exclude. If `paths` is not empty, only
    /// these paths and their link targets are needed. Called only if the build copies something.
    fn context<'a>(
        &'a self,
        paths: &'a [&'a str],
        ignored: &'a [String],
    ) -> BoxFuture<'a, Result<Arc<Tree>, BuildError>>;

    /// Returns the files of a [`Context::Client`](crate::Context::Client). Called at most once per name.
    fn named_context<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Arc<Tree>, BuildError>> {
        let message = format!("the client has no context named {name}");
        Box::pin(ready(Err(BuildError::Request(message))))
    }

    /// Receives the ID of the image that [`Request::keeps_failed_step`](crate::Request) asks for.
    fn failed_step_kept(&self, _image: String) {}

    /// Must not block.
    fn report(&self, event: Event<'_>);
}

/// The secrets, SSH agents and registry logins that a client grants to its build. By default there are none.
pub trait Credentials: Send + Sync + 'static {
    /// Returns `None` if there is no such secret.
    fn secret<'a>(&'a self, _id: &'a str) -> BoxFuture<'a, Result<Option<Vec<u8>>, BuildError>> {
        Box::pin(ready(Ok(None)))
    }

    /// Fails if there is no such SSH agent.
    fn check_agent<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<(), BuildError>> {
        Box::pin(ready(Err(missing_agent(id))))
    }

    /// Connects a program to an SSH agent until either side closes.
    fn forward_agent(&self, _id: &str, _program: UnixStream) -> BoxFuture<'static, ()> {
        Box::pin(ready(()))
    }

    fn registry_login<'a>(&'a self, _host: &'a str) -> BoxFuture<'a, Option<RegistryAuth>> {
        Box::pin(ready(None))
    }
}

/// The credentials of a client that grants none.
pub struct NoCredentials;

impl Credentials for NoCredentials {}

/// The error for an SSH agent that the client does not forward.
pub fn missing_agent(id: &str) -> BuildError {
    BuildError::Request(format!(
        "no SSH key {id:?} forwarded from the client: build with --ssh {id}"
    ))
}

/// Identifies a step within its build.
pub type StepId = u32;

/// The progress of a build.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event<'a> {
    Started {
        /// Counted from 1.
        step: StepId,
        /// The number of instructions in all needed stages.
        total: u32,
        /// The instruction, such as `RUN make`.
        source: &'a str,
        /// The stage, if there are several, and the position in it, such as `build 2/4`.
        position: &'a str,
        /// The step only changes the image's configuration.
        is_setting: bool,
        /// The step is an `ONBUILD` trigger, which `total` does not include.
        is_trigger: bool,
        lines: Lines,
    },
    /// A long operation within a step, such as pulling a layer.
    Progress {
        step: StepId,
        what: &'a str,
        id: &'a str,
        current: Option<u64>,
        total: Option<u64>,
    },
    Output {
        step: StepId,
        /// 1 for standard output, 2 for standard error.
        stream: u8,
        bytes: &'a [u8],
    },
    Finished {
        step: StepId,
        is_cached: bool,
        /// The ID of the step's result; empty if it has none.
        image: &'a str,
        error: Option<&'a str>,
    },
    /// A stage other than the target is complete.
    StageBuilt {
        /// The ID of its last step; empty if it has none.
        image: &'a str,
    },
    Warning(&'a Warning),
}
