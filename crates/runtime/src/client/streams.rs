//! A container's streams: its input, and the size of its terminal.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;

use tokio::net::unix::pipe;

use super::data::check_id;
use super::error::OperationError;
use super::runtime::Runtime;
use crate::paths::ContainerPaths;
use crate::state::Phase;
use crate::sys::terminal::TerminalSize;

/// Writes to a container's input. Fails with [`io::ErrorKind::BrokenPipe`] once no reader is left.
pub type InputWriter = pipe::Sender;

impl Runtime {
    /// Opens the container's standard input, or its terminal, for writing. With [`crate::Input::Once`], the input ends
    /// when no writer is left, so open writers between [`Self::create`] and [`Self::start`].
    pub async fn input(&self, id: &str) -> Result<InputWriter, OperationError> {
        let own = self.bundle(id)?;
        let mut path = own.input();
        // Until the start, the process runs our code, so its descriptors can be trusted.
        if let Ok(Some(state)) = self.state(id).await
            && let Phase::Created { pid } = state.phase
            && let stdin = format!("/proc/{pid}/fd/0")
            && std::fs::read_link(&stdin).is_ok_and(|to| to.to_string_lossy().starts_with("pipe:"))
        {
            path = stdin.into();
        }
        match pipe::OpenOptions::new().open_sender(path) {
            Ok(sender) => Ok(sender),
            Err(error) => Err(self.refusal(id, "has no open stdin", error).await),
        }
    }

    /// Resizes the container's terminal.
    pub async fn resize(&self, id: &str, size: TerminalSize) -> Result<(), OperationError> {
        let own = self.bundle(id)?;
        let fifo = OpenOptions::new()
            .write(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(own.sizes());
        // A write this small is atomic (pipe(7)).
        match fifo.and_then(|mut fifo| fifo.write_all(&size.to_bytes())) {
            Ok(()) => Ok(()),
            Err(error) => Err(self.refusal(id, "has no terminal", error).await),
        }
    }

    fn bundle(&self, id: &str) -> Result<ContainerPaths, OperationError> {
        check_id(id).map(|()| self.inner.paths.container(id))
    }

    /// Returns the error for a failed write to a container's FIFO.
    async fn refusal(&self, id: &str, lacks: &str, error: io::Error) -> OperationError {
        let phase = match self.state(id).await {
            Ok(Some(state)) => state.phase,
            Ok(None) => return OperationError::NotFound(id.to_owned()),
            Err(error) => return error,
        };
        match error.raw_os_error() {
            _ if matches!(phase, Phase::Exited(_)) => {
                OperationError::State("the container is not running".to_owned())
            }
            // The FIFO does not exist or has no reader.
            Some(libc::ENOENT | libc::ENXIO) => {
                OperationError::State(format!("the container {lacks}"))
            }
            _ => OperationError::Step(format!("failed to write to the container: {error}")),
        }
    }
}
