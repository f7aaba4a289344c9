//! Sends one request to an alert's receiver. No error contains more of the URL than its origin.

use std::{
    collections::BTreeMap,
    error::Error,
    iter,
    time::{Duration, SystemTime},
};

use futures_util::future::BoxFuture;
use reqwest::{
    Response, StatusCode, Url,
    header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER},
    redirect,
};
use shoal_raft_store::State;
use shoal_transport::clock;
use shoal_types::{
    object::{Alert, AlertFormat, Notice, Sensitive},
    text::without_error_numbers,
};

use super::{chat, payload::Message};
use crate::control::Control;

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_URL: usize = 2048;
const MAX_HEADERS: usize = 16;
const MAX_HEADER_BYTES: usize = 4096;
/// The headers that the HTTP client controls.
const RESERVED_HEADERS: [&str; 5] = [
    "connection",
    "content-length",
    "host",
    "transfer-encoding",
    "upgrade",
];

/// Why a receiver did not accept a request.
#[derive(Debug, thiserror::Error)]
pub enum DeliveryError {
    #[error("expected an http:// or https:// URL of at most {MAX_URL} bytes, without spaces")]
    InvalidUrl,
    #[error(
        "expected at most {MAX_HEADERS} different headers of at most {MAX_HEADER_BYTES} bytes, each with a \
         name such as X-Api-Key and a value without control characters"
    )]
    InvalidHeaders,
    #[error("the header {0} is set automatically: remove it")]
    ReservedHeader(HeaderName),
    #[error("failed to encode the message")]
    Encode(#[from] serde_json::Error),
    #[error("failed to reach {receiver}: {cause}")]
    Unreachable { receiver: String, cause: String },
    #[error("{receiver} responded with {status}")]
    Refused {
        receiver: String,
        status: StatusCode,
        retry_after: Duration,
    },
}

impl DeliveryError {
    /// Returns the delay that the receiver has requested, or zero.
    pub(super) fn retry_after(&self) -> Duration {
        match self {
            Self::Refused { retry_after, .. } => *retry_after,
            _ => Duration::ZERO,
        }
    }
}

/// Validates the additional headers of an alert. No error quotes a value.
pub fn alert_headers(given: &BTreeMap<String, Sensitive>) -> Result<HeaderMap, DeliveryError> {
    let mut headers = HeaderMap::new();
    for (name, Sensitive(value)) in given {
        let fits = headers.len() < MAX_HEADERS && name.len() + value.len() <= MAX_HEADER_BYTES;
        let (Ok(name), Ok(mut value)) = (name.parse::<HeaderName>(), value.parse::<HeaderValue>())
        else {
            return Err(DeliveryError::InvalidHeaders);
        };
        if !fits || value.is_empty() || headers.contains_key(&name) {
            return Err(DeliveryError::InvalidHeaders);
        }
        if RESERVED_HEADERS.contains(&name.as_str()) {
            return Err(DeliveryError::ReservedHeader(name));
        }

        value.set_sensitive(true);
        headers.insert(name, value);
    }
    Ok(headers)
}

/// Validates an alert's URL, and returns the part that may be shown: the scheme, host and port.
pub fn alert_receiver(url: &str) -> Result<String, DeliveryError> {
    Ok(parse(url)?.origin().ascii_serialization())
}

fn parse(text: &str) -> Result<Url, DeliveryError> {
    let is_blank = |c: char| c.is_whitespace() || c.is_control();
    let is_plain = text.len() <= MAX_URL && !text.contains(is_blank);
    let url = Url::parse(text).ok();
    url.filter(|url| is_plain && matches!(url.scheme(), "http" | "https"))
        .ok_or(DeliveryError::InvalidUrl)
}

impl Control {
    /// Sends a test message, or one heartbeat. The result becomes the alert's status.
    pub fn test_alert<'a>(&'a self, alert: &'a Alert) -> BoxFuture<'a, Result<(), DeliveryError>> {
        Box::pin(async move {
            let notice = Notice {
                kind: "test".to_owned(),
                object: alert.name.clone(),
                stack: alert.body.stack.clone(),
                severity: "info".to_owned(),
                message: "this is a test message from \"shoal alert test\"".to_owned(),
                since: clock::now(),
                ..Notice::default()
            };
            let result = deliver(&cluster_id(&self.store.state()), alert, &[notice]).await;

            let error = result.as_ref().err().map(ToString::to_string);
            self.hub.alert_tests.lock().insert(alert.id, error);
            result
        })
    }
}

pub(super) fn cluster_id(state: &State) -> String {
    let id = state.cluster().map(|cluster| cluster.id.to_string());
    id.unwrap_or_default()
}

pub(super) async fn deliver(
    cluster: &str,
    alert: &Alert,
    notices: &[Notice],
) -> Result<(), DeliveryError> {
    let mut url = parse(&alert.body.url.0)?;
    let receiver = url.origin().ascii_serialization();
    if alert.body.format == AlertFormat::Alertmanager && url.path() == "/" {
        url.set_path("/api/v2/alerts");
    }
    let headers = alert_headers(&alert.extensions.alert_headers)?;

    let mut pending = vec![Message {
        alert,
        cluster,
        notices,
        now: clock::now(),
        max_text: chat::max_bytes(alert.body.format),
    }];
    while let Some(message) = pending.pop() {
        let body = message.body()?;
        let response = match send(url.clone(), headers.clone(), body).await {
            Ok(response) if response.status().is_success() => continue,
            Ok(response) => response,
            Err(error) => {
                let cause = root_cause(&error.without_url());
                return Err(DeliveryError::Unreachable { receiver, cause });
            }
        };

        let status = response.status();
        let smaller = message.reduced(status);
        if smaller.is_empty() {
            // The response body is not quoted, because it may repeat the URL.
            let retry_after = response
                .headers()
                .get(RETRY_AFTER)
                .and_then(|value| shoal_backoff::retry_after(value.as_bytes(), SystemTime::now()))
                .unwrap_or_default();
            return Err(DeliveryError::Refused {
                receiver,
                status,
                retry_after,
            });
        }
        pending.extend(smaller.into_iter().rev());
    }
    Ok(())
}

/// Requests are rare, so each has its own client, and no connection or root store stays in memory.
async fn send(
    url: Url,
    headers: HeaderMap,
    body: Option<(&'static str, String)>,
) -> reqwest::Result<Response> {
    let mut client = shoal_http::client()
        .redirect(redirect::Policy::none())
        .timeout(TIMEOUT);
    if url.scheme() == "http" {
        // Loading the system's roots fails on a machine that has none.
        client = client.tls_certs_only([]);
    }
    let client = client.build()?;
    let request = match body {
        Some((media_type, body)) => client.post(url).header(CONTENT_TYPE, media_type).body(body),
        None => client.get(url),
    };
    request.headers(headers).send().await
}

/// The outer errors only say that a request failed.
fn root_cause(error: &(dyn Error + 'static)) -> String {
    let causes = iter::successors(Some(error), |&error| error.source());
    without_error_numbers(&causes.last().unwrap_or(error).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_origin_of_a_valid_url_is_shown() {
        let shown = alert_receiver("https://user:secret@hooks.test:8443/secret?key=secret");
        assert_eq!(shown.unwrap(), "https://hooks.test:8443");
        let long = format!("http://a.test/{}", "x".repeat(MAX_URL));
        for url in [
            "",
            "a.test",
            "file:///x",
            "http://",
            "http://a.test/\n",
            &long,
        ] {
            assert!(alert_receiver(url).is_err(), "{url}");
        }
    }

    #[test]
    fn invalid_headers_are_refused_without_quoting_them() {
        let long = "hunter2".repeat(600);
        for (name, value) in [
            ("Bearer hunter2", "a"),
            ("X-Key", "hunter2\r\nB: c"),
            ("X-Key", ""),
            ("X-Key", long.as_str()),
            ("Content-Length", "hunter2"),
        ] {
            let given = BTreeMap::from([(name.to_owned(), Sensitive(value.to_owned()))]);
            let error = alert_headers(&given).unwrap_err().to_string();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
