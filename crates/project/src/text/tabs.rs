//! Aligns tab-separated columns like Go's `text/tabwriter` with Docker's settings: minimum width 10, padding 3.

use std::io::Write as _;

use tabwriter::TabWriter;
use unicode_width::UnicodeWidthChar as _;

const MIN_WIDTH: usize = 10;
const PADDING: usize = 3;

/// Aligns the cells of `text`, which end at tabs; the last cell of a line belongs to no column.
pub fn align(text: &str) -> String {
    align_with(text, MIN_WIDTH, PADDING)
}

pub fn align_with(text: &str, min_width: usize, padding: usize) -> String {
    // Go's minimum width includes the padding.
    let mut writer = TabWriter::new(Vec::new())
        .minwidth(min_width.saturating_sub(padding))
        .padding(padding);
    writeln!(writer, "{}", text.strip_suffix('\n').unwrap_or(text))
        .expect("writing to memory cannot fail");
    let aligned = writer.into_inner().expect("writing to memory cannot fail");
    String::from_utf8_lossy(&aligned).into_owned()
}

/// The display width of a text on a terminal.
pub fn width(text: &str) -> usize {
    text.chars().map(char_width).sum()
}

pub(crate) fn char_width(c: char) -> usize {
    c.width().unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_ten_wide_and_three_apart() {
        assert_eq!(
            align("ID\tNAME\tPORTS\nabcdefghijkl\tweb\t\n"),
            "ID             NAME      PORTS\nabcdefghijkl   web       \n"
        );
        assert_eq!(
            align("a\tb\nnone\nccccccccccccc\td\n"),
            "a         b\nnone\nccccccccccccc   d\n"
        );
        assert_eq!(align("日本\tx\n"), "日本      x\n");
        assert_eq!(align("e\u{301}\tx\n"), "e\u{301}         x\n");
    }
}
