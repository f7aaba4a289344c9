//! The output of a task, for a manager that asked for it.

use std::time::Duration;

use futures_util::StreamExt;
use shoal_engine::{Engine, runtime::Stream as Output};
use shoal_transport::{
    dial::{DialError, Dialer},
    session::{self, SendError},
    stream::Stream,
};
use shoal_types::{
    TaskId,
    wire::{self, LogFrame, Purpose},
};
use tokio::time;
use tracing::debug;

use crate::task::container_id;

/// Whoever asked waits for the connection no longer than this.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub(crate) enum BringError {
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("no manager was reached in time")]
    Late,
    #[error(transparent)]
    Send(#[from] SendError),
}

/// Brings the output of `task` to the manager that gave the ticket.
pub(crate) async fn bring(
    engine: Engine,
    dialer: Dialer,
    ticket: u64,
    task: TaskId,
    options: wire::LogOptions,
) {
    // A manager that has lost interest hangs up, and asks again if it has not.
    if let Err(error) = try_bring(&engine, &dialer, ticket, task, options).await {
        debug!(task.id = %task, error = crate::error_chain(&error), "output not brought");
    }
}

/// A connection to the manager that gave the ticket.
pub(crate) async fn dial_back(dialer: &Dialer, ticket: u64) -> Result<Stream, BringError> {
    let dial = dialer.dial_for(Purpose::Reply { ticket });
    let stream = time::timeout(DIAL_TIMEOUT, dial).await;
    Ok(stream.map_err(|_elapsed| BringError::Late)??)
}

async fn try_bring(
    engine: &Engine,
    dialer: &Dialer,
    ticket: u64,
    task: TaskId,
    options: wire::LogOptions,
) -> Result<(), BringError> {
    let stream = dial_back(dialer, ticket).await?;
    let (mut to_manager, mut from_manager) = session::open::<LogFrame, LogFrame, _>(stream);
    let container = container_id(&task);
    let state = engine.runtime().state(container.as_str()).await;
    let failed = |error: &dyn std::error::Error| LogFrame::Failed {
        reason: crate::error_chain(error),
    };
    match state {
        // A task without a container has written nothing.
        Ok(None) => return Ok(to_manager.close().await?),
        Ok(Some(_)) => {}
        Err(error) => {
            to_manager.send(&failed(&error)).await?;
            return Ok(to_manager.close().await?);
        }
    }
    let mut lines = engine.logs(container, options);
    loop {
        let line = tokio::select! {
            line = lines.next() => line,
            // The manager says nothing; its end of the stream is all that can come.
            _gone = from_manager.receive() => return Ok(()),
        };
        match line {
            None => return Ok(to_manager.close().await?),
            Some(Ok(line)) => {
                let record = LogFrame::Record {
                    at: line.at,
                    stderr: line.stream == Output::Stderr,
                    bytes: line.bytes.into(),
                };
                to_manager.send(&record).await?;
            }
            Some(Err(error)) => {
                to_manager.send(&failed(&error)).await?;
                return Ok(to_manager.close().await?);
            }
        }
    }
}
