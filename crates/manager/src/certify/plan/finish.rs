//! Turns the result of a step into a change.

use std::time::Duration;

use rand::Rng;
use shoal_acme::{AcmeError, ErrorKind};
use shoal_raft_store::{Change, State};
use shoal_types::{
    Timestamp,
    object::{
        AcmeChallenge, Certificate, CertificateOrder, CertificateState, Cluster, IssuedCertificate,
        OrderFailure, RouterKeys,
    },
};

use super::{Certifier, update};
use crate::certify::{
    schedule::{self, DAY, HOUR, Pause},
    step::{Job, Outcome, Step},
};

/// The pause of all new orders after a refusal that may apply to every name.
const THROTTLE: Duration = Duration::from_mins(1);

impl Certifier {
    /// Records the end of `job`. The returned change must be committed before the next plan.
    pub(in crate::certify) fn finish(
        &mut self,
        state: &State,
        job: &Job,
        result: Result<Outcome, AcmeError>,
        now: Timestamp,
        rng: &mut impl Rng,
    ) -> Option<Change> {
        let host = self.hosts.get_mut(&job.certificate.name)?;
        host.is_busy = false;
        self.shared.is_changing_keys &= !job.step.changes_keys();
        let account = job.step.account();
        let mut certificate = Certificate::clone(&job.certificate);
        let mut body = job.certificate.body.clone();
        match result {
            Ok(Outcome::Root(root)) => return set_keys(state, |keys| keys.local_ca = Some(root)),
            Ok(Outcome::Account(account)) => {
                // A CA that was reset may assign the URL of the unknown account again.
                self.shared.unknown_account.clear();
                return set_keys(state, |keys| keys.account = Some(account));
            }
            Ok(Outcome::Probed(reach)) => host.reach = Some(reach),
            Ok(Outcome::Ordered(order)) => {
                host.pause = Pause::default();
                body.obstacle.clear();
                body.order = Some(CertificateOrder {
                    url: order.url,
                    account: account?.url.clone(),
                    key: order.key,
                    challenge: order.challenge,
                    was_reachable: was_reachable(&job.step),
                    created_at: now,
                });
            }
            Ok(Outcome::Issued(certified, validity)) => {
                host.pause = Pause::default();
                host.check_renewal_at = Some(now.after(HOUR));
                if let Some(challenge) = body.order.as_ref().and_then(|o| o.challenge.as_ref()) {
                    certificate.extensions.prefers_dns =
                        matches!(challenge, AcmeChallenge::Dns { .. });
                }
                (body.order, body.failure) = (None, None);
                body.obstacle.clear();
                body.issued = Some(IssuedCertificate {
                    certified,
                    directory: account.map(|account| account.directory.clone()),
                    not_after: validity.not_after,
                    renew_at: schedule::renew_at(validity, now),
                });
            }
            Ok(Outcome::Window(window)) => {
                let delay = window.as_ref().map_or(DAY, |window| window.retry_after);
                host.check_renewal_at = Some(now.after(delay.clamp(HOUR, DAY)));
                let issued = body.issued.as_mut()?;
                issued.renew_at = schedule::renew_in(issued, &window?, rng);
            }
            Err(error) => self.fail(job, &mut body, error, now),
        }
        (body != job.certificate.body).then(|| update(&certificate, body))
    }

    fn fail(&mut self, job: &Job, body: &mut CertificateState, error: AcmeError, now: Timestamp) {
        let shared = &mut self.shared;
        let host = self.hosts.entry(job.certificate.name.clone()).or_default();
        let retry_after = match error.kind {
            ErrorKind::Unavailable(delay) | ErrorKind::RateLimited(delay) => delay,
            ErrorKind::DnsProvider | ErrorKind::Rejected | ErrorKind::UnknownAccount => {
                Duration::ZERO
            }
        };
        let is_stuck = body
            .order
            .as_ref()
            .is_some_and(|order| now.since(order.created_at) > DAY);
        let is_wildcard = job.certificate.name.starts_with('*');
        let kind = match error.kind {
            // A wildcard has no other challenge, so its order waits for the provider.
            ErrorKind::DnsProvider if is_wildcard => ErrorKind::Unavailable(Duration::ZERO),
            kind => kind,
        };

        match (&job.step, kind, job.step.account()) {
            (_, ErrorKind::UnknownAccount, Some(account)) => {
                if matches!(job.step, Step::Order { .. }) {
                    body.obstacle = error.message;
                }
                shared.unknown_account.clone_from(&account.url);
                shared.throttled_until = now.after(THROTTLE);
            }
            (Step::CheckRenewal(..), ..) => {
                host.check_renewal_at = Some(now.after(retry_after.clamp(6 * HOUR, DAY)));
            }
            (Step::Register(_), ..) => {
                shared.account_error = format!("failed to register the ACME account: {error}");
                shared.account_pause.start(now, Pause::SERVER, retry_after);
            }
            (_, ErrorKind::Unavailable(_), _)
            | (Step::Complete(..), ErrorKind::RateLimited(_), _)
                if !is_stuck =>
            {
                body.obstacle = error.message;
                host.pause.start(now, Pause::SERVER, retry_after);
            }
            (step, kind, account) => {
                let is_limit = matches!(kind, ErrorKind::RateLimited(_));
                if is_limit {
                    shared.throttled_until = now.after(THROTTLE);
                }
                let count = body
                    .failure
                    .as_ref()
                    .map_or(0, |f| f.count)
                    .saturating_add(1);
                let challenge = body.order.take().and_then(|order| order.challenge);

                // With a DNS provider, orders come in pairs that have no delay between them.
                let has_provider = !job.cluster.extensions.router.acme.dns.is_empty();
                let is_paired = has_provider && !is_wildcard && !is_limit && challenge.is_some();
                let mut message = error.message;
                let mut retry_at = schedule::retry_at(now, count, retry_after);
                if is_paired && !count.is_multiple_of(2) {
                    retry_at = now;
                } else if let Some(first) = body
                    .failure
                    .as_ref()
                    .filter(|first| is_paired && first.message != message)
                {
                    message = format!("{}; in the next order, {message}", first.message);
                }

                body.obstacle.clear();
                body.failure = Some(OrderFailure {
                    count,
                    message,
                    retry_at,
                    limited_by: account.filter(|_| is_limit).map(|a| a.directory.clone()),
                    was_http: matches!(challenge, Some(AcmeChallenge::Http { .. })),
                    was_reachable: was_reachable(step),
                    cluster_version: job.cluster.meta.version,
                });
            }
        }
    }
}

fn was_reachable(step: &Step) -> bool {
    match step {
        Step::Order { was_reachable, .. } => *was_reachable,
        Step::Complete(_, order) => order.was_reachable,
        _ => false,
    }
}

fn set_keys(state: &State, edit: impl FnOnce(&mut RouterKeys)) -> Option<Change> {
    let mut cluster = Box::new(Cluster::clone(state.cluster()?));
    edit(&mut cluster.extensions.router_keys);
    let version = cluster.meta.version;
    Some(Change::UpdateCluster { version, cluster })
}
