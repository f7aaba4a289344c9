//! The state of a standalone container that its worker shares with API requests and other workers.

use std::sync::{Arc, atomic::AtomicBool};

use parking_lot::Mutex;
use shoal_runtime::{ContainerOutput, InputWriter};
use shoal_types::ContainerId;
use tokio::sync::{Notify, oneshot, watch};

use super::{Desired, Observed, Run, Status};
use crate::{error::EngineError, files::access::Access};

pub(crate) struct Entry {
    pub(crate) id: ContainerId,
    pub(crate) desired: watch::Sender<Arc<Desired>>,
    pub(crate) observed: watch::Sender<Arc<Observed>>,
    /// Clients that attached before the container was created in the runtime.
    pub(crate) waiting: Mutex<Vec<(StreamRequest, oneshot::Sender<Streams>)>>,
    /// The writer that keeps the container's standard input open until a client attaches to it.
    pub(crate) input: Mutex<Option<InputWriter>>,
    /// Wakes the worker after a change that it does not notice itself, such as a pause.
    pub(crate) wake: Notify,
    /// Held while the files of a stopped container are accessed, and while the container is created or removed.
    pub(crate) files: Access,
    /// Held while the record is changed, on disk and in memory.
    pub(crate) changing: Mutex<()>,
    /// Whether `docker restart` has stopped the container and has not started it again yet.
    pub(crate) restarting: AtomicBool,
    /// Whether the record on disk is older than `desired`. If so, the worker retries the write.
    pub(crate) is_unsaved: AtomicBool,
    /// Publishes the error of a step that keeps failing. The error is sent again after each failed retry.
    pub(crate) stuck: watch::Sender<String>,
}

impl Entry {
    pub(crate) fn new(desired: Desired, run: Run) -> Self {
        // The container counts as running until its worker has inspected it.
        let status = match &run.end {
            _ if run.start == 0 => Status::Created,
            Some(end) if end.again.is_some() => Status::Restarting,
            Some(_) => Status::Exited,
            None => Status::Running,
        };
        let observed = Observed {
            status,
            run,
            ..Observed::default()
        };
        Self {
            id: desired.blueprint.id,
            desired: watch::Sender::new(Arc::new(desired)),
            observed: watch::Sender::new(Arc::new(observed)),
            waiting: Mutex::default(),
            input: Mutex::default(),
            wake: Notify::new(),
            files: Access::default(),
            changing: Mutex::default(),
            restarting: AtomicBool::new(false),
            is_unsaved: AtomicBool::new(false),
            stuck: watch::Sender::default(),
        }
    }

    pub(crate) fn desired(&self) -> Arc<Desired> {
        self.desired.borrow().clone()
    }

    pub(crate) fn observed(&self) -> Arc<Observed> {
        self.observed.borrow().clone()
    }

    /// Waits until the worker reports a state, or a persistent error. The worker keeps retrying after such an error.
    pub(crate) async fn until(
        &self,
        condition: impl Fn(&Observed) -> bool,
    ) -> Result<(), EngineError> {
        let (mut observed, mut stuck) = (self.observed.subscribe(), self.stuck.subscribe());
        tokio::select! {
            biased;
            _ = observed.wait_for(|observed| observed.is_gone || condition(observed)) => Ok(()),
            _ = stuck.changed() => Err(EngineError::Failed(self.stuck.borrow().clone())),
        }
    }

    pub(crate) fn name(&self) -> String {
        self.desired.borrow().blueprint.name.clone()
    }
}

/// The streams that a client wants to attach to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StreamRequest {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
}

/// A container's streams, for one client.
pub struct Streams {
    /// Docker's multiplexed stream, or the raw bytes of a terminal. It ends when the container exits.
    pub output: Option<ContainerOutput>,
    /// The container's standard input. With `StdinOnce`, dropping this writer closes the input.
    pub input: Option<InputWriter>,
}
