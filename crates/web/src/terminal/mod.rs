//! A terminal emulator without IO. The browser only shows its rows and reports keys, so a container's output never reaches the
//! browser as anything but escaped text.

mod keys;
mod rows;
#[cfg(test)]
mod tests;

use std::num::NonZeroU16;

use serde::{Deserialize, Serialize};
use vt100::{Callbacks, Parser, Screen};

use self::keys::Key;

const MAX_ROWS: u16 = 200;
const MAX_COLUMNS: u16 = 400;
const SCROLLBACK_ROWS: usize = 1000;

/// Starts bash, or else sh. It first reports its process ID in a private escape sequence, for [`Terminal::shell_pid`].
pub(crate) const START_SHELL: &str =
    r"printf '\033]7770;%s\007' $$; command -v bash >/dev/null && exec bash; exec sh";

/// A message from the browser.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Input {
    Key(Key),
    Text(String),
    Paste(String),
    /// Rows and columns.
    Resize([u16; 2]),
    /// Scrolls back by this many rows, or forward if it is negative.
    Scroll(i16),
}

/// A message to the browser.
#[derive(Serialize)]
pub(crate) struct Update {
    /// The number of rows on the screen.
    height: usize,
    /// The index and the HTML of each changed row.
    rows: Vec<(usize, String)>,
}

pub(crate) struct Terminal {
    parser: Parser<Reports>,
    /// The rows that the browser has.
    shown: Vec<String>,
}

impl Terminal {
    pub(crate) fn new(size: [u16; 2]) -> Self {
        let (rows, columns) = limited(size);
        Self {
            parser: Parser::new_with_callbacks(rows, columns, SCROLLBACK_ROWS, Reports::default()),
            shown: Vec::new(),
        }
    }

    /// Rows and columns.
    pub(crate) fn size(&self) -> [u16; 2] {
        let (rows, columns) = self.parser.screen().size();
        [rows.get(), columns.get()]
    }

    /// The ID of the shell's process inside its container.
    pub(crate) fn shell_pid(&self) -> Option<u32> {
        self.parser.callbacks().shell_pid
    }

    /// Processes the program's output, and returns the responses to its queries.
    pub(crate) fn output(&mut self, bytes: &[u8]) -> String {
        self.parser.process(bytes);
        std::mem::take(&mut self.parser.callbacks_mut().responses)
    }

    /// Applies the viewer's input, and returns the text to send to the program.
    pub(crate) fn input(&mut self, input: Input) -> String {
        let screen = self.parser.screen_mut();
        let text = match input {
            Input::Key(key) => key.encode(screen.application_cursor()),
            Input::Paste(text) if screen.bracketed_paste() => {
                format!("\x1b[200~{}\x1b[201~", keys::plain(&text))
            }
            Input::Text(text) | Input::Paste(text) => keys::plain(&text),
            Input::Resize(size) => {
                let (rows, columns) = limited(size);
                screen.set_size(rows, columns);
                return String::new();
            }
            Input::Scroll(rows) => {
                screen.set_scrollback(screen.scrollback().saturating_add_signed(rows.into()));
                return String::new();
            }
        };
        screen.set_scrollback(0);
        text
    }

    /// Returns the changes since the previous call, if there are any.
    pub(crate) fn update(&mut self) -> Option<Update> {
        let screen = self.parser.screen();
        let rows = (0..screen.size().0.get()).map(|row| rows::render(screen, row));
        let before = std::mem::replace(&mut self.shown, rows.collect());
        let changed = self.shown.iter().enumerate();
        let changed = changed.filter(|(index, row)| before.get(*index) != Some(row));
        let update = Update {
            height: self.shown.len(),
            rows: changed.map(|(index, row)| (index, row.clone())).collect(),
        };
        (!update.rows.is_empty() || update.height != before.len()).then_some(update)
    }

    /// Returns the lines that have left the screen, followed by the screen.
    pub(crate) fn into_history(mut self) -> Update {
        let screen = self.parser.screen_mut();
        screen.set_scrollback(usize::MAX);
        let mut lines = Vec::new();
        for offset in (1..=screen.scrollback()).rev() {
            screen.set_scrollback(offset);
            lines.push(rows::render(screen, 0));
        }

        screen.set_scrollback(0);
        lines.extend((0..screen.size().0.get()).map(|row| rows::render(screen, row)));
        Update {
            height: lines.len(),
            rows: lines.into_iter().enumerate().collect(),
        }
    }
}

fn limited([rows, columns]: [u16; 2]) -> (NonZeroU16, NonZeroU16) {
    let limit = |count: u16, max| NonZeroU16::MIN.saturating_add(count.clamp(2, max) - 1);
    (limit(rows, MAX_ROWS), limit(columns, MAX_COLUMNS))
}

/// Handles the escape sequences that do not change the screen. Titles and clipboard requests are ignored.
#[derive(Default)]
struct Reports {
    responses: String,
    shell_pid: Option<u32>,
}

impl Callbacks for Reports {
    fn unhandled_csi(
        &mut self,
        screen: &mut Screen,
        intermediate: Option<u8>,
        _: Option<u8>,
        parameters: &[&[u16]],
        action: char,
    ) {
        match (intermediate, parameters, action) {
            (None, [[6]], 'n') => {
                let (row, column) = screen.cursor_position();
                let column = screen.size().1.get().min(column + 1);
                self.responses += format!("\x1b[{};{column}R", row + 1).as_str();
            }
            (None, [] | [[0]], 'c') => self.responses += "\x1b[?1;2c",
            _ => {}
        }
    }

    fn unhandled_osc(&mut self, _: &mut Screen, parameters: &[&[u8]]) {
        if let ([b"7770", pid], None) = (parameters, self.shell_pid) {
            self.shell_pid = String::from_utf8_lossy(pid).parse().ok();
        }
    }
}
