//! Renders the rows of a screen as HTML. Styles are class names, because the content security policy forbids inline styles.

use maud::html;
use vt100::{Cell, Color, Screen};

pub(super) fn render(screen: &Screen, row: u16) -> String {
    let (cursor_row, cursor_column) = screen.cursor_position();
    let columns = screen.size().1.get();
    let has_cursor = row == cursor_row && !screen.hide_cursor() && screen.scrollback() == 0;
    let mut runs: Vec<(String, String)> = Vec::new();
    for column in 0..columns {
        let cell = screen.cell(row, column);
        let Some(cell) = cell.filter(|cell| !cell.is_wide_continuation()) else {
            continue;
        };
        let classes = classes(cell, has_cursor && column == cursor_column.min(columns - 1));
        let text = if cell.has_contents() {
            cell.contents()
        } else {
            " "
        };
        match runs.last_mut() {
            Some((last, run)) if *last == classes => run.push_str(text),
            _ => runs.push((classes, text.to_owned())),
        }
    }
    // Trailing spaces would be copied with a selection. An empty row keeps one, so that it has a height.
    let is_only_run = runs.len() == 1;
    if let Some((classes, run)) = runs.last_mut()
        && classes.is_empty()
    {
        run.truncate(
            run.trim_end_matches(' ')
                .len()
                .max(usize::from(is_only_run)),
        );
    }
    let row = html! {
        @for (classes, text) in &runs {
            @if classes.is_empty() { (text) } @else { span class=(classes) { (text) } }
        }
    };
    row.into_string()
}

fn classes(cell: &Cell, is_cursor: bool) -> String {
    let (mut foreground, mut background) = (palette(cell.fgcolor()), palette(cell.bgcolor()));
    if cell.inverse() {
        (foreground, background) = (background, foreground);
    }
    let mut classes = Vec::new();
    for (layer, color) in [('f', foreground), ('b', background)] {
        match color {
            Some(index) => classes.push(format!("{layer}{index}")),
            None if cell.inverse() => classes.push(format!("{layer}d")),
            None => {}
        }
    }
    for (name, is_set) in [
        ("bold", cell.bold()),
        ("dim", cell.dim()),
        ("italic", cell.italic()),
        ("underline", cell.underline()),
        ("cursor", is_cursor),
    ] {
        if is_set {
            classes.push(name.to_owned());
        }
    }
    classes.join(" ")
}

/// Returns the closest of the 16 standard colors, or `None` for the default color.
fn palette(color: Color) -> Option<u8> {
    let rgb = match color {
        Color::Default => return None,
        Color::Idx(index @ 0..16) => return Some(index),
        Color::Idx(index @ 16..232) => [36, 6, 1].map(|unit| (index - 16) / unit % 6 * 51),
        Color::Idx(index) => [8 + (index - 232) * 10; 3],
        Color::Rgb(red, green, blue) => [red, green, blue],
    };
    let [red, green, blue] = rgb;
    let (highest, lowest) = (red.max(green).max(blue), red.min(green).min(blue));
    if highest - lowest < 48 {
        return Some([0, 8, 7, 15][usize::from(highest / 64)]);
    }
    let bit = |channel: u8| u8::from(channel > lowest.midpoint(highest));
    Some(bit(red) + 2 * bit(green) + 4 * bit(blue) + 8 * u8::from(highest > 224))
}
