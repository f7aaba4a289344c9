//! Shows a build's progress on standard error, in the two formats of `docker build`.

mod plain;
mod screen;
mod steps;

use std::{
    io::{self, IsTerminal as _},
    pin::pin,
    time::{Duration, Instant},
};

use shoal_buildkit::{grpc::Messages, messages::StatusResponse};
use tokio::time::{self, MissedTickBehavior};

use self::{plain::Plain, screen::Screen, steps::Steps};
use super::args::Progress;
use crate::output::write_error;

/// How often the terminal is redrawn.
const FRAME: Duration = Duration::from_millis(100);

enum Form {
    Plain(Plain),
    Screen(Screen),
    Quiet,
}

/// Shows `messages` until both they and the build have ended, and returns the build's result.
pub(super) async fn show<T, E>(
    wanted: Progress,
    prefix: &str,
    mut messages: Messages,
    build: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
    let mut form = match wanted {
        Progress::Quiet => Form::Quiet,
        Progress::Tty => Form::Screen(Screen::default()),
        Progress::Auto if io::stderr().is_terminal() && !is_dumb => Form::Screen(Screen::default()),
        Progress::Auto | Progress::Plain => Form::Plain(Plain::default()),
    };
    let (began, mut steps) = (Instant::now(), Steps::default());
    let mut frames = time::interval(FRAME);
    frames.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let (mut build, mut result, mut is_stream_closed) = (pin!(build), None, false);
    let result = loop {
        if is_stream_closed && let Some(result) = result {
            break result;
        }
        // Cancel-safe: messages stay in their buffer, and the build is polled again.
        tokio::select! {
            message = messages.next::<StatusResponse>(), if !is_stream_closed => match message {
                Ok(Some(message)) => {
                    let changes = steps.take(message, began.elapsed());
                    if let Form::Plain(plain) = &mut form {
                        write_lines(prefix, &plain.text(&steps, &changes));
                    }
                }
                // The build ends with the same error.
                Ok(None) | Err(_) => is_stream_closed = true,
            },
            ended = &mut build, if result.is_none() => result = Some(ended),
            _ = frames.tick(), if matches!(form, Form::Screen(_)) => {
                if let Form::Screen(screen) = &mut form {
                    write_error(screen.draw(&steps, began.elapsed(), size(), None));
                }
            }
        }
    };
    match &mut form {
        Form::Screen(screen) => {
            let end = if result.is_ok() { "FINISHED" } else { "FAILED" };
            write_error(screen.draw(&steps, began.elapsed(), size(), Some(end)));
        }
        Form::Quiet if result.is_ok() => return result,
        Form::Plain(_) | Form::Quiet => {}
    }
    write_lines(prefix, &steps.summary());
    result
}

fn write_lines(prefix: &str, text: &str) {
    let lines = text.split_inclusive('\n').flat_map(|line| [prefix, line]);
    write_error(lines.collect::<String>());
}

/// Columns and rows of the terminal.
fn size() -> (usize, usize) {
    match crate::platform::window_size(io::stderr()) {
        Some([rows, columns]) if rows > 0 && columns > 0 => (columns.into(), rows.into()),
        _ => (80, 24),
    }
}

#[cfg(test)]
mod tests;
