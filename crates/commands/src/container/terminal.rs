//! The terminal that this process runs in.

use std::io::{self, IsTerminal};

use rustix::termios::{self, OptionalActions, Termios};

use crate::error::{CliError, Result};

/// Puts the terminal in raw mode, so that every key reaches the container. Dropping it restores the mode, also on a panic.
pub struct RawMode {
    before: Termios,
}

impl RawMode {
    pub fn begin() -> Result<Self> {
        let begin = || {
            let before = termios::tcgetattr(io::stdin())?;
            let mut raw = before.clone();
            raw.make_raw();
            termios::tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
            io::Result::Ok(Self { before })
        };
        begin().map_err(CliError::file("unable to set IO streams as raw terminal"))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // The terminal may be gone; then its mode does not matter.
        let _ = termios::tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}

/// Fails if a TTY was requested but standard input is not a terminal.
pub(super) fn check(input: bool, terminal: bool) -> Result {
    if input && terminal && !io::stdin().is_terminal() {
        return Err(CliError::message("the input device is not a TTY"));
    }
    Ok(())
}

/// The height and width of the output terminal, if there is one.
pub(super) fn window() -> Option<[u16; 2]> {
    let size = termios::tcgetwinsize(io::stdout()).ok()?;
    Some([size.ws_row, size.ws_col]).filter(|size| *size != [0, 0])
}
