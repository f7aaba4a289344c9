//! Builds responses, all with the same security headers.

use std::{
    convert::Infallible,
    hash::{DefaultHasher, Hash, Hasher},
};

use bytes::Bytes;
use http::{HeaderName, HeaderValue, StatusCode, header, request::Parts};
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use maud::Markup;

use super::guard::header_text;

pub type Body = UnsyncBoxBody<Bytes, Infallible>;
pub(super) type Response = http::Response<Body>;

const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; \
         base-uri 'none'; frame-ancestors 'none'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

pub(super) fn new(status: StatusCode, content_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    for (name, value) in HEADERS.into_iter().chain([("content-type", content_type)]) {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

pub(super) fn full(status: StatusCode, content_type: &'static str, body: Bytes) -> Response {
    new(status, content_type, Full::new(body).boxed_unsync())
}

pub(super) fn html(status: StatusCode, markup: Markup) -> Response {
    full(
        status,
        "text/html; charset=utf-8",
        markup.into_string().into(),
    )
}

pub(super) fn text(status: StatusCode, text: &'static str) -> Response {
    full(status, "text/plain; charset=utf-8", text.into())
}

pub(super) fn redirect(target: &str) -> Response {
    with(text(StatusCode::SEE_OTHER, ""), header::LOCATION, target)
}

/// Sets a header, unless the value is not valid in one.
pub(super) fn with(mut response: Response, name: HeaderName, value: &str) -> Response {
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().insert(name, value);
    }
    response
}

/// Returns the embedded file `name`. Browsers revalidate their copy, so an upgrade takes effect at once.
pub(super) fn asset(request: &Parts, name: &str) -> Option<Response> {
    let (content_type, content) = match name {
        "style.css" => (
            "text/css; charset=utf-8",
            include_str!("../assets/style.css"),
        ),
        "page.js" => (
            "text/javascript; charset=utf-8",
            concat!(
                include_str!("../assets/page.js"),
                include_str!("../assets/shell.js")
            ),
        ),
        "icon.svg" => ("image/svg+xml", include_str!("../assets/icon.svg")),
        _ => return None,
    };
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    let tag = format!("\"{:x}\"", hasher.finish());
    let response = if header_text(request, header::IF_NONE_MATCH) == tag {
        full(StatusCode::NOT_MODIFIED, content_type, Bytes::new())
    } else {
        full(StatusCode::OK, content_type, content.into())
    };
    let response = with(response, header::CACHE_CONTROL, "no-cache");
    Some(with(response, header::ETAG, &tag))
}
