//! Command output. Data goes to standard output, and everything else to standard error.

pub(crate) mod advice;
pub(crate) mod fit;
pub(crate) mod indent;
pub(crate) mod progress;
pub(crate) mod secret;
pub(crate) mod table;

use std::{
    cell::Cell,
    io::{self, IsTerminal, Write},
    process::ExitCode,
};

use shoal_project::{
    model::event::{Channel, Event, ProgressLines, Reporter},
    text::printable,
};

use self::progress::Board;
use crate::error::{CliError, Result};

// The fuzzer compiles the templates without that crate, and supplies its own `output::human`.
pub(crate) use shoal_project::text::human;
pub(crate) use table::{Columns, Row};

thread_local! {

    static HAS_PRINTED: Cell<bool> = const { Cell::new(false) };
}

tokio::task_local! {
    static IS_DIVERTED: ();

}

/// Sends the output of `work` to standard error, because standard output belongs to a container.
pub(crate) async fn diverted<T>(work: impl Future<Output = T>) -> T {
    IS_DIVERTED.scope((), work).await
}

/// Returns whether this thread has printed anything since the previous call.
pub(crate) fn take_has_printed() -> bool {
    HAS_PRINTED.take()
}

/// Writes to standard output.
pub fn write(bytes: impl AsRef<[u8]>) -> Result {
    HAS_PRINTED.set(true);

    if IS_DIVERTED.try_with(|()| write_error(&bytes)).is_ok() {
        return Ok(());
    }

    let mut out = io::stdout().lock();
    out.write_all(bytes.as_ref())
        .and_then(|()| out.flush())
        .map_err(CliError::Output)
}

/// Writes a line to standard output. Control characters are escaped on a terminal.
pub(crate) fn line(text: impl AsRef<str>) -> Result {
    let text = text.as_ref();
    if is_terminal() {
        write(format!("{}\n", printable::lines(text)))
    } else {
        write(format!("{text}\n"))
    }
}

/// Writes to standard error. Errors are ignored, because there is nowhere to report them.
pub fn write_error(bytes: impl AsRef<[u8]>) {
    HAS_PRINTED.set(true);

    let _ = io::stderr().lock().write_all(bytes.as_ref());
}

/// Writes a message to standard error. Control characters are escaped, because the message may quote untrusted text.
pub fn note(text: impl AsRef<str>) {
    let text = advice::complete(text.as_ref());
    let text = shoal_types::text::without_error_numbers(&text);
    write_error(format!("{}\n", printable::lines(&text)));
}

/// Prints the error of a command, if there is one to print, and returns the exit status of the process.
pub fn finish(result: Result) -> ExitCode {
    let Err(error) = result else {
        return ExitCode::SUCCESS;
    };
    if !error.is_silent() {
        note(error.to_string());
    }
    crate::error::status_of(&error).into()
}

/// Writes the warnings of a response to standard error.
pub(crate) fn warnings(warnings: Option<Vec<String>>) {
    warnings.into_iter().flatten().for_each(note);
}

/// Lists the objects that a prune removed.
pub(crate) fn deleted(title: &str, names: Option<Vec<String>>) -> Result {
    match names.unwrap_or_default().as_slice() {
        [] => Ok(()),
        names => line(format!("Deleted {title}:\n{}\n", names.join("\n"))),
    }
}

/// Reports the disk space that a prune freed.
pub(crate) fn reclaimed(bytes: u64) -> Result {
    line(format!("Total reclaimed space: {}", human::size(bytes, 4)))
}

/// Whether standard output is a terminal.
pub(crate) fn is_terminal() -> bool {
    io::stdout().is_terminal()
}

/// The width of the terminal, if standard output is one.
pub(crate) fn columns() -> Option<usize> {
    let [_, columns] = crate::platform::window_size(io::stdout())?;
    (columns > 0).then_some(columns.into())
}

/// Asks a yes-or-no question. Any answer except `y` means no.
pub(crate) fn confirm(question: &str) -> Result<bool> {
    let answer = ask(&format!("{question} [y/N] "))?;
    Ok(answer.eq_ignore_ascii_case("y"))
}

/// Prints a prompt and reads a line from standard input.
pub(crate) fn ask(question: &str) -> Result<String> {
    write(question)?;
    let mut answer = String::new();
    io::stdin()
        .read_line(&mut answer)
        .map_err(CliError::file("standard input"))?;
    Ok(answer.trim().to_owned())
}

/// Prints the events of an operation.
pub(crate) struct Terminal;

impl Reporter for Terminal {
    fn report(&self, event: Event<'_>) -> Result {
        match event {
            Event::Line(text) => line(advice::complete(text))?,
            Event::Note(text) => note(text),
            Event::Identified(caller) => crate::token::warn_of_expiry(caller),
            Event::Lost(_) | Event::Refused(_) => {}
        }
        Ok(())
    }

    fn progress(&self, channel: Channel) -> Box<dyn ProgressLines> {
        Box::new(match channel {
            Channel::Lines => Board::new(false),
            Channel::Notes => Board::on_stderr(false),
            Channel::Transient => Board::new(!is_terminal()),
        })
    }
}
