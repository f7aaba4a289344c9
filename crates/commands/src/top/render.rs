//! Turns the model into the lines of the screen. Every line is escaped and cut to the terminal's width here.

use jiff::Timestamp;
use shoal_api_types::wire::{Condition, OverviewTable};
use shoal_project::text::{human, printable, tabs};

use super::{
    model::{Logs, Model, TABS},
    rows::{self, Row},
};
use crate::status;

/// The number of lines for problems above the table, and for the selected row's details below it.
const PANEL_LINES: usize = 2;
const GAP: usize = 2;
const LIST_KEYS: &str = "Enter open  Esc back  t tasks  l logs  s shell  / search  o order  q quit";
const LOG_KEYS: &str = "Up/Down/PgUp/PgDn scroll  End follow  Esc back  q quit";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    Plain,
    Bold,
    Dim,
    Selected,
    Of(Condition),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) text: String,
    pub(super) style: Style,
}

impl Line {
    fn new(text: impl Into<String>, style: Style) -> Self {
        let text = text.into();
        Self { text, style }
    }
}

/// Returns exactly one line for each row of the terminal.
pub(super) fn render(model: &Model, now: Timestamp) -> Vec<Line> {
    let mut lines = match &model.logs {
        Some(logs) => log_screen(model, logs),
        None => list_screen(model, now),
    };
    lines.resize(model.height.saturating_sub(1), Line::new("", Style::Plain));
    lines.push(footer(model));
    for line in &mut lines {
        line.text = human::ellipsis(&printable::one_line(&line.text), model.width);
    }
    lines
}

fn footer(model: &Model) -> Line {
    if model.is_typing {
        Line::new(format!("Search: {}_", model.list.search), Style::Bold)
    } else if !model.notice.is_empty() {
        Line::new(&model.notice, Style::Of(Condition::Warning))
    } else if !model.error.is_empty() {
        Line::new(
            format!("Retrying: {}", model.error),
            Style::Of(Condition::Failing),
        )
    } else if model.logs.is_some() {
        Line::new(LOG_KEYS, Style::Dim)
    } else {
        Line::new(LIST_KEYS, Style::Dim)
    }
}

fn log_screen(model: &Model, logs: &Logs) -> Vec<Line> {
    let state = if logs.scrolled > 0 {
        "paused"
    } else {
        "following"
    };
    let height = model.height.saturating_sub(2);
    let mut shown = Vec::new();
    for line in logs.lines.iter().rev().skip(logs.scrolled).take(height) {
        let parts = human::wrapped(&printable::one_line(line), model.width);
        shown.extend(
            parts
                .into_iter()
                .rev()
                .map(|part| Line::new(part, Style::Plain)),
        );
    }
    shown.truncate(height);
    shown.push(Line::new(
        format!("Logs of {} ({state})", logs.name),
        Style::Bold,
    ));
    shown.reverse();
    shown
}

fn list_screen(model: &Model, now: Timestamp) -> Vec<Line> {
    let (overview, list) = (&model.overview, &model.list);
    let counts = &overview.counts;
    let mut header = format!(
        "{}. {}",
        status::count_of(counts.problems),
        status::totals(counts)
    );
    if let Some(used) = counts.used {
        header.push_str(&format!(", using {}", human::amount(used)));
    }
    let mut lines = vec![Line::new(header, Style::Bold)];
    let (rows, selected) = (model.rows(now), list.cursor - model.offset());
    if list.table == OverviewTable::Problems {
        // The table cuts off long messages.
        if let Some(problem) = overview
            .problems
            .get(selected)
            .filter(|_| model.is_loaded())
        {
            let parts = human::wrapped(&printable::one_line(&problem.message), model.width);
            let style = Style::Of(rows::condition_of(problem));
            lines.extend(parts.into_iter().map(|part| Line::new(part, style)));
        }
    } else {
        lines.extend(overview.problems.iter().take(PANEL_LINES).map(|problem| {
            let text = format!("! {}: {}", problem.object, problem.message);
            Line::new(text, Style::Of(rows::condition_of(problem)))
        }));
    }
    lines.resize(1 + PANEL_LINES, Line::new("", Style::Plain));
    lines.push(Line::new(navigation(model, rows.len()), Style::Plain));

    let mut table = align(rows::titles(list.table), &rows, model.width).into_iter();
    lines.extend(table.next().map(|titles| Line::new(titles, Style::Bold)));
    let first_row = lines.len();
    for (index, (text, row)) in table.zip(&rows).enumerate() {
        let style = if index == selected {
            Style::Selected
        } else {
            Style::Of(row.condition)
        };
        lines.push(Line::new(text, style));
    }
    if rows.is_empty() && model.is_loaded() {
        let matching = if list.search.is_empty() {
            ""
        } else {
            "matching "
        };
        lines.push(Line::new(
            format!("No {matching}{}", list.table.as_str()),
            Style::Dim,
        ));
    }
    lines.resize(first_row + model.page_rows(), Line::new("", Style::Plain));
    if let Some(row) = rows.get(selected) {
        let parts = human::wrapped(&printable::one_line(&row.detail), model.width);
        lines.extend(parts.into_iter().map(|part| Line::new(part, Style::Dim)));
    }
    lines
}

/// Returns the tabs or the opened object, with the search, the order and the position.
fn navigation(model: &Model, shown: usize) -> String {
    let list = &model.list;
    let title = |table: OverviewTable| human::capitalized(table.as_str());
    let mut parts: Vec<String> = Vec::new();
    if let Some((_, name)) = &list.parent {
        parts.push(format!("[{} of {name}]", title(list.table)));
    } else {
        for (number, table) in (1_u8..).zip(TABS) {
            let tab = format!("{number} {}", title(table));
            parts.push(if table == list.table {
                format!("[{tab}]")
            } else {
                tab
            });
        }
    }
    if (shown as u64) < model.overview.total && shown > 0 {
        parts.push(format!("{}/{}", list.cursor + 1, model.overview.total));
    }
    if !list.sort.is_empty() {
        parts.push(format!("by {}", list.sort));
    }
    if !list.search.is_empty() {
        parts.push(format!("/{}", list.search));
    }
    parts.join("  ")
}

/// Aligns the titles and the rows. No column except the last may take more than a third of the screen.
fn align(titles: &[&str], rows: &[Row], width: usize) -> Vec<String> {
    let mut table: Vec<Vec<String>> =
        vec![titles.iter().map(|title| (*title).to_owned()).collect()];
    for row in rows {
        let cells = std::iter::once(&row.name).chain(&row.cells);
        table.push(
            cells
                .map(|cell| printable::one_line(cell).into_owned())
                .collect(),
        );
    }
    let mut lines = vec![String::new(); table.len()];
    for column in 0..titles.len() {
        let widest = table.iter().map(|cells| tabs::width(&cells[column])).max();
        let widest = widest.unwrap_or_default().min((width / 3).max(1));
        for (line, cells) in lines.iter_mut().zip(&table) {
            if column + 1 == titles.len() {
                line.push_str(&cells[column]);
            } else {
                let cell = human::ellipsis(&cells[column], widest);
                let padding = (widest + GAP).saturating_sub(tabs::width(&cell));
                line.extend([cell, " ".repeat(padding)]);
            }
        }
    }
    lines
        .iter()
        .map(|line| line.trim_end().to_owned())
        .collect()
}
