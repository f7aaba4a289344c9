//! Prints a search of the cluster's logs, for `project logs` and `service logs`.

use std::{collections::HashMap, time::Duration};

use clap::Args;
use futures_util::StreamExt;
use jiff::Timestamp;
use shoal_api_types::{
    client::{Client, JsonStream, LogSearch},
    wire::LogEntry,
};
use shoal_project::text::printable;
use shoal_types::wire::FoundLine;
use tokio::time::{Instant, sleep};

use crate::{
    error::{CliError, Result},
    output,
    time::{Clock, Range},
};

/// Longer than an election or a daemon's restart.
const RECONNECT_TIMEOUT: Duration = Duration::from_mins(1);
/// A resumed search starts this much before the newest line, because nodes send independently.
const OVERLAP: Duration = Duration::from_secs(30);
const LINES_PER_WRITE: usize = 32;

#[derive(Debug, Args)]
pub(crate) struct Filter {
    /// Also show this many lines before and after each match of --grep
    #[arg(
        short = 'C',
        long = "context-lines",
        value_name = "int",
        requires = "grep"
    )]
    context_lines: Option<u64>,
    /// Show only lines that match a regular expression
    #[arg(long, value_name = "pattern", allow_hyphen_values = true)]
    pub(crate) grep: Option<String>,
    /// Ignore case in --grep
    #[arg(short, long, requires = "grep")]
    ignore_case: bool,
    /// Show logs since a timestamp ("2013-01-02T13:23:37Z") or a duration ago ("42m")
    #[arg(long, value_name = "string", default_value = "")]
    pub(crate) since: String,
    /// Number of lines to show from the end of the logs
    #[arg(short = 'n', long, value_name = "string", default_value = "all")]
    pub(crate) tail: String,
    /// Show logs up to a timestamp ("2013-01-02T13:23:37Z") or a duration ago ("42m")
    #[arg(long, value_name = "string", default_value = "")]
    pub(crate) until: String,
}

impl Filter {
    pub(crate) fn range(&self, follows: bool) -> Result<Range> {
        Range::parse(&Clock::system(), &self.since, &self.until, follows).inspect(Range::explain)
    }

    pub(crate) fn search(&self, follows: bool) -> Result<LogSearch> {
        let range = self.range(follows)?;
        let tail = (self.tail != "all").then(|| self.tail.parse()).transpose();

        Ok(LogSearch {
            since: range.since(),
            until: range.until(),
            tail: tail.map_err(|_| {
                CliError::message(format!(
                    "invalid --tail {:?}: use a number or all",
                    self.tail
                ))
            })?,
            grep: self.grep.clone().unwrap_or_default(),
            ignore_case: self.ignore_case,
            context: self.context_lines,
            ..LogSearch::default()
        })
    }
}

pub(crate) struct Format<'a> {
    pub(crate) timestamps: bool,
    /// Prints the tasks' standard error to standard error.
    pub(crate) splits_streams: bool,
    pub(crate) prefix: &'a mut (dyn FnMut(&LogEntry) -> String + Send),
}

/// Prints the lines, and fails if they are incomplete. A follower reconnects instead.
pub(crate) async fn print(api: &Client, mut search: LogSearch, format: Format<'_>) -> Result {
    let mut printer = Printer {
        format,
        is_following: search.follow,
        oldest: None,
        newest: HashMap::new(),
        missing: Vec::new(),
    };

    let entries = api.search_logs(&search).await?;
    if !printer.read(entries).await? {
        return Err(CliError::message(
            "the logs are incomplete: the connection was lost",
        ));
    }
    if !printer.missing.is_empty() {
        return Err(CliError::message(printer.missing.join("\n")));
    }

    let mut deadline = Instant::now() + RECONNECT_TIMEOUT;
    while search.follow {
        sleep(Duration::from_secs(1)).await;
        search.tail = None;
        if let Some(since) = printer.resume_at() {
            search.since = since.to_string();
        }

        match api.search_logs(&search).await {
            Ok(entries) => {
                printer.read(entries).await?;
                deadline = Instant::now() + RECONNECT_TIMEOUT;
            }
            Err(error) if matches!(error.status(), Some(400..500)) || Instant::now() > deadline => {
                return Err(error.into());
            }
            Err(_) => {}
        }
    }
    Ok(())
}

struct Printer<'a> {
    format: Format<'a>,
    is_following: bool,
    /// The time of the first line, or the leader's time if no stored line matched.
    oldest: Option<String>,
    /// The time of each task's last line, when following. Times compare as text.
    newest: HashMap<String, String>,
    missing: Vec<String>,
}

impl Printer<'_> {
    /// Returns whether the stream had all stored lines.
    async fn read(&mut self, entries: JsonStream<LogEntry>) -> Result<bool> {
        let is_terminal = output::is_terminal();
        let mut is_complete = false;
        let mut chunks = entries.ready_chunks(LINES_PER_WRITE);

        while let Some(chunk) = chunks.next().await {
            let mut out = String::new();
            for entry in chunk {
                let Ok(entry) = entry else {
                    return output::write(out).map(|()| is_complete);
                };
                if entry.caught_up {
                    is_complete = true;
                    self.oldest.get_or_insert(entry.time);
                } else if entry.error.is_empty() {
                    self.line(&entry, is_terminal, &mut out)?;
                } else if self.is_following {
                    output::write(std::mem::take(&mut out))?;
                    output::note(format!("Warning: {}. Retrying.", entry.error));
                } else {
                    self.missing.push(entry.error);
                }
            }
            output::write(out)?;
        }
        Ok(is_complete)
    }

    fn line(&mut self, entry: &LogEntry, is_terminal: bool, out: &mut String) -> Result {
        // It is not the task's output, and matches no pattern.
        if entry.stderr && entry.text == FoundLine::DROPPED {
            output::write(std::mem::take(out))?;
            output::note(format!("{}{}", (self.format.prefix)(entry), entry.text));
            return Ok(());
        }
        if self.is_following {
            if self.newest.get(&entry.task) >= Some(&entry.time) {
                return Ok(());
            }
            self.newest.insert(entry.task.clone(), entry.time.clone());
            self.oldest.get_or_insert_with(|| entry.time.clone());
        }

        let mut line = String::new();
        if self.format.timestamps {
            line.extend([entry.time.as_str(), " "]);
        }
        line.extend([
            (self.format.prefix)(entry).as_str(),
            entry.text.as_str(),
            "\n",
        ]);

        if entry.stderr && self.format.splits_streams {
            output::write(std::mem::take(out))?;
            output::write_error(as_text(&line));
        } else if is_terminal {
            out.push_str(&as_text(&line));
        } else {
            out.push_str(&line);
        }
        Ok(())
    }

    fn resume_at(&self) -> Option<Timestamp> {
        let oldest: Timestamp = self.oldest.as_ref()?.parse().ok()?;
        let newest: Timestamp = self
            .newest
            .values()
            .chain(&self.oldest)
            .max()?
            .parse()
            .ok()?;
        Some(newest.checked_sub(OVERLAP).ok()?.max(oldest))
    }
}

/// Removes colours, which many programs write, and escapes all other control characters.
fn as_text(line: &str) -> String {
    printable::lines(&shoal_types::text::without_colors(line)).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_line_cannot_control_the_terminal() {
        let line = "\x1b[1;31mred\x1b[m\t\x1b[2J\x1b]0;title\x07\r\n";
        assert_eq!(as_text(line), "red\t\\x1b[2J\\x1b]0;title\\x07\\r\n");
    }
}
