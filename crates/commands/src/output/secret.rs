//! Reads secrets from the keyboard.

use std::io::{self, BufRead, IsTerminal};

use crate::error::{CliError, Result};

/// Reads a line from standard input. On a terminal, it prints a prompt and hides the input.
pub(crate) fn ask(question: &str) -> Result<String> {
    let stdin = io::stdin();
    let hidden = stdin.is_terminal().then(|| {
        super::write_error(question);
        HiddenInput::begin()
    });
    let mut line = String::new();
    let read = stdin.lock().read_line(&mut line);
    if hidden.is_some() {
        super::note("");
    }
    drop(hidden);
    read.map_err(CliError::file("standard input"))?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// Turns off terminal echo until it is dropped.
struct HiddenInput;

impl HiddenInput {
    fn begin() -> Self {
        Self::echo("-echo");
        Self
    }

    /// If `stty` is missing, the secret is echoed instead of failing the command.
    fn echo(mode: &str) {
        let _ = std::process::Command::new("stty").arg(mode).status();
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        Self::echo("echo");
    }
}
