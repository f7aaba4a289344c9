//! The steps of the ACME protocol (RFC 8555) and of its renewal information (RFC 9773).

#[cfg(test)]
mod tests;

use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine as _};
use bytes::Bytes;
use http::{Request, Response, StatusCode, header::RETRY_AFTER};
use http_body_util::BodyExt as _;
use instant_acme::{
    Account, AccountBuilder, AuthorizationStatus, BodyWrapper, BytesResponse,
    CertificateIdentifier, ChallengeStatus, ChallengeType, ExternalAccountKey, Identifier,
    NewAccount, Order, OrderStatus, Problem, RetryPolicy,
};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use shoal_types::{
    Timestamp,
    object::{AcmeAccount, AcmeChallenge, CertificateOrder, CertifiedKey, Sensitive},
};

use crate::{AcmeError, BoxFuture, ErrorKind, Https, Validity, certificate, local};

const POLLING: RetryPolicy = RetryPolicy::new()
    .initial_delay(Duration::from_millis(100))
    .timeout(Duration::from_mins(1));

/// A rate limit that ends within this time means that the CA is busy, not that a quota is used up.
const MAX_BUSY: Duration = Duration::from_mins(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChallengeKind {
    Http,
    TlsAlpn,
    Dns,
}

/// An order that the CA has created. See [`CertificateOrder`] for the fields.
#[derive(Debug)]
pub struct NewOrder {
    pub url: String,
    pub key: Sensitive,
    pub challenge: Option<AcmeChallenge>,
}

/// The period in which the CA suggests renewing a certificate.
#[derive(Debug, PartialEq, Eq)]
pub struct RenewalWindow {
    pub start: Timestamp,
    pub end: Timestamp,
    /// The delay before the window is requested again.
    pub retry_after: Duration,
}

/// The credentials for external account binding.
pub struct ExternalAccount {
    id: String,
    key: ExternalAccountKey,
}

impl ExternalAccount {
    /// Returns `None` unless `key` is base64url.
    pub fn new(id: &str, key: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(key).ok()?.trim().trim_end_matches('=');
        let key = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
        (!key.is_empty()).then(|| Self {
            id: id.to_owned(),
            key: ExternalAccountKey::new(id.to_owned(), &key),
        })
    }
}

/// A client for one account.
pub struct Client {
    pub https: Https,
    pub account: AcmeAccount,
}

impl Client {
    /// Creates an account, and agrees to the CA's terms of service. `directory` must pass [`crate::is_https_url`].
    pub fn register<'a>(
        https: &'a Https,
        directory: &'a str,
        email: &'a str,
        external: Option<ExternalAccount>,
    ) -> BoxFuture<'a, Result<AcmeAccount, AcmeError>> {
        Box::pin(async move {
            let contact = contact(email);
            let contact = contact.as_deref();
            let request = NewAccount {
                contact: contact.as_slice(),
                terms_of_service_agreed: true,
                only_return_existing: false,
            };
            let eab_key_id = external.as_ref().map(|external| external.id.clone());
            let external = external.as_ref().map(|external| &external.key);
            let created = builder(https).create(&request, directory.to_owned(), external);
            let (account, credentials) = created.await?;
            let key = credentials.private_key().secret_pkcs8_der();
            Ok(AcmeAccount {
                directory: directory.to_owned(),
                url: account.id().to_owned(),
                email: email.to_owned(),
                eab_key_id: Some(eab_key_id.unwrap_or_default()),
                key: Sensitive(BASE64_STANDARD.encode(key)),
            })
        })
    }

    /// Changes the contact address, and returns the changed account.
    pub fn set_email<'a>(
        &'a self,
        email: &'a str,
    ) -> BoxFuture<'a, Result<AcmeAccount, AcmeError>> {
        Box::pin(async move {
            let contact = contact(email);
            let contact = contact.as_deref();
            let account = self.open().await?;
            account.update_contacts(contact.as_slice()).await?;
            Ok(AcmeAccount {
                email: email.to_owned(),
                ..self.account.clone()
            })
        })
    }

    /// Creates an order for `host`, and prepares the response to its challenge. `replaces` is the chain that is renewed.
    pub fn order<'a>(
        &'a self,
        host: &'a str,
        preferred: ChallengeKind,
        replaces: Option<&'a str>,
    ) -> BoxFuture<'a, Result<NewOrder, AcmeError>> {
        Box::pin(async move {
            let key = Sensitive(rcgen::KeyPair::generate()?.serialize_pem());
            let mut order = create_order(&self.open().await?, host, replaces).await?;
            let challenge = prepare(&mut order, host, preferred).await?;
            let url = order.url().to_owned();
            Ok(NewOrder {
                url,
                key,
                challenge,
            })
        })
    }

    /// Takes an order from any phase to its certificate. `publish` is awaited only if the validation has not started.
    pub fn complete<'a>(
        &'a self,
        host: &'a str,
        stored: &'a CertificateOrder,
        publish: BoxFuture<'a, Result<(), AcmeError>>,
    ) -> BoxFuture<'a, Result<(CertifiedKey, Validity), AcmeError>> {
        Box::pin(async move {
            let account = self.open().await?;
            let mut order = account.order(stored.url.clone()).await?;
            let result = advance(&mut order, host, stored, publish).await;
            if order.state().status == OrderStatus::Invalid {
                return Err(explain_invalid(&account, stored).await);
            }
            let (chain, key) = (result?, stored.key.clone());
            let checked = certificate::check(format!("{chain}\n{}", key.0).as_bytes(), host);
            let validity = checked.map_err(|error| {
                let message = format!("the CA sent an unusable certificate: {error}");
                AcmeError::new(ErrorKind::Rejected, &message)
            })?;
            let chain = certificate::split_pem(chain.as_bytes()).chain;
            Ok((CertifiedKey { chain, key }, validity))
        })
    }

    /// Returns the CA's renewal window for `chain`, or `None` if the CA offers none.
    pub fn renewal_window<'a>(
        &'a self,
        chain: &'a str,
    ) -> BoxFuture<'a, Result<Option<RenewalWindow>, AcmeError>> {
        Box::pin(async move {
            let Some(id) = identifier(chain) else {
                return Ok(None);
            };
            let (info, retry_after) = match self.open().await?.renewal_info(&id).await {
                Err(instant_acme::Error::Unsupported(_)) => return Ok(None),
                result => result?,
            };
            let window = info.suggested_window;
            Ok(Some(RenewalWindow {
                start: Timestamp::from_unix(window.start.unix_timestamp(), 0),
                end: Timestamp::from_unix(window.end.unix_timestamp(), 0),
                retry_after,
            }))
        })
    }

    fn open(&self) -> BoxFuture<'_, Result<Account, AcmeError>> {
        Box::pin(async move {
            let (url, directory) = (self.account.url.clone(), self.account.directory.clone());
            let key = BASE64_STANDARD.decode(&self.account.key.0);
            let key =
                key.map_err(|_| AcmeError::unavailable("failed to decode the account key"))?;
            Ok(builder(&self.https)
                .from_parts(url, key.into(), directory)
                .await?)
        })
    }
}

fn contact(email: &str) -> Option<String> {
    (!email.is_empty()).then(|| format!("mailto:{email}"))
}

fn identifier(chain: &str) -> Option<CertificateIdentifier<'static>> {
    let leaf = CertificateDer::from_pem_slice(chain.as_bytes()).ok()?;
    CertificateIdentifier::try_from(&leaf).ok()
}

async fn create_order(
    account: &Account,
    host: &str,
    replaces: Option<&str>,
) -> Result<Order, AcmeError> {
    let names = [Identifier::Dns(host.to_owned())];
    let mut replaces = replaces.and_then(identifier);
    loop {
        let mut request = instant_acme::NewOrder::new(&names);
        let is_renewal = replaces.is_some();
        if let Some(id) = replaces.take() {
            request = request.replaces(id);
        }
        match account.new_order(&request).await {
            // The CA may lack ARI, or regard the certificate as replaced by an order that failed.
            Err(instant_acme::Error::Unsupported(_) | instant_acme::Error::Api(_))
                if is_renewal => {}
            // `instant_acme` refuses an order that does not repeat `replaces`.
            Err(instant_acme::Error::Other(error)) if is_renewal && !error.is::<AcmeError>() => {}
            result => return Ok(result?),
        }
    }
}

/// Returns the response to one of the order's challenges, or `None` if the CA has already authorized the name.
async fn prepare(
    order: &mut Order,
    host: &str,
    preferred: ChallengeKind,
) -> Result<Option<AcmeChallenge>, AcmeError> {
    use ChallengeType::{Dns01, Http01, TlsAlpn01};
    let mut authorizations = order.authorizations();
    let authorization = authorizations.next().await.transpose()?;
    let Some(mut authorization) =
        authorization.filter(|a| a.status == AuthorizationStatus::Pending)
    else {
        return Ok(None);
    };
    let usable: &[ChallengeType] = match preferred {
        ChallengeKind::Http => &[Http01, TlsAlpn01],
        ChallengeKind::TlsAlpn => &[TlsAlpn01, Http01],
        ChallengeKind::Dns => &[Dns01],
    };
    let offered = &authorization.challenges;
    let is_offered = |kind: &&ChallengeType| offered.iter().any(|c| c.r#type == **kind);
    let kind = usable.iter().find(is_offered).cloned();
    let Some(challenge) = kind.and_then(|kind| authorization.challenge(kind)) else {
        let message = "the CA offers no supported challenge for this name";
        return Err(AcmeError::new(ErrorKind::Rejected, message));
    };
    let response = challenge.key_authorization();
    Ok(Some(match challenge.r#type {
        Http01 => AcmeChallenge::Http {
            token: challenge.token.clone(),
            response: response.as_str().to_owned(),
        },
        TlsAlpn01 => AcmeChallenge::TlsAlpn(local::alpn_challenge(host, response.as_str())?),
        _ => AcmeChallenge::Dns {
            value: response.dns_value(),
        },
    }))
}

/// Runs the remaining phases of `order`, and returns the chain.
async fn advance(
    order: &mut Order,
    host: &str,
    stored: &CertificateOrder,
    publish: BoxFuture<'_, Result<(), AcmeError>>,
) -> Result<String, AcmeError> {
    if order.state().status == OrderStatus::Pending {
        let refusal = match start_validation(order, stored, publish).await {
            // A former leader may have started the validation in the meantime, so the order's status decides.
            Err(error) if error.kind == ErrorKind::Rejected => Some(error),
            result => result.map(|()| None)?,
        };
        let polled = order.poll_ready(&POLLING).await;
        polled.map_err(|error| refusal.unwrap_or_else(|| error.into()))?;
    }
    if order.state().status == OrderStatus::Ready {
        let request = local::signing_request(host, &stored.key)?;
        order.finalize_csr(&request).await?;
    }
    match order.certificate().await? {
        Some(chain) => Ok(chain),
        None => Ok(order.poll_certificate(&POLLING).await?),
    }
}

async fn start_validation(
    order: &mut Order,
    stored: &CertificateOrder,
    publish: BoxFuture<'_, Result<(), AcmeError>>,
) -> Result<(), AcmeError> {
    let kind = match stored.challenge {
        Some(AcmeChallenge::Http { .. }) => ChallengeType::Http01,
        Some(AcmeChallenge::TlsAlpn(_)) => ChallengeType::TlsAlpn01,
        Some(AcmeChallenge::Dns { .. }) => ChallengeType::Dns01,
        None => return Ok(()),
    };
    let mut authorizations = order.authorizations();
    if let Some(mut authorization) = authorizations.next().await.transpose()?
        && let Some(mut challenge) = authorization.challenge(kind)
        && challenge.status == ChallengeStatus::Pending
    {
        publish.await?;
        challenge.set_ready().await?;
    }
    Ok(())
}

/// Returns the reason why an order is invalid. The error of its challenge is more specific than the order's own.
async fn explain_invalid(account: &Account, stored: &CertificateOrder) -> AcmeError {
    let mut problem = None;
    // The order is fetched again, because it caches its authorizations.
    if let Ok(mut order) = account.order(stored.url.clone()).await {
        problem.clone_from(&order.state().error);
        if let Some(Ok(authorization)) = order.authorizations().next().await {
            let mut challenges = authorization.challenges.iter();
            problem = challenges.find_map(|c| c.error.clone()).or(problem);
        }
    }
    let message = problem.map(|problem| AcmeError::from(&problem).message);
    let message = message.as_deref().unwrap_or("the CA has ended the order");
    AcmeError::new(ErrorKind::Rejected, message)
}

fn builder(https: &Https) -> AccountBuilder {
    Account::builder_with_http(Box::new(https.clone()))
}

impl instant_acme::HttpClient for Https {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let https = self.clone();
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let sent = https
                .send(Request::from_parts(parts, body.to_bytes()))
                .await;
            let response = sent.and_then(check_status);
            let response = response.map_err(|error| instant_acme::Error::Other(error.into()))?;
            let (parts, body) = response.into_parts();
            let body = Box::new(body);
            Ok(BytesResponse { parts, body })
        })
    }
}

/// Converts the error responses for which `instant_acme` would lose the `Retry-After` header or the status.
fn check_status(response: Response<Bytes>) -> Result<Response<Bytes>, AcmeError> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let problem = serde_json::from_slice::<Problem>(response.body()).ok();
    let problem = problem.filter(|problem| problem.r#type.is_some());
    let reported = problem.as_ref().map(AcmeError::from);
    let delay = response
        .headers()
        .get(RETRY_AFTER)
        .and_then(|value| shoal_backoff::retry_after(value.as_bytes(), SystemTime::now()))
        .unwrap_or_default();
    // Let's Encrypt sheds load with the status 503 and the type `rateLimited`.
    let limited = if status.is_server_error() || (!delay.is_zero() && delay <= MAX_BUSY) {
        ErrorKind::Unavailable(delay)
    } else {
        ErrorKind::RateLimited(delay)
    };
    let kind = match reported.as_ref().map(|error| error.kind) {
        Some(ErrorKind::RateLimited(_)) => limited,
        _ if status == StatusCode::TOO_MANY_REQUESTS => limited,
        Some(_) if status.is_client_error() => return Ok(response),
        _ => ErrorKind::Unavailable(delay),
    };
    let message = reported.map_or_else(|| format!("the CA responded with {status}"), |e| e.message);
    Err(AcmeError::new(kind, &message))
}
