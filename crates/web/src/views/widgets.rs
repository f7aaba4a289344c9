//! The components that the views share. `assets/style.css` has a class for each.

use maud::{Markup, Render, html};
use shoal_api_types::wire::{self, Condition};

use super::{format, icons::Icon};
use crate::location::{Location, View};

/// The CSS class that sets the colour of a condition.
pub(super) fn tone(condition: Condition) -> &'static str {
    match condition {
        Condition::Failing => "bad",
        Condition::Warning => "warn",
        Condition::Changing => "busy",
        Condition::Healthy => "good",
        Condition::Idle => "idle",
    }
}

/// A coloured dot and a label, so that colour is never the only cue.
pub(super) fn state(condition: Condition, label: &str) -> Markup {
    html! { span.state.(tone(condition)) { (format::label(label)) } }
}

/// A checkbox that the viewer must tick to submit the form.
pub(super) fn hazard(name: &str, value: Option<&str>, text: impl Render) -> Markup {
    html! {
        label.hazard.tinted.bad {
            input type="checkbox" name=(name) value=[value] required;
            span { strong { "Accept: " } (text) }
        }
    }
}

/// The title of a view, below links to its parents and beside its controls.
pub(super) struct Heading<'a> {
    pub(super) parents: Vec<(&'a str, Location)>,
    pub(super) title: &'a str,
    pub(super) status: Option<(Condition, &'a str)>,
    pub(super) summary: &'a str,
}

impl<'a> Heading<'a> {
    pub(super) fn new(title: &'a str, summary: &'a str) -> Self {
        Self {
            parents: Vec::new(),
            title,
            status: None,
            summary,
        }
    }

    pub(super) fn with(self, controls: Markup) -> Markup {
        html! {
            header #heading.heading {
                div {
                    @if !self.parents.is_empty() {
                        nav.crumbs aria-label="Breadcrumb" {
                            @for (label, location) in &self.parents { a href=(location) { (label) } }
                        }
                    }
                    div.title {
                        h1 { (self.title) }
                        @if let Some((condition, label)) = self.status {
                            span.badge.(tone(condition)) { (format::label(label)) }
                        }
                    }
                    @if !self.summary.is_empty() { p { (self.summary) } }
                }
                (controls)
            }
        }
    }
}

pub(super) fn tab(target: &Location, current: View, label: &str) -> Markup {
    html! { a href=(target) aria-current=[(target.view == current).then_some("page")] { (label) } }
}

/// A link to one object. It is empty if the name is.
pub(super) fn link(view: View, name: &str) -> Markup {
    html! { @if !name.is_empty() { a href=(view.of(name)) { (name) } } }
}

/// A link to a route. Only a complete HTTP URL becomes a link.
pub(super) fn external_link(url: &str) -> Markup {
    let is_http = url.starts_with("https://") || url.starts_with("http://");
    html! {
        @if is_http && !url.contains('*') {
            a.link href=(url) target="_blank" rel="noreferrer" { (url) }
        } @else {
            (url)
        }
    }
}

/// A second line in a table cell. It is empty if the text is.
pub(super) fn detail(condition: Condition, text: &str) -> Markup {
    html! { @if !text.is_empty() { span.detail.(tone(condition)) { (text) } } }
}

/// A command line with a button that copies it.
pub(super) fn command(line: &str) -> Markup {
    html! { div.command { code { (line) } (copy_button()) } }
}

/// A button that copies the `code` element beside it.
pub(super) fn copy_button() -> Markup {
    html! {
        button.button.quiet type="button" data-copy aria-label="Copy" title="Copy" { (Icon::COPY) (Icon::CHECK) }
    }
}

/// A bar that is filled to `part / whole`. It is decorative, so the caller shows the numbers too.
pub(super) fn meter(condition: Condition, part: u64, whole: u64) -> Markup {
    let percent = part.min(whole).saturating_mul(100).checked_div(whole);
    html! {
        svg.meter.(tone(condition)) aria-hidden="true" {
            rect width={ (percent.unwrap_or(0)) "%" } height="100%" rx="2" {}
        }
    }
}

/// The condition of a resource of which `part` is used.
pub(super) fn pressure(part: u64, whole: u64) -> Condition {
    match part.saturating_mul(100).checked_div(whole) {
        Some(95..) => Condition::Failing,
        Some(85..) => Condition::Warning,
        _ => Condition::Changing,
    }
}

/// The running and desired tasks, as a bar and as numbers. An incomplete bar has the colour of `condition`.
pub(super) fn replicas(condition: Condition, running: u64, desired: u64) -> Markup {
    let condition = if running < desired {
        condition
    } else {
        Condition::Healthy
    };
    html! { span.gauge { (meter(condition, running, desired)) (running) "/" (desired) } }
}

/// The cells for the CPU and memory columns.
pub(super) fn usage(used: Option<wire::Amount>) -> [Markup; 2] {
    [
        html! { @if let Some(used) = used { (format::percent(format::cpus(used.nano_cpus))) } },
        html! { @if let Some(used) = used { (format::size(used.memory_bytes)) } },
    ]
}

/// A card with one figure, the total that it is part of, and a bar.
pub(super) fn tile(label: &str, figure: &str, total: &str, meter: Markup) -> Markup {
    html! {
        div.card.tile { dt { (label) } dd.figure { (figure) " " small { (total) } (meter) } }
    }
}

/// An entry of a `dl.facts`. It is empty if the value is.
pub(super) fn fact(label: &str, value: Markup) -> Markup {
    html! { @if !value.0.is_empty() { div { dt { (label) } dd { (value) } } } }
}

/// A card with a title, and optionally a link to the complete list. It is empty if the content is.
pub(super) fn card(title: &str, all: Option<View>, content: Markup) -> Markup {
    html! {
        @if !content.0.is_empty() {
            section.card id=(title.to_lowercase().replace(' ', "-")) aria-label=(title) {
                header {
                    h2 { (title) }
                    @if let Some(view) = all {
                        a.link href=(view.list()) { "View all" span.hidden { " " (view.path()) } }
                    }
                }
                (content)
            }
        }
    }
}

/// Explains why a list has no rows, and shows a command that adds one.
pub(super) fn empty(icon: Icon, title: &str, text: &str, line: &str) -> Markup {
    html! {
        div.empty { (icon) h2 { (title) } p { (text) } @if !line.is_empty() { (command(line)) } }
    }
}
