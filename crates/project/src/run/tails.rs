//! Reads the output of migrations while they run.
//!
//! Each read asks for the lines since the last one. A stream would be lost with its manager, and
//! would not say when it has delivered the last line of a task that has ended.

use std::{collections::BTreeMap, time::Duration};

use futures_util::TryStreamExt as _;
use shoal_api_types::{
    client::{Client, LogOptions},
    wire::Task,
};
use tokio::time::timeout;

use crate::{error::Result, text::printable};

/// The most lines of one read, and the most characters of a line.
const MAX_LINES: usize = 1000;
const MAX_WIDTH: usize = 2000;
/// The logs are on the task's node, which may be unreachable.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Tails {
    /// By the ID of the task.
    cursors: BTreeMap<String, Cursor>,
    /// The service whose output was returned last.
    heading: String,
}

#[derive(Default)]
struct Cursor {
    service: String,
    time: Option<jiff::Timestamp>,
    /// The number of lines with that time that have been read.
    count: usize,
    is_complete: bool,
    /// The lines without an end that the last read has found, and those that were returned last.
    unfinished: Option<Vec<String>>,
    shown: Vec<String>,
}

impl Tails {
    /// Returns the new output of `task` as quoted lines, below a heading if that is necessary.
    pub(crate) async fn next(
        &mut self,
        api: &Client,
        service: &str,
        task: &Task,
    ) -> Option<String> {
        let lines = self.lines(api, service, task).await;
        if lines.is_empty() {
            return None;
        }

        let quoted = format!("  | {}", lines.join("\n  | "));
        if std::mem::replace(&mut self.heading, service.to_owned()) == service {
            return Some(quoted);
        }
        Some(format!("Output of {service}:\n{quoted}"))
    }

    /// After a failure, the next call reads the same lines again.
    pub(crate) async fn lines(&mut self, api: &Client, service: &str, task: &Task) -> Vec<String> {
        let cursor = self.cursors.entry(task.id.clone()).or_default();
        if cursor.is_complete || task.status.container_status.is_none() {
            return Vec::new();
        }
        let Ok(Ok(mut records)) = timeout(TIMEOUT, read(api, &task.id, cursor.time)).await else {
            return Vec::new();
        };

        service.clone_into(&mut cursor.service);
        cursor.is_complete = task.status.state.is_terminal();
        let is_open = |record: &mut String| !cursor.is_complete && !record.ends_with('\n');
        let unfinished: Vec<_> = records.extract_if(.., is_open).collect();

        let mut lines = cursor.advance(&records);
        lines.extend(cursor.stalled(&unfinished));
        lines
    }

    /// Returns whether all output of `service` has been read.
    pub(crate) fn has_all_of(&self, service: &str) -> bool {
        (self.cursors.values()).any(|own| own.service == service && own.is_complete)
    }
}

impl Cursor {
    /// Returns the `records` that are new, without their times.
    fn advance(&mut self, records: &[String]) -> Vec<String> {
        let (mut lines, known, mut skipped) = (Vec::new(), self.time, self.count);
        if records.len() >= MAX_LINES {
            lines.push("… (shoal project logs has all lines)".to_owned());
        }

        for line in records {
            let (time, rest) = line.split_once(' ').unwrap_or((line, ""));
            let Ok(time) = time.parse().map(Some) else {
                continue;
            };
            if time == known && skipped > 0 {
                skipped -= 1;
                continue;
            }

            if time > self.time {
                (self.time, self.count) = (time, 0);
            }
            self.count += usize::from(time == self.time);
            lines.push(as_text(rest));
        }
        lines
    }

    /// Returns the unfinished `records` once, unless they have changed since the previous read.
    fn stalled(&mut self, records: &[String]) -> Vec<String> {
        let texts = records.iter().filter_map(|record| record.split_once(' '));
        let lines: Vec<_> = texts.map(|(_, rest)| as_text(rest)).collect();
        let earlier = self.unfinished.replace(lines.clone());
        if lines == self.shown || earlier.is_some_and(|earlier| earlier != lines) {
            return Vec::new();
        }
        self.shown.clone_from(&lines);
        lines
    }
}

fn as_text(line: &str) -> String {
    // A progress bar redraws its line, and only its last state matters.
    let line = line.trim_end().rsplit('\r').next().unwrap_or_default();
    let line = shoal_types::text::without_colors(line);
    format!("{:.MAX_WIDTH$}", printable::lines(&line))
}

/// Returns the lines with their times and line breaks.
async fn read(api: &Client, task: &str, since: Option<jiff::Timestamp>) -> Result<Vec<String>> {
    let since = since.map(|at| format!("{}.{:09}", at.as_second(), at.subsec_nanosecond()));
    let options = LogOptions {
        stdout: true,
        stderr: true,
        timestamps: true,
        since: since.unwrap_or_default(),
        tail: MAX_LINES.to_string(),
        ..LogOptions::default()
    };

    let (mut records, mut frames) = (Vec::new(), api.task_logs(task, &options).await?);
    while let Some(frame) = frames.try_next().await? {
        let text = String::from_utf8_lossy(&frame.payload);
        records.extend(text.split_inclusive('\n').map(str::to_owned));
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_returned_once_even_if_times_are_equal() {
        let line =
            |second: u8, text: &str| format!("2027-01-01T00:00:0{second}.000000000Z {text}\n");
        let (a, b, c, d) = (
            line(1, "a"),
            line(2, "b"),
            line(2, "c"),
            line(3, "10%\r90%"),
        );
        let mut cursor = Cursor::default();

        assert_eq!(cursor.advance(&[a, b.clone()]), ["a", "b"]);
        assert_eq!(cursor.advance(&[b.clone(), c.clone()]), ["c"]);
        assert_eq!(cursor.advance(&[b, c, d.clone()]), ["90%"]);
        assert!(cursor.advance(&[d]).is_empty());
    }

    #[test]
    fn an_unfinished_line_is_returned_once_when_it_has_stopped_changing() {
        let mut cursor = Cursor::default();
        assert!(cursor.stalled(&[]).is_empty());
        for (text, expected) in [("1%", 0), ("2%", 0), ("2%", 1), ("2%", 0)] {
            assert_eq!(cursor.stalled(&[format!("TIME {text}")]).len(), expected);
        }
    }
}
