//! The logs of a stack or service, and the shell in a task. The page's script fills both.

use maud::{Markup, html};
use shoal_api_types::wire::TaskRow;

use super::{
    context::Context,
    icons::Icon,
    page::LogLine,
    widgets::{self, Heading},
};
use crate::{
    action::shell_word,
    location::{Location, View},
    log_filter,
};

/// The keys that a phone's keyboard lacks, and their labels.
const KEYS: [(&str, &str); 5] = [
    ("Escape", "Esc"),
    ("Tab", "Tab"),
    ("Control+c", "Ctrl+C"),
    ("ArrowUp", "Up"),
    ("ArrowDown", "Down"),
];

const RANGES: [(&str, &str); 5] = [
    ("", "Any time"),
    ("15m", "Last 15 minutes"),
    ("1h", "Last hour"),
    ("24h", "Last 24 hours"),
    ("168h", "Last 7 days"),
];

pub(super) fn logs(context: &Context, header: Markup) -> Markup {
    let location = context.location;
    html! {
        (header)
        section #logs.card.filtered[!location.logs.is_empty()] aria-label="Logs" {
            (filters(context))
            p #log-error.banner.tinted.warn role="alert" data-keep {}
            // Announcing each line would make a screen reader unusable on a busy service.
            div #log role="log" aria-live="off" aria-label="Log lines" aria-busy="true" tabindex="0" data-keep {}
            form #download.pager method="post" action="download" {
                input type="hidden" name="view" value=(location.view.path());
                input type="hidden" name="name" value=(location.name);
                @for (name, value) in location.logs.fields() { input type="hidden" name=(name) value=(value); }
                p { "Shows the newest 2,000 lines. The download has all that match." }
                (widgets::command(&log_filter::command(location)))
                button.button type="submit" { (Icon::DOWNLOAD) "Download" }
            }
        }
    }
}

fn filters(context: &Context) -> Markup {
    let (location, filter) = (context.location, &context.location.logs);
    let prefix = format!("{}_", location.name);
    let names = context
        .overview
        .services
        .iter()
        .map(|service| service.name.as_str());
    let mut services: Vec<&str> = names
        .map(|name| name.strip_prefix(&prefix).unwrap_or(name))
        .collect();
    // The logs of a removed service can still be selected by their address.
    services.extend(["", filter.service.as_str()]);
    services.sort_unstable();
    services.dedup();

    html! {
        form #filters.filters method="get" action=(location.view.path()) role="search" data-filter data-keep {
            input type="hidden" name="name" value=(location.name);
            label.wide {
                "Search"
                input type="search" name="grep" value=(filter.grep) placeholder="Regular expression" maxlength="200"
                    autocomplete="off" spellcheck="false";
            }
            @if location.view == View::StackLogs {
                label {
                    "Service"
                    select name="service" {
                        @for name in services {
                            option value=(name) selected[name == filter.service] { @if name.is_empty() { "All" } @else { (name) } }
                        }
                    }
                }
            }
            label.narrow { "Replica" input type="number" name="replica" value=(filter.replica) min="1" placeholder="All"; }
            label {
                "Period"
                select name="last" {
                    @for (value, label) in RANGES { option value=(value) selected[value == filter.last] { (label) } }
                }
            }
            // The script converts these times to and from the browser's time zone.
            div.range {
                label { "From" input type="datetime-local" name="since" data-time=(filter.since); }
                label { "To" input type="datetime-local" name="until" data-time=(filter.until); }
            }
        }
    }
}

pub(crate) fn log_line(line: &LogLine) -> Markup {
    html! {
        div.line.stderr[line.stderr] {
            @if let Some(at) = line.time.to_jiff() {
                time datetime=(at.strftime("%FT%TZ")) title=(at.strftime("%F %T UTC")) { (at.strftime("%T")) }
            }
            b { (line.task) }
            samp { (line.text) }
        }
    }
}

pub(super) fn shell(task: &TaskRow) -> Markup {
    let summary = format!("Shell on {}", task.node);
    let heading = Heading {
        parents: vec![
            ("Services", View::Services.list()),
            (task.service.as_str(), View::Service.of(&task.service)),
        ],
        status: Some((task.condition, task.state.as_str())),
        ..Heading::new(&task.name, &summary)
    };
    let container = task.container_id.get(..12).unwrap_or(&task.container_id);
    html! {
        (heading.with(widgets::command(&format!("shoal exec -it {} sh", shell_word(container)))))
        div #terminal data-keep data-state="connecting" {
            div #screen {}
            textarea #keys aria-label="Terminal input" aria-describedby="leave" autocapitalize="off" autocomplete="off"
                autocorrect="off" spellcheck="false" {}
        }
        div #key-buttons.actions.keys {
            @for (key, label) in KEYS { button.button type="button" data-key=(key) { (label) } }
            a #reconnect.button href=(Location { task: task.id.clone(), ..View::Shell.of(&task.service) }) { "New shell" }
            p #leave { "Shift+Esc moves the focus out of the terminal." }
        }
    }
}
