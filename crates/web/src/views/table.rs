//! Tables with sorting and paging, and the views that consist of one table.

use maud::{Markup, html};

use super::{
    context::Context,
    forms,
    icons::Icon,
    widgets::{self, Heading},
};
use crate::{
    job::Job,
    location::{Location, PAGE_ROWS, View},
};

#[derive(Clone, Copy)]
pub(super) struct Column {
    label: &'static str,
    /// The overview's sort key, or an empty string.
    sort: &'static str,
    class: Option<&'static str>,
}

impl Column {
    pub(super) const CPU: Self = Self::number("CPU").sorted("cpu");
    pub(super) const MEMORY: Self = Self::number("Memory").sorted("memory");
    pub(super) const STATUS: Self = Self::new("Status").sorted("condition");
    /// Buttons, under a header that only screen readers announce.
    pub(super) const CONTROLS: Self = Self::styled("", Some("controls"));

    pub(super) const fn new(label: &'static str) -> Self {
        Self::styled(label, None)
    }

    /// A column of arbitrary text, which may break anywhere.
    pub(super) const fn text(label: &'static str) -> Self {
        Self::styled(label, Some("text"))
    }

    /// A column of names, which break only if they are very long.
    pub(super) const fn name(label: &'static str) -> Self {
        Self::styled(label, Some("names"))
    }

    pub(super) const fn number(label: &'static str) -> Self {
        Self::styled(label, Some("number"))
    }

    pub(super) const fn sorted(self, sort: &'static str) -> Self {
        Self { sort, ..self }
    }

    const fn styled(label: &'static str, class: Option<&'static str>) -> Self {
        Self {
            label,
            sort: "",
            class,
        }
    }
}

/// The ID that identifies a row across updates, and its cells. The first cell is the row's header.
pub(super) type Row = (String, Vec<Markup>);

/// Renders a table, or nothing if it has no rows. With `paged`, it is the overview's first table, and gets links to sort and page.
pub(super) fn table(paged: Option<&Context>, columns: &[Column], rows: Vec<Row>) -> Markup {
    html! {
        @if !rows.is_empty() {
            table {
                thead { tr { @for column in columns { (header(paged, column)) } } }
                tbody {
                    @for (id, cells) in &rows {
                        tr id=(id) {
                            @for (index, (column, cell)) in columns.iter().zip(cells).enumerate() {
                                @if index == 0 {
                                    th.name scope="row" { div.word { (cell) } }
                                } @else if column.class == Some("names") && !cell.0.is_empty() {
                                    td data-label=(column.label) { div.word { (cell) } }
                                } @else {
                                    td class=[column.class] data-label=(column.label) { (cell) }
                                }
                            }
                        }
                    }
                }
            }
        }
        @if let Some(context) = paged { (pager(context)) }
    }
}

fn header(paged: Option<&Context>, column: &Column) -> Markup {
    let Some(context) = paged.filter(|_| !column.sort.is_empty()) else {
        return html! {
            th scope="col" class=[column.class] {
                @if column.label.is_empty() { span.hidden { "Actions" } } @else { (column.label) }
            }
        };
    };
    let current = context.location.sort.as_str();
    let is_reversed = current.starts_with('-');
    // Names sort in ascending order by default, and the other keys start with the worst, largest or newest.
    let order = if (column.sort == "name") == is_reversed {
        "descending"
    } else {
        "ascending"
    };
    let is_current = current.trim_start_matches('-') == column.sort;
    let sign = if is_current && !is_reversed { "-" } else { "" };
    let target = Location {
        sort: format!("{sign}{}", column.sort),
        page: 0,
        ..context.location.clone()
    };
    html! {
        th scope="col" class=[column.class] aria-sort=[is_current.then_some(order)] {
            a href=(target) { (column.label) }
        }
    }
}

fn pager(context: &Context) -> Markup {
    let (total, page) = (context.overview.total, context.location.page);
    let start = u64::from(page) * PAGE_ROWS;
    let end = total.min(start + PAGE_ROWS);
    let to = |page| Location {
        page,
        ..context.location.clone()
    };
    html! {
        @if page > 0 && start >= total {
            nav.pager aria-label="Pages" {
                p { "This page is past the end of the list." }
                a.button href=(to(0)) { "First page" }
            }
        } @else if total > PAGE_ROWS {
            nav.pager aria-label="Pages" {
                p { (start + 1) "–" (end) " of " (total) }
                @if page > 0 { a.button href=(to(page - 1)) rel="prev" { "Previous" } }
                @if end < total { a.button href=(to(page + 1)) rel="next" { "Next" } }
            }
        }
    }
}

/// A view that lists one kind of object, with a search field. `empty` replaces a table without rows.
pub(super) fn list(context: &Context, heading: Heading, table: Markup, empty: Markup) -> Markup {
    let location = context.location;
    let label = format!("Filter {}", heading.title.to_lowercase());
    let search = html! {
        form.search method="get" action=(location.view.path()) role="search" data-filter {
            (Icon::SEARCH)
            input type="search" name="q" value=(location.search) placeholder=(label) aria-label=(label)
                maxlength="200" autocomplete="off" spellcheck="false";
            kbd aria-hidden="true" { "/" }
            @if !location.sort.is_empty() { input type="hidden" name="sort" value=(location.sort); }
        }
    };
    html! {
        (heading.with(html! {
            div.actions {
                (search)
                @if location.view == View::Stacks { (forms::link(context, Job::Create, "", "New project", "button primary")) }
            }
        }))
        section #list.card {
            @if !table.0.is_empty() {
                (table)
            } @else if location.search.is_empty() {
                (empty)
            } @else {
                (widgets::empty(Icon::SEARCH, "No matches", &format!("No row contains “{}”.", location.search), ""))
            }
        }
    }
}
