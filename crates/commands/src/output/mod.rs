//! What commands print: data to standard output, everything else to standard error.

pub(crate) mod fit;
pub(crate) mod human;
pub(crate) mod indent;
pub(crate) mod printable;
pub(crate) mod progress;
pub(crate) mod secret;
pub(crate) mod table;
pub mod tabs;

use std::io::{self, IsTerminal, Write};

use crate::error::{CliError, Result};

pub(crate) use table::{Columns, Row};

/// Writes to standard output.
pub fn write(bytes: impl AsRef<[u8]>) -> Result {
    let mut out = io::stdout().lock();
    out.write_all(bytes.as_ref())
        .and_then(|()| out.flush())
        .map_err(CliError::Output)
}

/// Writes text and a line break to standard output; a terminal gets it without control characters.
pub(crate) fn line(text: impl AsRef<str>) -> Result {
    let text = text.as_ref();
    if is_terminal() {
        write(format!("{}\n", printable::lines(text)))
    } else {
        write(format!("{text}\n"))
    }
}

/// Writes to standard error; nobody can be told when that fails.
pub fn write_error(bytes: impl AsRef<[u8]>) {
    let _ = io::stderr().lock().write_all(bytes.as_ref());
}

/// Writes a message to standard error, without control characters: it may repeat what somebody else wrote.
pub fn note(text: impl AsRef<str>) {
    let text = shoal_types::text::without_error_numbers(text.as_ref());
    write_error(format!("{}\n", printable::lines(&text)));
}

/// Writes every warning of an answer to standard error.
pub(crate) fn warnings(answer: &serde_json::Value) {
    for warning in answer["Warnings"].as_array().into_iter().flatten() {
        note(warning.as_str().unwrap_or_default());
    }
}

/// Names what a `prune` removed.
pub(crate) fn deleted(title: &str, names: &serde_json::Value) -> Result {
    let names = names.as_array().into_iter().flatten();
    let names: Vec<&str> = names.filter_map(serde_json::Value::as_str).collect();
    if names.is_empty() {
        return Ok(());
    }
    line(format!("Deleted {title}:\n{}\n", names.join("\n")))
}

/// How much disk a `prune` gave back.
pub(crate) fn reclaimed(report: &serde_json::Value) -> Result {
    let bytes = report["SpaceReclaimed"].as_f64().unwrap_or(0.0);
    line(format!("Total reclaimed space: {}", human::size(bytes, 4)))
}

/// Whether standard output is a terminal, on which lines can be drawn again.
pub(crate) fn is_terminal() -> bool {
    io::stdout().is_terminal()
}

/// How many columns the terminal has, if standard output is one.
pub(crate) fn columns() -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    (size.ws_col > 0).then_some(size.ws_col.into())
}

/// Asks before something is lost; anything but `y` means no.
pub(crate) fn confirm(question: &str) -> Result<bool> {
    let answer = ask(&format!("{question} [y/N] "))?;
    Ok(answer.eq_ignore_ascii_case("y"))
}

/// A line of standard input.
pub(crate) fn ask(question: &str) -> Result<String> {
    write(question)?;
    let mut answer = String::new();
    io::stdin()
        .read_line(&mut answer)
        .map_err(CliError::file("standard input"))?;
    Ok(answer.trim().to_owned())
}
