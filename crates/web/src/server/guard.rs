//! Checks that a request was sent by the page itself.

use http::{HeaderName, header, request::Parts, uri::Authority};

/// Returns a header's value, or an empty string.
pub(super) fn header_text(request: &Parts, name: HeaderName) -> &str {
    let value = request.headers.get(name);
    value.and_then(|value| value.to_str().ok()).unwrap_or("")
}

fn host(request: &Parts) -> &str {
    let authority = request.uri.authority();
    authority.map_or_else(|| header_text(request, header::HOST), Authority::as_str)
}

/// A site that resolves its own name to 127.0.0.1 (DNS rebinding) still sends that name. Any port is accepted, because the
/// server may be behind a forwarded one.
pub(super) fn has_loopback_host(request: &Parts) -> bool {
    let host = host(request).parse::<Authority>();
    host.is_ok_and(|host| matches!(host.host(), "127.0.0.1" | "localhost" | "[::1]"))
}

/// `SameSite` cookies are also sent from other ports and sibling domains, which may belong to deployed services.
pub(super) fn is_same_origin(request: &Parts, scheme: &str) -> bool {
    header_text(request, header::ORIGIN).split_once("://") == Some((scheme, host(request)))
}

/// Returns the values of all cookies that are called `name`.
pub(super) fn cookies<'a>(request: &'a Parts, name: &'a str) -> impl Iterator<Item = &'a str> {
    let headers = request.headers.get_all(header::COOKIE).iter();
    headers
        .filter_map(|header| header.to_str().ok())
        .flat_map(|header| header.split(';'))
        .filter_map(move |cookie| cookie.trim().strip_prefix(name)?.strip_prefix('='))
}

/// Browsers send no `Origin` with a GET request, but say whether another site has caused it.
pub(super) fn is_from_elsewhere(request: &Parts) -> bool {
    matches!(
        header_text(request, HeaderName::from_static("sec-fetch-site")),
        "same-site" | "cross-site"
    )
}
