//! Sends the requests to a provider, with limits on their time and size.

use std::{error::Error, iter, pin::Pin, time::Duration};

use openidconnect::{AsyncHttpClient, HttpRequest, HttpResponse};
use reqwest::{Certificate, Client, Url, redirect};

use crate::OidcError;

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE: usize = 1 << 20;

pub(crate) struct Transport {
    client: Client,
    /// The issuer itself is on the loopback interface.
    allows_loopback: bool,
}

impl Transport {
    pub(crate) fn new(issuer: &Url, roots: &str) -> Result<Self, OidcError> {
        let certificates = Certificate::from_pem_bundle(roots.as_bytes()).unwrap_or_default();
        if certificates.is_empty() && !roots.is_empty() {
            return Err(OidcError::Provider(
                "the CA file has no certificate in PEM".to_owned(),
            ));
        }

        let client = shoal_http::client()
            .tls_certs_merge(certificates)
            .redirect(redirect::Policy::none())
            .timeout(TIMEOUT)
            .build();
        let client = client.map_err(|error| failed("create an HTTPS client", &error))?;
        Ok(Self {
            client,
            allows_loopback: is_loopback(issuer),
        })
    }

    pub(crate) fn check(&self, url: &Url) -> Result<(), OidcError> {
        match url.scheme() {
            "https" => Ok(()),
            "http" if self.allows_loopback && is_loopback(url) => Ok(()),
            _ => Err(OidcError::Provider(
                "the provider's URLs must start with https://".to_owned(),
            )),
        }
    }

    pub(crate) async fn send(&self, request: HttpRequest) -> Result<HttpResponse, OidcError> {
        let action = format!("reach {}", request.uri().host().unwrap_or_default());
        let failed = |error: reqwest::Error| failed(&action, &error.without_url());
        let request = reqwest::Request::try_from(request).map_err(failed)?;
        self.check(request.url())?;

        let mut received = self.client.execute(request).await.map_err(failed)?;
        let mut body = Vec::new();
        while let Some(chunk) = received.chunk().await.map_err(failed)? {
            if body.len() + chunk.len() > MAX_RESPONSE {
                return Err(OidcError::Provider(format!(
                    "failed to {action}: the response exceeds 1 MiB"
                )));
            }
            body.extend_from_slice(&chunk);
        }

        let mut response = http::Response::new(body);
        *response.status_mut() = received.status();
        *response.headers_mut() = received.headers().clone();
        Ok(response)
    }
}

impl<'a> AsyncHttpClient<'a> for Transport {
    type Error = OidcError;
    type Future = Pin<Box<dyn Future<Output = Result<HttpResponse, OidcError>> + Send + 'a>>;

    fn call(&'a self, request: HttpRequest) -> Self::Future {
        Box::pin(self.send(request))
    }
}

fn is_loopback(url: &Url) -> bool {
    matches!(url.host_str(), Some("127.0.0.1" | "localhost" | "[::1]"))
}

/// The outer errors only say that a request failed.
pub(crate) fn cause(error: &(dyn Error + 'static)) -> String {
    let causes = iter::successors(Some(error), |&error| error.source());
    let text = causes.last().unwrap_or(error).to_string();
    text.chars().filter(|c| !c.is_control()).take(300).collect()
}

pub(crate) fn failed(action: &str, error: &(dyn Error + 'static)) -> OidcError {
    OidcError::Provider(format!("failed to {action}: {}", cause(error)))
}
