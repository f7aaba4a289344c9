//! The log lines that the page receives.

use std::time::Duration;

use crate::views::LogLine;

/// The number of past lines that all tasks share. The script keeps as many.
pub(super) const BACKLOG: usize = 2000;
pub(super) const MAX_BATCH: usize = 1000;
/// Lines are collected for this long, and then sent together.
pub(super) const BATCH_TIME: Duration = Duration::from_millis(200);
const MAX_LINE_CHARACTERS: usize = 4096;

pub(super) enum Update {
    /// Removes the lines and the errors, and shows that others are loading.
    Clear,
    Lines(Vec<LogLine>),
    /// Explains why lines are missing.
    Failed(String),
}

pub(super) fn shortened(text: &str) -> String {
    match text.char_indices().nth(MAX_LINE_CHARACTERS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_line_is_cut_between_characters() {
        let line = shortened(&"ä".repeat(MAX_LINE_CHARACTERS + 1));
        assert_eq!(line, "ä".repeat(MAX_LINE_CHARACTERS) + "…");
    }
}
