//! What a stack follows, and the updates that are waiting or have failed.

use maud::{Markup, html};
use shoal_api_types::wire::{AccessRole, Condition, FollowPhase, UpdateOutcome, UpdateResult};

use super::{context::Context, format, widgets};
use crate::{
    action::shell_word,
    job::Job,
    location::{Location, View},
};

pub(super) fn card(context: &Context) -> Markup {
    let status = context.data.details.follow.as_ref();
    let Some(status) = status.filter(|status| status.phase != FollowPhase::Off) else {
        return html! {};
    };
    let condition = match status.phase {
        FollowPhase::Current => Condition::Healthy,
        FollowPhase::Deploying | FollowPhase::Checking => Condition::Changing,
        FollowPhase::Failed => Condition::Failing,
        _ => Condition::Warning,
    };
    let sync = format!(
        "shoal project -p {} sync",
        shell_word(&context.location.name)
    );

    html! {
        section #updates.card aria-label="Automatic updates" {
            header { h2 { "Automatic updates" } (widgets::state(condition, status.phase.as_str())) }
            dl.facts {
                (widgets::fact("Follows", html! { bdi { (status.git.as_ref().map_or("Image tags", |git| &git.source)) } }))
                @if let Some(pipeline) = status.git.as_ref().and_then(|git| git.pipeline.as_ref()) {
                    (widgets::fact("Deploys", html! { bdi { (pipeline.describe(&status.forge)) } }))
                }
                (widgets::fact("Previews", html! { @for name in &status.previews { (widgets::link(View::Stack, name)) " " } }))
                (widgets::fact("Newest commit", html! { @if !status.head.is_empty() { code { (format!("{:.7}", status.head)) } } }))
                (widgets::fact("Last check", context.time(status.checked_at)))
                (widgets::fact("State", html! { (status.summary()) }))
            }
            @if !status.forge_error.is_empty() { div.body { p.hazard.tinted.warn { (status.forge_error) } } }
            @if status.phase == FollowPhase::Paused {
                div.body { h3 { "To resume, deploy the newest commit or run" } (widgets::command(&format!("{sync} --resume"))) }
            }
            @if !status.waiting_images.is_empty() {
                div.body {
                    h3 { "Waiting images" }
                    @for (service, text) in &status.waiting_images { p { span.name { (service) } ": " (text) } }
                }
            }
            @for result in status.results().filter(|result| !result.is_success()) {
                div.body { (stopped(context, &sync, result)) }
            }
        }
    }
}

/// An update that is not live, with the command that continues it.
fn stopped(context: &Context, sync: &str, result: &UpdateResult) -> Markup {
    let is_waiting = result.outcome == UpdateOutcome::Hazard;
    let command = format!("{sync} --revision {}", shell_word(&result.revision));
    let accepted: Vec<_> = result.hazards.keys().map(|id| shell_word(id)).collect();
    html! {
        div {
            bdi.name { (result.title()) }
            span.detail { (format::label(result.outcome.label())) " · " (context.time(result.ended_at)) }
        }
        @for hazard in result.hazards.values() { p.hazard.tinted.warn { (hazard) } }
        @if !is_waiting && !result.error.is_empty() { pre.output.bad tabindex="0" { (result.error) } }
        @if !result.output.is_empty() {
            details id={ "output-" (result.revision) } { summary { "Output" } pre.output tabindex="0" { (result.output) } }
        }
        @if result.needs_admin || !result.missing.is_empty() {
            @if context.has_role(AccessRole::Admin) {
                p { a.button href=(Job::Commit.of(&context.location.name)) { "Allow and deploy" } }
            }
        } @else if context.has_role(Job::Decide.about().role) {
            @let form = Location { item: result.revision.clone(), ..Job::Decide.of(&context.location.name) };
            p { a.button href=(form) { @if is_waiting { "Review and deploy" } @else { "Try again" } } }
        }
        @if result.may_carry() {
            h3 { "To keep the data of a renamed volume" }
            (widgets::command(&format!("{command} --carry-data")))
        }
        @if is_waiting {
            h3 { "To accept the hazards" }
            (widgets::command(&format!("{command} --accept {}", accepted.join(" --accept "))))
        } @else {
            h3 { "To try again" }
            (widgets::command(&format!("{command} --retry")))
        }
    }
}
