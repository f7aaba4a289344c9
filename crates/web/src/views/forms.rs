//! The form of each job, and the links to it.

use maud::{Markup, html};
use shoal_api_types::wire::{AccessRole, UpdateOutcome};

use super::{context::Context, format, widgets::Heading};
use crate::job::Job;

/// A link to a job, unless the viewer's role is too low for it. `class` is `button` and its variants.
pub(super) fn link(context: &Context, job: Job, target: &str, label: &str, class: &str) -> Markup {
    html! {
        @if context.has_role(job.about().role) {
            a class=(class) href=(job.of(target)) { (label) @if !target.is_empty() { span.hidden { " " (target) } } }
        }
    }
}

pub(super) fn view(context: &Context, job: Job) -> Markup {
    let (about, target) = (job.about(), context.location.name.as_str());
    let section = if job == Job::Login {
        "Overview".to_owned()
    } else {
        format::label(about.parent.path())
    };
    let (parent, summary) = if job.is_of_project() {
        (target, "")
    } else {
        (section.as_str(), target)
    };
    let heading = Heading {
        parents: vec![(parent, job.parent(target))],
        ..Heading::new(about.title, summary)
    };
    let inputs = inputs(context, job);

    html! {
        (heading.with(html! {}))
        // The typed values stay in the browser while the plan is shown, so no reply contains them.
        form #job.card.body.job method="post" action="action" autocomplete="off" data-keep data-auto[inputs.0.is_empty()] {
            input type="hidden" name="action" value=(about.name);
            (inputs)
            // If an input above has one of these names, it takes precedence.
            input type="hidden" name="target" value=(target);
            input type="hidden" name="item" value=(context.location.item);
            div #questions {}
            div #reply tabindex="-1" {}
            p.working role="status" { "Working… A plan that builds images can take minutes." }
            div #ask.actions {
                a.button href=(job.parent(target)) { "Cancel" }
                button.button.primary type="submit" { @if job == Job::Login { (about.verb) } @else { "Show the plan" } }
            }
        }
    }
}

fn inputs(context: &Context, job: Job) -> Markup {
    let (target, item) = (&context.location.name, &context.location.item);
    match job {
        Job::Create => html! {
            (text("source", "Git URL", "", true, "Such as git@example.com:team/shop.git. Add #BRANCH:DIRECTORY to select those."))
            (text("target", "Project name", target, true, "Lowercase letters, digits and hyphens."))
            details {
                summary { "More settings" }
                (secret("password", "Access token", false, "For a private repository whose URL starts with https://."))
                (text("files", "Compose files", "", false, "The default is compose.yaml."))
                (text("environment", "Environment", "", false, "A name in x-environments."))
            }
            details {
                summary { "Checks and previews" }
                (secret("forge-token", "Forge token", false, "Connects GitHub, GitLab or Gitea. A commit is then deployed only when its checks have passed."))
                (text("forge", "Forge address", "", false, "The default is https:// and the server of the Git URL."))
                (text("wait-for", "Required checks", "", false, "Names, separated by commas. The default is all checks."))
                (text("from", "Take the images from", "", false, "A project that tests each commit first, such as shop-staging."))
                (check("previews", "Deploy a preview of each pull request"))
                (text("preview-data", "Data for previews", "", false, "The project that they may copy, such as shop-staging."))
            }
        },
        Job::SetVariable | Job::UnsetVariable => html! {
            (text("item", "Name", item, true, ""))
            @if job == Job::SetVariable { (area("value", "Value", "The page never shows a stored value.")) }
            label {
                "Services"
                select name="service" {
                    option value="" { "The whole project" }
                    @for service in &context.overview.services {
                        @let name = service.name.strip_prefix(&format!("{target}_")).unwrap_or(&service.name);
                        option value=(name) selected[name == context.location.scope] { "Only " (name) }
                    }
                }
            }
            @if job == Job::SetVariable { (check("plain", "This is no secret: deployments may read it, for commands and build arguments")) }
            (check("stage", "Update no service until the next deployment"))
        },
        Job::Decide => html! {
            @for result in context.data.details.follow.iter().flat_map(shoal_api_types::wire::FollowStatus::results).filter(|own| own.revision == *item) {
                @if result.may_carry() { (check("carry-data", "A volume was renamed, and should keep its data")) }
                @if result.outcome != UpdateOutcome::Hazard && !result.hazards.is_empty() {
                    @let losses: Vec<_> = result.hazards.values().map(String::as_str).collect();
                    (check("intended", &format!("This is intended: {}", losses.join("; "))))
                }
                @if matches!(result.outcome, UpdateOutcome::Inconclusive | UpdateOutcome::RehearsalFailed) {
                    (check("no-rehearse", "Deploy without a rehearsal"))
                }
            }
        },
        Job::Scale => text("replicas", &format!("Replicas of {item}"), "", true, ""),
        Job::Remove => check(
            "volumes",
            "Also delete its volumes and stored variables, on every node",
        ),
        Job::MaintenanceOn => html! {
            (text("message", "Message for visitors", "", false, ""))
            (text("allow", "Addresses that still reach the services", "", false, "Such as 203.0.113.7, 10.0.0.0/8."))
        },
        Job::AddAlert => html! {
            (text("target", "Name", target, true, "Letters, digits and hyphens."))
            (secret("url", "Webhook URL", true, "It is never shown again."))
            (select("format", "Format", &["json", "slack", "discord", "teams", "text", "alertmanager"], "json"))
            (text("project", "Project", "", false, "Without one, the alert gets the problems of the whole cluster."))
            (check("deployments", "Also announce each deployment"))
        },
        Job::AddMember => {
            let known = context
                .data
                .team
                .members
                .iter()
                .find(|own| own.spec.name == *target);
            let spec = known.map(|own| own.spec.clone()).unwrap_or_default();
            let role = if known.is_some() {
                &spec.role
            } else {
                "deploy"
            };
            html! {
                // Another address would add a second colleague, and leave this one's access.
                @if known.is_some() {
                    p.detail { "To correct the address, remove this colleague and add the right one." }
                } @else {
                    (text("target", "Email address", target, true, "Or group:NAME, for a group of the provider."))
                }
                (select("role", "Role", &AccessRole::ALL.map(AccessRole::as_str), role))
                p.detail { "discover lists objects, read adds logs, deploy changes its projects, and admin is root on every server." }
                (text("projects", "Projects", &spec.stack, false, "Such as shop, blog, acme-*. The deploy role needs some, and the others default to all."))
                (text("allow", "Exceptions for the deploy role", &spec.allow.join(" "), false, "Such as exec, which permits shells."))
            }
        }
        Job::Login => {
            html! { p { "Run " code { "shoal team login" } " with this page's host name. It asks for a code, which has your access." } }
        }
        Job::Commit
        | Job::Images
        | Job::Rollback
        | Job::Cancel
        | Job::Stop
        | Job::Start
        | Job::Backup
        | Job::MaintenanceOff
        | Job::TestAlert
        | Job::RemoveAlert
        | Job::RemoveMember => html! {},
    }
}

fn labelled(label: &str, is_required: bool, input: Markup, hint: &str) -> Markup {
    html! {
        label {
            span { (label) @if !is_required { span.optional { " (optional)" } } }
            (input)
            @if !hint.is_empty() { span.detail { (hint) } }
        }
    }
}

pub(super) fn text(name: &str, label: &str, value: &str, is_required: bool, hint: &str) -> Markup {
    let input = html! { input name=(name) value=(value) required[is_required] spellcheck="false" autocapitalize="none"; };
    labelled(label, is_required, input, hint)
}

fn secret(name: &str, label: &str, is_required: bool, hint: &str) -> Markup {
    // With any other value, a browser would fill in the token that it has saved for this page.
    let input = html! { input type="password" name=(name) required[is_required] autocomplete="new-password"; };
    labelled(label, is_required, input, hint)
}

/// Unlike an `input`, this keeps the line breaks of a pasted key.
pub(super) fn area(name: &str, label: &str, hint: &str) -> Markup {
    labelled(
        label,
        true,
        html! { textarea name=(name) rows="2" spellcheck="false" autocapitalize="none" {} },
        hint,
    )
}

fn select(name: &str, label: &str, options: &[&str], selected: &str) -> Markup {
    html! { label { (label) select name=(name) { @for own in options { option selected[*own == selected] { (own) } } } } }
}

pub(super) fn check(name: &str, label: &str) -> Markup {
    html! { label.check { input type="checkbox" name=(name); span { (label) } } }
}
