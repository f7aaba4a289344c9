//! Credentials, challenges and tokens (distribution `docs/spec/auth/token.md`, RFC 9110 §11).

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use base64::{
    Engine as _,
    engine::{
        GeneralPurpose, GeneralPurposeConfig,
        general_purpose::{self, STANDARD},
    },
};
use http::{HeaderMap, HeaderValue, header};
use parking_lot::Mutex;
use serde::Deserialize;

use crate::digest::Digest;

/// Go clients send base64 with or without padding.
const URL_SAFE: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::URL_SAFE,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(base64::engine::DecodePaddingMode::Indifferent),
);
/// The default token lifetime, from the token specification.
const TOKEN_LIFETIME: Duration = Duration::from_mins(1);
/// The maximum time that a token is cached, regardless of its stated lifetime.
const MAX_TOKEN_LIFETIME: Duration = Duration::from_hours(24);
/// A token this close to expiry is renewed.
const TOKEN_MARGIN: Duration = Duration::from_secs(10);

/// The `X-Registry-Auth` header is malformed. Docker treats such a header as empty.
#[derive(Debug, thiserror::Error)]
pub enum ParseAuthError {
    #[error("registry credentials are not base64url")]
    Encoding(#[from] base64::DecodeError),
    #[error("registry credentials are not the expected JSON")]
    Json(#[from] shoal_go_json::ReadError),
}

/// Credentials for one registry, as Docker's `AuthConfig`.
#[derive(Clone, Default, PartialEq, Eq, Deserialize, derive_more::Debug)]
#[serde(default)]
// Secrets stay out of logs.
#[debug("RegistryAuth({username:?} at {server_address:?}, ..)")]
pub struct RegistryAuth {
    pub username: String,
    pub password: String,
    /// An OAuth refresh token, given in place of a password.
    #[serde(rename = "identitytoken")]
    pub identity_token: String,
    /// A bearer token that is sent unchanged.
    #[serde(rename = "registrytoken")]
    pub registry_token: String,
    #[serde(rename = "serveraddress")]
    pub server_address: String,
    /// `username:password` in base64, as in Docker's configuration file.
    auth: String,
}

impl RegistryAuth {
    pub fn basic(username: impl Into<String>, password: impl Into<String>) -> Self {
        Self {
            username: username.into(),
            password: password.into(),
            ..Self::default()
        }
    }

    /// Parses the header `X-Registry-Auth`. Empty credentials are `None`.
    pub fn from_header(value: &str) -> Result<Option<Self>, ParseAuthError> {
        let value = value.trim();
        if value.is_empty() {
            return Ok(None);
        }
        let json = match URL_SAFE.decode(value) {
            Ok(json) => json,
            // Some SDKs use the standard base64 alphabet.
            Err(error) => general_purpose::STANDARD.decode(value).map_err(|_| error)?,
        };
        let mut auth: Self = shoal_go_json::from_slice(&json)?;
        if auth.username.is_empty()
            && let Some((username, password)) = STANDARD.decode(&auth.auth).ok().and_then(|bytes| {
                let text = String::from_utf8(bytes).ok()?;
                let (username, password) = text.split_once(':')?;
                Some((username.to_owned(), password.to_owned()))
            })
        {
            (auth.username, auth.password) = (username, password);
        }
        Ok((!auth.is_empty()).then_some(auth))
    }

    fn is_empty(&self) -> bool {
        self.username.is_empty() && self.identity_token.is_empty() && self.registry_token.is_empty()
    }

    pub(super) fn basic_header(&self) -> Option<HeaderValue> {
        if self.username.is_empty() {
            return None;
        }
        let text = STANDARD.encode(format!("{}:{}", self.username, self.password));
        secret(&format!("Basic {text}"))
    }

    pub(super) fn registry_token_header(&self) -> Option<HeaderValue> {
        if self.registry_token.is_empty() {
            return None;
        }
        secret(&format!("Bearer {}", self.registry_token))
    }

    /// Returns a hash that identifies the user in the token cache, so that cache keys contain no
    /// secrets.
    pub(super) fn cache_key(&self) -> String {
        let all = format!(
            "{}\0{}\0{}",
            self.username, self.password, self.identity_token
        );
        Digest::of(all.as_bytes()).hex().to_owned()
    }
}

fn secret(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// The authentication challenge of a 401 response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Challenge {
    Basic,
    Bearer {
        realm: String,
        service: Option<String>,
        scope: Option<String>,
    },
}

impl Challenge {
    /// Returns the preferred challenge of a response: `Bearer`, or else `Basic`.
    pub(super) fn of(headers: &HeaderMap) -> Option<Self> {
        let all: Vec<Self> = headers
            .get_all(header::WWW_AUTHENTICATE)
            .iter()
            .filter_map(|value| Self::parse(value.to_str().ok()?))
            .collect();
        let bearer = all
            .iter()
            .find(|challenge| matches!(challenge, Self::Bearer { .. }));
        bearer.or_else(|| all.first()).cloned()
    }

    fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let (scheme, rest) = text.split_once(' ').unwrap_or((text, ""));
        if scheme.eq_ignore_ascii_case("basic") {
            return Some(Self::Basic);
        }
        if !scheme.eq_ignore_ascii_case("bearer") {
            return None;
        }
        let parameters = parameters(rest);
        let get = |key: &str| parameters.get(key).cloned();
        Some(Self::Bearer {
            realm: get("realm")?,
            service: get("service"),
            scope: get("scope"),
        })
    }
}

/// `key="value", key=value`; commas within quotes belong to the value.
fn parameters(text: &str) -> HashMap<String, String> {
    let mut found = HashMap::new();
    let mut rest = text.trim_start_matches([' ', ',']);
    while let Some((key, after)) = rest.split_once('=') {
        let (value, next) = match after.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').unwrap_or((quoted, "")),
            None => after.split_once(',').unwrap_or((after, "")),
        };
        let key = key.trim().to_ascii_lowercase();
        found.entry(key).or_insert_with(|| value.trim().to_owned());
        rest = next.trim_start_matches([' ', ',']);
    }
    found
}

/// The response of a token server. Docker's uses `token` and OAuth's `access_token`. Some servers
/// send both and leave one empty.
#[derive(Deserialize)]
pub(super) struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
    /// Seconds, as a number or a string.
    expires_in: Option<serde_json::Value>,
}

impl TokenResponse {
    pub(super) fn header(&self) -> Option<HeaderValue> {
        let mut tokens = [&self.token, &self.access_token].into_iter().flatten();
        let token = tokens.find(|token| !token.is_empty())?;
        secret(&format!("Bearer {token}"))
    }

    fn lifetime(&self) -> Duration {
        let stated = self.expires_in.as_ref().and_then(|value| {
            let text = value.as_str().and_then(|text| text.parse().ok());
            value.as_u64().or(text)
        });
        stated.map_or(TOKEN_LIFETIME, Duration::from_secs)
    }
}

/// Unexpired tokens, by endpoint, scope and user.
#[derive(Default)]
pub(super) struct TokenCache(Mutex<HashMap<[String; 3], (HeaderValue, Instant)>>);

impl TokenCache {
    pub(super) fn get(&self, key: &[String; 3]) -> Option<HeaderValue> {
        let map = self.0.lock();
        let (token, until) = map.get(key)?;
        (Instant::now() + TOKEN_MARGIN < *until).then(|| token.clone())
    }

    pub(super) fn put(&self, key: [String; 3], answer: &TokenResponse, token: HeaderValue) {
        let now = Instant::now();
        let until = now + answer.lifetime().min(MAX_TOKEN_LIFETIME);
        let mut map = self.0.lock();
        map.retain(|_, (_, until)| *until > now);
        map.insert(key, (token, until));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auth_headers_accept_both_base64_alphabets() {
        let json = br#"{"username":"u","password":"p?>~","serveraddress":"x"}"#;
        for text in [
            general_purpose::URL_SAFE.encode(json),
            general_purpose::URL_SAFE_NO_PAD.encode(json),
            STANDARD.encode(json),
        ] {
            let auth = RegistryAuth::from_header(&text).unwrap().unwrap();
            assert_eq!(
                (auth.username.as_str(), auth.password.as_str()),
                ("u", "p?>~")
            );
            assert!(!format!("{auth:?}").contains("p?>~"));
        }
        assert_eq!(RegistryAuth::from_header("").unwrap(), None);
        assert_eq!(
            RegistryAuth::from_header(&STANDARD.encode("{}")).unwrap(),
            None
        );
        assert!(RegistryAuth::from_header("%").is_err());
        let packed = STANDARD.encode(format!(r#"{{"auth":"{}"}}"#, STANDARD.encode("a:b:c")));
        assert_eq!(
            RegistryAuth::from_header(&packed)
                .unwrap()
                .unwrap()
                .password,
            "b:c"
        );
    }

    #[test]
    fn a_huge_registry_token_lifetime_does_not_cause_an_overflow() {
        let json = format!(r#"{{"token":"t","expires_in":{}}}"#, u64::MAX);
        let answer: TokenResponse = serde_json::from_str(&json).unwrap();
        let cache = TokenCache::default();
        let token = answer.header().unwrap();
        cache.put(<[String; 3]>::default(), &answer, token.clone());
        assert_eq!(cache.get(&<[String; 3]>::default()), Some(token));
    }

    #[test]
    fn a_registry_token_is_read_from_either_the_token_or_access_token_field() {
        for answer in [
            r#"{"token":"","access_token":"t","expires_in":"300"}"#,
            r#"{"token":"t","access_token":"","expires_in":300}"#,
            r#"{"access_token":"t","expires_in":300}"#,
        ] {
            let answer: TokenResponse = serde_json::from_str(answer).unwrap();
            assert_eq!(answer.header().unwrap(), "Bearer t");
            assert_eq!(answer.lifetime(), Duration::from_mins(5));
        }
        let empty: TokenResponse = serde_json::from_str(r#"{"token":""}"#).unwrap();
        assert_eq!(empty.header(), None);
    }

    #[test]
    fn authentication_challenges_are_parsed() {
        let text = r#"Bearer realm="https://auth.docker.io/token",service="registry.docker.io",scope="repository:a:pull,push""#;
        assert_eq!(
            Challenge::parse(text),
            Some(Challenge::Bearer {
                realm: "https://auth.docker.io/token".into(),
                service: Some("registry.docker.io".into()),
                scope: Some("repository:a:pull,push".into()),
            })
        );
        assert_eq!(
            Challenge::parse(r#"basic realm="x""#),
            Some(Challenge::Basic)
        );
        assert_eq!(Challenge::parse("Bearer service=x"), None);
        assert_eq!(Challenge::parse("Negotiate"), None);
    }
}
