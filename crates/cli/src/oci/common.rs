//! Helpers that several `shoal oci` commands use.

use std::{
    io::Read,
    path::{Path, PathBuf},
};

use shoal_commands::error::{CliError, Result};
use shoal_runtime::oci::{BundleError, Console};

pub(super) fn cli_error(error: BundleError) -> CliError {
    CliError::message(error.to_string())
}

/// Selects where to send the container's terminal: to the `--console-socket` if there is one, or else to this process unless it
/// detaches.
pub(super) fn console(socket: Option<PathBuf>, detach: bool) -> Console {
    match socket {
        Some(path) => Console::Socket(path),
        None if detach => Console::None,
        None => Console::Caller,
    }
}

/// Reads a file; "-" is standard input.
pub(super) fn read_file(file: &Path) -> Result<Vec<u8>> {
    let text = if file == Path::new("-") {
        let mut text = Vec::new();
        let read = std::io::stdin().read_to_end(&mut text);
        read.map(|_| text)
    } else {
        std::fs::read(file)
    };
    text.map_err(CliError::path(file))
}
