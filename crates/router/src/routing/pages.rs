//! Maintenance, and the pages for the router's own errors. Only a request that fails reads a page.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::group::Group;
use crate::failure::Failure;

const MAINTENANCE_PAGE: &str = include_str!("maintenance.html");
const DEFAULT_MESSAGE: &str = "We will be back shortly. Please try again in a few minutes.";
const PLACEHOLDER: &str = "{{message}}";
/// Bounds the size of a response.
const MAX_PLACEHOLDERS: usize = 4;

/// Returns whether `client` may pass the maintenance of a closed group.
pub(crate) fn admits(group: &Group, client: IpAddr) -> bool {
    let members = group.members.iter();
    let mut closed = members.filter_map(|member| member.route.maintenance.as_ref());
    closed.all(|maintenance| maintenance.allow.iter().any(|range| range.contains(client)))
}

/// Returns the HTML for `failure`, from the route with the largest share.
pub(crate) fn render(
    pages: &BTreeMap<String, BTreeMap<String, String>>,
    group: &Group,
    failure: Failure,
) -> Option<String> {
    let is_maintenance = failure == Failure::Maintenance;
    let members = group.members.iter();
    let members = members.filter(|member| !is_maintenance || member.route.maintenance.is_some());
    let route = &members.max_by_key(|member| member.weight())?.route;
    let own = |name: &str| pages.get(&route.id)?.get(name).map(String::as_str);

    let (page, message) = if is_maintenance {
        let message = match route.maintenance.as_ref()?.message.as_str() {
            "" => DEFAULT_MESSAGE,
            message => message,
        };
        (
            own("maintenance").unwrap_or(MAINTENANCE_PAGE),
            escape(message),
        )
    } else {
        let status = failure.status();
        let class = if status.is_server_error() {
            "5xx"
        } else {
            "4xx"
        };
        (
            own(status.as_str()).or_else(|| own(class))?,
            failure.to_string(),
        )
    };
    Some(page.replacen(PLACEHOLDER, &message, MAX_PLACEHOLDERS))
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
        .replace('\'', "&#39;")
}
