//! Reads the stored output of containers.

use bytes::Bytes;
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use shoal_runtime::{LogError, OperationError};
use shoal_types::{
    ContainerId, Timestamp,
    wire::{FoundLine, LogOptions},
};

use crate::{clock, engine::Engine, spawn::blocking, task_logs::cut_at};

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
    /// If the request reaches back to dropped lines, the first line of standard error says so.
    pub fn logs(
        &self,
        id: ContainerId,
        options: LogOptions,
    ) -> BoxStream<'static, Result<LogRecord, LogError>> {
        let (path, since) = (self.runtime().places(id.as_str()).log, options.since);
        let wants_start = options.stderr && options.tail.is_none();
        let notice = stream::iter(wants_start.then_some(path)).filter_map(move |path| async move {
            // Reading the lines reports any error.
            let first = blocking(move || cut_at(path)).await.ok()??;
            // A reader that resumes at a line's time must neither skip that line nor repeat this one.
            let at = first.before(std::time::Duration::from_nanos(1));
            (since < Some(at)).then(|| {
                Ok(LogRecord {
                    at,
                    stream: shoal_runtime::Stream::Stderr,
                    bytes: format!("{}\n", FoundLine::DROPPED).into(),
                })
            })
        });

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
        notice.chain(records).boxed()
    }
}
