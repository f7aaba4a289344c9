//! Clients at the streams of containers.

use std::sync::Arc;

use shoal_runtime::{ContainerOutput, InputWriter, OperationError, TerminalSize};
use tokio::sync::oneshot;

use crate::{
    Engine, EngineError, Inner, container::StepError, events::EventKind, life::not_running,
    standalone::entry::Entry,
};

/// Which streams a client wants.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StreamRequest {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
}

/// A container's streams, for one client.
pub struct Streams {
    /// In frames as in Docker's multiplexed stream, or plain bytes of a terminal. Its end is the container's.
    pub output: Option<ContainerOutput>,
    /// Dropping it ends the container's standard input, if that is to end with its first client.
    pub input: Option<InputWriter>,
}

/// Streams that come when the container is made.
pub struct PendingStreams {
    pub has_terminal: bool,
    streams: oneshot::Receiver<Streams>,
}

impl PendingStreams {
    /// `None`: the container was not started, and will not be.
    pub async fn streams(self) -> Option<Streams> {
        self.streams.await.ok()
    }
}

impl Engine {
    /// Gives a client the container's streams: now if it runs, else as soon as it is made, so that nothing is missed.
    pub async fn attach(
        &self,
        reference: &str,
        wish: StreamRequest,
    ) -> Result<PendingStreams, EngineError> {
        let entry = self.entry(reference)?;
        let desired = entry.desired();
        let (sender, streams) = oneshot::channel();
        let sender = {
            // Its worker serves the list after it has shown that the container runs.
            let mut waiting = entry.waiting();
            if entry.observed().pid == 0 {
                waiting.retain(|(_, sender)| !sender.is_closed());
                waiting.push((wish, sender));
                None
            } else {
                Some(sender)
            }
        };
        if let Some(sender) = sender {
            let connected = self.inner.connect(&entry, wish).await;
            let connected = connected.map_err(|error| EngineError::Failed(error.into_text()))?;
            // The receiver is below.
            let _ = sender.send(connected);
        }
        self.inner.emit(&entry, EventKind::Attached);
        Ok(PendingStreams {
            has_terminal: desired.blueprint.spec.tty,
            streams,
        })
    }

    pub async fn resize(&self, reference: &str, size: TerminalSize) -> Result<(), EngineError> {
        let entry = self.entry(reference)?;
        let resized = self
            .inner
            .tools
            .runtime
            .resize(entry.id.as_str(), size)
            .await;
        match resized {
            Ok(()) => Ok(()),
            Err(OperationError::NotFound(_) | OperationError::State(_)) => Err(not_running(&entry)),
            Err(error) => Err(EngineError::failed(error)),
        }?;
        let (rows, columns) = (size.rows, size.columns);
        self.inner
            .emit(&entry, EventKind::Resized { rows, columns });
        Ok(())
    }
}

impl Inner {
    /// Opens the streams of a container that is made.
    pub(crate) async fn connect(
        &self,
        entry: &Arc<Entry>,
        wish: StreamRequest,
    ) -> Result<Streams, StepError> {
        let (runtime, id) = (&self.tools.runtime, entry.id);
        let output = if wish.stdout || wish.stderr {
            let attached = runtime.attach(id.as_str(), wish.stdout, wish.stderr).await;
            Some(attached.map_err(StepError::transient)?)
        } else {
            None
        };
        let desired = entry.desired();
        let spec = &desired.blueprint.spec;
        let input = if !wish.stdin || !(spec.open_stdin || spec.tty) {
            None
        } else if spec.tty || !desired.blueprint.host.stdin_once {
            let input = runtime.input(id.as_str()).await;
            Some(input.map_err(StepError::transient)?)
        } else {
            // Only the first client gets the input.
            entry.input().take()
        };
        Ok(Streams { output, input })
    }
}
