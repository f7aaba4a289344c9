//! Sends requests to a registry, handling credentials, redirects, tokens and retries.
//!
//! Only this module decides which hosts receive credentials. They are sent to the registry's own
//! origin and to the token server that its `/v2/` names, never along a redirect to another host. If
//! that host requires a token, an anonymous one is used.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use parking_lot::Mutex;
use reqwest::{Body, Response, Url};
use tokio::sync::OnceCell;

use super::{
    auth::{Challenge, RegistryAuth, TokenCache, TokenResponse},
    endpoint::Endpoint,
    error::{ConnectionError, ErrorBody, RegistryError, shown},
    manifest::MANIFEST_MAX,
    retry::{self, ATTEMPTS, RetryAction, back_off},
};
use crate::{progress::ProgressSink, reference::Reference};

const NO_TOKEN: &str = "the token server returned no token";
pub(super) const TOO_SLOW: &str = "the response is too slow";
const REDIRECTS_MAX: usize = 10;
const ERROR_BODY_MAX: u64 = 64 * 1024;
/// The timeout for reading a document, which is at most a few megabytes.
const DOCUMENT_TIMEOUT: Duration = Duration::from_mins(2);

/// The repository and the actions that a session needs access to.
#[derive(Debug, Clone, Default)]
pub(super) struct AccessScope {
    /// The repository within its registry; empty for the registry itself.
    pub(super) repository: String,
    /// The short form of the repository's name.
    pub(super) familiar: String,
    pub(super) pushes: bool,
    /// Repositories of the same registry whose blobs may be mounted.
    pub(super) sources: Vec<String>,
}

impl AccessScope {
    /// Read access to the repository of `reference`.
    pub(super) fn pull(reference: &Reference) -> Self {
        Self {
            repository: reference.path().to_owned(),
            familiar: reference.familiar_name(),
            ..Self::default()
        }
    }

    /// Returns the scopes that a token needs (distribution `docs/spec/auth/scope.md`).
    fn scopes(&self) -> Vec<String> {
        if self.repository.is_empty() {
            return Vec::new();
        }
        let actions = if self.pushes { "pull,push" } else { "pull" };
        let own = format!("repository:{}:{actions}", self.repository);
        let sources = self.sources.iter();
        std::iter::once(own)
            .chain(sources.map(|source| format!("repository:{source}:pull")))
            .collect()
    }
}

/// Sends requests with one access scope to one endpoint.
pub(super) struct Exchange {
    pub(super) endpoint: Endpoint,
    pub(super) access: AccessScope,
    scopes: Vec<String>,
    auth: Option<RegistryAuth>,
    tokens: Arc<TokenCache>,
    authorization: Mutex<Option<HeaderValue>>,
    /// Anonymous tokens for the hosts that the registry redirects to, by origin.
    foreign_tokens: Mutex<HashMap<String, HeaderValue>>,
    /// The authentication challenge of `/v2/`.
    challenge: OnceCell<Option<Challenge>>,
    /// There is no fallback endpoint, so failed connections to this one are retried.
    is_last: bool,
    /// The endpoint has responded before, so a connection failure is probably temporary. An
    /// endpoint that never responded may not exist, and the request should fail fast.
    has_answered: AtomicBool,
    /// Receives reports of delays that the registry requests.
    progress: ProgressSink,
}

impl Exchange {
    pub(super) fn new(
        endpoint: Endpoint,
        access: AccessScope,
        auth: Option<RegistryAuth>,
        tokens: Arc<TokenCache>,
        is_last: bool,
        progress: ProgressSink,
    ) -> Self {
        let authorization = auth.as_ref().and_then(RegistryAuth::registry_token_header);
        Self {
            scopes: access.scopes(),
            endpoint,
            access,
            auth,
            tokens,
            authorization: Mutex::new(authorization),
            foreign_tokens: Mutex::default(),
            challenge: OnceCell::new(),
            is_last,
            has_answered: AtomicBool::new(false),
            progress,
        }
    }

    /// Returns the URL of a path in the repository.
    pub(super) fn url(&self, rest: &str) -> Url {
        self.endpoint
            .api(&format!("{}/{rest}", self.access.repository))
    }

    pub(super) async fn get(
        &self,
        url: &Url,
        headers: &HeaderMap,
    ) -> Result<Response, RegistryError> {
        self.send(Method::GET, url, headers, Bytes::new()).await
    }

    /// Sends a request, and retries it until the response is final.
    pub(super) async fn send(
        &self,
        method: Method,
        url: &Url,
        headers: &HeaderMap,
        body: Bytes,
    ) -> Result<Response, RegistryError> {
        let mut attempt = 0;
        // Each origin in a redirect chain may request authorization once.
        let mut challengers = Vec::new();
        loop {
            let authorization = self.authorization();
            let sent = self
                .follow(&method, url, headers, &body, authorization)
                .await;
            let response = match sent {
                Ok(response) => response,
                Err(error) => {
                    // A retry cannot fix a rejected redirect or certificate.
                    let is_final = !error.is_connection()
                        || error.never_connected() && !self.has_answered.load(Ordering::Relaxed);
                    if is_final || !self.is_last || attempt + 1 >= ATTEMPTS {
                        return Err(error);
                    }
                    back_off(attempt).await;
                    attempt += 1;
                    continue;
                }
            };
            self.has_answered.store(true, Ordering::Relaxed);
            let origin = response.url().origin();
            if response.status() == StatusCode::UNAUTHORIZED
                && !challengers.contains(&origin)
                && challengers.len() <= REDIRECTS_MAX
            {
                challengers.push(origin);
                if self.authorize(&response).await? {
                    continue;
                }
            }
            if !self.waits(&response, attempt).await {
                return Ok(response);
            }
            attempt += 1;
        }
    }

    /// Sends a request once, with a body that cannot be replayed. Fails on network errors.
    pub(super) async fn stream(
        &self,
        method: Method,
        url: &Url,
        headers: HeaderMap,
        body: Body,
    ) -> Result<Response, reqwest::Error> {
        let client = &self.endpoint.uploader;
        let mut request = client.request(method, url.clone()).headers(headers);
        if let Some(value) = self.authorization().filter(|_| self.is_own(url)) {
            request = request.header(header::AUTHORIZATION, value);
        }
        request.body(body).send().await
    }

    /// Waits before a retry if the response calls for one. Returns `false` if the response is
    /// final.
    pub(super) async fn waits(&self, response: &Response, attempt: u32) -> bool {
        // A mirror is not retried, because the next endpoint is tried instead.
        if self.endpoint.mirror.is_some() {
            return false;
        }
        let asked = retry::retry_after(response.headers());
        match retry::next(response.status(), asked, attempt) {
            RetryAction::Take => false,
            RetryAction::BackOff => {
                back_off(attempt).await;
                true
            }
            RetryAction::Wait(wait) => {
                let host = self.endpoint.base.host_str().unwrap_or_default();
                let span = retry::format_duration(wait);
                let status = format!("{host} is busy and asks to wait for {span}");
                self.progress.delay(status);
                tokio::time::sleep(wait).await;
                true
            }
        }
    }

    /// Sends one request and follows its redirects. Only requests without a body are redirected.
    async fn follow(
        &self,
        method: &Method,
        url: &Url,
        headers: &HeaderMap,
        body: &Bytes,
        authorization: Option<HeaderValue>,
    ) -> Result<Response, RegistryError> {
        let mut at = url.clone();
        for _ in 0..=REDIRECTS_MAX {
            let client = &self.endpoint.client;
            let mut request = client
                .request(method.clone(), at.clone())
                .headers(headers.clone());
            let authorization = if at.origin() == url.origin() {
                authorization.clone()
            } else {
                self.foreign_tokens
                    .lock()
                    .get(&at.origin().ascii_serialization())
                    .cloned()
            };
            if let Some(value) = authorization {
                request = request.header(header::AUTHORIZATION, value);
            }
            if !body.is_empty() || *method == Method::PUT || *method == Method::POST {
                request = request.body(body.clone());
            }
            let response = request.send().await;
            let response =
                response.map_err(|error| self.endpoint.failure(method.clone(), &at, error))?;
            let may_follow = *method == Method::GET || *method == Method::HEAD;
            let Some(next) = redirect(&response).filter(|_| may_follow) else {
                return Ok(response);
            };
            let is_downgrade = at.scheme() == "https" && next.scheme() != "https";
            if is_downgrade && !self.endpoint.allows_http {
                return Err(RegistryError::Response(
                    shown(url),
                    "redirect from https to http refused",
                ));
            }
            at = next;
        }
        Err(RegistryError::Response(
            shown(url),
            "redirect limit exceeded",
        ))
    }

    fn is_own(&self, url: &Url) -> bool {
        url.origin() == self.endpoint.base.origin()
    }

    fn authorization(&self) -> Option<HeaderValue> {
        let now = self.authorization.lock().clone();
        now.or_else(|| self.tokens.get(&self.token_key()))
    }

    fn token_key(&self) -> [String; 3] {
        let user = self.auth.as_ref().map(RegistryAuth::cache_key);
        let base = self.endpoint.base.to_string();
        [base, self.scopes.join(" "), user.unwrap_or_default()]
    }

    /// Obtains the authorization that `refused` requires. Returns `false` if the challenge cannot
    /// be met.
    pub(super) async fn authorize(&self, refused: &Response) -> Result<bool, RegistryError> {
        if !self.is_own(refused.url()) {
            return self.authorize_anonymously(refused).await;
        }
        let challenge = self
            .challenge
            .get_or_try_init(|| self.fetch_challenge(refused));
        if let Some(challenge) = challenge.await? {
            return self.answer(challenge, self.auth.as_ref()).await;
        }
        // Some registries send a challenge only for protected paths. Credentials then go only to
        // the registry's own origin.
        let Some(challenge) = Challenge::of(refused.headers()) else {
            return Ok(false);
        };
        let is_same_origin = match &challenge {
            Challenge::Basic => true,
            Challenge::Bearer { realm, .. } => {
                Url::parse(realm).is_ok_and(|realm| self.is_own(&realm))
            }
        };
        let auth = self.auth.as_ref().filter(|_| is_same_origin);
        self.answer(&challenge, auth).await
    }

    /// Fetches a token without credentials, for a host other than the registry.
    async fn authorize_anonymously(&self, refused: &Response) -> Result<bool, RegistryError> {
        let Some(Challenge::Bearer {
            realm,
            service,
            scope,
        }) = Challenge::of(refused.headers())
        else {
            return Ok(false);
        };
        // The repository may have another name there.
        let scopes = match scope {
            Some(scope) => scope.split(' ').map(str::to_owned).collect(),
            None => self.scopes.clone(),
        };
        let service = service.unwrap_or_default();
        let answer = self.fetch_token(&realm, &service, &scopes, None).await?;
        let Some(token) = answer.header() else {
            return Ok(false);
        };
        let origin = refused.url().origin().ascii_serialization();
        self.foreign_tokens.lock().insert(origin, token);
        Ok(true)
    }

    /// Returns the registry's own challenge, or `None` if it allows anonymous access.
    async fn fetch_challenge(
        &self,
        refused: &Response,
    ) -> Result<Option<Challenge>, RegistryError> {
        let url = self.endpoint.api("");
        if *refused.url() == url {
            return Ok(Challenge::of(refused.headers()));
        }
        let nothing = (HeaderMap::new(), Bytes::new());
        let answer = self
            .follow(&Method::GET, &url, &nothing.0, &nothing.1, None)
            .await?;
        let asks = answer.status() == StatusCode::UNAUTHORIZED && self.is_own(answer.url());
        Ok(Challenge::of(answer.headers()).filter(|_| asks))
    }

    async fn answer(
        &self,
        challenge: &Challenge,
        auth: Option<&RegistryAuth>,
    ) -> Result<bool, RegistryError> {
        match challenge {
            Challenge::Basic => {
                let header = auth.and_then(RegistryAuth::basic_header);
                let can = header.is_some();
                *self.authorization.lock() = header;
                Ok(can)
            }
            Challenge::Bearer { realm, service, .. } => {
                let service = service.as_deref().unwrap_or_default();
                let answer = self.fetch_token(realm, service, &self.scopes, auth).await?;
                let token = answer.header().ok_or_else(|| {
                    RegistryError::Response(self.endpoint.base.to_string(), NO_TOKEN)
                })?;
                self.tokens.put(self.token_key(), &answer, token.clone());
                *self.authorization.lock() = Some(token);
                Ok(true)
            }
        }
    }

    async fn fetch_token(
        &self,
        realm: &str,
        service: &str,
        scopes: &[String],
        auth: Option<&RegistryAuth>,
    ) -> Result<TokenResponse, RegistryError> {
        let insecure = || RegistryError::InsecureRealm {
            url: self.endpoint.base.to_string(),
            realm: realm.to_owned(),
        };
        let mut url = Url::parse(realm).map_err(|_| insecure())?;
        let may_be_plain = url.scheme() == "http" && self.endpoint.allows_http;
        if url.scheme() != "https" && !may_be_plain {
            return Err(insecure());
        }
        let refresh = auth.map(|auth| auth.identity_token.as_str());
        let mut headers = HeaderMap::new();
        let (method, body, basic) = if let Some(refresh) = refresh.filter(|t| !t.is_empty()) {
            let mut form = Url::parse("form:").expect("a constant URL");
            form.query_pairs_mut()
                .append_pair("grant_type", "refresh_token")
                .append_pair("service", service)
                .append_pair("client_id", "shoal")
                .append_pair("scope", &scopes.join(" "))
                .append_pair("refresh_token", refresh);
            let kind = HeaderValue::from_static("application/x-www-form-urlencoded");
            headers.insert(header::CONTENT_TYPE, kind);
            let form = form.query().unwrap_or_default().to_owned();
            (Method::POST, Bytes::from(form), None)
        } else {
            let basic = auth.and_then(RegistryAuth::basic_header);
            let account = auth.filter(|_| basic.is_some());
            let pairs = [("service", service)]
                .into_iter()
                .filter(|(_, service)| !service.is_empty())
                .chain(scopes.iter().map(|scope| ("scope", scope.as_str())))
                .chain(account.map(|auth| ("account", auth.username.as_str())));
            for (key, value) in pairs {
                url.query_pairs_mut().append_pair(key, value);
            }
            (Method::GET, Bytes::new(), basic)
        };
        let mut attempt = 0;
        let response = loop {
            let response = self
                .follow(&method, &url, &headers, &body, basic.clone())
                .await?;
            if !self.waits(&response, attempt).await {
                break response;
            }
            attempt += 1;
        };
        if !response.status().is_success() {
            return Err(self.refusal(response, |cause, _| self.denied(cause)).await);
        }
        let body = read_body(response, &url, MANIFEST_MAX).await?;
        shoal_go_json::from_slice(&body)
            .map_err(|_| RegistryError::Response(self.endpoint.base.to_string(), NO_TOKEN))
    }

    fn denied(&self, cause: String) -> RegistryError {
        RegistryError::Denied {
            action: if self.access.pushes { "push" } else { "pull" },
            repository: self.access.familiar.clone(),
            cause,
        }
    }

    /// Converts an error response to an error. `not_found` builds the error for a 404 from its text
    /// and code.
    pub(super) async fn refusal(
        &self,
        response: Response,
        not_found: impl FnOnce(String, &str) -> RegistryError,
    ) -> RegistryError {
        let status = response.status();
        let url = response.url().clone();
        let again = retry::retry_after(response.headers());
        let body = read_body(response, &url, ERROR_BODY_MAX)
            .await
            .unwrap_or_default();
        let body = ErrorBody::parse(&body);
        let fallback = status
            .canonical_reason()
            .unwrap_or("no reason given")
            .to_lowercase();
        let cause = body.text(&fallback);
        match status {
            StatusCode::NOT_FOUND => not_found(cause, body.code()),
            StatusCode::UNAUTHORIZED if self.auth.is_some() => RegistryError::Unauthorized {
                url: shown(&url),
                cause: cause.trim_start_matches("unauthorized: ").to_owned(),
            },
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => self.denied(cause),
            StatusCode::TOO_MANY_REQUESTS => RegistryError::TooManyRequests {
                cause: match again {
                    Some(wait) if !wait.is_zero() => {
                        format!("{cause}; try again in {}", retry::format_duration(wait))
                    }
                    _ => cause,
                },
            },
            status => RegistryError::Status {
                url: shown(&url),
                status,
                cause,
            },
        }
    }
}

/// Returns the target of a redirect response.
fn redirect(response: &Response) -> Option<Url> {
    let is_redirect = matches!(response.status().as_u16(), 301 | 302 | 303 | 307 | 308);
    let location = response.headers().get(header::LOCATION)?.to_str().ok()?;
    let next = response.url().join(location).ok()?;
    (is_redirect && matches!(next.scheme(), "http" | "https")).then_some(next)
}

/// Reads a document of at most `limit` bytes.
pub(super) async fn read_body(
    mut response: Response,
    url: &Url,
    limit: u64,
) -> Result<Bytes, RegistryError> {
    let mut body = bytes::BytesMut::new();
    let whole = async {
        while let Some(chunk) = response.chunk().await.map_err(|source| {
            RegistryError::Connection(ConnectionError {
                method: Method::GET,
                url: shown(url),
                proxy: None,
                failure: source.without_url(),
            })
        })? {
            body.extend_from_slice(&chunk);
            if body.len() as u64 > limit {
                let url = shown(url);
                return Err(RegistryError::TooLarge { url, limit });
            }
        }
        Ok(())
    };
    match tokio::time::timeout(DOCUMENT_TIMEOUT, whole).await {
        Ok(read) => read.map(|()| body.freeze()),
        Err(_elapsed) => Err(RegistryError::Response(shown(url), TOO_SLOW)),
    }
}
