//! The parser for route labels.

use std::time::Duration;

use super::Route;
use crate::{
    spec::name::{MAX_SCOPED_NAME, check_name, check_stack_name},
    units::{self, Base},
};

const MAX_LABEL_BYTES: usize = 4096;
const MAX_PATH_BYTES: usize = 1024;
const MAX_WEIGHT: u32 = 10_000;
const MAX_SECONDS: u64 = 24 * 3600;
/// Routers report activity once a second, so a shorter idle time could stop a service that is in use.
const MIN_IDLE_SECONDS: u64 = 5;

/// Why a route label is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    #[error("the route is longer than {MAX_LABEL_BYTES} bytes")]
    TooLong,
    #[error("the route has no port: add the port that the container listens on, as in {0}:8000")]
    NoPort(String),
    #[error("{field} {value:?} is not valid: expected {expected}")]
    Invalid {
        field: &'static str,
        value: String,
        expected: &'static str,
    },
    #[error("the option {0} is given twice")]
    Repeated(String),
    #[error("cert= needs HTTPS: remove http:// from the route")]
    CertificateWithoutHttps,
    #[error("{0}")]
    Conflict(&'static str),
}

impl Route {
    /// Parses `[http://]HOST[/PATH]:PORT[,OPTION…]` as the route called `name`. A redirect needs no port.
    pub fn parse(name: &str, text: &str) -> Result<Self, RouteError> {
        if text.len() > MAX_LABEL_BYTES {
            return Err(RouteError::TooLong);
        }
        let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if name.len() > 128 || !name.bytes().all(is_name_byte) {
            let expected = "at most 128 letters, digits, '-', '_' and '.'";
            return Err(invalid("the name", name, expected));
        }
        let mut parts = Self::fields(text).map(str::trim);
        let target = parts.next().unwrap_or_default();
        let (https, rest) = split_scheme(target);
        if rest.contains("://") {
            return Err(invalid("the URL", target, "http:// or https://"));
        }
        let (location, port) = split(rest, ':');
        let (host, path) = split_path(location);
        let mut route = Self {
            name: name.to_owned(),
            host: parse_host(host)?,
            path: parse_path(path)?,
            port: port.map(parse_port).transpose()?.unwrap_or(0),
            https,
            ..Self::default()
        };
        let mut seen = Vec::new();
        for option in parts {
            let (key, value) = split(option, '=');
            route.set_option(key, value, option)?;
            if seen.contains(&key)
                && !matches!(
                    key,
                    "allow" | "share" | "header" | "forward-auth-cookie" | "forward-auth-header"
                )
            {
                return Err(RouteError::Repeated(key.to_owned()));
            }
            seen.push(key);
        }
        if route.redirect.is_some() {
            route.port = 0;
        } else if route.port == 0 {
            return Err(RouteError::NoPort(target.to_owned()));
        }
        if route.cert.is_some() && !https {
            return Err(RouteError::CertificateWithoutHttps);
        }
        route.check_proxy_options()?;
        Ok(route)
    }

    /// Splits a route at its commas, except those within the quotes of `header="…"`.
    pub fn fields(text: &str) -> impl Iterator<Item = &str> {
        let mut rest = Some(text);
        std::iter::from_fn(move || {
            let text = rest?;
            let has_quotes = text.trim_start().starts_with("header=\"");
            let mut is_quoted = false;
            let parts = text.split_once(|c: char| {
                is_quoted ^= has_quotes && c == '"';
                c == ',' && !is_quoted
            });
            rest = parts.map(|(_, rest)| rest);
            Some(parts.map_or(text, |(field, _)| field))
        })
    }

    fn set_option(
        &mut self,
        key: &str,
        value: Option<&str>,
        option: &str,
    ) -> Result<(), RouteError> {
        match (key, value) {
            ("strip", None) => self.strip = true,
            ("h2c", None) => self.h2c = true,
            ("sticky", None) => self.sticky = true,
            ("weight", Some(text)) => {
                let weight = text.parse().ok().filter(|weight| *weight <= MAX_WEIGHT);
                let error = || invalid("weight", text, "a number from 0 to 10000");
                self.weight = Some(weight.ok_or_else(error)?);
            }
            ("redirect", Some(text)) => self.redirect = Some(parse_redirect(text)?),
            ("auth", Some(text)) => self.auth = Some(parse_secret("auth", text)?),
            ("cert", Some(text)) => self.cert = Some(parse_secret("cert", text)?),
            ("allow", Some(text)) => {
                let expected = "an IP address or a range such as 192.0.2.0/24";
                let range = text.parse().map_err(|_| invalid("allow", text, expected))?;
                self.allow.push(range);
            }
            ("ready", Some(text)) => {
                if !is_request_path(text) {
                    return Err(invalid("ready", text, "a path such as /healthz"));
                }
                self.ready = Some(text.to_owned());
            }
            ("body", Some(text)) => {
                let error = || invalid("body", text, "a size such as 512k, 10m or 1g");
                let size = units::size(text, Base::Binary).map_err(|_| error())?;
                // As in nginx, zero means that there is no limit.
                self.body = (size > 0).then_some(size);
            }
            ("timeout", Some(text)) => {
                let error = || invalid("timeout", text, "a duration from 1s to 24h");
                self.timeout = Some(parse_duration(text, 1).ok_or_else(error)?);
            }
            ("drain", Some(text)) => {
                let error = || invalid("drain", text, "a duration from 0s to 24h");
                self.drain = Some(parse_duration(text, 0).ok_or_else(error)?);
            }
            ("idle", Some(text)) => {
                let error = || invalid("idle", text, "a duration from 5s to 24h");
                self.idle = Some(parse_duration(text, MIN_IDLE_SECONDS).ok_or_else(error)?);
            }
            ("share", Some(text)) => {
                let expected = "the name of a stack, or of a service without a stack";
                check_stack_name(text).map_err(|_| invalid("share", text, expected))?;
                self.share.push(text.to_owned());
            }
            _ => self.proxy.set(option)?,
        }
        Ok(())
    }
}

pub(super) fn invalid(field: &'static str, value: &str, expected: &'static str) -> RouteError {
    RouteError::Invalid {
        field,
        value: value.chars().take(100).collect(),
        expected,
    }
}

pub(super) fn split(text: &str, separator: char) -> (&str, Option<&str>) {
    let parts = text.split_once(separator);
    parts.map_or((text, None), |(first, rest)| (first, Some(rest)))
}

/// Returns whether `text` is an HTTPS URL, which is the default, and the text after the scheme.
fn split_scheme(text: &str) -> (bool, &str) {
    match text.strip_prefix("http://") {
        Some(rest) => (false, rest),
        None => (true, text.strip_prefix("https://").unwrap_or(text)),
    }
}

pub(super) fn split_path(text: &str) -> (&str, &str) {
    text.split_at(text.find('/').unwrap_or(text.len()))
}

/// Returns whether `text` is a path, with an optional query, that the router can request.
pub(super) fn is_request_path(text: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_graphic() && !b"\"#<>`".contains(&byte);
    text.starts_with('/') && text.bytes().all(is_valid) && text.len() <= MAX_PATH_BYTES
}

pub(super) fn is_host_name(name: &str) -> bool {
    let is_label = |label: &str| check_name(label).is_ok() && !label.contains('_');
    name.len() <= 253 && name.split('.').all(is_label)
}

fn parse_host(text: &str) -> Result<String, RouteError> {
    let name = text.strip_prefix("*.").unwrap_or(text);
    if text.len() > 253 || !(is_host_name(name) || text == Route::CATCH_ALL) {
        let expected = "a name such as shop.example.com, *.example.com or *, with international names in Punycode";
        return Err(invalid("the host", text, expected));
    }
    Ok(text.to_ascii_lowercase())
}

/// Accepts only normalized paths, because requests are normalized before they are matched.
fn parse_path(text: &str) -> Result<String, RouteError> {
    let path = text.strip_suffix('/').unwrap_or(text);
    let is_path_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~@+".contains(&byte);
    let is_segment =
        |segment: &str| !matches!(segment, "" | "." | "..") && segment.bytes().all(is_path_byte);
    if path.len() > MAX_PATH_BYTES || !path.split('/').skip(1).all(is_segment) {
        let expected = "a prefix such as /api/v1, of at most 1024 letters, digits and -._~@+";
        return Err(invalid("the path", text, expected));
    }
    Ok(path.to_owned())
}

pub(super) fn parse_port(text: &str) -> Result<u16, RouteError> {
    let port = text.parse().ok().filter(|port| *port != 0);
    port.ok_or_else(|| {
        invalid(
            "the port",
            text,
            "a number from 1 to 65535, as in HOST/PATH:PORT",
        )
    })
}

fn parse_redirect(text: &str) -> Result<String, RouteError> {
    let (authority, path) = split_path(split_scheme(text).1);
    let (host, port) = split(authority, ':');
    if is_host_name(host)
        && port.is_none_or(|port| parse_port(port).is_ok())
        && parse_path(path).is_ok()
    {
        return Ok(text.to_owned());
    }
    Err(invalid(
        "redirect",
        text,
        "a host or URL such as https://example.com/new",
    ))
}

fn parse_secret(field: &'static str, text: &str) -> Result<String, RouteError> {
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=MAX_SCOPED_NAME).contains(&text.len()) && text.bytes().all(is_name_byte) {
        return Ok(text.to_owned());
    }
    // The value may be a password that was given instead of a secret's name.
    Err(invalid(field, "…", "the name of a secret"))
}

pub(super) fn parse_duration(text: &str, min_seconds: u64) -> Option<Duration> {
    let duration = units::label_duration(text)?;
    let range = Duration::from_secs(min_seconds)..=Duration::from_secs(MAX_SECONDS);
    range.contains(&duration).then_some(duration)
}
