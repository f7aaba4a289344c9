//! Passes the cookies of an authentication service to the client, and to no shared cache.

use http::header::{CACHE_CONTROL, HeaderMap, HeaderName, HeaderValue, SET_COOKIE};

use crate::client::request::elements;

/// The directives of `Cache-Control` that remain beside `private`, in addition to `max-age`.
const KEPT: [&str; 5] = [
    "immutable",
    "must-revalidate",
    "no-cache",
    "no-store",
    "no-transform",
];

/// Removes the `Set-Cookie` headers, and returns their values.
pub(super) fn take(headers: &mut HeaderMap) -> Vec<HeaderValue> {
    let cookies = headers.get_all(SET_COOKIE).iter().cloned().collect();
    headers.remove(SET_COOKIE);
    cookies
}

/// Adds `cookies` before the response's own, so that a logout wins over a renewal.
#[cold]
pub(super) fn add(headers: &mut HeaderMap, cookies: Vec<HeaderValue>) {
    let own = take(headers);
    for cookie in cookies.into_iter().chain(own) {
        headers.append(SET_COOKIE, cookie);
    }
    make_private(headers);
}

/// The application may have marked the response as public, because it knows of no session in it.
fn make_private(headers: &mut HeaderMap) {
    let mut value = "private".to_owned();
    let lines = headers.get_all(CACHE_CONTROL).into_iter();
    for directive in lines.flat_map(|line| elements(line.as_bytes())) {
        let directive = String::from_utf8_lossy(directive).to_ascii_lowercase();
        if KEPT.contains(&directive.as_str()) || directive.starts_with("max-age=") {
            value.extend([", ", &directive]);
        }
    }
    let value = value
        .parse()
        .unwrap_or(HeaderValue::from_static("no-store"));
    headers.insert(CACHE_CONTROL, value);

    while let Some(name) = headers.keys().find(|name| is_for_cdn(name)).cloned() {
        headers.remove(name);
    }
}

/// Returns whether some shared caches obey this header instead of `Cache-Control`.
fn is_for_cdn(name: &HeaderName) -> bool {
    let name = name.as_str();
    name.ends_with("-cache-control")
        || matches!(
            name,
            "edge-control" | "surrogate-control" | "x-accel-expires"
        )
}
