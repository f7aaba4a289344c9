//! The times of orders, retries and renewals, and the choice of the challenge.

use std::time::Duration;

use rand::{Rng, RngExt};
use shoal_acme::{ChallengeKind, Reach, RenewalWindow, Validity};
use shoal_types::{
    Timestamp,
    object::{Certificate, CertificateState, Cluster, IssuedCertificate, OrderFailure},
};

pub(super) const HOUR: Duration = Duration::from_hours(1);
pub(super) const DAY: Duration = Duration::from_hours(24);

/// The backoff after the first failed order.
const FIRST_DELAY: Duration = Duration::from_mins(15);
/// The number of consecutive failures after which a deployment can still retry at once.
const QUICK_RETRIES: u32 = 4;

/// A delay that doubles with each use. It is in the leader's memory, and applies to steps that use no rate limit.
#[derive(Default)]
pub(super) struct Pause {
    pub(super) until: Timestamp,
    count: u32,
}

impl Pause {
    /// The longest pause between two checks of a name.
    pub(super) const PROBE: Duration = Duration::from_mins(1);
    /// The longest pause while a server is unavailable.
    pub(super) const SERVER: Duration = Duration::from_mins(5);

    /// Starts the next pause. It lasts at most `max`, unless the server's `retry_after` is longer.
    pub(super) fn start(&mut self, now: Timestamp, max: Duration, retry_after: Duration) {
        let delay = shoal_backoff::delay(Duration::from_secs(1), max, self.count);
        self.until = now.after(delay.max(retry_after.min(DAY)));
        self.count = self.count.saturating_add(1);
    }
}

/// Returns the time of the next order after `count` consecutive failures.
///
/// Let's Encrypt allows five failed validations per name and hour. These delays lead to at most four, including the orders
/// that [`blocked_until`] allows early.
pub(super) fn retry_at(now: Timestamp, count: u32, retry_after: Duration) -> Timestamp {
    now.after(backoff(count).max(retry_after.min(7 * DAY)))
}

fn backoff(count: u32) -> Duration {
    shoal_backoff::delay(FIRST_DELAY, DAY, count.saturating_sub(1))
}

/// Returns `certificate` with its backoff ended, if it has one that a deployment may end.
///
/// All stacks share the account's rate limits, so a name that keeps failing gets at most one such
/// order every 15 minutes.
pub fn end_backoff(certificate: &Certificate, now: Timestamp) -> Option<Certificate> {
    let mut changed = certificate.clone();
    let failure = changed.body.failure.as_mut()?;
    let failed_at = failure.retry_at.before(backoff(failure.count));
    let is_waiting = certificate.body.order.is_none() && now < failure.retry_at;
    let is_allowed = failure.limited_by.is_none()
        && (failure.count <= QUICK_RETRIES || now.since(failed_at) >= FIRST_DELAY);

    failure.retry_at = now;
    (is_waiting && is_allowed).then_some(changed)
}

/// Returns the time before which `failure` allows no order.
///
/// A rate limit always applies. Otherwise the backoff ends early if the settings have changed, or if the name did not lead
/// to the routers then and `is_reachable` now.
pub(super) fn blocked_until(
    failure: Option<&OrderFailure>,
    cluster: &Cluster,
    is_reachable: bool,
) -> Timestamp {
    let applies = |failure: &&OrderFailure| match &failure.limited_by {
        Some(directory) => directory == cluster.extensions.router.acme.directory_url(),
        None => {
            failure.cluster_version == cluster.meta.version
                && (failure.was_reachable || !is_reachable)
        }
    };
    failure
        .filter(applies)
        .map_or(Timestamp::EPOCH, |failure| failure.retry_at)
}

/// Chooses the challenge for a name that resolves. The two alternate after a failure, because a CDN or a firewall may pass
/// only one of them.
pub(super) fn challenge(failure: Option<&OrderFailure>, reach: &Reach) -> ChallengeKind {
    let use_http = match (failure, reach) {
        (Some(failure), Reach::Router) if !failure.was_reachable => true,
        (Some(failure), _) => !failure.was_http,
        (None, Reach::Missed { only_https, .. }) => !only_https,
        (None, _) => true,
    };
    if use_http {
        ChallengeKind::Http
    } else {
        ChallengeKind::TlsAlpn
    }
}

/// Chooses the challenge while a DNS provider is set. Every second order uses DNS-01, because
/// the CA may not reach the name, and the provider may not manage its zone.
pub(super) fn challenge_with_provider(
    failure: Option<&OrderFailure>,
    reach: &Reach,
    prefers_dns: bool,
) -> ChallengeKind {
    let count = failure.map_or(0, |failure| failure.count);
    if matches!(reach, Reach::Unresolved { .. }) || count.is_multiple_of(2) == prefers_dns {
        return ChallengeKind::Dns;
    }

    // The other two challenges alternate from one pair of orders to the next.
    let is_corrected = *reach == Reach::Router && failure.is_some_and(|f| !f.was_reachable);
    match challenge(None, reach) {
        first if is_corrected || (count / 2).is_multiple_of(2) => first,
        ChallengeKind::Http => ChallengeKind::TlsAlpn,
        ChallengeKind::TlsAlpn | ChallengeKind::Dns => ChallengeKind::Http,
    }
}

/// Returns the time at two thirds of a new certificate's life.
///
/// A wrong clock cannot cause more than one order an hour, unless the CA's certificates last less
/// than two hours.
pub(super) fn renew_at(validity: Validity, now: Timestamp) -> Timestamp {
    let life = validity.not_after.since(validity.not_before);
    let pause = (life / 2).clamp(Duration::from_mins(1), HOUR);
    validity.not_after.before(life / 3).max(now.after(pause))
}

/// Returns a random time in the CA's `window`, unless the stored time is already in it.
pub(super) fn renew_in(
    issued: &IssuedCertificate,
    window: &RenewalWindow,
    rng: &mut impl Rng,
) -> Timestamp {
    // A window that ends too late would leave no time for retries. A fixed margin would exceed
    // the life of a short certificate, and renew it at every check.
    let validity = shoal_acme::validity(issued.certified.chain.as_bytes());
    let life = validity.map_or(Duration::MAX, |own| own.not_after.since(own.not_before));
    let latest = issued.not_after.before(DAY.min(life / 6));
    let (start, end) = (window.start.min(latest), window.end.min(latest));
    if window.end <= window.start || (start..=end).contains(&issued.renew_at) {
        return issued.renew_at;
    }
    Timestamp(rng.random_range(start.0..=end.0))
}

/// Returns the time until which a record is kept without a route. A route that returns then uses none of the CA's limits.
pub(super) fn keep_until(body: &CertificateState) -> Timestamp {
    let from_ca = body
        .issued
        .as_ref()
        .filter(|issued| issued.directory.is_some());
    let times = [
        from_ca.map(|issued| issued.not_after),
        body.failure
            .as_ref()
            .map(|failure| failure.retry_at.after(HOUR)),
        body.order.as_ref().map(|order| order.created_at.after(DAY)),
    ];
    times.into_iter().flatten().max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_lived_certificate_is_renewed_before_it_expires() {
        let minute = |count| Timestamp::EPOCH.after(Duration::from_mins(count));
        let until = |end| Validity {
            not_before: minute(0),
            not_after: minute(end),
        };

        assert_eq!(renew_at(until(30), minute(0)), minute(20));
        // The leader's clock is ahead.
        assert_eq!(renew_at(until(30), minute(1000)), minute(1015));
        assert_eq!(renew_at(until(600), minute(1000)), minute(1060));
    }
}
