//! Decides which values of labels the roles `discover` and `read` see.
//!
//! Any label can hold a password, so a value is shown only for a reason: its meaning is known, its
//! owner has made it public, or it is too plain to be one.

use shoal_api_types::convert::options::PUBLIC_LABELS;
use shoal_types::{unattended::SOURCES_LABEL, variable::USES_LABEL};

use super::HIDDEN;
use crate::wire::Map;

/// The prefixes of the labels that Docker and Shoal define.
const OWN: [&str; 3] = ["com.docker.", "shoal.", shoal_types::labels::PREFIX];
/// The prefixes of the labels that configure a proxy, which needs all of them.
const PROXIES: [&str; 2] = ["traefik.", "caddy"];
/// The prefixes of other labels that describe their object.
const DESCRIPTIVE: [&str; 2] = ["org.opencontainers.", "prometheus"];
/// Parts of the keys of credentials.
const CREDENTIALS: [&str; 10] = [
    "auth", "cred", "header", "key", "login", "pass", "pin", "pw", "secret", "token",
];
const MAX_WORD: usize = 16;

/// A proxy reads its configuration from labels, including credentials. `is_proxy` is set only for
/// the discover socket, which an administrator grants to one service at a time.
pub(super) fn hide(is_proxy: bool, labels: &mut Map) {
    labels.remove(USES_LABEL);
    labels.remove(SOURCES_LABEL);

    let public = labels.get(PUBLIC_LABELS).cloned().unwrap_or_default();
    let public = public.split(',').map(str::trim);
    let public: Vec<&str> = public.filter(|prefix| !prefix.is_empty()).collect();
    for (key, value) in labels {
        if !is_shown(is_proxy, &public, key, value) {
            HIDDEN.clone_into(value);
        }
    }
}

fn is_shown(is_proxy: bool, public: &[&str], key: &str, value: &str) -> bool {
    // Traefik ignores the case of keys.
    let lowercase = key.to_ascii_lowercase();
    let is_in = |prefixes: &[&str]| prefixes.iter().any(|own| lowercase.starts_with(own));
    if is_in(&OWN)
        || public.iter().any(|prefix| key.starts_with(prefix))
        || (is_proxy && is_in(&PROXIES))
        || matches!(value, "" | "true" | "false")
    {
        return true;
    }
    if CREDENTIALS.iter().any(|part| lowercase.contains(part)) {
        return false;
    }

    // Tools select objects by such words, as in Traefik's constraints.
    let is_word = value.len() <= MAX_WORD
        && value
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'-' | b'_'));
    // Caddy's labels are free text, and a login or a query may be part of any URL.
    let is_described =
        (is_in(&DESCRIPTIVE) || is_public_rule(&lowercase, value)) && !value.contains(['@', '?']);
    is_word || is_described || value.parse::<u16>().is_ok()
}

/// Returns whether the label is a rule of Traefik's that names only hosts and paths. A header or a
/// query in a rule is often a shared secret.
fn is_public_rule(key: &str, value: &str) -> bool {
    let value = value.to_ascii_lowercase();
    key.starts_with("traefik.")
        && key.rsplit('.').next() == Some("rule")
        && !["header", "query"]
            .iter()
            .any(|matcher| value.contains(matcher))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_shown_only_for_a_reason() {
        for (key, value, to_proxy, to_token) in [
            ("com.docker.stack.image", "redis:7", true, true),
            ("traefik.http.routers.a.rule", "Host(`a.test`)", true, true),
            (
                "Traefik.http.middlewares.a.basicauth.users",
                "a:$2y$x",
                true,
                false,
            ),
            ("caddy_1.tls.dns", "cloudflare 0123abc", true, false),
            (
                "traefik.http.routers.a.rule",
                "Query(`k`, `S3`)",
                true,
                false,
            ),
            (
                "traefik.http.middlewares.a.plugin.jwt.hmac",
                "S3",
                true,
                false,
            ),
            ("tier", "public", true, true),
            ("app.port", "8080", true, true),
            ("app.auth", "true", true, true),
            ("homepage.href", "https://a.test", true, true),
            ("org.opencontainers.image.version", "1.2", true, true),
            (
                "org.opencontainers.image.source",
                "https://a:b@a.test",
                false,
                false,
            ),
            ("backup.PASSWORD", "swordfish", false, false),
            ("note", "hunter2", false, false),
            ("job.command", "mysqldump -pswordfish", false, false),
            ("dsn", "redis://:swordfish@cache", false, false),
        ] {
            for (is_proxy, expected) in [(true, to_proxy), (false, to_token)] {
                let pairs = [(key, value), (PUBLIC_LABELS, "homepage., ")];
                let mut labels = Map::from(pairs.map(|(key, value)| (key.into(), value.into())));
                hide(is_proxy, &mut labels);
                assert_eq!(labels[key] == value, expected, "{key}, {is_proxy}");
            }
        }
    }
}
