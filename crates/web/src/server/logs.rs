//! Prepares log lines, and follows a service in a cluster that is too old to search its logs.

use std::{collections::HashMap, convert::Infallible, time::Duration};

use futures_util::StreamExt;
use shoal_api_types::{
    client::{Client, LogOptions},
    wire::{LogStream, OverviewQuery, OverviewTable, Time},
};
use shoal_types::text::without_colors;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until},
};

use super::load::{ApiError, call, unix_time};
use crate::views::LogLine;

/// The number of past lines that all tasks share. The script keeps as many.
pub(super) const BACKLOG: usize = 2000;
pub(super) const MAX_BATCH: usize = 1000;
/// Lines are collected for this long, and then sent together.
pub(super) const BATCH_TIME: Duration = Duration::from_millis(200);
const RETRY: Duration = Duration::from_secs(2);
const MAX_LINE_CHARACTERS: usize = 4096;
const MAX_NAMES: usize = 4096;

pub(super) enum Update {
    /// Removes the lines and the errors, and shows that others are loading.
    Clear,
    Lines(Vec<LogLine>),
    /// Explains why lines are missing.
    Failed(String),
}

/// Sends batches of lines. If the stream ends, it is resumed after the newest line.
pub(super) async fn follow(api: &Client, service: &str, out: mpsc::Sender<Update>) -> Infallible {
    let mut reader = Reader {
        api,
        service,
        names: HashMap::new(),
        newest: Time::default(),
    };
    let mut reported = false;
    loop {
        let before = reader.newest;
        let result = reader.read(&out).await;
        reported &= reader.newest == before;
        if let (Err(error), false) = (result, reported) {
            let line = LogLine {
                stderr: true,
                text: format!("Failed to read the logs: {error}"),
                ..LogLine::default()
            };
            reported = out.send(Update::Lines(vec![line])).await.is_ok();
        }
        sleep(RETRY).await;
    }
}

struct Reader<'a> {
    api: &'a Client,
    service: &'a str,
    /// The names of tasks by ID.
    names: HashMap<String, String>,
    newest: Time,
}

impl Reader<'_> {
    async fn read(&mut self, out: &mpsc::Sender<Update>) -> Result<(), ApiError> {
        self.load_names("").await?;
        let resumed_after = self.newest;
        let options = LogOptions {
            stdout: true,
            stderr: true,
            follow: true,
            timestamps: true,
            details: true,
            since: unix_time(resumed_after),
            until: String::new(),
            tail: (BACKLOG / self.names.len().max(10)).max(1).to_string(),
        };
        let frames = call(self.api.service_logs(self.service, &options)).await?;
        let mut frames = frames.fuse();
        let _ = out.send(Update::Lines(Vec::new())).await;
        while let Some(first) = frames.next().await {
            let deadline = Instant::now() + BATCH_TIME;
            let rest = frames.by_ref().take(MAX_BATCH - 1);
            let rest: Vec<_> = rest.take_until(sleep_until(deadline)).collect().await;
            let mut lines = Vec::new();
            for frame in [first].into_iter().chain(rest) {
                let frame = frame?;
                for text in String::from_utf8_lossy(&frame.payload).lines() {
                    let mut line = parse(text, frame.stream != LogStream::Stdout);
                    if line.time.0.is_none() || line.time > resumed_after {
                        self.newest = self.newest.max(line.time);
                        line.task = self.name(line.task).await?;
                        lines.push(line);
                    }
                }
            }
            // The past lines arrive task by task.
            lines.sort_by_key(|line| line.time);
            if out.send(Update::Lines(lines)).await.is_err() {
                break;
            }
            sleep_until(deadline).await;
        }
        Ok(())
    }

    async fn load_names(&mut self, search: &str) -> Result<(), ApiError> {
        let query = OverviewQuery {
            tables: vec![OverviewTable::Tasks],
            service: self.service.to_owned(),
            search: search.to_owned(),
            limit: 1000,
            ..OverviewQuery::default()
        };
        let tasks = call(self.api.overview(&query)).await?.tasks;
        if self.names.len() > MAX_NAMES {
            self.names.clear();
        }
        self.names
            .extend(tasks.into_iter().map(|task| (task.id, task.name)));
        Ok(())
    }

    /// Returns the name of a task, or its ID if it no longer exists.
    async fn name(&mut self, id: String) -> Result<String, ApiError> {
        if !id.is_empty() && !self.names.contains_key(&id) {
            self.load_names(&id).await?;
        }
        Ok(self
            .names
            .entry(id)
            .or_insert_with_key(Clone::clone)
            .clone())
    }
}

/// Parses `TIME DETAILS TEXT`. The line's `task` is the task's ID. An error of the daemon has no prefix.
fn parse(line: &str, stderr: bool) -> LogLine {
    let prefixed = || {
        let (time, rest) = line.split_once(' ')?;
        let (details, text) = rest.split_once(' ')?;
        let mut details = details.split(',');
        let task = details.find_map(|pair| pair.strip_prefix("com.docker.swarm.task.id="))?;
        Some((time.parse().ok()?, task, text))
    };
    let (time, task, text) = prefixed().unwrap_or((Time(None), "", line));
    LogLine {
        time,
        task: task.to_owned(),
        stderr,
        text: shortened(&without_colors(text)),
    }
}

pub(super) fn shortened(text: &str) -> String {
    match text.char_indices().nth(MAX_LINE_CHARACTERS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_loses_its_prefix_and_its_colors() {
        let text =
            "2026-01-02T03:04:05.5Z a=b,com.docker.swarm.task.id=t1 \x1b[1;31mred\x1b[m \x1b[2J x";
        let line = parse(text, false);
        assert_eq!(line.time.to_string(), "2026-01-02T03:04:05.5Z");
        assert_eq!((&*line.task, &*line.text), ("t1", "red \x1b[2J x"));
        assert_eq!(parse("node n1 is down", true).text, "node n1 is down");
    }

    #[test]
    fn a_long_line_is_cut_between_characters() {
        let line = parse(&"é".repeat(MAX_LINE_CHARACTERS + 1), false);
        assert_eq!(line.text, "é".repeat(MAX_LINE_CHARACTERS) + "…");
    }
}
