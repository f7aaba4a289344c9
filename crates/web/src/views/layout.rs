//! The document around the views: navigation, errors, notices and the sign-in page.

use maud::{DOCTYPE, Markup, html};
use shoal_types::object::AccessRole;

use super::{
    alerts,
    context::Context,
    deployments, events, format, forms,
    icons::Icon,
    nodes, operation, output, overview,
    page::{Frame, Page, SignIn},
    problems, routes, runs, service, services, stacks, team, volumes, widgets,
};
use crate::location::View;

const SECTIONS: [(View, Icon, &str); 10] = [
    (View::Overview, Icon::OVERVIEW, "Overview"),
    (View::Stacks, Icon::STACK, "Projects"),
    (View::Services, Icon::SERVICE, "Services"),
    (View::Routes, Icon::ROUTE, "Routes"),
    (View::Nodes, Icon::NODE, "Nodes"),
    (View::Volumes, Icon::VOLUME, "Volumes"),
    (View::Runs, Icon::CLOCK, "Runs"),
    (View::Events, Icon::EVENT, "Events"),
    (View::Alerts, Icon::BELL, "Alerts"),
    (View::Team, Icon::PERSON, "Team"),
];

pub(crate) fn document(frame: &Frame, page: &Page) -> Markup {
    let location = &frame.location;
    let title = match (location.view, page) {
        (View::Overview, _) => "Overview".to_owned(),
        (View::Change, _) if let Some(job) = location.job => job.about().title.to_owned(),
        (View::Node, Page::Loaded(data)) if !data.overview.nodes.is_empty() => {
            data.overview.nodes[0].hostname.clone()
        }
        (view, _) if location.name.is_empty() => format::label(view.path()),
        _ => location.name.clone(),
    };
    let title = match cluster(frame, page) {
        "" => title,
        cluster => format!("{title} · {cluster}"),
    };
    html! {
        (DOCTYPE)
        html lang="en" {
            head { (head(&title)) script type="module" src="page.js" {} }
            body {
                a.skip href="#content" { "Skip to content" }
                noscript { "This page needs JavaScript." }
                div #live { (body(frame, page)) }
                div.card.banner.warn.disconnected role="alert" {
                    (Icon::WARNING)
                    div { span.name { "Connection lost. " } "This view is out of date. Reconnecting…" }
                }
                div #notices aria-live="polite" {}
            }
        }
    }
}

fn cluster<'a>(frame: &'a Frame, page: &'a Page) -> &'a str {
    match page {
        Page::Loaded(data) if frame.context.is_empty() => &data.overview.cluster,
        _ => &frame.context,
    }
}

fn head(title: &str) -> Markup {
    html! {
        meta charset="utf-8";
        meta name="viewport" content="width=device-width, initial-scale=1";
        title { (title) " · Shoal" }
        link rel="icon" href="icon.svg";
        link rel="stylesheet" href="style.css";
    }
}

/// The part of the document that the event stream updates.
pub(crate) fn body(frame: &Frame, page: &Page) -> Markup {
    let (content, problems) = match page {
        // While a document is blank, browsers keep showing the previous one.
        Page::Loading => return html! {},
        Page::Loaded(data) => {
            let content = view(&Context::new(frame, data));
            let content = content.unwrap_or_else(|| {
                let name = &frame.location.name;
                let kind = match frame.location.view {
                    View::Shell => "This task of",
                    _ if frame.location.is_of_project() => "The project",
                    View::Node => "The node",
                    _ => "The service",
                };
                error(404, &format!("{kind} {name} does not exist."))
            });
            (content, data.overview.counts.all_problems)
        }
        Page::Error { status, message } => (error(*status, message), 0),
    };
    html! { (sidebar(frame, cluster(frame, page), problems)) main #content tabindex="-1" { (content) } }
}

/// Returns `None` if the view's object does not exist.
fn view(context: &Context) -> Option<Markup> {
    let data = context.overview;
    Some(match context.location.view {
        View::Overview => overview::view(context),
        View::Problems => problems::view(context),
        View::Stacks => stacks::list(context),
        View::Stack => stacks::view(context, data.stacks.first()?),
        View::Deployments => deployments::view(context, data.stacks.first()?),
        View::Requests => super::requests::view(context, data.stacks.first()?),
        View::Points => super::points::view(context, data.stacks.first()?),
        View::StackLogs => output::logs(context, stacks::header(context, data.stacks.first()?)),
        View::Services => services::view(context),
        View::Service => service::view(context, data.services.first()?),
        View::Logs => output::logs(context, service::header(context, data.services.first()?)),
        View::Shell => output::shell(
            data.tasks
                .iter()
                .find(|task| task.id == context.location.task)?,
        ),
        View::Routes => routes::view(context),
        View::Nodes => nodes::list(context),
        View::Node => nodes::view(context, data.nodes.first()?),
        View::Volumes => volumes::view(context),
        View::Runs => runs::view(context),
        View::Events => events::view(context),
        View::Alerts => alerts::view(context),
        View::Team => team::view(context),
        View::Operation => operation::view(context),
        View::Change if context.location.is_of_project() && data.stacks.is_empty() => return None,
        View::Change => match context.location.job? {
            job if context.has_role(job.about().role) => forms::view(context, job),
            job => error(
                403,
                &format!("This requires the {} role.", job.about().role),
            ),
        },
    })
}

fn sidebar(frame: &Frame, cluster: &str, problems: u64) -> Markup {
    let viewer = &frame.viewer;
    let section = match frame.location.view {
        View::Problems => View::Overview,
        _ if frame.location.is_of_project() => View::Stacks,
        View::Change if let Some(job) = frame.location.job => job.about().parent,
        View::Service | View::Logs | View::Shell => View::Services,
        View::Node => View::Nodes,
        view => view,
    };
    let is_offered = |view| match view {
        View::Nodes => viewer.stack.is_empty(),
        View::Alerts => viewer.stack.is_empty() && viewer.role >= AccessRole::Read,
        View::Team => viewer.role == AccessRole::Admin,
        _ => true,
    };
    html! {
        header #sidebar.sidebar {
            a.brand href="./" {
                (brand())
                @if !cluster.is_empty() { span.tag title={ "Cluster " (cluster) } { (cluster) } }
            }
            nav aria-label="Main" {
                @for (view, icon, label) in SECTIONS {
                    @if is_offered(view) {
                        a href=(view.list()) aria-current=[(view == section).then_some("page")] {
                            (icon) (label)
                            @if view == View::Overview && problems > 0 {
                                span.count.bad { (problems) span.hidden { " unresolved" } }
                            }
                        }
                    }
                }
            }
            @if !viewer.name.is_empty() {
                form.viewer method="post" action="sign-out" {
                    p {
                        span.name title=(viewer.name) { (viewer.name) }
                        span.tag { (viewer.role.as_str()) @if !viewer.stack.is_empty() { ": " (viewer.stack) } }
                    }
                    button.button.quiet type="submit" aria-label="Sign out" title="Sign out" { (Icon::SIGN_OUT) }
                }
            }
        }
    }
}

fn brand() -> Markup {
    html! { img src="icon.svg" alt="" width="26" height="26"; "Shoal" }
}

fn error(status: u16, message: &str) -> Markup {
    let (icon, title) = match status {
        400 => (Icon::WARNING, "This address is not valid"),
        401 | 403 => (Icon::WARNING, "Your role does not allow this"),
        404 => (Icon::SEARCH, "Not found"),
        502..=504 => (Icon::CRITICAL, "The cluster is not available"),
        _ => (Icon::CRITICAL, "Failed to load this view"),
    };
    html! {
        section #error.card.empty.bad[status >= 500] {
            (icon) h1 { (title) } p { (message) }
            @if status >= 500 {
                (widgets::command("shoal status"))
            } @else {
                a.button href="./" { "Go to the overview" }
            }
        }
    }
}

/// The result of an action.
pub(crate) fn notice(ok: bool, text: &str) -> Markup {
    html! {
        div.card.banner.good[ok].bad[!ok] role=[(!ok).then_some("alert")] {
            (if ok { Icon::GOOD } else { Icon::CRITICAL })
            div { (text) }
            button.button.quiet.dismiss type="button" data-close aria-label="Dismiss" { (Icon::CLOSE) }
        }
    }
}

pub(crate) fn sign_in(page: SignIn) -> Markup {
    let content = match page {
        SignIn::Token { error, provider } => html! {
            h1 { "Sign in" }
            @if let Some(error) = error { p role="alert" { (error) } }
            @if let Some(provider) = provider {
                a.button.primary href="login" autofocus { "Sign in with " (provider) }
                details { summary { "Use an access token" } (token_form(false)) }
            } @else {
                (token_form(true))
                p.muted { "An administrator can create a token on a manager:" }
                div.command { code { "shoal token create --role read NAME" } }
            }
        },
        SignIn::LinkUsed => html! {
            h1 { "This link has expired" }
            p.muted { "Each link works only once. To get a new one, run:" }
            div.command { code { "shoal web" } }
        },
    };
    html! {
        (DOCTYPE)
        html lang="en" {
            head { (head("Sign in")) }
            body { main.sign-in { div.brand { (brand()) } div.card { (content) } } }
        }
    }
}

fn token_form(is_only_way: bool) -> Markup {
    html! {
        form method="post" action="sign-in" {
            label {
                "Access token"
                input type="password" name="token" required autofocus[is_only_way] autocomplete="current-password";
            }
            button.button.primary[is_only_way] type="submit" { "Sign in" }
        }
    }
}
