//! The keys, certificates and challenges that routers receive.

use shoal_raft_store::State;
use shoal_types::{
    Timestamp,
    object::{AcmeChallenge, Certificate, HostTls, Secret, Sensitive, is_local_host, kind},
};

use super::wildcard::issued_certificate;

/// Returns the TLS data of `host`. `own` is the secret of its `cert=` option.
pub(crate) fn host_tls(state: &State, host: &str, own: Option<&Secret>) -> HostTls {
    if let Some(secret) = own {
        return HostTls {
            certificate: Some(shoal_acme::split_pem(&secret.body.data)),
            challenge: None,
        };
    }
    let Some(certificate) = state.get_by_name::<kind::Certificate>(host) else {
        return HostTls::default();
    };
    let challenge = if is_local_host(host) || host.starts_with('*') {
        None
    } else if let Some(order) = &certificate.body.order {
        order
            .challenge
            .clone()
            .filter(|c| !matches!(c, AcmeChallenge::Dns { .. }))
    } else {
        let (token, response) = probe_challenge(certificate);
        Some(AcmeChallenge::Http { token, response })
    };
    let issued = issued_certificate(state, host);
    HostTls {
        certificate: issued.map(|issued| issued.certified.clone()),
        challenge,
    }
}

/// Returns the token and the response with which the leader recognizes its routers before an order. A server that echoes
/// the path does not produce the response.
pub(super) fn probe_challenge(certificate: &Certificate) -> (String, String) {
    let token = certificate.id.to_string();
    let response = format!("shoal.{token}");
    (token, response)
}

/// Returns the key that signs sticky cookies. It is derived, so it exists before the first route without a write.
pub(crate) fn cookie_key(state: &State) -> Sensitive {
    let root_key = state.cluster().map(|cluster| &*cluster.trust.root_key);
    shoal_acme::local::derive_key(root_key.unwrap_or_default(), "sticky cookie")
}

/// Returns the token with which a client recognizes this cluster's routers. It is not secret. A
/// cluster that was restored from a backup has another token than the original.
pub fn check_token(state: &State) -> String {
    let cluster = state
        .cluster()
        .map(|cluster| format!("{} {}", cluster.id, cluster.epoch));
    let mut token =
        shoal_acme::local::derive_key(cluster.unwrap_or_default().as_bytes(), "check").0;
    token.truncate(32);
    token
}

/// Returns the secret that the setting `--default-cert` names.
pub fn default_certificate(state: &State) -> Option<&Secret> {
    let name = &state.cluster()?.extensions.router_listener.default_cert;
    state.get_by_name::<kind::Secret>(name).map(AsRef::as_ref)
}

/// Returns the expiry of the first certificate in the content of a `cert=` secret.
pub fn own_certificate_expiry(pem: &[u8]) -> Option<Timestamp> {
    shoal_acme::validity(pem).map(|validity| validity.not_after)
}
