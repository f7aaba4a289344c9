//! The loop that reads keys and responses, and draws the screen.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use futures_util::{
    FutureExt, StreamExt, TryFutureExt,
    future::LocalBoxFuture,
    stream::{self, LocalBoxStream},
};
use jiff::Timestamp;
use shoal_api_types::{
    client::{Client, ClientError, LogOptions},
    wire::{Condition, LogFrame, Overview},
};
use shoal_project::text::tabs;
use tokio::{io::AsyncReadExt, time::sleep};

use super::{
    keys,
    model::{Action, Model},
    render::{Line, Style, render},
    rows::Target,
    shell,
};
use crate::{
    container::{
        Signals, ended_by,
        terminal::{self, RawMode},
    },
    error::{CliError, Result},
    output, platform,
    session::Session,
};

/// The delay before the next request after a response, and after an error.
const REFRESH_DELAY: Duration = Duration::from_millis(400);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Ages change without a response, and not every platform signals a change of the window's size.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);
const LOG_TAIL: &str = "200";
/// The maximum number of log frames between two drawings.
const LOG_BATCH: usize = 1024;

type LogBatches = LocalBoxStream<'static, Vec<Result<LogFrame, ClientError>>>;

/// The terminal's alternate screen, without a cursor and without line wrapping. Dropping it restores the terminal.
struct AlternateScreen {
    drawn: Vec<Line>,
    has_colors: bool,
}

impl AlternateScreen {
    fn enter() -> Result<Self> {
        output::write("\x1b[?1049h\x1b[?25l\x1b[?7l\x1b[2J")?;
        Ok(Self {
            drawn: Vec::new(),
            has_colors: std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()),
        })
    }

    /// Writes the lines that have changed.
    fn draw(&mut self, lines: Vec<Line>, width: usize) -> Result {
        let mut text = String::new();
        for (index, line) in lines.iter().enumerate() {
            if self.drawn.get(index) == Some(line) {
                continue;
            }
            let (attributes, padding) = match line.style {
                Style::Bold => ("1", 0),
                Style::Dim | Style::Of(Condition::Idle) => ("2", 0),
                Style::Selected => ("7", width.saturating_sub(tabs::width(&line.text))),
                Style::Of(Condition::Failing) if self.has_colors => ("31", 0),
                Style::Of(Condition::Warning) if self.has_colors => ("33", 0),
                Style::Of(Condition::Changing) if self.has_colors => ("36", 0),
                Style::Plain | Style::Of(_) => ("0", 0),
            };
            text.push_str(&format!(
                "\x1b[{};1H\x1b[2K\x1b[{attributes}m{}{:padding$}\x1b[0m",
                index + 1,
                line.text,
                ""
            ));
        }
        self.drawn = lines;
        output::write(text)
    }
}

impl Drop for AlternateScreen {
    fn drop(&mut self) {
        // The terminal may be gone; then its state does not matter.
        let _ = output::write("\x1b[?7h\x1b[?25h\x1b[?1049l");
    }
}

/// Returns the width and the height of the terminal.
fn size() -> (usize, usize) {
    let [height, width] = terminal::window().unwrap_or([24, 80]);
    (width.max(1).into(), height.max(1).into())
}

/// Requests the rows on the screen after `delay`. If they are current, the daemon responds when they change.
fn fetch(
    api: &Client,
    model: &Model,
    delay: Duration,
) -> LocalBoxFuture<'static, Result<Overview, ClientError>> {
    let mut query = model.query();
    if model.is_loaded() && model.error.is_empty() {
        query.after.clone_from(&model.overview.tag);
    }
    let call = api.overview(&query);
    sleep(delay).then(|()| call.into_future()).boxed_local()
}

fn follow_logs(api: &Client, target: &Target) -> Option<LogBatches> {
    let options = LogOptions {
        stdout: true,
        stderr: true,
        follow: true,
        details: true,
        tail: LOG_TAIL.to_owned(),
        ..LogOptions::default()
    };
    let call = match target {
        Target::Service(name) => api.service_logs(name, &options),
        Target::Task { id, .. } => api.task_logs(id, &options),
        _ => return None,
    };
    let frames = call.into_future().try_flatten_stream();
    Some(
        frames
            .ready_chunks(LOG_BATCH)
            .chain(stream::pending())
            .boxed_local(),
    )
}

pub(crate) async fn run(session: &Session) -> Result {
    if !io::stdin().is_terminal() || !output::is_terminal() {
        return Err(CliError::Message(
            "shoal top without a container needs a terminal: use shoal status, or shoal top CONTAINER".to_owned(),
        ));
    }
    // A warning would overwrite the screen, and a lost quorum is listed as a problem.
    let api = &session.api.clone().on_warning(|_| {});
    let (width, height) = size();
    let mut model = Model::new(width, height);
    let first = fetch(api, &model, Duration::ZERO).await;
    model.receive(first?);

    let mut stdin = platform::duplicate(io::stdin()).map_err(CliError::file("standard input"))?;
    // The default action of these signals would leave the terminal in raw mode.
    let mut signals = Signals::catch(platform::FATAL_SIGNALS);
    let mut resizes = platform::window_changes();
    let _raw = RawMode::begin()?;
    let mut screen = AlternateScreen::enter()?;
    let (mut requested, mut response) = (model.query(), fetch(api, &model, REFRESH_DELAY));
    let (mut logs, mut typed) = (None::<LogBatches>, [0; 256]);
    loop {
        if size() != (model.width, model.height) {
            (model.width, model.height) = size();
            screen.drawn.clear();
        }
        if model.query() != requested {
            (requested, response) = (model.query(), fetch(api, &model, Duration::ZERO));
        }
        if model.logs.is_none() {
            logs = None;
        }
        screen.draw(render(&model, Timestamp::now()), model.width)?;
        let mut pressed = Vec::new();
        // All arms are cancel-safe.
        tokio::select! {
            read = stdin.read(&mut typed) => match read {
                Ok(count @ 1..) => pressed = keys::decode(&typed[..count]),
                _closed => return Ok(()),
            },
            result = &mut response => {
                let delay = match result {
                    Ok(overview) => {
                        model.receive(overview);
                        REFRESH_DELAY
                    }
                    Err(error) => {
                        model.error = error.to_string();
                        RETRY_DELAY
                    }
                };
                response = fetch(api, &model, delay);
            }
            Some(batch) = async { logs.as_mut()?.next().await } => show_logs(&mut model, batch),
            Some(()) = async { resizes.as_mut()?.recv().await } => {}
            () = sleep(REDRAW_INTERVAL) => {}
            signal = signals.next() => return Err(ended_by(signal)),
        }
        for key in pressed {
            match model.press(key) {
                None => {}
                Some(Action::Quit) => return Ok(()),
                Some(Action::FollowLogs(target)) => logs = follow_logs(api, &target),
                Some(Action::Shell(target)) => {
                    drop(screen);
                    let result = tokio::select! {
                        result = Box::pin(shell::run(api, target, &mut stdin)) => result,
                        signal = signals.next() => return Err(ended_by(signal)),
                    };
                    screen = AlternateScreen::enter()?;
                    model.notice = result
                        .err()
                        .map(|error| error.to_string())
                        .unwrap_or_default();
                    break;
                }
            }
        }
    }
}

fn show_logs(model: &mut Model, batch: Vec<Result<LogFrame, ClientError>>) {
    let Some(logs) = &mut model.logs else { return };
    for frame in batch {
        match frame {
            Ok(frame) => logs.push(&String::from_utf8_lossy(&frame.payload)),
            Err(error) => model.notice = format!("failed to read the logs: {error}"),
        }
    }
}
