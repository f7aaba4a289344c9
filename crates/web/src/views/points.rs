//! The restore points of a stack, and the plan of a restore.

use maud::{Markup, html};
use shoal_api_types::wire::{
    Condition, ProjectRestoreStatus, RestorePoint, RestorePointList, StackRow,
};

use super::{
    context::Context,
    deployments,
    icons::Icon,
    page::Points,
    stacks,
    table::{self, Column},
    widgets,
};
use crate::{
    action::{RESTORE_POINT, shell_word},
    deployer::RestorePlan,
    location::{Location, View},
};

const COLUMNS: [Column; 5] = [
    Column::new("Time"),
    Column::new("Point"),
    Column::new("Taken by"),
    Column::new("Status"),
    Column::number("Action"),
];

pub(super) fn view(context: &Context, stack: &StackRow) -> Markup {
    html! {
        (stacks::header(context, stack))
        @if let Some(last) = &context.data.details.restore { (status(context, last)) }
        section #points.card aria-label="Restore points" {
            @match &context.data.points {
                Some(Ok(Points::List(listed))) => { (list(context, listed)) }
                Some(Ok(Points::Plan(plan))) => { (confirmation(context, &stack.name, plan)) }
                Some(Err(error)) => { (widgets::empty(Icon::WARNING, "Cannot restore", error, "")) }
                None => {}
            }
        }
    }
}

fn plan_of(context: &Context, point: &str) -> Location {
    Location {
        point: point.to_owned(),
        ..View::Points.of(&context.location.name)
    }
}

fn exact_time(point: &RestorePoint) -> String {
    point.shown_time().strftime("%F %T UTC").to_string()
}

/// Backups outlive their project, so a new project of the same name lists them too.
fn origin(context: &Context, point: &RestorePoint) -> Markup {
    let mut histories = context.data.details.deployments.iter().flatten();
    let first = histories.find_map(|history| history.entries.last());
    let is_earlier = first.is_some_and(|first| {
        matches!(first.id.split('.').next(), Some("0" | "1"))
            && point.time.to_jiff() < first.started_at.to_jiff()
    });
    let text = "From before the first deployment: this may be the data of a removed project of the same name.";
    widgets::detail(Condition::Warning, if is_earlier { text } else { "" })
}

fn status(context: &Context, last: &ProjectRestoreStatus) -> Markup {
    let (has_failed, has_ended) = (!last.error.is_empty(), last.phase.is_empty());
    html! {
        section #restore.card.banner.tinted[has_failed].bad[has_failed].busy[!has_failed] {
            (if has_failed { Icon::CRITICAL } else { Icon::CLOCK })
            div {
                "The restore of point " code { (last.point) }
                @if has_failed {
                    " failed " (context.time(last.updated_at)) ": " (last.error) ". "
                    @if last.is_stopped { "The project is partly restored, so it stays stopped. " }
                    @else { "The project has kept its data. " }
                } @else if has_ended {
                    " was completed " (context.time(last.updated_at)) ". "
                } @else {
                    " is in progress: " (last.phase) "."
                }
                @if has_ended && !last.undo.is_empty() { a.link href=(plan_of(context, &last.undo)) { "Undo" } }
            }
        }
    }
}

fn list(context: &Context, listed: &RestorePointList) -> Markup {
    let rows = listed.points.iter().map(|point| {
        let (condition, label) = if point.is_complete { (Condition::Healthy, "complete") } else { (Condition::Warning, "incomplete") };
        let cells = vec![
            html! { (exact_time(point)) span.detail { (context.time(point.time)) } },
            html! { code { (point.id) } },
            html! { (point.cause) (origin(context, point)) },
            widgets::state(condition, label),
            html! {
                a.button.quiet href=(plan_of(context, &point.id)) aria-label={ "Restore point " (point.id) } {
                    (Icon::ROLL_BACK) "Restore"
                }
            },
        ];
        (format!("point-{}", point.id), cells)
    });

    html! {
        @if !listed.error.is_empty() { div.banner.warn.ruled { (Icon::WARNING) div { (listed.error) } } }
        @if !listed.points.is_empty() { (table::table(None, &COLUMNS, rows.collect())) }
        @else if listed.error.is_empty() {
            @let command = if context.overview.backups.is_some() { "shoal backup run" } else { "shoal backup init TARGET" };
            (widgets::empty(Icon::CLOCK, "No restore points", "Each backup of the project is one:", command))
        }
    }
}

fn confirmation(context: &Context, stack: &str, restore: &RestorePlan) -> Markup {
    let plan = &restore.plan;
    let (point, back) = (&plan.point, View::Points.of(stack));
    let partial = if point.is_complete { "" } else { " --partial" };
    let command = format!(
        "shoal project -p {} restore --point {}{partial}",
        shell_word(stack),
        shell_word(&point.id)
    );

    html! {
        header { h2 { "Return to " (exact_time(point)) } }
        form.body method="post" action="action" data-next=(back) {
            input type="hidden" name="action" value=(RESTORE_POINT);
            input type="hidden" name="target" value=(stack);
            input type="hidden" name="point" value=(point.id);
            @let loss = html! { "the project loses all writes after this point, which was taken " (context.time(point.time)) };
            (widgets::hazard("accept", None, loss))
            @if !point.is_complete {
                (widgets::hazard("partial", None, "the point lacks some volumes, whose data may not match the rest"))
            }
            @for (index, (id, text)) in restore.hazards.iter().enumerate() {
                (widgets::hazard(&format!("accept-{index}"), Some(id.as_str()), text))
            }
            (origin(context, point))
            h3 { "What will change" }
            (deployments::changes(&plan.changes))
            p.muted { "The replaced state is kept for 30 days. The restore continues if you close this tab." }
            div.actions {
                (widgets::command(&command))
                a.button href=(back) { "Cancel" }
                button.button.primary.bad type="submit" { "Restore" }
            }
        }
    }
}
