//! How a page is requested, and which answers count as working.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::spec::Route;

const MAX_REDIRECTS: usize = 8;

/// A route or a published port, as a task serves it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Endpoint {
    pub port: u16,
    /// Otherwise the node only looks whether the port is open, without a connection.
    pub is_requested: bool,
    /// The port may speak another protocol, so silence is an answer too.
    pub is_unknown: bool,
    pub host: String,
    /// Visitors use HTTPS.
    pub https: bool,
    /// The task itself speaks TLS.
    pub tls: bool,
    pub prefix: String,
    pub strip: bool,
    /// The longer prefixes that other routes of the host have.
    pub foreign: Vec<String>,
}

impl Endpoint {
    /// `all` may have the routes of any hosts.
    pub fn of_route<'a>(route: &Route, all: impl Iterator<Item = &'a Route>) -> Self {
        let inner =
            all.filter(|other| other.host == route.host && other.path.len() > route.path.len());
        Self {
            port: route.port,
            // A gRPC server has no page.
            is_requested: !route.h2c,
            is_unknown: false,
            host: route.host.replacen('*', "ready", 1),
            https: route.https,
            tls: route.proxy.tls,
            prefix: route.path.clone(),
            strip: route.strip,
            foreign: inner.map(|other| other.path.clone()).collect(),
        }
    }
}

/// The final HTTP status of a page, or one of the constants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status(pub u16);

impl Status {
    /// The port is open, but it was not asked or does not speak HTTP.
    pub const OPEN: Self = Self(0);
    pub const LOOP: Self = Self(1000);
    pub const SILENT: Self = Self(1001);
    pub const CLOSED: Self = Self(1002);

    pub fn is_http(self) -> bool {
        (100..=Self::LOOP.0).contains(&self.0)
    }

    pub fn is_failure(self) -> bool {
        self.0 >= 500
    }

    /// Returns whether servers and their proxies answer like this while they start.
    pub fn may_be_starting(self) -> bool {
        matches!(self, Self(502..=504) | Self::SILENT | Self::CLOSED)
    }

    /// A release may add a login, so 401 is as good as 200.
    pub fn is_worse_than(self, before: Self) -> bool {
        match (before.0, self.0) {
            (..500, 500..) | (100..400, 400 | 402..) => true,
            _ => self == Self::CLOSED && before != Self::CLOSED,
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::OPEN => f.write_str("is open"),
            Self::LOOP => f.write_str("redirects in a loop"),
            Self::SILENT => f.write_str("does not answer"),
            Self::CLOSED => f.write_str("refuses connections"),
            Self(code) => write!(f, "answers {code}"),
        }
    }
}

/// The parts of a response that a [`Visit`] needs.
#[derive(Debug, Clone, Default)]
pub struct Reply {
    pub status: u16,
    pub location: String,
    pub sets_cookie: bool,
}

/// Follows redirects for as long as they lead to the same service.
#[derive(Debug)]
pub struct Visit<'a> {
    endpoint: &'a Endpoint,
    /// As the visitor sees it.
    path: String,
    redirects: usize,
    has_cookie: bool,
}

impl<'a> Visit<'a> {
    pub fn new(endpoint: &'a Endpoint) -> Self {
        Self {
            endpoint,
            path: endpoint.prefix.clone(),
            redirects: 0,
            has_cookie: false,
        }
    }

    /// Returns the path of the next request.
    pub fn path(&self) -> String {
        let start = if self.endpoint.strip {
            self.endpoint.prefix.len()
        } else {
            0
        };
        format!("/{}", self.path[start..].trim_start_matches('/'))
    }

    /// Returns the result, or `None` if another request follows.
    pub fn receive(&mut self, reply: &Reply) -> Option<Status> {
        let is_redirect = (300..400).contains(&reply.status);
        let Some(next) = self.resolve(&reply.location).filter(|_| is_redirect) else {
            return Some(Status(reply.status));
        };

        self.has_cookie |= reply.sets_cookie;
        (self.path, self.redirects) = (next, self.redirects + 1);

        // A browser would return the cookie, which may end the loop.
        let last = if self.has_cookie {
            Status(reply.status)
        } else {
            Status::LOOP
        };
        (self.redirects > MAX_REDIRECTS).then_some(last)
    }

    fn resolve(&self, location: &str) -> Option<String> {
        let Endpoint {
            host,
            https,
            prefix,
            foreign,
            ..
        } = self.endpoint;
        let location = location
            .split('#')
            .next()
            .filter(|text| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic()))?;
        let current = self.path.split('?').next()?;

        // The router redirects plain HTTP to HTTPS, but HTTPS may lead to another port.
        let schemes = ["http://", "//"]
            .into_iter()
            .chain(https.then_some("https://"));
        let path = match schemes
            .into_iter()
            .find_map(|scheme| location.strip_prefix(scheme))
        {
            Some(rest) => rest.strip_prefix(host.as_str())?.to_owned(),
            None if location.starts_with('/') => location.to_owned(),
            None if location.starts_with('?') => format!("{current}{location}"),
            None if location.split('?').next()?.contains(':') || location.starts_with("..") => {
                return None;
            }
            None => {
                let directory = current
                    .rsplit_once('/')
                    .map_or("", |(directory, _)| directory);
                format!("{directory}/{}", location.trim_start_matches("./"))
            }
        };

        let is_below = |prefix: &String| {
            let rest = path.strip_prefix(prefix.as_str());
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?']))
        };
        (is_below(prefix) && !foreign.iter().any(is_below)).then_some(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn redirect(location: &str) -> Reply {
        Reply {
            status: 302,
            location: location.to_owned(),
            sets_cookie: false,
        }
    }

    #[test]
    fn redirects_are_followed_only_within_the_route() {
        let mut endpoint = Endpoint {
            host: "a.test".to_owned(),
            foreign: vec!["/auth".to_owned()],
            ..Endpoint::default()
        };
        let next = |endpoint: &Endpoint, location| {
            let mut visit = Visit::new(endpoint);
            visit
                .receive(&redirect(location))
                .is_none()
                .then(|| visit.path())
        };

        for location in [
            "/login",
            "login",
            "./login#top",
            "http://a.test/login",
            "//a.test/login",
        ] {
            assert_eq!(
                next(&endpoint, location).as_deref(),
                Some("/login"),
                "{location}"
            );
        }
        for location in [
            "",
            "/auth/login",
            "https://a.test/",
            "http://a.test.b.test/",
            "http://a.test:81/",
            "/a\r\nX: 1",
        ] {
            assert_eq!(next(&endpoint, location), None, "{location}");
        }

        (endpoint.prefix, endpoint.strip) = ("/app".to_owned(), true);
        assert_eq!(next(&endpoint, "/app/login").as_deref(), Some("/login"));
        assert_eq!(next(&endpoint, "/login"), None);
    }

    #[test]
    fn an_endless_redirect_fails_unless_it_sets_a_cookie() {
        for (sets_cookie, expected) in [(false, Status::LOOP), (true, Status(302))] {
            let (endpoint, reply) = (
                Endpoint::default(),
                Reply {
                    sets_cookie,
                    ..redirect("/")
                },
            );
            let mut visit = Visit::new(&endpoint);
            assert_eq!((0..20).find_map(|_| visit.receive(&reply)), Some(expected));
        }
    }
}
