//! The route options for compression, headers, TLS to tasks, forward authentication and rates.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    Route, RouteError,
    parse::{
        invalid, is_host_name, is_request_path, parse_duration, parse_port, split, split_path,
    },
};
use crate::{
    spec::{ServiceSpec, name::check_reference},
    units,
};

const OPTIONS: &str = "one of allow=, allow-http, auth=, body=, burst=, cert=, compress, drain=, \
    forward-auth=, forward-auth-cookie=, forward-auth-header=, forward-auth-page=, \
    h2c, header=, hide-password, hsts, hsts-preload, \
    hsts-subdomains, idle=, rate=, ready=, redirect=, share=, stands-for=, sticky, strip, timeout=, tls or weight=";
const DAY: u32 = 24 * 3600;
const MAX_REQUESTS: u32 = 1_000_000;
const MAX_HEADERS: usize = 32;
const MAX_HEADER_BYTES: usize = 4096;
/// The headers that describe a message's framing, its connection or its origin.
const RESERVED_HEADERS: &str = "connection content-encoding content-length content-range expect \
    host keep-alive proxy-connection te trailer transfer-encoding upgrade x-forwarded-for \
    x-forwarded-host x-forwarded-port x-forwarded-prefix x-forwarded-proto x-real-ip";

/// The options of a route that change how its requests are proxied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProxyOptions {
    /// Responses are compressed with gzip or zstd.
    pub compress: bool,
    /// Response headers by lowercase name. An empty value removes the header.
    pub headers: Vec<(String, String)>,
    /// The `max-age` of `Strict-Transport-Security`, in seconds.
    pub hsts: Option<u32>,
    pub hsts_subdomains: bool,
    pub hsts_preload: bool,
    /// The tasks speak TLS.
    pub tls: bool,
    /// Plain HTTP is served instead of being redirected to HTTPS.
    pub allow_http: bool,
    /// Tasks do not receive the `Authorization` header that `auth=` has checked.
    pub hide_password: bool,
    pub forward_auth: Option<ForwardAuth>,
    /// The lowercase names of the headers that tasks receive from the authentication service.
    pub forward_auth_headers: Vec<String>,
    /// The names of the cookies that clients receive from an approval. An empty list selects all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub forward_auth_cookies: Vec<String>,
    /// The path and query of the authentication service's page that replaces its status 401.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forward_auth_page: Option<String>,
    pub rate: Option<Rate>,
    /// The requests that a client may send at once; `None` selects [`Rate::requests`].
    pub burst: Option<u32>,
    /// The host that tasks see in requests. Their redirects stay on the route's own host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stands_for: Option<String>,
}

/// The service that decides whether a request is admitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardAuth {
    /// The service's name. In a stored route, it includes the prefix of the service's stack.
    pub service: String,
    /// The port of one of that service's routes.
    pub port: u16,
    /// The path and query to request.
    pub path: String,
}

impl ForwardAuth {
    /// Returns whether `spec` is the named service, and has a route to the port.
    pub fn is_served_by(&self, spec: &ServiceSpec) -> bool {
        let mut routes = spec.extensions.routes.iter();
        spec.name.eq_ignore_ascii_case(&self.service) && routes.any(|route| route.port == self.port)
    }
}

/// The average number of requests that one client may send.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rate {
    pub requests: u32,
    pub period: Duration,
}

impl ProxyOptions {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn has_session_options(&self) -> bool {
        self.forward_auth_page.is_some() || !self.forward_auth_cookies.is_empty()
    }

    /// Applies one option, such as `rate=10/s`.
    pub fn set(&mut self, option: &str) -> Result<(), RouteError> {
        match split(option, '=') {
            ("compress", None) => self.compress = true,
            ("tls", None) => self.tls = true,
            ("allow-http", None) => self.allow_http = true,
            ("hide-password", None) => self.hide_password = true,
            ("header", Some(text)) => self.headers.push(parse_header(text)?),
            ("hsts", None) => self.hsts = Some(365 * DAY),
            ("hsts", Some(text)) => {
                let error = || invalid("hsts", text, "a duration such as 0s, 1h or 180d");
                self.hsts = Some(parse_age(text).ok_or_else(error)?);
            }
            ("hsts-subdomains", None) => self.hsts_subdomains = true,
            ("hsts-preload", None) => self.hsts_preload = true,
            ("forward-auth", Some(text)) => self.forward_auth = Some(parse_forward_auth(text)?),
            ("forward-auth-header", Some(text)) => {
                let name = parse_header_name("forward-auth-header", text)?;
                if !self.forward_auth_headers.contains(&name) {
                    self.forward_auth_headers.push(name);
                }
            }
            ("forward-auth-cookie", Some(text)) => {
                self.forward_auth_cookies.push(parse_cookie_name(text)?);
            }
            ("forward-auth-page", Some(text)) => self.forward_auth_page = Some(parse_page(text)?),
            ("rate", Some(text)) => {
                let expected = "1 to 1000000 requests per 1s to 24h, such as 10/s, 100/m or 5/10m";
                self.rate = Some(parse_rate(text).ok_or_else(|| invalid("rate", text, expected))?);
            }
            ("burst", Some(text)) => {
                let error = || invalid("burst", text, "a number from 1 to 1000000");
                self.burst = Some(parse_requests(text).ok_or_else(error)?);
            }
            ("stands-for", Some(text)) if is_host_name(text) => {
                self.stands_for = Some(text.to_ascii_lowercase());
            }
            ("stands-for", Some(text)) => {
                return Err(invalid(
                    "stands-for",
                    text,
                    "a name such as shop.example.com",
                ));
            }
            _ if self.headers.is_empty() => return Err(invalid("the option", option, OPTIONS)),
            _ => {
                let expected =
                    "a route option; quote a header that has commas, as in header=\"Vary: A, B\"";
                return Err(invalid("the option", option, expected));
            }
        }
        Ok(())
    }

    /// Returns the value of `Strict-Transport-Security`.
    pub fn hsts_header(&self) -> Option<String> {
        let mut value = format!("max-age={}", self.hsts?);
        value.extend(self.hsts_subdomains.then_some("; includeSubDomains"));
        value.extend(self.hsts_preload.then_some("; preload"));
        Some(value)
    }
}

impl Route {
    /// Returns whether these are the routes that `shoal project fork --route` creates.
    pub fn are_stand_ins(routes: &[Self]) -> bool {
        !routes.is_empty() && routes.iter().all(|own| own.proxy.stands_for.is_some())
    }

    /// Refuses options that contradict each other or would have no effect.
    pub fn check_proxy_options(&self) -> Result<(), RouteError> {
        let proxy = &self.proxy;
        let (headers, copied) = (&proxy.headers, &proxy.forward_auth_headers);
        let sizes = headers.iter().map(|(name, value)| name.len() + value.len());
        let size: usize = sizes.chain(copied.iter().map(String::len)).sum();
        let sets_hsts = headers
            .iter()
            .any(|(name, _)| name == "strict-transport-security");

        let conflict = if headers.len().max(copied.len()) > MAX_HEADERS || size > MAX_HEADER_BYTES {
            "a route can have header= and forward-auth-header= 32 times each, with 4096 bytes in all"
        } else if proxy.hsts.is_none() && (proxy.hsts_subdomains || proxy.hsts_preload) {
            "hsts-subdomains and hsts-preload need the option hsts"
        } else if proxy.hsts.is_some() && sets_hsts {
            "hsts and header= both set Strict-Transport-Security: remove one of them"
        } else if proxy.allow_http && !self.https {
            "allow-http needs HTTPS: remove http:// from the route"
        } else if proxy.hide_password && self.auth.is_none() {
            "hide-password needs the option auth="
        } else if proxy.stands_for.is_some() && self.auth.is_none() {
            "stands-for= needs the option auth="
        } else if proxy.forward_auth.is_some() && self.auth.is_some() {
            "a route can have auth= or forward-auth=, but not both"
        } else if proxy.forward_auth.is_none() && !copied.is_empty() {
            "forward-auth-header= needs the option forward-auth="
        } else if proxy.forward_auth.is_none() && proxy.has_session_options() {
            "forward-auth-cookie= and forward-auth-page= need the option forward-auth="
        } else if proxy.forward_auth_cookies.len() > MAX_HEADERS {
            "a route can have forward-auth-cookie= 32 times"
        } else if proxy.rate.is_none() && proxy.burst.is_some() {
            "burst= needs the option rate="
        } else if self.redirect.is_some() && (proxy.tls || proxy.compress) {
            "tls and compress have no effect on a redirect: remove them"
        } else if self.host == Self::CATCH_ALL && self.cert.is_some() {
            "the host * uses the router's default certificate: remove cert=, and see shoal router update --help"
        } else {
            return Ok(());
        };
        Err(RouteError::Conflict(conflict))
    }
}

/// Parses `NAME: VALUE`. If the text is in quotes, `""` stands for one quote.
fn parse_header(text: &str) -> Result<(String, String), RouteError> {
    let error = |expected| invalid("header", text, expected);
    let line = match text.strip_prefix('"') {
        Some(rest) => {
            let inner = rest.strip_suffix('"');
            let inner = inner.filter(|inner| !inner.replace("\"\"", "").contains('"'));
            let inner =
                inner.ok_or_else(|| error("a closing quote, and doubled quotes before it"))?;
            inner.replace("\"\"", "\"")
        }
        None => text.to_owned(),
    };

    let is_printable = line.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    let parts = line.split_once(':').filter(|_| is_printable);
    let (name, value) = parts.ok_or_else(|| error("NAME: VALUE in printable ASCII"))?;
    Ok((parse_header_name("header", name)?, value.trim().to_owned()))
}

fn parse_header_name(field: &'static str, text: &str) -> Result<String, RouteError> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if !(1..=128).contains(&text.len()) || !text.bytes().all(is_valid) {
        return Err(invalid(
            field,
            text,
            "a name of at most 128 letters, digits, '-' and '_'",
        ));
    }

    let name = text.to_ascii_lowercase();
    if RESERVED_HEADERS.split(' ').any(|reserved| reserved == name) {
        return Err(invalid(
            field,
            text,
            "a header that the router does not manage itself",
        ));
    }
    Ok(name)
}

/// Parses a duration, a number of days or a number of seconds into seconds.
fn parse_age(text: &str) -> Option<u32> {
    match text.strip_suffix('d') {
        Some(days) => days.parse::<u32>().ok()?.checked_mul(DAY),
        None if text.bytes().all(|byte| byte.is_ascii_digit()) => text.parse().ok(),
        None => units::label_duration(text)?.as_secs().try_into().ok(),
    }
}

fn parse_forward_auth(text: &str) -> Result<ForwardAuth, RouteError> {
    let (authority, path) = split_path(text.strip_prefix("http://").unwrap_or(text));
    let (service, port) = split(authority, ':');
    let path = if path.is_empty() { "/" } else { path };

    match port.map_or(Ok(80), parse_port) {
        Ok(port) if check_reference(service).is_ok() && is_request_path(path) => Ok(ForwardAuth {
            service: service.to_owned(),
            port,
            path: path.to_owned(),
        }),
        // A URL may hold a password.
        _ => Err(invalid(
            "forward-auth",
            if text.contains('@') { "…" } else { text },
            "a service of this swarm with its port and a path, such as login:9091/verify",
        )),
    }
}

fn parse_cookie_name(text: &str) -> Result<String, RouteError> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if !(1..=128).contains(&text.len()) || !text.bytes().all(is_valid) {
        let expected = "a name of at most 128 letters, digits, '-', '_' and '.'";
        return Err(invalid("forward-auth-cookie", text, expected));
    }
    Ok(text.to_owned())
}

fn parse_page(text: &str) -> Result<String, RouteError> {
    if !is_request_path(text) || text.replacen("{url}", "", 1).contains(['{', '}']) {
        let expected = "a path with at most one {url}, such as /oauth2/sign_in?rd={url}";
        return Err(invalid("forward-auth-page", text, expected));
    }
    Ok(text.to_owned())
}

fn parse_requests(text: &str) -> Option<u32> {
    text.parse()
        .ok()
        .filter(|count| (1..=MAX_REQUESTS).contains(count))
}

fn parse_rate(text: &str) -> Option<Rate> {
    let (requests, period) = text.split_once('/')?;
    let period = match period {
        "s" | "sec" | "second" => "1s",
        "m" | "min" | "minute" => "1m",
        "h" | "hr" | "hour" => "1h",
        "d" | "1d" | "day" => "24h",
        duration => duration,
    };
    Some(Rate {
        requests: parse_requests(requests)?,
        period: parse_duration(period, 1)?,
    })
}
