//! The supervisor's own log.

use std::io::{self, Write};

/// Writes a line to the supervisor's own log.
pub(super) fn note(text: &str) {
    let line = format!("{} {text}\n", jiff::Timestamp::now());
    let _ = io::stderr().write_all(line.as_bytes());
}
