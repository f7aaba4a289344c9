//! The terminal that this process runs in.

use std::{
    convert::Infallible,
    io::{self, IsTerminal},
};

use crate::{
    error::{CliError, Result},
    platform::{self, TerminalMode},
};

/// Puts the terminal in raw mode, so that every key reaches the container. Dropping it restores the mode, also on a panic.
pub struct RawMode {
    before: TerminalMode,
}

impl RawMode {
    pub fn begin() -> Result<Self> {
        let before = platform::make_terminal_raw()
            .map_err(CliError::file("unable to set IO streams as raw terminal"))?;
        Ok(Self { before })
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // The terminal may be gone; then its mode does not matter.
        let _ = platform::restore_terminal(&self.before);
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
pub(crate) fn window() -> Option<[u16; 2]> {
    platform::window_size(io::stdout()).filter(|size| *size != [0, 0])
}

/// Calls `resize` with the size of the output terminal, now and after each change.
pub(crate) async fn watch_window(resize: impl AsyncFn([u16; 2])) -> Infallible {
    let mut changes = platform::window_changes();
    loop {
        if let Some(size) = window() {
            resize(size).await;
        }
        match &mut changes {
            Some(changes) => changes.recv().await,
            None => std::future::pending().await,
        };
    }
}
