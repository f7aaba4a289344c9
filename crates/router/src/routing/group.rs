//! The routes that share a host and path, and the choice of a backend among them.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::header::{COOKIE, HeaderMap, HeaderValue};
use rand::{Rng, RngExt};
use tokio::time::Instant;

use super::activity::Activity;
use super::auth::Users;
use super::options::{Authenticator, ResponseOptions};
use super::path;
use super::target::Target;
use crate::limits::RESPONSE_TIMEOUT;
use crate::table::Route;
use crate::traffic::Counters;

const COOKIE_PREFIX: &str = "shoal_sticky=";
/// Each request earns one token and a retry costs five, so retries are a fifth of the traffic.
const RETRY_COST: u32 = 5;
/// Allows a burst of 200 retries, as when a busy backend crashes.
const RETRY_RESERVE: u32 = 200 * RETRY_COST;

/// A backend of one route.
pub(crate) struct Endpoint {
    pub(crate) target: Arc<Target>,
    /// The value of the sticky cookie, if the route is sticky.
    pub(crate) cookie: Option<String>,
}

/// One route of a group.
#[derive(Default)]
pub(crate) struct Member {
    /// The route's options. `users` and `endpoints` replace its `auth` and `backends`.
    pub(crate) route: Route,
    pub(crate) users: Option<Arc<Users>>,
    pub(crate) authenticator: Option<Authenticator>,
    pub(crate) response: Option<Arc<ResponseOptions>>,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) activity: Activity,
    pub(crate) counters: Arc<Counters>,
}

impl Member {
    pub(crate) fn weight(&self) -> u64 {
        self.route.weight.map_or(1, u64::from)
    }

    pub(crate) fn timeout(&self) -> Duration {
        // The upper bound keeps deadlines from overflowing.
        let timeout = self.route.timeout.unwrap_or(RESPONSE_TIMEOUT);
        timeout.min(Duration::from_hours(8760))
    }
}

/// The result of load balancing.
pub(crate) struct Choice<'a> {
    pub(crate) member: &'a Member,
    pub(crate) endpoint: &'a Endpoint,
    /// Whether the request's cookie named this backend.
    pub(crate) from_cookie: bool,
}

/// The routes with one host and path.
pub(crate) struct Group {
    pub(crate) host: String,
    /// The normalized prefix without a trailing slash.
    pub(crate) path: String,
    pub(crate) lenient_path: Vec<u8>,
    pub(crate) members: Vec<Member>,
    /// Whether visitors get the maintenance page.
    pub(crate) is_closed: bool,
    spent_retry_tokens: AtomicU32,
}

/// Returns whether the routes of one host and path are closed for maintenance. If another owner's
/// route takes requests, it gets all of them instead.
fn close(members: &mut [Member]) -> bool {
    let is_closed = |member: &Member| member.route.maintenance.is_some();
    if !members
        .iter()
        .any(|member| !is_closed(member) && member.weight() > 0)
    {
        return members.iter().any(is_closed);
    }

    for member in members.iter_mut().filter(|member| is_closed(member)) {
        member.route.weight = Some(0);
    }
    false
}

impl Group {
    pub(crate) fn new(host: String, path: String, mut members: Vec<Member>) -> Self {
        Self {
            host,
            lenient_path: path::lenient(&path).unwrap_or_default(),
            path,
            is_closed: close(&mut members),
            members,
            spent_retry_tokens: AtomicU32::new(0),
        }
    }

    /// Returns whether a login, an address list, a rate or the need for HTTPS restricts a request.
    pub(crate) fn is_restricted(&self, secure: bool) -> bool {
        let restricts = |Member {
                             users,
                             authenticator,
                             route,
                             ..
                         }: &Member| {
            users.is_some()
                || authenticator.is_some()
                || route.rate.is_some()
                || !route.allow.is_empty()
                || (route.https && !secure)
        };
        self.members.iter().any(restricts)
    }

    /// Chooses the backend that the sticky cookie names. Otherwise it chooses a route by weight,
    /// and the less busy of two random backends. `avoid` is chosen only if no other is available,
    /// and a backend that has stopped answering only after that.
    pub(crate) fn choose(
        &self,
        headers: &HeaderMap,
        avoid: Option<u64>,
        now: Instant,
        rng: &mut impl Rng,
    ) -> Option<Choice<'_>> {
        let preferences = [(avoid, false), (None, false), (avoid, true), (None, true)];
        preferences.into_iter().find_map(|(avoid, admits_silent)| {
            let admits = |target: &Target, has_session: bool| {
                let answers = if has_session {
                    target.silence.keeps_sessions()
                } else {
                    !target.silence.is_avoided()
                };
                (answers || admits_silent)
                    && Some(target.serial) != avoid
                    && target.backoff(now).is_none()
            };
            self.choose_among(headers, admits, rng)
        })
    }

    /// The second argument of `admits` tells whether the request's cookie names the backend.
    fn choose_among(
        &self,
        headers: &HeaderMap,
        admits: impl Fn(&Target, bool) -> bool,
        rng: &mut impl Rng,
    ) -> Option<Choice<'_>> {
        let usable = |endpoint: &&Endpoint| admits(&endpoint.target, false);
        let mut chosen = None;
        let mut total_weight = 0;
        for member in self.members.iter().filter(|member| member.weight() > 0) {
            if member.route.sticky {
                for value in sticky_cookies(headers).take(8) {
                    let named =
                        |e: &&Endpoint| e.cookie.as_ref().is_some_and(|c| c.as_bytes() == value);
                    if let Some(endpoint) = member.endpoints.iter().find(named)
                        && admits(&endpoint.target, true)
                    {
                        return Some(Choice {
                            member,
                            endpoint,
                            from_cookie: true,
                        });
                    }
                }
            }
            if member.endpoints.iter().any(|endpoint| usable(&endpoint)) {
                total_weight += member.weight();
                if chosen.is_none() || rng.random_range(0..total_weight) < member.weight() {
                    chosen = Some(member);
                }
            }
        }
        let member = chosen?;
        let endpoint = if let [only] = &member.endpoints[..] {
            only
        } else {
            let mut random = || {
                let start = rng.random_range(0..member.endpoints.len());
                let (before, after) = member.endpoints.split_at(start);
                after.iter().chain(before).find(usable)
            };
            let candidates = [random()?, random()?].into_iter();
            candidates.min_by_key(|endpoint| endpoint.target.open_requests())?
        };
        Some(Choice {
            member,
            endpoint,
            from_cookie: false,
        })
    }

    /// Returns a route that redirects and its target, for the share of the requests that such routes have.
    pub(crate) fn choose_redirect(&self) -> Option<(&Member, &str)> {
        let mut members = self.members.iter();
        members
            .clone()
            .find(|member| member.route.redirect.is_some())?;
        let total = members.clone().map(Member::weight).sum::<u64>();
        let (point, mut sum) = (rand::random_range(0..total.max(1)), 0);
        let chosen = members.find(|member| {
            sum += member.weight();
            point < sum
        })?;
        Some((chosen, chosen.route.redirect.as_deref()?))
    }

    /// Returns the routes that should receive requests but have no backend.
    pub(crate) fn without_backends(&self) -> impl Iterator<Item = &Member> {
        let members = self.members.iter();
        members.filter(|member| member.weight() > 0 && member.endpoints.is_empty())
    }

    /// Returns when the first backend ends its backoff, or `None` if there is no backend.
    pub(crate) fn next_available(&self, now: Instant) -> Option<Instant> {
        let members = self.members.iter().filter(|member| member.weight() > 0);
        let endpoints = members.flat_map(|member| &member.endpoints);
        let ends = endpoints.map(|endpoint| endpoint.target.backoff(now).unwrap_or(now));
        ends.min()
    }

    /// Adds one request to the retry budget. A full budget is only read.
    pub(crate) fn earn_retry(&self) {
        let earn = |spent: u32| spent.checked_sub(1);
        let _ = self.spent_retry_tokens.fetch_update(Relaxed, Relaxed, earn);
    }

    /// Takes one retry from the budget, and returns whether there was one.
    pub(crate) fn spend_retry(&self) -> bool {
        let spend = |spent| Some(spent + RETRY_COST).filter(|&spent| spent <= RETRY_RESERVE);
        let result = self
            .spent_retry_tokens
            .fetch_update(Relaxed, Relaxed, spend);
        result.is_ok()
    }

    /// Returns the `Set-Cookie` value that a response needs after `choice`, if any.
    pub(crate) fn set_cookie(&self, choice: &Choice<'_>, secure: bool) -> Option<HeaderValue> {
        let value = choice
            .endpoint
            .cookie
            .as_ref()
            .filter(|_| !choice.from_cookie)?;
        let unusable = self.path.is_empty() || self.path.contains(';');
        let path = if unusable { "/" } else { &self.path };
        let secure = if secure { "; Secure" } else { "" };
        let cookie = format!("{COOKIE_PREFIX}{value}; Path={path}; HttpOnly; SameSite=Lax{secure}");
        cookie.try_into().ok()
    }
}

/// Returns the values of all sticky cookies. A client has one for each sticky path.
fn sticky_cookies(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(COOKIE).into_iter();
    lines
        .flat_map(|line| line.as_bytes().split(|&byte| byte == b';'))
        .filter_map(|cookie| cookie.trim_ascii().strip_prefix(COOKIE_PREFIX.as_bytes()))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;
    use crate::routing::target::Lease;
    use crate::table::Backend;

    /// Creates a group from the weight and the number of backends of each route.
    fn group(routes: &[(u32, usize)]) -> Group {
        let backend = Backend {
            id: String::new(),
            address: ([127, 0, 0, 1], 1).into(),
            tls: None,
        };
        let endpoint = |_| Endpoint {
            target: Arc::new(Target::new(backend.clone(), Arc::default())),
            cookie: None,
        };
        let members = routes.iter().map(|&(weight, backends)| Member {
            route: Route {
                weight: Some(weight),
                ..Route::default()
            },
            endpoints: (0..backends).map(endpoint).collect(),
            ..Member::default()
        });
        Group::new(String::new(), String::new(), members.collect())
    }

    /// Returns how many of 1,000 requests each backend receives.
    fn shares(group: &Group, avoid: Option<u64>, now: Instant) -> Vec<usize> {
        let mut rng = StdRng::seed_from_u64(1);
        let chosen: Vec<_> = (0..1000)
            .filter_map(|_| group.choose(&HeaderMap::new(), avoid, now, &mut rng))
            .map(|choice| choice.endpoint.target.serial)
            .collect();
        let endpoints = group.members.iter().flat_map(|member| &member.endpoints);
        let count = |e: &Endpoint| chosen.iter().filter(|&&s| s == e.target.serial).count();
        endpoints.map(count).collect()
    }

    #[test]
    fn weights_divide_requests_among_routes_with_backends() {
        let shares = shares(
            &group(&[(0, 1), (90, 1), (50, 0), (10, 1)]),
            None,
            Instant::now(),
        );
        assert_eq!((shares[0], shares[1] + shares[2]), (0, 1000));
        assert!((70..130).contains(&shares[2]), "{shares:?}");
    }

    #[test]
    fn a_busy_backend_receives_fewer_requests() {
        let group = group(&[(1, 2)]);
        let _lease = Lease::new(&group.members[0].endpoints[0].target);
        assert!(shares(&group, None, Instant::now())[0] < 300);
    }

    #[test]
    fn a_failed_backend_is_left_out_for_a_doubling_time() {
        let group = group(&[(1, 2)]);
        let [first, second] = [0, 1].map(|i| &group.members[0].endpoints[i].target);
        let mut now = Instant::now();
        assert_eq!(shares(&group, Some(first.serial), now), [0, 1000]);
        for seconds in [1, 2, 4, 8, 10, 10] {
            first.record_failure(now);
            first.record_failure(now);
            now += Duration::from_secs(seconds);
            let just_before = now - Duration::from_millis(5);
            assert_eq!(shares(&group, Some(second.serial), just_before), [0, 1000]);
            assert_eq!(shares(&group, Some(second.serial), now), [1000, 0]);
        }
    }

    #[test]
    fn silent_backends_are_avoided_unless_all_are_silent() {
        let group = group(&[(1, 1), (1, 1)]);
        let silence = |member: usize| {
            let silence = &group.members[member].endpoints[0].target.silence;
            silence.record_loss(1.0);
            while !silence.is_silent() {
                silence.end_round();
            }
            shares(&group, None, Instant::now())
        };

        assert_eq!(silence(0), [0, 1000]);
        assert!(silence(1).iter().all(|&share| share > 400));
    }

    #[test]
    fn retries_are_a_fifth_of_the_requests_after_the_reserve() {
        let group = group(&[]);
        assert_eq!((0..1000).filter(|_| group.spend_retry()).count(), 200);
        let retried = (0..1000).filter(|_| {
            group.earn_retry();
            group.spend_retry()
        });
        assert_eq!(retried.count(), 200);
    }
}
