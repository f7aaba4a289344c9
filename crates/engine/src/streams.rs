//! Attaches clients to the standard streams of containers.

use std::sync::Arc;

use shoal_runtime::{OperationError, TerminalSize};
use tokio::sync::oneshot;

use crate::{
    container::StepError,
    engine::{Engine, Inner},
    error::EngineError,
    events::EventKind,
    standalone::{
        commands::not_running,
        entry::{Entry, StreamRequest, Streams},
    },
};

/// Streams that become available once the container is created.
pub struct PendingStreams {
    pub has_terminal: bool,
    streams: oneshot::Receiver<Streams>,
}

impl PendingStreams {
    /// Waits for the streams. Returns `None` if the start failed or the container was removed.
    pub async fn streams(self) -> Option<Streams> {
        self.streams.await.ok()
    }
}

impl Engine {
    /// Attaches a client: immediately if the container is running, and otherwise before it starts, so that no output is lost.
    pub async fn attach(
        &self,
        reference: &str,
        request: StreamRequest,
    ) -> Result<PendingStreams, EngineError> {
        let entry = self.entry(reference)?;
        let desired = entry.desired();
        let (sender, streams) = oneshot::channel();
        let sender = {
            // The worker serves this list after it publishes the pid, so no client is missed.
            let mut waiting = entry.waiting.lock();
            if entry.observed().pid == 0 {
                waiting.retain(|(_, sender)| !sender.is_closed());
                waiting.push((request, sender));
                None
            } else {
                Some(sender)
            }
        };
        if let Some(sender) = sender {
            let connected = self.inner.connect(&entry, request).await?;
            // This cannot fail, because the receiver is returned below.
            let _ = sender.send(connected);
        }
        self.inner.emit(&entry, EventKind::Attached);
        Ok(PendingStreams {
            has_terminal: desired.blueprint.spec.tty,
            streams,
        })
    }

    /// Reports that a client has typed the detach keys.
    pub fn report_detach(&self, reference: &str) {
        if let Ok(entry) = self.entry(reference) {
            self.inner.emit(&entry, EventKind::Detached);
        }
    }

    pub async fn resize(&self, reference: &str, size: TerminalSize) -> Result<(), EngineError> {
        let entry = self.entry(reference)?;
        match self.runtime().resize(entry.id.as_str(), size).await {
            Ok(()) => Ok(()),
            // As in Docker, a running container without a terminal ignores the size.
            Err(OperationError::State(_))
                if !entry.desired().blueprint.spec.tty && entry.observed().pid != 0 =>
            {
                Ok(())
            }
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
    /// Opens the streams of a container that exists in the runtime.
    pub(crate) async fn connect(
        &self,
        entry: &Arc<Entry>,
        request: StreamRequest,
    ) -> Result<Streams, StepError> {
        let (runtime, id) = (&self.tools.runtime, entry.id);
        let output = if request.stdout || request.stderr {
            let attached = runtime
                .attach(id.as_str(), request.stdout, request.stderr)
                .await;
            Some(attached.map_err(StepError::transient)?)
        } else {
            None
        };
        let desired = entry.desired();
        let spec = &desired.blueprint.spec;
        let input = if !request.stdin || !(spec.open_stdin || spec.tty) {
            None
        } else if spec.tty || !desired.blueprint.host.stdin_once {
            let input = runtime.input(id.as_str()).await;
            Some(input.map_err(StepError::transient)?)
        } else {
            // Only the first client gets the input.
            entry.input.lock().take()
        };
        Ok(Streams { output, input })
    }
}
