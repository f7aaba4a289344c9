//! Finds objects as Docker does: by full ID, then by exact name, then by unique ID prefix.

use std::{fmt::Display, sync::Arc};

use shoal_manager::State;
use shoal_types::object::{Named, NamedKind, Network, Node, Service, Task};

use super::error::{ApiError, ApiResult};
use crate::{convert, wire};

pub(crate) fn service<'a>(state: &'a State, reference: &str) -> ApiResult<&'a Arc<Service>> {
    let whole = reference.parse().ok().and_then(|id| state.service(&id));
    let named = || state.service_named(reference);
    match whole.or_else(named) {
        Some(found) => Ok(found),
        None => by_prefix("service", state.services(), |s| s.id, reference),
    }
}

pub(crate) fn task<'a>(state: &'a State, reference: &str) -> ApiResult<&'a Arc<Task>> {
    if let Some(found) = reference.parse().ok().and_then(|id| state.task(&id)) {
        return Ok(found);
    }
    let mut named = state.tasks().filter(|task| task.name() == reference);
    match named.next() {
        Some(found) => Ok(found),
        None => by_prefix("task", state.tasks(), |t| t.id, reference),
    }
}

pub(crate) fn node<'a>(state: &'a State, reference: &str) -> ApiResult<&'a Arc<Node>> {
    if let Some(found) = reference.parse().ok().and_then(|id| state.node(&id)) {
        return Ok(found);
    }
    let is_named = |n: &&Arc<Node>| n.spec.name == reference || n.description.hostname == reference;
    let named: Vec<_> = state.nodes().filter(is_named).collect();
    match named[..] {
        [] => by_prefix("node", state.nodes(), |n| n.id, reference),
        [found] => Ok(found),
        // Hostnames need not be unique: a node that left and joined again is listed twice.
        _ => {
            let shown = named
                .iter()
                .map(|node| format!("{} ({})", node.id, node.status.state.as_str()));
            Err(ApiError::bad_request(format!(
                "node {reference} is ambiguous ({} matches found): use one of these IDs: {}",
                named.len(),
                shown.collect::<Vec<_>>().join(", ")
            )))
        }
    }
}

pub(crate) fn network<'a>(state: &'a State, reference: &str) -> ApiResult<&'a Arc<Network>> {
    let whole = reference.parse().ok().and_then(|id| state.network(&id));
    match whole.or_else(|| state.network_named(reference)) {
        Some(found) => Ok(found),
        None if reference == "none" => Err(none_in_swarm()),
        None => by_prefix("network", state.networks(), |n| n.id, reference),
    }
}

pub(crate) fn named<'a, K: NamedKind>(
    state: &'a State,
    reference: &str,
) -> ApiResult<&'a Arc<Named<K>>> {
    let whole = reference.parse().ok().and_then(|id| state.get::<K>(id));
    match whole.or_else(|| state.get_by_name(reference)) {
        Some(found) => Ok(found),
        None => by_prefix(K::KIND.as_str(), state.list::<K>(), |o| o.id, reference),
    }
}

/// Finds a built-in local network by name, ID or short ID.
pub(crate) fn builtin_network(reference: &str) -> Option<wire::NetworkInspect> {
    const SHOWN: usize = 12;
    let is_it = |network: &wire::NetworkInspect| {
        let begins = reference.len() >= SHOWN && network.id.starts_with(reference);
        network.name == reference || begins
    };
    convert::builtin_networks().into_iter().find(is_it)
}

/// The error for using the network `none` as a swarm network.
pub(crate) fn none_in_swarm() -> ApiError {
    let message = "network none not found: services cannot use it; to isolate a service, use an internal network";
    ApiError::new(http::StatusCode::NOT_FOUND, message)
}

pub(crate) fn by_prefix<T, Id: Display>(
    kind: &str,
    objects: impl Iterator<Item = T>,
    id: impl Fn(&T) -> Id,
    reference: &str,
) -> ApiResult<T> {
    if reference.is_empty() {
        return Err(ApiError::not_found(kind, reference));
    }
    let mut found = objects.filter(|object| id(object).to_string().starts_with(reference));
    match (found.next(), found.next()) {
        (Some(only), None) => Ok(only),
        (None, _) => Err(ApiError::not_found(kind, reference)),
        (Some(_), Some(_)) => Err(ApiError::bad_request(format!(
            "{kind} {reference} is ambiguous (2 or more matches found): use a longer ID prefix"
        ))),
    }
}
