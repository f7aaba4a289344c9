//! The options of a route that are prepared once for all its requests.

use std::sync::Arc;

use http::header::{HeaderMap, HeaderName, HeaderValue, STRICT_TRANSPORT_SECURITY};

use super::group::Group;
use crate::table::Route;

/// The changes that a route makes to its responses.
pub(crate) struct ResponseOptions {
    pub(crate) compress: bool,
    pub(crate) is_stand_in: bool,
    headers: Vec<(HeaderName, HeaderValue)>,
    hsts: Option<HeaderValue>,
}

impl ResponseOptions {
    /// Returns `None` if the route changes nothing.
    pub(crate) fn of(route: &Route) -> Option<Arc<Self>> {
        let is_stand_in = route.stands_for.is_some();
        if !route.compress && !is_stand_in && route.headers.is_empty() && route.hsts.is_none() {
            return None;
        }

        let parse = |(name, value): &(String, String)| {
            HeaderName::try_from(name)
                .ok()
                .zip(HeaderValue::try_from(value).ok())
        };
        Some(Arc::new(Self {
            compress: route.compress,
            is_stand_in,
            headers: route.headers.iter().filter_map(parse).collect(),
            hsts: route.hsts.as_ref().and_then(|value| value.parse().ok()),
        }))
    }

    pub(crate) fn set_headers(&self, headers: &mut HeaderMap, secure: bool) {
        for (name, _) in &self.headers {
            headers.remove(name);
        }
        for (name, value) in self.headers.iter().filter(|(_, value)| !value.is_empty()) {
            headers.append(name, value.clone());
        }
        if secure && let Some(hsts) = &self.hsts {
            headers.insert(STRICT_TRANSPORT_SECURITY, hsts.clone());
        }
    }
}

/// A [`ForwardAuth`](crate::table::ForwardAuth) with the state of its backends.
pub(crate) struct Authenticator {
    /// Equal for authenticators that ask the same question, also in different tables.
    pub(crate) key: String,
    pub(crate) service: Option<Group>,
    pub(crate) path: String,
    pub(crate) headers: Vec<HeaderName>,
    pub(crate) cookies: Option<Vec<String>>,
    pub(crate) page: Option<String>,
}

impl Authenticator {
    /// Returns whether the client receives this `Set-Cookie` header of an approval.
    pub(crate) fn passes(&self, cookie: &HeaderValue) -> bool {
        let name = cookie.as_bytes().split(|&byte| byte == b'=').next();
        self.cookies.as_ref().is_some_and(|names| {
            names.is_empty() || names.iter().any(|own| Some(own.as_bytes()) == name)
        })
    }
}
