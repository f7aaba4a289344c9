//! Sends one request to an alert's receiver. No error contains more of the URL than its origin.

use std::{error::Error, iter, time::Duration};

use futures_util::future::BoxFuture;
use reqwest::{Client, StatusCode, Url, header::CONTENT_TYPE, redirect};
use shoal_raft_store::State;
use shoal_transport::clock;
use shoal_types::{
    object::{Alert, AlertFormat, Notice},
    text::without_error_numbers,
};

use super::payload::Message;

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_URL: usize = 2048;

/// Why a receiver did not accept a request.
#[derive(Debug, thiserror::Error)]
pub enum DeliveryError {
    #[error("expected an http:// or https:// URL of at most {MAX_URL} bytes, without spaces")]
    InvalidUrl,
    #[error("failed to encode the message")]
    Encode(#[from] serde_json::Error),
    #[error("failed to reach {receiver}: {cause}")]
    Unreachable { receiver: String, cause: String },
    #[error("{receiver} responded with {status}")]
    Refused {
        receiver: String,
        status: StatusCode,
    },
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

/// Sends a test message, or one heartbeat.
pub fn test_alert<'a>(
    state: &'a State,
    alert: &'a Alert,
) -> BoxFuture<'a, Result<(), DeliveryError>> {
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
        deliver(&cluster_id(state), alert, &[notice]).await
    })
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
    let message = Message {
        alert,
        cluster,
        notices,
        now: clock::now(),
    };
    match send(url, message.body()?).await {
        Ok(status) if status.is_success() => Ok(()),
        // The response body is not quoted, because it may repeat the URL.
        Ok(status) => Err(DeliveryError::Refused { receiver, status }),
        Err(error) => {
            let cause = root_cause(&error.without_url());
            Err(DeliveryError::Unreachable { receiver, cause })
        }
    }
}

/// Requests are rare, so each has its own client, and no connection or root store stays in memory.
async fn send(url: Url, body: Option<(&'static str, String)>) -> reqwest::Result<StatusCode> {
    let mut client = Client::builder()
        .user_agent(concat!("shoal/", env!("CARGO_PKG_VERSION")))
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
    Ok(request.send().await?.status())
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
}
