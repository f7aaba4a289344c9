//! The request that changes the router's settings.

use shoal_acme::{
    ExternalAccount,
    dns::{Provider, parse_server, rfc2136},
};
use shoal_raft_store::{Applied, Change, State};
use shoal_types::{
    Version,
    object::{AcmeSettings, Cluster, ListenerSettings, RouterSettings, kind},
    spec::{Cidr, Constraint},
};

use super::{error::ControlError, handle::Control, router_listener};

const MAX_ENTRIES: usize = 256;
const MAX_TEXT: usize = 1024;
const MAX_ROOTS: usize = 64 << 10;

impl Control {
    /// Replaces the router's settings, if the cluster is still at `version`. Failed certificates are then retried.
    pub async fn update_router(
        &self,
        version: Version,
        settings: RouterSettings,
        listener: ListenerSettings,
    ) -> Result<Applied, ControlError> {
        let state = self.basis().await?;
        let stored = state.cluster().ok_or(ControlError::NoCluster)?;
        validate(&state, &settings)?;
        router_listener::validate(&state, &listener)?;

        let mut cluster = Box::new(Cluster::clone(stored));
        if let Some(account) = &mut cluster.extensions.router_keys.account {
            // An account from an older release belongs to the credentials that are being replaced.
            let previous = &stored.extensions.router.acme.eab_key_id;
            account.eab_key_id.get_or_insert_with(|| previous.clone());
        }
        cluster.extensions.router = settings;
        cluster.extensions.router_listener = listener;
        self.propose(Change::UpdateCluster { version, cluster })
            .await
    }
}

/// Returns whether the cluster's ACME settings name the secret `name`.
pub(super) fn uses_secret(state: &State, name: &str) -> bool {
    state.cluster().is_some_and(|cluster| {
        let acme = &cluster.extensions.router.acme;
        let provider = acme.dns.parse::<Provider>().ok();
        let of_provider = provider.as_ref().and_then(Provider::secret);
        acme.eab_secret.eq_ignore_ascii_case(name)
            || of_provider.is_some_and(|secret| secret.eq_ignore_ascii_case(name))
    })
}

pub(super) fn invalid(field: &str, problem: impl std::fmt::Display) -> ControlError {
    ControlError::invalid(field, format!("invalid router setting: {problem}"))
}

pub(super) fn ensure(is_valid: bool, field: &str, problem: &str) -> Result<(), ControlError> {
    is_valid
        .then_some(())
        .ok_or_else(|| invalid(field, problem))
}

fn validate(state: &State, settings: &RouterSettings) -> Result<(), ControlError> {
    for (field, list) in [
        ("Constraints", &settings.constraints),
        ("TrustedProxies", &settings.trusted_proxies),
    ] {
        let fits = list.len() <= MAX_ENTRIES && list.iter().all(|text| text.len() <= MAX_TEXT);
        let limit = format!("at most {MAX_ENTRIES} entries of {MAX_TEXT} bytes are allowed");
        ensure(fits, field, &limit)?;
    }
    for text in &settings.constraints {
        Constraint::check(text).map_err(|error| invalid("Constraints", error))?;
    }
    for text in &settings.trusted_proxies {
        let parsed = text.parse::<Cidr>();
        parsed.map_err(|error| invalid("TrustedProxies", format!("{text:?}: {error}")))?;
    }
    validate_acme(state, &settings.acme)
}

fn validate_acme(state: &State, acme: &AcmeSettings) -> Result<(), ControlError> {
    for (field, text) in [
        ("ACME.Directory", &acme.directory),
        ("ACME.Email", &acme.email),
        ("ACME.EABKeyID", &acme.eab_key_id),
        ("ACME.EABSecret", &acme.eab_secret),
        ("ACME.DNS", &acme.dns),
    ] {
        let fits = text.len() <= MAX_TEXT && text.bytes().all(|byte| byte.is_ascii_graphic());
        let limit = format!("expected at most {MAX_TEXT} ASCII characters without spaces");
        ensure(fits, field, &limit)?;
    }
    ensure(
        shoal_acme::is_https_url(acme.directory_url()),
        "ACME.Directory",
        "expected an https:// URL without credentials",
    )?;
    ensure(
        acme.roots.is_empty()
            || (acme.roots.len() <= MAX_ROOTS && shoal_acme::check_roots(&acme.roots)),
        "ACME.Roots",
        "expected at most 64 KiB of PEM certificates, and no private key",
    )?;
    ensure(
        acme.email.is_empty() || is_email(&acme.email),
        "ACME.Email",
        "expected one address such as admin@example.com",
    )?;
    ensure(
        acme.resolver.is_empty() || parse_server(&acme.resolver).is_some(),
        "ACME.Resolver",
        "expected an IP address with an optional port",
    )?;
    ensure(
        acme.eab_key_id.is_empty() == acme.eab_secret.is_empty(),
        "ACME.EABSecret",
        "set both the EAB key ID and the EAB secret, or neither",
    )?;
    if !acme.eab_secret.is_empty() {
        let key = secret(state, "ACME.EABSecret", &acme.eab_secret)?;
        let is_key = ExternalAccount::new(&acme.eab_key_id, key).is_some();
        ensure(
            is_key,
            "ACME.EABSecret",
            "the secret must hold the CA's HMAC key in base64url",
        )?;
    }
    if !acme.dns.is_empty() {
        let provider: Provider = acme
            .dns
            .parse()
            .map_err(|error| invalid("ACME.DNS", error))?;
        let data = provider
            .secret()
            .map(|name| secret(state, "ACME.DNS", name));
        if let (Provider::Rfc2136 { key, algorithm, .. }, Some(data)) =
            (&provider, data.transpose()?)
        {
            rfc2136::Key::new(key, *algorithm, data).map_err(|error| invalid("ACME.DNS", error))?;
        }
    }
    Ok(())
}

/// Returns the content of a secret. The error omits the name, which may be a credential that was given by mistake.
pub(super) fn secret<'a>(
    state: &'a State,
    field: &str,
    name: &str,
) -> Result<&'a [u8], ControlError> {
    let secret = state.get_by_name::<kind::Secret>(name);
    let problem = "secret not found: create it with \"shoal secret create\", and give its name";
    secret
        .map(|secret| &*secret.body.data)
        .ok_or_else(|| invalid(field, problem))
}

fn is_email(text: &str) -> bool {
    let (user, domain) = text.split_once('@').unwrap_or_default();
    !user.is_empty() && domain.contains('.') && !domain.contains('@') && !text.contains([',', '?'])
}

#[cfg(test)]
mod tests {
    use shoal_raft_store::Command;
    use shoal_types::{
        Id, Timestamp,
        object::{File, Secret},
    };

    use super::*;
    use crate::testing;

    #[test]
    fn each_invalid_setting_names_its_field() {
        let mut changes = testing::cluster_changes();
        for (n, name, data) in [(1, "key", "c2VjcmV0\n"), (2, "text", "not a key!")] {
            let secret = Secret::new(Id::from_random([n; 17]), name, File::new(data));
            changes.push(Change::create_named(secret));
        }
        let (mut state, at) = (State::default(), Timestamp::EPOCH);
        state.apply(Version(1), &Command { at, changes }).unwrap();
        let valid = RouterSettings {
            constraints: vec!["node.role==worker".to_owned()],
            trusted_proxies: vec!["192.0.2.0/24".to_owned()],
            acme: AcmeSettings {
                directory: "https://ca.test/dir".to_owned(),
                email: "admin@example.com".to_owned(),
                eab_key_id: "id".to_owned(),
                eab_secret: "key".to_owned(),
                dns: "rfc2136,server=192.0.2.1,key=acme,secret=key".to_owned(),
                resolver: "192.0.2.1:5353".to_owned(),
                ..AcmeSettings::default()
            },
            ..RouterSettings::default()
        };
        validate(&state, &valid).unwrap();
        for (field, value) in [
            ("Constraints", "node.rol==worker"),
            ("TrustedProxies", "192.0.2.0/33"),
            ("ACME.Directory", "http://ca.test/dir"),
            ("ACME.Roots", "text"),
            ("ACME.Email", "a@example.com,b@example.com"),
            ("ACME.Email", "a\n@example.com"),
            ("ACME.Resolver", "dns.test"),
            ("ACME.EABSecret", ""),
            ("ACME.EABSecret", "text"),
            ("ACME.EABSecret", "hunter2"),
            ("ACME.DNS", "cloudflare,secret=hunter2"),
            ("ACME.DNS", "rfc2136,server=192.0.2.1,key=acme,secret=text"),
        ] {
            let mut settings = valid.clone();
            value.clone_into(match field {
                "Constraints" => &mut settings.constraints[0],
                "TrustedProxies" => &mut settings.trusted_proxies[0],
                "ACME.Directory" => &mut settings.acme.directory,
                "ACME.Roots" => &mut settings.acme.roots,
                "ACME.Email" => &mut settings.acme.email,
                "ACME.Resolver" => &mut settings.acme.resolver,
                "ACME.EABSecret" => &mut settings.acme.eab_secret,
                _ => &mut settings.acme.dns,
            });
            let Err(ControlError::Invalid {
                field: named,
                message,
            }) = validate(&state, &settings)
            else {
                panic!("{field} accepts {value:?}");
            };
            assert_eq!(named, field, "{message}");
            assert!(!message.contains("hunter2"), "{message}");
        }
    }
}
