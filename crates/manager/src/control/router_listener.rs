//! Validates the router's settings for load balancers, and the secret of the default certificate.

use std::time::Duration;

use shoal_acme::ANY_HOST;
use shoal_raft_store::State;
use shoal_transport::clock;
use shoal_types::object::{AnyNamed, ListenerSettings};

use super::{
    error::ControlError,
    router::{ensure, invalid, secret},
    routes::MAX_SECRET_BYTES,
};
use crate::certify::default_certificate;

const MAX_PATH: usize = 256;

pub(super) fn validate(state: &State, settings: &ListenerSettings) -> Result<(), ControlError> {
    ensure(
        settings.health_path.is_empty() || is_health_path(&settings.health_path),
        "Listener.HealthPath",
        &format!(
            "the health path must be a path such as /router-health, with at most {MAX_PATH} \
             letters, digits and characters of \"/-._~\""
        ),
    )?;

    let allowed = Duration::from_secs(1)..=Duration::from_hours(24);
    for (field, name, timeout) in [
        ("Listener.IdleTimeout", "idle", settings.idle_timeout),
        ("Listener.HeaderTimeout", "header", settings.header_timeout),
        ("Listener.StallTimeout", "stall", settings.stall_timeout),
        ("Listener.HoldTimeout", "hold", settings.hold_timeout),
    ] {
        let problem = format!("the {name} timeout must be from 1s to 24h, or 0 for the default");
        ensure(
            timeout.is_none_or(|timeout| allowed.contains(&timeout)),
            field,
            &problem,
        )?;
    }

    // A certificate that has expired must not block changes of other settings.
    let name = &settings.default_cert;
    if name.is_empty() || is_default(state, name) {
        return Ok(());
    }
    let field = "Listener.DefaultCert";
    check_certificate(secret(state, field, name)?).map_err(|problem| invalid(field, problem))
}

/// Checks the new content of the default certificate's secret.
pub(super) fn validate_replacement(state: &State, new: &AnyNamed) -> Result<(), ControlError> {
    match new {
        AnyNamed::Secret(secret) if is_default(state, &secret.name) => {
            check_certificate(&secret.body.data)
                .map_err(|problem| ControlError::invalid("Data", problem))
        }
        _ => Ok(()),
    }
}

/// Refuses to remove the default certificate's secret.
pub(super) fn validate_removal(state: &State, object: &AnyNamed) -> Result<(), ControlError> {
    let (kind, name) = (object.kind(), object.name());
    if matches!(object, AnyNamed::Secret(_)) && !object.is_replaced() && is_default(state, name) {
        let message = format!(
            "secret {name} is the router's default certificate: change that with \
             \"shoal router update --default-cert\""
        );
        return Err(ControlError::InUse { kind, message });
    }
    Ok(())
}

fn is_default(state: &State, name: &str) -> bool {
    default_certificate(state).is_some_and(|secret| secret.name.eq_ignore_ascii_case(name))
}

/// The path `/` is refused, because it would hide the home page of every site.
fn is_health_path(path: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~".contains(&byte);
    path.starts_with('/') && (2..=MAX_PATH).contains(&path.len()) && path.bytes().all(is_plain)
}

fn check_certificate(pem: &[u8]) -> Result<(), String> {
    if pem.len() > MAX_SECRET_BYTES {
        return Err(format!(
            "the default certificate is larger than {MAX_SECRET_BYTES} bytes"
        ));
    }
    let checked = shoal_acme::check_own(pem, ANY_HOST, clock::now());
    checked
        .map(drop)
        .map_err(|error| format!("the default certificate is unusable: {error}"))
}
