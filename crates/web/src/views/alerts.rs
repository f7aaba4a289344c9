//! The webhooks that are notified of problems.

use maud::{Markup, html};
use shoal_api_types::wire::Condition;

use super::{
    context::Context,
    forms,
    icons::Icon,
    table::{self, Column},
    widgets::{self, Heading},
};
use crate::{job::Job, location::View};

const COLUMNS: [Column; 6] = [
    Column::new("Alert"),
    Column::new("Status"),
    Column::text("Receiver"),
    Column::new("Format"),
    Column::name("Project"),
    Column::CONTROLS,
];

pub(super) fn view(context: &Context) -> Markup {
    let rows = context.data.alerts.iter().map(|alert| {
        let (condition, label) = match (alert.failing_since, alert.pending) {
            (Some(_), _) => (Condition::Failing, "failing"),
            (None, 1..) => (Condition::Changing, "sending"),
            (None, 0) => (Condition::Idle, "nothing to send"),
        };
        let link = |job, label| forms::link(context, job, &alert.name, label, "button quiet");
        let cells = vec![
            html! { (alert.name) },
            html! { (widgets::state(condition, label)) (widgets::detail(condition, &alert.error)) },
            html! { (alert.receiver) },
            html! { (alert.format) },
            widgets::link(View::Stack, &alert.stack),
            html! { (link(Job::TestAlert, "Test")) (link(Job::RemoveAlert, "Remove")) },
        ];
        (format!("alert-{}", alert.id), cells)
    });

    let add = forms::link(context, Job::AddAlert, "", "Add an alert", "button primary");
    html! {
        (Heading::new("Alerts", "Webhooks that are told when a problem begins and ends.").with(add))
        section #list.card {
            (table::table(None, &COLUMNS, rows.collect()))
            @if context.data.alerts.is_empty() { (widgets::empty(Icon::BELL, "No alerts", "Nobody is told when something breaks.", "")) }
        }
    }
}
