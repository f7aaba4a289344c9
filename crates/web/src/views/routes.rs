//! The list of routes and their certificates.

use maud::{Markup, html};
use shoal_api_types::wire::{CertificateState, Condition, RouteCertificate, RouteState};

use super::{
    context::Context,
    icons::Icon,
    table::{self, Column},
    widgets::{self, Heading},
};
use crate::location::View;

const COLUMNS: [Column; 5] = [
    Column::new("URL").sorted("name"),
    Column::text("Status").sorted("condition"),
    Column::name("Service"),
    Column::new("Ready tasks"),
    Column::new("Certificate"),
];

pub(super) fn view(context: &Context) -> Markup {
    let empty = widgets::empty(
        Icon::ROUTE,
        "No routes",
        "A route sends the requests for a host name to a service, and obtains its certificate.",
        "shoal service create --name web --route web.localhost:80 shoal/hello",
    );
    let heading = Heading::new("Routes", "Host names and the services behind them.");
    table::list(context, heading, table(context, true), empty)
}

pub(super) fn table(context: &Context, paged: bool) -> Markup {
    let rows = context.overview.routes.iter().map(|route| {
        let (condition, status) = match route.state {
_ if route.maintenance => (Condition::Warning, "maintenance"),
            RouteState::Ready if route.reasons.is_empty() => (Condition::Healthy, "ready"),
            RouteState::Ready => (Condition::Warning, "ready"),
            RouteState::Asleep => (Condition::Idle, "asleep"),
            RouteState::Waiting => (Condition::Warning, "waiting"),
        };
        let is_redirect = !route.redirect.is_empty();
        let cells = vec![
            html! {
                (widgets::external_link(&route.url))
                @if is_redirect { span.detail { "Redirects to " (route.redirect) } }
            },
            html! {
                (widgets::state(condition, status))
                @for reason in &route.reasons { span.detail { (reason) } }
            },
            html! {
                (widgets::link(View::Service, &route.service))
                @if !is_redirect { span.muted { ":" (route.port) } }
            },
            html! { @if !is_redirect { (widgets::replicas(Condition::Warning, route.ready_tasks, route.desired_tasks)) } },
            html! { @if let Some(found) = &route.certificate { (certificate(context, found)) } },
        ];
        (format!("route-{}-{}", route.service_id, route.url), cells)
    });
    table::table(paged.then_some(context), &COLUMNS, rows.collect())
}

fn certificate(context: &Context, certificate: &RouteCertificate) -> Markup {
    let (condition, status) = match certificate.state {
        CertificateState::Valid => (Condition::Healthy, "valid"),
        CertificateState::Pending => (Condition::Changing, "pending"),
        CertificateState::Failed => (Condition::Failing, "failed"),
        CertificateState::Expired => (Condition::Failing, "expired"),
    };
    html! {
        (widgets::state(condition, status))
        span.tag { (certificate.source) }
        @if let Some(retry) = certificate.retry_at {
            span.detail { "Next attempt " (context.time(retry)) }
        } @else if let Some(expiry) = certificate.expires_at {
            span.detail {
                @if certificate.state == CertificateState::Valid { "Expires " }
                (context.time(expiry))
            }
        }
    }
}
