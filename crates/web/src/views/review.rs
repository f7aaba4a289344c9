//! The reply to the form of a job: further questions, an error, or the plan to confirm.

use maud::{Markup, html};
use shoal_api_types::wire::{FollowKeys, UpdateResult};
use shoal_types::Allow;

use super::{deployments, forms, operation, widgets};
use crate::job::{Job, Reply, Review, Step};

pub(crate) fn reply(job: Job, target: &str, reply: &Reply) -> Markup {
    let questions = questions(&reply.lacks);
    html! {
        (questions)
        @if !reply.leftovers.is_empty() {
            div data-question { (forms::check("reuse", &format!("Give this repository {}", reply.leftovers))) }
        }
        @for own in &reply.kept {
            @let name = format!("{}:{}", if own.is_plain { "plain" } else { "hidden" }, own.name);
            div data-question { (forms::area(&name, &own.name, "Leave this empty to keep the stored value.")) }
        }
        (keys(&reply.keys, reply.lacks.commit.is_some()))
        @if let Some((_, error)) = &reply.error {
            @if questions.0.is_empty() {
                div.output.toned.bad role="alert" { (error) }
            } @else {
                p role="alert" {
                    "The project needs your answers above" (unanswered(&reply.lacks)) ". Showing the plan stores the values in the cluster."
                }
                details { summary { "Details" } div.output { (error) } }
            }
        }
        @match &reply.step {
            Step::None => {}
            Step::Review(own) => { (review(job, target, own)) }
            Step::Unchanged(lines) => { h2 { "Nothing to do" } (deployments::changes(lines)) }
            Step::Started(id) => { a data-next href=(operation::location(job, target, id)) { "Started" } }
            Step::Code(code) => { h2 { "Paste this code into your own terminal" } (copyable(code)) }
        }
    }
}

/// Names the fields that lack a value, because the form shows the answered ones too.
fn unanswered(plan: &UpdateResult) -> String {
    let files =
        (plan.missing_env_files.iter()).map(|path| format!("at least one variable in {path}"));
    let all: Vec<_> = files
        .chain(plan.missing_variables.keys().cloned())
        .collect();
    if all.is_empty() {
        return String::new();
    }
    format!(": {}", all.join(", "))
}

fn copyable(text: &str) -> Markup {
    html! { div.command.value { code { (text) } (widgets::copy_button()) } }
}

fn keys(keys: &FollowKeys, has_worked: bool) -> Markup {
    html! {
        @if !keys.deploy_key.is_empty() && !has_worked {
            h2 { "Deploy key" }
            p { "Add this key to the repository's deploy keys, with read access. Then show the plan again." }
            (copyable(&keys.deploy_key))
        }
        @if !keys.fingerprint.is_empty() {
            p.detail { "The Git server's key is " (keys.fingerprint) ". Compare it with the one that the server publishes." }
        }
    }
}

/// The script moves each question into the form, unless that has it already.
fn questions(plan: &UpdateResult) -> Markup {
    const ROOT: &str = ". Anyone who can push then gets root access to the nodes";
    let mut all = Vec::new();
    for path in &plan.missing_env_files {
        all.push(forms::area(
            &format!("file:{path}"),
            &format!("Content of {path}"),
            "One KEY=VALUE on each line.",
        ));
    }
    for (name, is_plain) in &plan.missing_variables {
        all.push(if *is_plain {
            forms::area(
                &format!("plain:{name}"),
                name,
                "Deployments must read this value, so it is not hidden.",
            )
        } else {
            forms::area(
                &format!("hidden:{name}"),
                name,
                "This value is never shown again.",
            )
        });
        all.push(forms::check(
            &format!("empty:{name}"),
            &format!("{name} is empty"),
        ));
    }
    for allow in &plan.missing {
        let is_root = allow
            .parse::<Allow>()
            .is_ok_and(|own| own.amounts_to_root());
        all.push(forms::check(
            &format!("allow:{allow}"),
            &format!("Allow {allow}{}", if is_root { ROOT } else { "" }),
        ));
    }
    all.extend(
        plan.needs_admin
            .then(|| forms::check("admin", &format!("Deploy with the admin role{ROOT}"))),
    );

    html! { @for question in all { div data-question { (question) } } }
}

fn review(job: Job, target: &str, review: &Review) -> Markup {
    let is_destructive = matches!(
        job,
        Job::Stop | Job::Remove | Job::RemoveMember | Job::RemoveAlert
    );
    html! {
        h2 { "Plan" }
        (deployments::changes(&review.lines))
        @for note in &review.notes { p.toned.warn[note.starts_with("WARNING")] { (note) } }
        @for (index, (_, text)) in review.hazards.iter().enumerate() {
            (widgets::hazard(&format!("accept-{index}"), None, text))
        }
        @if review.deletes_data {
            (forms::text("confirm", &format!("This deletes data, and cannot be undone. Type {target} to confirm"), "", true, ""))
        }
        input type="hidden" name="plan" value=(review.digest);
        (widgets::command(&review.command))
        div.actions {
            // Beside the plan that cancels a deployment, "Cancel" would mean both buttons.
            a.button href=(job.parent(target)) { @if job == Job::Cancel { "Back" } @else { "Cancel" } }
            button #confirm.button.primary.bad[is_destructive] type="submit" { (job.about().verb) }
        }
    }
}
