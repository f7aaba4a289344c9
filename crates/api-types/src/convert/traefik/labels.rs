//! Sorts Traefik's labels into routers, services and middlewares, and refuses the labels that Shoal does not implement.

use std::collections::BTreeMap;

use shoal_types::spec::ProxyOptions;

use super::middleware::{self, Fields};
use crate::convert::{
    error::{Result, SpecError},
    options::{Labels, invalid},
};

const PREFIX: &str = "traefik.";

/// A label, whose key is kept for error messages.
#[derive(Clone, Copy)]
pub(super) struct Label<'a> {
    pub(super) key: &'a str,
    pub(super) value: &'a str,
}

impl<'a> Label<'a> {
    /// Returns the items of a comma-separated value.
    pub(super) fn items(self) -> impl Iterator<Item = &'a str> {
        let items = self.value.split(',').map(str::trim);
        items.filter(|item| !item.is_empty())
    }

    /// Parses a boolean as Go does.
    pub(super) fn flag(self) -> Result<bool> {
        match self.value.to_ascii_lowercase().as_str() {
            "true" | "t" | "1" => Ok(true),
            "false" | "f" | "0" => Ok(false),
            _ => Err(invalid(self.key, "expected true or false")),
        }
    }

    fn port(self) -> Result<u16> {
        let port = self.value.parse().ok().filter(|port| *port != 0);
        port.ok_or_else(|| invalid(self.key, "expected a port from 1 to 65535"))
    }

    /// The value is not quoted, because it may hold a password hash.
    pub(super) fn unsupported(self, reason: &str) -> SpecError {
        let message = format!("the label {} is not supported: {reason}", self.key);
        SpecError::invalid(format!("Labels.{}", self.key), message)
    }
}

#[derive(Default)]
pub(super) struct Router<'a> {
    pub(super) rule: Option<Label<'a>>,
    pub(super) service: Option<Label<'a>>,
    pub(super) middlewares: Option<Label<'a>>,
    pub(super) priority: Option<Label<'a>>,
    pub(super) is_https: bool,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Service {
    pub(super) port: Option<u16>,
    pub(super) h2c: bool,
    pub(super) tls: bool,
    pub(super) sticky: bool,
}

pub(super) enum Middleware<'a> {
    RedirectToHttps,
    StripPrefix(Label<'a>),
    AllowList(Label<'a>),
    /// One of [`middleware::TYPES`].
    Options(Fields<'a>),
}

/// The objects that the labels of one service define, by lowercase name.
#[derive(Default)]
pub(super) struct Config<'a> {
    pub(super) routers: BTreeMap<String, Router<'a>>,
    pub(super) services: BTreeMap<String, Service>,
    pub(super) middlewares: BTreeMap<String, Middleware<'a>>,
    /// The port of the services that have none.
    pub(super) port: Option<u16>,
}

/// Returns the labels that start with `traefik.`, in any case.
pub(super) fn select(labels: &Labels) -> impl Iterator<Item = Label<'_>> {
    let labels = labels.iter().map(|(key, value)| Label {
        key,
        value: value.trim(),
    });
    labels.filter(|label| {
        let start = label.key.get(..PREFIX.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(PREFIX))
    })
}

pub(super) fn is_enabled(labels: &Labels) -> Result<bool> {
    let enable = select(labels).find(|label| label.key.eq_ignore_ascii_case("traefik.enable"));
    enable.map_or(Ok(true), Label::flag)
}

/// Returns the labels `traefik.http.KIND.NAME.FIELD`, each after its lowercase name and field.
/// They are not validated. A service that is not enabled has none.
pub(super) fn of_kind<'a>(labels: &'a Labels, kind: &str) -> Vec<(String, String, Label<'a>)> {
    if !is_enabled(labels).unwrap_or(false) {
        return Vec::new();
    }

    let prefix = format!("{PREFIX}http.{kind}.");
    let split = |label: Label<'a>| {
        let key = label.key.to_ascii_lowercase();
        let (name, field) = key.strip_prefix(&prefix)?.split_once('.')?;
        Some((name.to_owned(), field.to_owned(), label))
    };
    select(labels).filter_map(split).collect()
}

impl<'a> Config<'a> {
    /// Returns an empty configuration if `traefik.enable` is false.
    pub(super) fn read(labels: &'a Labels) -> Result<Self> {
        let mut config = Self::default();
        if !is_enabled(labels)? {
            return Ok(config);
        }
        for label in select(labels) {
            let key = label.key.to_ascii_lowercase();
            match key.splitn(5, '.').collect::<Vec<_>>()[1..] {
                // These select a Traefik instance and its path to the tasks.
                ["enable" | "constraint-label"] | ["docker" | "swarm", "network" | "lbswarm"] => {}
                ["port"] => config.port = Some(label.port()?),
                ["http", "routers", name, field] => config.router(name, field, label)?,
                ["http", "services", name, field] => config.service(name, field, label)?,
                ["http", "middlewares", name, field] => config.middleware(name, field, label)?,
                _ => {
                    let reason = "only the HTTP routers of Traefik 2 and 3 are implemented";
                    return Err(label.unsupported(reason));
                }
            }
        }

        // A middleware is checked even if no router uses it.
        for defined in config.middlewares.values() {
            if let Middleware::Options(fields) = defined {
                middleware::apply(fields, &mut ProxyOptions::default())?;
            }
        }
        Ok(config)
    }

    fn router(&mut self, name: &str, field: &str, label: Label<'a>) -> Result<()> {
        let router = self.routers.entry(name.to_owned()).or_default();
        match field {
            "rule" => router.rule = Some(label),
            "service" => router.service = Some(label),
            "middlewares" => router.middlewares = Some(label),
            "priority" => router.priority = Some(label),
            "tls" => router.is_https |= label.flag()?,
            "entrypoints" => {
                for entry_point in label.items() {
                    match entry_point.to_ascii_lowercase().as_str() {
                        "web" | "http" => {}
                        "websecure" | "web-secure" | "https" => router.is_https = true,
                        // It may be a private port, whose routes must not become public.
                        _ => {
                            return Err(label.unsupported(&format!(
                                "the entry point {entry_point:?} is unknown; use web (port 80) or websecure (port 443)"
                            )));
                        }
                    }
                }
            }
            _ if field == "tls.certresolver" || field.starts_with("tls.domains[") => {
                router.is_https = true;
            }
            _ => {
                let reason = "a router can have rule, entrypoints, middlewares, service, tls, tls.certresolver and tls.domains";
                return Err(label.unsupported(reason));
            }
        }
        Ok(())
    }

    fn service(&mut self, name: &str, field: &str, label: Label<'a>) -> Result<()> {
        let service = self.services.entry(name.to_owned()).or_default();
        match (field.strip_prefix("loadbalancer."), label.value) {
            (Some("server.port"), _) => service.port = Some(label.port()?),
            (Some("server.scheme"), scheme @ ("http" | "h2c")) => service.h2c = scheme == "h2c",
            (Some("server.scheme"), "https") => service.tls = true,
            (Some("passhostheader"), _) if label.flag()? => {}
            (Some("sticky" | "sticky.cookie"), _) => service.sticky |= label.flag()?,
            (Some("sticky.cookie.name" | "sticky.cookie.secure" | "sticky.cookie.httponly"), _) => {
                service.sticky = true;
            }
            _ => {
                let reason = "a load balancer can have server.port, server.scheme (http, https or h2c), passhostheader=true and sticky.cookie";
                return Err(label.unsupported(reason));
            }
        }
        Ok(())
    }

    fn middleware(&mut self, name: &str, field: &str, label: Label<'a>) -> Result<()> {
        let kind = field.split('.').next().unwrap_or_default();
        if let Some(Middleware::Options(fields)) = self.middlewares.get_mut(name)
            && fields
                .keys()
                .next()
                .is_some_and(|other| other.split('.').next() == Some(kind))
        {
            fields.insert(field.to_owned(), label);
            return Ok(());
        }

        let middleware = match (field, label.value) {
            _ if middleware::TYPES.contains(&kind) => {
                Middleware::Options([(field.to_owned(), label)].into())
            }
            ("redirectscheme.scheme", "https")
            | ("redirectscheme.port", "443")
            | ("redirectscheme.permanent", _) => Middleware::RedirectToHttps,
            ("stripprefix.prefixes", _) => Middleware::StripPrefix(label),
            ("stripprefix.forceslash", _) => return Ok(()),
            ("ipallowlist.sourcerange" | "ipwhitelist.sourcerange", _) => {
                if label.items().next().is_none() {
                    return Err(invalid(label.key, "expected addresses or ranges"));
                }
                Middleware::AllowList(label)
            }
            _ if field.starts_with("basicauth.") => {
                let reason = "store the users in a secret, and define the route with x-routes or --route and auth=SECRET";
                return Err(label.unsupported(reason));
            }
            _ => {
                let reason = "only redirectscheme to https, stripprefix.prefixes, ipallowlist.sourcerange, compress, errors, headers, forwardauth and ratelimit are implemented";
                return Err(label.unsupported(reason));
            }
        };
        let is_redirect =
            |middleware: &Middleware<'_>| matches!(middleware, Middleware::RedirectToHttps);
        let may_repeat = is_redirect(&middleware);
        match self.middlewares.insert(name.to_owned(), middleware) {
            Some(other) if !(may_repeat && is_redirect(&other)) => {
                Err(invalid(label.key, "a middleware can have only one type"))
            }
            _ => Ok(()),
        }
    }
}
