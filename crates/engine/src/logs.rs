//! Reads the stored output of containers.

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream::BoxStream};
use shoal_runtime::{LogError, OperationError};
use shoal_types::{ContainerId, Timestamp, wire::LogOptions};

use crate::{clock, engine::Engine};

/// A line of output, or a part of a long line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRecord {
    pub at: Timestamp,
    pub stream: shoal_runtime::Stream,
    /// Includes the line feed, if there was one.
    pub bytes: Bytes,
}

impl Engine {
    /// Returns whether the container exists, or has left a log from before a reboot.
    pub async fn has_logs(&self, id: ContainerId) -> Result<bool, OperationError> {
        let (runtime, id) = (self.runtime(), id.as_str());
        Ok(runtime.state(id).await?.is_some() || runtime.places(id).log.exists())
    }

    /// Streams a container's output. With `follow`, the stream ends when the container has exited.
    pub fn logs(
        &self,
        id: ContainerId,
        options: LogOptions,
    ) -> BoxStream<'static, Result<LogRecord, LogError>> {
        let options = shoal_runtime::LogOptions {
            follow: options.follow,
            since: options.since.map(clock::to_jiff),
            until: options.until.map(clock::to_jiff),
            tail: options
                .tail
                .map(|lines| usize::try_from(lines).unwrap_or(usize::MAX)),
            stdout: options.stdout,
            stderr: options.stderr,
        };
        let lines = self.runtime().logs(id.as_str(), options);
        let records = lines.map_ok(|line| LogRecord {
            at: clock::from_jiff(line.at),
            stream: line.stream,
            bytes: line.bytes.into(),
        });
        records.boxed()
    }
}
