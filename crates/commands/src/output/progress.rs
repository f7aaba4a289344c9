//! Progress lines. A terminal redraws them in place; other outputs get one line per change.

use std::{
    collections::HashMap,
    io::{self, IsTerminal},
};

use futures_util::TryStreamExt as _;
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::Value;
use shoal_api_types::{
    client::{Call, JsonStream},
    wire::Progress,
};
use shoal_project::{
    model::event::{Fraction, ProgressLines},
    text::human,
};

use crate::error::{CliError, Result, own_commands};

/// Named progress lines, in the order in which they first appeared.
pub(crate) struct Board {
    terminal: Option<MultiProgress>,
    bars: HashMap<String, ProgressBar>,
    last: HashMap<String, String>,
    quiet: bool,
    on_stderr: bool,
}

impl Board {
    pub(crate) fn new(quiet: bool) -> Self {
        let target = crate::output::is_terminal().then(ProgressDrawTarget::stdout);
        Self::on(target, quiet, false)
    }

    /// For commands whose standard output carries other data.
    pub(crate) fn on_stderr(quiet: bool) -> Self {
        let target = io::stderr().is_terminal();
        Self::on(target.then(ProgressDrawTarget::stderr), quiet, true)
    }

    fn on(terminal: Option<ProgressDrawTarget>, quiet: bool, on_stderr: bool) -> Self {
        Self {
            terminal: terminal
                .filter(|_| !quiet)
                .map(MultiProgress::with_draw_target),
            bars: HashMap::new(),
            last: HashMap::new(),
            quiet,
            on_stderr,
        }
    }

    fn line(&self, text: &str) -> Result {
        if self.on_stderr {
            crate::output::note(text);
            Ok(())
        } else {
            crate::output::line(text)
        }
    }

    /// Freezes the lines.
    pub(crate) fn finish(&mut self) {
        let mut bars: Vec<_> = self.bars.drain().collect();
        bars.sort_by(|a, b| a.0.cmp(&b.0));
        for (_, bar) in bars {
            bar.abandon();
        }
    }
}

impl ProgressLines for Board {
    /// Shows `text` in the line of `name`.
    fn show(&mut self, name: &str, text: &str, fraction: Option<Fraction>) -> Result {
        if self.quiet {
            return Ok(());
        }
        let Some(terminal) = &self.terminal else {
            // A file or pipe only gets changes of the text, not of the bar.
            let moves = fraction.is_some_and(|fraction| fraction.counts && fraction.current > 0);
            let text = text.trim();
            if moves || text.is_empty() || self.last.get(name).is_some_and(|last| last == text) {
                return Ok(());
            }
            self.last.insert(name.to_owned(), text.to_owned());
            return self.line(&format!("{name}: {text}"));
        };
        let bar = self.bars.entry(name.to_owned()).or_insert_with(|| {
            let style = ProgressStyle::with_template("{wide_msg}")
                .expect("the template is a constant that indicatif knows");
            let bar = terminal.add(ProgressBar::new_spinner().with_style(style));
            bar.tick();
            bar
        });
        bar.set_message(drawn(
            name,
            text,
            fraction,
            crate::output::columns().unwrap_or(80),
        ));
        bar.tick();
        Ok(())
    }

    /// Removes the line of `name` from a terminal.
    fn remove(&mut self, name: &str) {
        if let (Some(terminal), Some(bar)) = (&self.terminal, self.bars.remove(name)) {
            bar.finish_and_clear();
            terminal.remove(&bar);
        }
    }

    /// Removes all lines from a terminal.
    fn clear(&mut self) {
        let names: Vec<String> = self.bars.keys().cloned().collect();
        for name in names {
            self.remove(&name);
        }
    }

    /// Freezes the existing lines and prints a message below them.
    fn message(&mut self, text: &str) -> Result {
        if self.quiet {
            return Ok(());
        }
        if !self.bars.is_empty() {
            self.finish();
            let target = if self.on_stderr {
                ProgressDrawTarget::stderr()
            } else {
                ProgressDrawTarget::stdout()
            };
            self.terminal = Some(MultiProgress::with_draw_target(target));
        }
        self.line(text)
    }

    /// Freezes the lines without redrawing them, because the terminal's echo of Ctrl-C has moved the cursor.
    fn leave(&mut self) -> Result {
        let Some(terminal) = self.terminal.take() else {
            return Ok(());
        };
        terminal.set_draw_target(ProgressDrawTarget::hidden());
        let is_empty = self.bars.is_empty();
        self.finish();
        if is_empty { Ok(()) } else { self.line("") }
    }
}

impl Drop for Board {
    fn drop(&mut self) {
        self.finish();
    }
}

/// Formats a line for a terminal that is `columns` wide.
fn drawn(name: &str, text: &str, fraction: Option<Fraction>, columns: usize) -> String {
    let room = columns.saturating_sub(name.chars().count() + ": ".len());
    let Some(fraction) = fraction else {
        return format!("{name}: {}", fitted(text, room));
    };
    let around = text.chars().count() + " [>] ".len() + if fraction.counts { COUNTS } else { 0 };
    let width = room.saturating_sub(around).min(BAR);
    format!("{name}: {text} {}", render(fraction, width as u64))
}

/// The maximum width of a bar, as in Docker.
const BAR: usize = 50;
/// The maximum width of the two sizes after a bar.
const COUNTS: usize = " 123.4MB/123.4MB".len();

/// Shortens a text in the middle, because an error begins with the operation and ends with the cause.
fn fitted(text: &str, width: usize) -> String {
    let tail = width / 2;
    let count = text.chars().count();
    if count <= width {
        return text.to_owned();
    }
    let head = text
        .chars()
        .take((width - tail).saturating_sub(1))
        .chain(['…']);
    head.chain(text.chars().skip(count - tail)).collect()
}

/// Docker's bar: `[===>    ]`.
fn render(fraction: Fraction, width: u64) -> String {
    let Fraction {
        current,
        total,
        counts,
    } = fraction;
    if total == 0 {
        return size(current);
    }
    let done = (current.saturating_mul(width) / total).min(width);
    let filled = "=".repeat(usize::try_from(done).unwrap_or(0));
    let empty = " ".repeat(usize::try_from(width - done).unwrap_or(0));
    let mut text = format!("[{filled}>{empty}] ");
    if counts {
        text.push_str(&format!(" {}/{}", size(current), size(total)));
    }
    text
}

fn size(bytes: u64) -> String {
    human::size(bytes, 4)
}

/// Sends `call` and shows its progress messages until the stream ends or reports an error. Returns the last `aux` value.
pub(crate) async fn stream(call: Call<JsonStream<Progress>>, mut board: Board) -> Result<Value> {
    let mut messages = call.await?;
    let mut aux = Value::Null;
    while let Some(message) = messages.try_next().await? {
        let error = message.error_detail.map(|detail| detail.message);
        let error = error
            .filter(|error| !error.is_empty())
            .unwrap_or(message.error);
        if !error.is_empty() {
            return Err(CliError::Message(own_commands(&error)));
        }
        aux = message.aux.unwrap_or(aux);
        if !message.stream.is_empty() {
            board.message(message.stream.trim_end_matches('\n'))?;
        } else if !message.id.is_empty() {
            let detail = message.progress_detail.filter(|detail| detail.current > 0);
            let fraction = detail.map(|detail| Fraction {
                current: detail.current.unsigned_abs(),
                total: detail.total.try_into().unwrap_or(0),
                counts: true,
            });
            board.show(&message.id, &message.status, fraction)?;
        } else if !message.status.is_empty() {
            board.message(&message.status)?;
        }
    }
    Ok(aux)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_errors_keep_both_ends() {
        assert_eq!(fitted("short", 75), "short");
        let long = format!("No such image: x: {} refused", "y".repeat(200));
        let fitted = fitted(&long, 75);
        assert_eq!(fitted.chars().count(), 75);
        assert!(fitted.starts_with("No such image: x: y") && fitted.ends_with("y refused"));
    }

    #[test]
    fn lines_fit_their_terminal() {
        for (columns, counts) in [(80, false), (80, true), (60, true)] {
            let (current, total) = (123_456_789, 123_456_789);
            let fraction = Fraction {
                current,
                total,
                counts,
            };
            let line = drawn(
                "job progress",
                "4 out of 4 complete",
                Some(fraction),
                columns,
            );
            assert!(line.len() <= columns && line.contains("=>]"), "{line}");
        }
        let line = drawn("1/3", &format!("{} why", "x".repeat(99)), None, 80);
        assert!(
            line.chars().count() == 80 && line.ends_with(" why"),
            "{line}"
        );
        assert_eq!(drawn("name", "text", None, 0), "name: …");
    }

    #[test]
    fn bars_grow_from_left_to_right() {
        let bar = |current, counts| {
            render(
                Fraction {
                    current,
                    total: 9,
                    counts,
                },
                50,
            )
        };
        assert_eq!(bar(0, false), format!("[>{}] ", " ".repeat(50)));
        assert_eq!(bar(9, false), format!("[{}>] ", "=".repeat(50)));
        assert_eq!(bar(4, false).matches('=').count(), 22);
        assert!(bar(9, true).ends_with("]  9B/9B"));
        assert_eq!(bar(99, false).len(), bar(0, false).len());
    }
}
