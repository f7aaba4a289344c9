//! API versions: the path prefix of a request, and the version headers of every response.

use std::convert::Infallible;

use axum::{
    body::Body,
    extract::FromRequestParts,
    response::{IntoResponse, Response},
};
use http::{HeaderValue, Request, request::Parts};
use shoal_api_types::percent;
use shoal_types::release::{Release, Unsupported};

use super::{drain::Drained, error::ApiError, forward::proxy};

/// The newest and the oldest supported version.
pub(crate) const MAX: ApiVersion = ApiVersion {
    major: 1,
    minor: 55,
};
pub(crate) const MIN: ApiVersion = ApiVersion {
    major: 1,
    // Debian 12's skopeo speaks 1.22.
    minor: 12,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{major}.{minor}")]
pub(crate) struct ApiVersion {
    major: u32,
    pub(crate) minor: u32,
}

/// A request without a version prefix gets the newest version.
impl<S: Sync> FromRequestParts<S> for ApiVersion {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(parts.extensions.get().copied().unwrap_or(MAX))
    }
}

/// Calls `serve` with the version prefix removed from the path, and adds the version headers to the response.
pub(super) async fn negotiate<F: Future<Output = Response>>(
    request: Request<Body>,
    serve: impl FnOnce(Request<Body>) -> F,
) -> Response {
    static SERVER: std::sync::LazyLock<String> =
        std::sync::LazyLock::new(|| format!("Docker/{} (linux)", shoal_api_types::DOCKER_VERSION));
    let mut response = match unversioned(request.map(Drained::around)).and_then(check_client) {
        Ok(request) if request.method() == http::Method::OPTIONS => Body::empty().into_response(),
        Ok(request) => serve(request).await,
        Err(error) => error.into_response(),
    };
    for (name, value) in [
        ("server", SERVER.as_str()),
        ("api-version", "1.55"),
        ("ostype", "linux"),
        ("docker-experimental", "false"),
    ] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Refuses Shoal's own client if its release is too old, because it would ignore what it does not
/// know of a project. `shoal version` still works.
fn check_client(request: Request<Body>) -> Result<Request<Body>, ApiError> {
    let agent = request.headers().get(http::header::USER_AGENT);
    let version = agent.and_then(|agent| agent.to_str().ok()?.strip_prefix("shoal-cli/"));
    if version.is_some_and(Release::is_unsupported) && request.uri().path() != "/version" {
        return Err(ApiError::bad_request(Unsupported::Client.to_string()));
    }
    Ok(request)
}

/// Moves the version from the path into the extensions, for the few handlers that depend on it.
fn unversioned(mut request: Request<Body>) -> Result<Request<Body>, ApiError> {
    let path = request.uri().path();
    if percent::decode(path).contains(char::REPLACEMENT_CHARACTER) {
        let text = format!("invalid path {path}: names must be valid UTF-8");
        return Err(ApiError::bad_request(text));
    }
    let Some((text, rest)) = split(path) else {
        return Ok(request);
    };
    let version =
        parse(text).ok_or_else(|| ApiError::bad_request(format!("invalid API version: {text}")))?;
    if version < MIN {
        return Err(ApiError::bad_request(format!(
            "client version {text} is too old. Minimum supported API version is {MIN}, please \
             upgrade your client to a newer version"
        )));
    }
    if version > MAX {
        return Err(ApiError::bad_request(format!(
            "client version {text} is too new. Maximum supported API version is {MAX}"
        )));
    }
    *request.uri_mut() = proxy::with_path(request.uri(), rest);
    request.extensions_mut().insert(version);
    Ok(request)
}

/// Splits `/v1.43/info` into `1.43` and `/info`.
fn split(path: &str) -> Option<(&str, &str)> {
    let rest = path.strip_prefix("/v")?;
    let end = rest.find('/')?;
    let (version, rest) = rest.split_at(end);
    let numeric = version.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    (!version.is_empty() && numeric).then_some((version, rest))
}

fn parse(text: &str) -> Option<ApiVersion> {
    let (major, minor) = text.split_once('.')?;
    Some(ApiVersion {
        major: major.parse().ok()?,
        minor: minor.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_old_client_of_shoal_is_refused() {
        for (agent, path, is_served) in [
            ("shoal-cli/0.6.0-dev", "/services", false),
            ("shoal-cli/0.6.0-dev", "/version", true),
            ("shoal-cli/0.7.0-dev", "/services", true),
            ("Go-http-client/0.1", "/services", true),
        ] {
            let request = Request::get(path).header(http::header::USER_AGENT, agent);
            let checked = check_client(request.body(Body::empty()).unwrap());
            assert_eq!(checked.is_ok(), is_served, "{agent} {path}");
        }
    }

    #[test]
    fn a_path_with_invalid_utf8_is_rejected() {
        let ask = |path| unversioned(Request::get(path).body(Body::empty()).unwrap());
        let error = ask("/v1.43/services/%ff").unwrap_err();
        assert!(error.message.contains("UTF-8"), "{error:?}");
        assert!(ask("/services/%c3%a4").is_ok());
    }

    #[test]
    fn the_api_version_in_a_url_must_be_numeric() {
        assert_eq!(split("/v1.43/info"), Some(("1.43", "/info")));
        assert_eq!(split("/volumes/x"), None);
        assert_eq!(split("/version"), None);
        assert_eq!(split("/v1.43"), None);
        assert_eq!(parse("1.43").map(|v| v.minor), Some(43));
        assert_eq!(parse("1"), None);
        assert!(parse("1.9") < parse("1.24"));
    }
}
