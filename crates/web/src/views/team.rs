//! The colleagues who may sign in, and the tokens.

use maud::{Markup, html};
use shoal_api_types::wire::Time;
use shoal_types::object::team::{GROUP, is_address};

use super::{
    context::Context,
    forms,
    icons::Icon,
    table::{self, Column},
    widgets::{self, Heading},
};
use crate::job::Job;

const fn columns(name: &'static str) -> [Column; 6] {
    [
        Column::new(name),
        Column::new("Role"),
        Column::text("Projects"),
        Column::name("Added by"),
        Column::new("Last seen"),
        Column::CONTROLS,
    ]
}

pub(super) fn view(context: &Context) -> Markup {
    let team = &context.data.team;
    let link = |job, name: &str, label| forms::link(context, job, name, label, "button quiet");
    let seen = |at: Time, otherwise: &str| html! { @if at.0.is_some() { (context.time(at)) } @else { (otherwise) } };

    let members = team.members.iter().enumerate().map(|(index, member)| {
        let spec = &member.spec;
        let cells = vec![
            html! { (spec.name) },
            html! { (spec.role) },
            projects(&spec.stack, &spec.allow),
            html! { (member.origin()) },
            seen(member.used_at, if spec.name.starts_with(GROUP) { "" } else { "never" }),
            html! { (link(Job::AddMember, &spec.name, "Change")) (link(Job::RemoveMember, &spec.name, "Remove")) },
        ];
        (format!("member-{index}"), cells)
    });
    let tokens = context.data.tokens.iter().filter(|token| !is_address(&token.name)).map(|token| {
        let cells = vec![
            html! { (token.name) @if let Some(end) = token.expires_at { span.detail { @if super::format::seconds(end) <= context.now() { "Expired " } @else { "Expires " } (context.time(end)) } } },
            html! { (token.role.as_str()) },
            projects(&token.stack, &token.allow),
            html! { (token.creator) },
            seen(token.used_at, if token.creator.is_empty() { "unknown" } else { "never" }),
            link(Job::RemoveMember, &token.name, "Revoke"),
        ];
        (format!("token-{}", token.id), cells)
    });

    let summary = team.provider.as_ref().map(|own| {
        format!(
            "Colleagues sign in with {}. Everybody else is refused.",
            own.issuer
        )
    });
    let add = forms::link(
        context,
        Job::AddMember,
        "",
        "Add a colleague",
        "button primary",
    );
    html! {
        (Heading::new("Team", &summary.unwrap_or_default()).with(add))
        @if team.page.is_none() || team.provider.is_none() {
            @let command = if team.page.is_none() { "shoal team enable HOST" } else { "shoal team provider ISSUER --client-id ID" };
            section.card { (widgets::empty(Icon::PERSON, "Personal logins are off", "They need a host name and an OpenID Connect provider.", command)) }
        }
        (widgets::card("Colleagues", None, table::table(None, &columns("Colleague"), members.collect())))
        (widgets::card("Tokens", None, table::table(None, &columns("Token"), tokens.collect())))
    }
}

fn projects(list: &str, allow: &[String]) -> Markup {
    html! {
        @if list.is_empty() { "All" } @else { (list.replace(',', ", ")) }
        @if !allow.is_empty() { span.detail { "Allows " (allow.join(", ")) } }
    }
}
