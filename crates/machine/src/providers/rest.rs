//! The JSON APIs of the clouds.

use std::time::{Duration, SystemTime};

use reqwest::{
    Client, Method, StatusCode, Url,
    header::{AUTHORIZATION, HeaderMap, HeaderValue, RETRY_AFTER},
    redirect,
};
use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_backoff::Backoff;
use tokio::time::{Instant, sleep};

use crate::{
    error::{MachineError, Result},
    program::printable,
};

const TIMEOUT: Duration = Duration::from_mins(1);
/// A rate limit refills within this time.
const RETRY_TIMEOUT: Duration = Duration::from_mins(2);
/// An unreachable or failing API gets this many attempts.
const MAX_FAILURES: usize = 4;
const MAX_PAGES: usize = 1000;

/// What differs between the clouds.
pub(super) struct Dialect {
    pub(super) title: &'static str,
    pub(super) token: &'static str,
    /// The variable that overrides the address, and the default.
    pub(super) endpoint: (&'static str, &'static str),
    pub(super) page_size: usize,
    /// The JSON pointer to a value that is present unless a page is the last.
    pub(super) next_page: &'static str,
    pub(super) error: fn(StatusCode, &Value) -> MachineError,
}

pub(super) struct Api {
    dialect: &'static Dialect,
    base: String,
    client: Client,
}

pub(super) fn variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Returns the part of a response at the JSON pointer `path`.
pub(super) fn field<T: DeserializeOwned>(body: &Value, path: &str) -> Result<T> {
    let part = body.pointer(path).unwrap_or(&Value::Null);
    T::deserialize(part).map_err(|error| {
        MachineError::Unknown(format!(
            "the provider's response has no valid {path}: {}",
            printable(error.to_string())
        ))
    })
}

impl Api {
    pub(super) fn new(dialect: &'static Dialect) -> Result<Self> {
        let Dialect {
            title,
            token,
            endpoint: (setting, default),
            ..
        } = dialect;
        let value =
            variable(token).and_then(|value| HeaderValue::try_from(format!("Bearer {value}")).ok());
        let mut value = value.ok_or_else(|| {
            MachineError::Refused(format!(
                "set {token} to an API token of {title} that may read and write"
            ))
        })?;
        value.set_sensitive(true);

        let base = variable(setting).unwrap_or_else(|| (*default).to_owned());
        let url = Url::parse(&base)
            .map_err(|error| MachineError::Refused(format!("invalid {setting}: {error}")))?;
        let mut client = shoal_http::client()
            .default_headers(HeaderMap::from_iter([(AUTHORIZATION, value)]))
            .redirect(redirect::Policy::none())
            .timeout(TIMEOUT);
        if url.scheme() == "http" {
            // Loading the system's roots fails on a machine that has none.
            client = client.tls_certs_only([]);
        }
        Ok(Self {
            dialect,
            base: base.trim_end_matches('/').to_owned(),
            client: client
                .build()
                .map_err(MachineError::local("create an HTTP client"))?,
        })
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value> {
        self.send(Method::GET, path, Value::Null).await
    }

    /// Returns the items `key` of all pages.
    pub(super) async fn list<T: DeserializeOwned>(&self, path: &str, key: &str) -> Result<Vec<T>> {
        let (mut all, size) = (Vec::new(), self.dialect.page_size);
        for page in 1..=MAX_PAGES {
            let body = self
                .get(&format!("{path}?per_page={size}&page={page}"))
                .await?;
            all.extend(field::<Vec<T>>(&body, &format!("/{key}"))?);
            if body
                .pointer(self.dialect.next_page)
                .is_none_or(Value::is_null)
            {
                return Ok(all);
            }
        }
        Err(MachineError::Refused(format!(
            "{} lists more than {MAX_PAGES} pages of {key}",
            self.dialect.title
        )))
    }

    /// Repeats the request only if it is certain to have had no effect.
    pub(super) async fn send(&self, method: Method, path: &str, body: Value) -> Result<Value> {
        let (began, mut failures) = (Instant::now(), 0);
        let mut backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(15));
        loop {
            let (error, delay) = match self.attempt(method.clone(), path, &body).await {
                Ok(body) => return Ok(body),
                Err(failure) => failure,
            };
            failures += usize::from(delay.is_none() || !matches!(error, MachineError::Retry(_)));
            let delay = backoff.next_delay().max(delay.unwrap_or_default());
            let is_safe = matches!(error, MachineError::Retry(_))
                || (matches!(error, MachineError::Unknown(_)) && method == Method::GET);
            if !is_safe || failures >= MAX_FAILURES || began.elapsed() + delay > RETRY_TIMEOUT {
                return Err(error);
            }
            sleep(delay).await;
        }
    }

    /// If the provider has answered, the error comes with the delay that it has asked for.
    async fn attempt(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> std::result::Result<Value, (MachineError, Option<Duration>)> {
        let mut request = self.client.request(method, format!("{}{path}", self.base));
        if !body.is_null() {
            request = request.json(body);
        }
        let lost = |error: reqwest::Error| {
            let causes =
                std::iter::successors(Some(&error as &dyn std::error::Error), |own| own.source());
            let cause = causes.last().map(ToString::to_string).unwrap_or_default();
            let text = format!("no answer from {}: {cause}", self.dialect.title);
            (
                if error.is_connect() {
                    MachineError::Retry(text)
                } else {
                    MachineError::Unknown(text)
                },
                None,
            )
        };

        let response = request.send().await.map_err(lost)?;
        let (status, header) = (response.status(), response.headers().get(RETRY_AFTER));
        let delay = header
            .and_then(|value| shoal_backoff::retry_after(value.as_bytes(), SystemTime::now()));
        // A deletion has no body, and a gateway's error is not JSON.
        let body =
            serde_json::from_slice(&response.bytes().await.map_err(lost)?).unwrap_or_default();
        if status.is_success() {
            return Ok(body);
        }
        Err((
            (self.dialect.error)(status, &body),
            Some(delay.unwrap_or_default()),
        ))
    }
}
