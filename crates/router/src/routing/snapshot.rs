//! A table that is indexed for lookups.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use foldhash::HashMap;

use super::activity::Activity;
use super::auth::Users;
use super::certificates::Certificates;
use super::group::{Endpoint, Group, Member};
use super::options::{Authenticator, ResponseOptions};
use super::path;
use super::target::Target;
use crate::failure::Failure;
use crate::table::{Backend, Challenge, Cidr, ForwardAuth, Listener, Table};
use crate::traffic::{Counters, RouteKey};

/// The groups of each host, longest path first.
type Hosts = HashMap<String, Vec<Arc<Group>>>;

#[derive(Default)]
pub(crate) struct Snapshot {
    pub(crate) generation: u64,
    exact: Hosts,
    /// Wildcard hosts, without their `*.`.
    wildcards: Hosts,
    /// The parsed htpasswd files, by content. The next table inherits their caches.
    users: HashMap<String, Arc<Users>>,
    /// The activity of each route ID.
    pub(crate) activity: HashMap<String, Activity>,
    /// The request counters of each route. The next table inherits them.
    pub(crate) counters: HashMap<RouteKey, Arc<Counters>>,
    pub(crate) certificates: Certificates,
    pub(crate) alpn_challenges: Certificates,
    /// The responses to HTTP-01 challenges, by host and token.
    http_challenges: HashMap<(String, String), String>,
    trusted_proxies: Vec<Cidr>,
    pub(crate) access_log: bool,
    pub(crate) listener: Listener,
    pub(crate) pages: BTreeMap<String, BTreeMap<String, String>>,
}

impl Snapshot {
    /// Indexes `table`. `target` returns the persistent state of a backend.
    pub(crate) fn new(
        table: Table,
        previous: &Self,
        target: &mut dyn FnMut(Backend) -> Arc<Target>,
    ) -> Self {
        let mut snapshot = Self {
            generation: previous.generation + 1,
            certificates: Certificates::new(table.certificates, &previous.certificates),
            trusted_proxies: table.trusted_proxies,
            access_log: table.access_log,
            listener: table.listener,
            pages: table.pages,
            ..Self::default()
        };
        let mut alpn = Vec::new();
        for challenge in table.challenges {
            match challenge {
                Challenge::Http {
                    host,
                    token,
                    response,
                } => drop(snapshot.http_challenges.insert((host, token), response)),
                Challenge::TlsAlpn(certificate) => alpn.push(certificate),
            }
        }
        snapshot.alpn_challenges = Certificates::new(alpn, &previous.alpn_challenges);

        let key = hmac::Key::new(hmac::HMAC_SHA256, table.cookie_key.0.as_bytes());
        let sign =
            |id: &str| URL_SAFE_NO_PAD.encode(&hmac::sign(&key, id.as_bytes()).as_ref()[..15]);
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for mut route in table.routes {
            let authenticator = route.forward_auth.take();
            let authenticator =
                authenticator.map(|auth| snapshot.authenticator(auth, previous, target));
            let file = route.auth.take().filter(|_| authenticator.is_none());
            let users = file.map(|file| {
                let entry = snapshot.users.entry(file.0).or_insert_with_key(|file| {
                    let cached = previous.users.get(file).cloned();
                    cached.unwrap_or_else(|| Arc::new(Users::parse(file)))
                });
                entry.clone()
            });
            let backends = std::mem::take(&mut route.backends).into_iter();
            let endpoints = backends.map(|backend| Endpoint {
                cookie: route.sticky.then(|| sign(&backend.id)),
                target: target(backend),
            });
            let endpoints = endpoints.collect();
            let normal = path::normalize(&route.path);
            let prefix = normal
                .as_deref()
                .unwrap_or(&route.path)
                .trim_end_matches('/');
            let members = groups.entry((route.host.clone(), prefix.to_owned()));
            let activity = snapshot.inherit_activity(&route.id, previous);
            let counters = snapshot.counters.entry(RouteKey::of(&route));
            let counters = counters.or_insert_with_key(|key| {
                let inherited = previous.counters.get(key).cloned();
                inherited.unwrap_or_else(|| Arc::new(Counters::of(key)))
            });
            members.or_default().push(Member {
                counters: counters.clone(),
                activity,
                authenticator,
                response: ResponseOptions::of(&route),
                route,
                users,
                endpoints,
            });
        }
        // In reverse order, each path comes before its prefixes.
        for ((host, prefix), members) in groups.into_iter().rev() {
            let entry = match host.strip_prefix("*.") {
                Some(parent) => snapshot.wildcards.entry(parent.to_owned()),
                None => snapshot.exact.entry(host.clone()),
            };
            let group = Group::new(host, prefix, members);
            entry.or_default().push(Arc::new(group));
        }
        snapshot
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        let groups = self.exact.values().chain(self.wildcards.values()).flatten();
        groups.flat_map(|group| &group.members)
    }

    fn inherit_activity(&mut self, id: &str, previous: &Self) -> Activity {
        let inherited = previous.activity.get(id).cloned().unwrap_or_default();
        self.activity
            .entry(id.to_owned())
            .or_insert(inherited)
            .clone()
    }

    fn authenticator(
        &mut self,
        auth: ForwardAuth,
        previous: &Self,
        target: &mut dyn FnMut(Backend) -> Arc<Target>,
    ) -> Authenticator {
        let ForwardAuth {
            service,
            path,
            headers,
            cookies,
            page,
        } = auth;
        let id = service.as_ref().map(|route| &route.id);
        let port = service
            .as_ref()
            .and_then(|route| Some(route.backends.first()?.address.port()));
        let key = format!("{id:?} {port:?} {path} {headers:?}");

        let service = service.map(|mut route| {
            let backends = std::mem::take(&mut route.backends).into_iter();
            let endpoints = backends.map(|backend| Endpoint {
                target: target(backend),
                cookie: None,
            });
            let member = Member {
                endpoints: endpoints.collect(),
                activity: self.inherit_activity(&route.id, previous),
                route: *route,
                ..Member::default()
            };
            Group::new(key.clone(), String::new(), vec![member])
        });
        let headers = headers
            .iter()
            .filter_map(|name| name.parse().ok())
            .collect();
        Authenticator {
            key,
            service,
            path,
            headers,
            cookies,
            page,
        }
    }

    /// Returns the group for a lowercase host and a normalized path. The exact host is tried
    /// first, and then the wildcards from the longest to the shortest. The catch-all host never
    /// gets a host that has routes, because it would receive the cookies of another owner.
    ///
    /// A path is refused if a backend could read it as leaving its route's prefix, or as belonging
    /// to a restricted route that did not match. `//admin` must not bypass the login of `/admin`.
    pub(crate) fn find(
        &self,
        host: &str,
        path: &str,
        secure: bool,
    ) -> Result<&Arc<Group>, Failure> {
        let parents = host.match_indices('.').map(|(dot, _)| &host[dot + 1..]);
        let wildcards = parents.filter_map(|parent| self.wildcards.get(parent));
        let mut hosts = self.exact.get(host).into_iter().chain(wildcards);
        let first = hosts.next().or_else(|| self.exact.get("*"));

        let mut lenient = None;
        for group in first.into_iter().chain(hosts).flatten() {
            if path::has_prefix(path.as_bytes(), group.path.as_bytes()) {
                if !group.path.is_empty() && path::hides_dot_segments(path) {
                    return Err(Failure::Path);
                }
                // URL parsers read `//x/admin` as the host `x` and the path `/admin`.
                let rest = &path[group.path.len()..];
                if lenient.is_some() && (rest.starts_with("//") || rest.starts_with("/\\")) {
                    return Err(Failure::Path);
                }
                return Ok(group);
            }
            if group.is_restricted(secure) {
                let lenient = lenient.get_or_insert_with(|| path::lenient(path));
                if lenient
                    .as_ref()
                    .is_none_or(|path| path::has_prefix(path, &group.lenient_path))
                {
                    return Err(Failure::Path);
                }
            }
        }
        Err(Failure::NoRoute)
    }

    /// Returns the response to an HTTP-01 challenge, if the request is for an open one.
    pub(crate) fn http_challenge(&self, host: &str, path: &str) -> Option<&String> {
        let token = path.strip_prefix("/.well-known/acme-challenge/")?;
        self.http_challenges
            .get(&(host.to_owned(), token.to_owned()))
    }

    pub(crate) fn trusts(&self, peer: IpAddr) -> bool {
        self.trusted_proxies
            .iter()
            .any(|range| range.contains(peer))
    }
}
