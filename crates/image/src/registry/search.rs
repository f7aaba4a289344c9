//! Searches a registry with version 1 of the protocol, which Docker Hub keeps only for searches.

use std::sync::Arc;

use http::HeaderMap;
use serde::Deserialize;

use super::{
    auth::TokenCache,
    endpoint::Endpoint,
    error::{RegistryError, shown},
    exchange::{AccessScope, Exchange, read_body},
    manifest::MANIFEST_MAX,
};
use crate::{
    progress::ProgressSink,
    reference::{HUB, Reference},
};

const NO_SEARCH: &str = "this registry does not support search";
/// The host of Docker Hub's search API.
const HUB_INDEX: &str = "index.docker.io";

/// A repository in the search results. The field names are Docker Hub's.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct FoundRepository {
    pub name: String,
    pub description: String,
    pub star_count: i64,
    pub is_official: bool,
    pub is_automated: bool,
}

#[derive(Deserialize)]
struct Answer {
    results: Vec<FoundRepository>,
}

/// Searches the registry `server` at one of its endpoints.
pub(super) async fn search_at(
    mut endpoint: Endpoint,
    tokens: Arc<TokenCache>,
    server: &Reference,
    term: &str,
    limit: usize,
) -> Result<Vec<FoundRepository>, RegistryError> {
    if server.domain() == HUB {
        let moved = endpoint.base.set_host(Some(HUB_INDEX));
        moved.expect("a constant host");
    }
    let mut url = endpoint.base.clone();
    url.set_path("/v1/search");
    url.query_pairs_mut()
        .append_pair("q", term)
        .append_pair("n", &limit.to_string());
    let access = AccessScope {
        familiar: term.to_owned(),
        ..AccessScope::default()
    };
    let exchange = Exchange::new(endpoint, access, None, tokens, true, ProgressSink::none());
    let response = exchange.get(&url, &HeaderMap::new()).await?;
    let shown = shown(&url);
    if !response.status().is_success() {
        let missing = |_, _: &str| RegistryError::Response(shown, NO_SEARCH);
        return Err(exchange.refusal(response, missing).await);
    }
    let body = read_body(response, &url, MANIFEST_MAX).await?;
    let answer: Answer =
        shoal_go_json::from_slice(&body).map_err(|_| RegistryError::Response(shown, NO_SEARCH))?;
    let found = answer.results.into_iter().take(limit);
    Ok(found.collect())
}

/// `host/term`, where a host has a dot or a port.
pub(super) fn split(term: &str) -> (&str, &str) {
    match term.split_once('/') {
        Some((host, rest)) if host.contains(['.', ':']) || host == "localhost" => (host, rest),
        _ => (HUB, term.strip_prefix("library/").unwrap_or(term)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_term_that_starts_with_a_hostname_is_sent_to_that_registry() {
        assert_eq!(split("nginx"), (HUB, "nginx"));
        assert_eq!(split("library/nginx"), (HUB, "nginx"));
        assert_eq!(split("me/nginx"), (HUB, "me/nginx"));
        assert_eq!(split("r.io/nginx"), ("r.io", "nginx"));
        assert_eq!(split("localhost:5000/a/b"), ("localhost:5000", "a/b"));
    }
}
