//! The logs of a service and the shell in a task. The page's script fills both.

use maud::{Markup, html};
use shoal_api_types::wire::{ServiceRow, TaskRow};

use super::{
    context::Context,
    page::LogLine,
    service,
    widgets::{self, Heading},
};
use crate::{action::shell_word, location::View};

/// The keys that a phone's keyboard lacks, and their labels.
const KEYS: [(&str, &str); 5] = [
    ("Escape", "Esc"),
    ("Tab", "Tab"),
    ("Control+c", "Ctrl+C"),
    ("ArrowUp", "Up"),
    ("ArrowDown", "Down"),
];

pub(super) fn logs(context: &Context, service: &ServiceRow) -> Markup {
    html! {
        (service::header(context, service))
        section #logs.card {
            header {
                h2 { "Logs" }
                (widgets::command(&format!("shoal service logs -f {}", shell_word(&service.name))))
            }
            // Announcing each line would make a screen reader unusable on a busy service.
            div #log role="log" aria-live="off" aria-label="Log lines" tabindex="0" data-keep {}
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
            p #leave { "Shift+Esc moves the focus out of the terminal." }
        }
    }
}
