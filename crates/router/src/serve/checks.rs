//! The checks that the router answers itself: a load balancer's health check, and the request with
//! which `shoal deploy` verifies that a URL leads to this cluster.

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, StatusCode};

use super::response::{Reply, Source};
use crate::client::request::Head;
use crate::routing::snapshot::Snapshot;

/// The result of a check.
#[derive(Clone, Copy)]
pub(super) enum Check {
    Healthy,
    NoKeys,
    Passed,
    NoRoute,
    NoCertificate,
}

/// Returns the result if the request is a check. A health check needs no valid host.
pub(super) fn find(snapshot: &Snapshot, head: &Head) -> Option<Check> {
    let (listener, path) = (&snapshot.listener, head.parts.uri.path());
    if !listener.health_path.is_empty() && path == listener.health_path {
        return Some(if listener.lacks_keys {
            Check::NoKeys
        } else {
            Check::Healthy
        });
    }
    if listener.check_token.is_empty() || !path.ends_with(&listener.check_token) {
        return None;
    }

    let location = head.location().ok()?;
    // Only exact hosts are checked, so a wildcard must not hide a route that is missing.
    let found = snapshot
        .find(&location.host, &location.path, head.secure)
        .ok();
    let Some(group) = found.filter(|group| !group.host.starts_with('*')) else {
        return Some(Check::NoRoute);
    };
    let is_https = group.members.iter().any(|member| member.route.https);
    if is_https && snapshot.certificates.find(&location.host).is_none() {
        return Some(Check::NoCertificate);
    }
    Some(Check::Passed)
}

impl Check {
    pub(super) fn reply(self, head: &Head) -> Reply {
        // A CDN may replace an error response with its own page, so a URL check always gets 200.
        let (status, result) = match self {
            Self::Healthy | Self::Passed => (StatusCode::OK, "ok"),
            Self::NoKeys => (StatusCode::SERVICE_UNAVAILABLE, "no-keys"),
            Self::NoRoute => (StatusCode::OK, "no-route"),
            Self::NoCertificate => (StatusCode::OK, "no-certificate"),
        };

        let mut headers = HeaderMap::new();
        headers.insert("shoal-check", HeaderValue::from_static(result));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        let body = if head.parts.method == Method::HEAD {
            Bytes::new()
        } else if matches!(self, Self::Healthy | Self::NoKeys) {
            Bytes::from(format!("{result}\n"))
        } else {
            // A proxy may remove the header, and any server may answer with a plain "ok".
            Bytes::from(format!("shoal-check: {result}\n"))
        };
        Reply::new(status, headers, Source::Text(body))
    }
}
