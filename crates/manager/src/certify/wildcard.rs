//! Decides when the certificate of a wildcard serves a host below it.

use shoal_raft_store::State;
use shoal_types::{
    Timestamp,
    object::{Certificate, IssuedCertificate, is_local_host, kind},
};

use super::schedule::HOUR;

/// Returns the record of the wildcard that matches `host`. Local names use no rate limit, so they
/// always have their own certificate.
pub(super) fn above<'a>(state: &'a State, host: &str) -> Option<&'a Certificate> {
    let (label, parent) = host.split_once('.')?;
    if label == "*" || is_local_host(host) {
        return None;
    }
    state
        .get_by_name::<kind::Certificate>(&format!("*.{parent}"))
        .map(AsRef::as_ref)
}

/// Returns the certificate that routers present for `host`: its own or its wildcard's. One from
/// the configured CA is preferred, and then the one that expires later.
pub fn issued_certificate<'a>(state: &'a State, host: &str) -> Option<&'a IssuedCertificate> {
    let directory = state.cluster()?.extensions.router.acme.directory_url();
    let own: Option<&Certificate> = state
        .get_by_name::<kind::Certificate>(host)
        .map(AsRef::as_ref);
    own.into_iter()
        .chain(above(state, host))
        .filter_map(|record| record.body.issued.as_ref())
        .max_by_key(|issued| {
            (
                issued.directory.as_deref() == Some(directory),
                issued.not_after,
            )
        })
}

/// Returns the time until which `host` needs no order, given that the leader renews `wildcard`.
pub(super) fn covers_until(
    state: &State,
    wildcard: &Certificate,
    host: &str,
    now: Timestamp,
) -> Option<Timestamp> {
    let directory = state.cluster()?.extensions.router.acme.directory_url();
    let issued = wildcard.body.issued.as_ref();
    let Some(issued) = issued.filter(|i| i.directory.as_deref() == Some(directory)) else {
        // The wildcard is being ordered. Its first error ends the wait.
        return wildcard.body.error().is_none().then(|| now.after(HOUR));
    };

    // A failing renewal gets half of the remaining time, so that one error does not start an
    // order for every host.
    let until = issued
        .not_after
        .before(issued.not_after.since(issued.renew_at) / 2);
    (now < until && issued_certificate(state, host) == Some(issued)).then_some(until)
}
