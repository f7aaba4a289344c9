//! Reads the log of a task on this node, for its own API or for a manager.

use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use shoal_engine::{
    Engine, LogRecord, clock,
    runtime::{LogError, Stream},
};
use shoal_types::{
    TaskId,
    wire::{Assignments, LogOptions},
};

/// For a task of a project, the log ends with the lines that it has only begun. A migration often
/// names its next step without a line break, and then waits for a lock.
pub(crate) fn task_logs(
    engine: &Engine,
    set: &Assignments,
    task: TaskId,
    options: LogOptions,
) -> BoxStream<'static, Result<LogRecord, LogError>> {
    let container = task.container();
    let lines = engine.logs(container, options);
    let is_of_project = (set.tasks.iter()).any(|own| own.id == task && own.extensions.compose);
    if !is_of_project || options.follow || options.until.is_some() || options.tail == Some(0) {
        return lines;
    }

    let streams = [
        (Stream::Stdout, options.stdout),
        (Stream::Stderr, options.stderr),
    ];
    let wanted = streams.into_iter().filter(|(_, is_wanted)| *is_wanted);
    let engine = engine.clone();
    let unfinished = wanted.filter_map(move |(stream, _)| {
        let bytes = engine.runtime().unfinished_line(container.as_str(), stream);
        (!bytes.is_empty()).then(|| {
            Ok(LogRecord {
                at: clock::now(),
                stream,
                bytes: bytes.into(),
            })
        })
    });
    lines.chain(stream::iter(unfinished)).boxed()
}
