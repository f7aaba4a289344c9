//! Sends requests to one origin, with limits on their time, size and rate.

use std::{
    error::Error,
    iter,
    time::{Duration, Instant, SystemTime},
};

use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{
    Client, StatusCode, Url,
    header::{self, HeaderMap, HeaderValue},
    redirect,
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::{
    ForgeError,
    cache::{Cache, Cached},
    shorten,
};

const TIMEOUT: Duration = Duration::from_secs(15);
/// A page of 100 pull requests on GitHub has several megabytes.
const MAX_BODY: usize = 16 << 20;
const MAX_PAGES: usize = 50;
const MAX_REDIRECTS: usize = 3;
const DEFAULT_PAUSE: Duration = Duration::from_mins(1);
/// GitHub's limits last an hour. The bound keeps a wrong header from stopping all polls for good.
const MAX_PAUSE: Duration = Duration::from_hours(1);

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// The name of the parameter for the size of a page, and the largest size that a forge allows.
pub(crate) type PageSize = (&'static str, usize);

/// The parameter `needs` of its methods completes the sentence "the token needs".
pub(crate) struct Api {
    client: Client,
    root: String,
    token: Option<String>,
    cache: Mutex<Cache>,
    paused_until: Mutex<Option<Instant>>,
}

impl Api {
    pub(crate) fn new(root: &str, token: Option<&str>) -> Result<Self, ForgeError> {
        if token.is_some_and(|t| t.is_empty() || !t.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err(ForgeError::Invalid(
                "the token must be one word of printable ASCII characters",
            ));
        }
        let client = shoal_http::client()
            .redirect(redirect::Policy::none())
            .timeout(TIMEOUT)
            .build();
        Ok(Self {
            client: client.map_err(|error| ForgeError::Unreachable {
                reason: shorten(&causes(error), 200),
            })?,
            root: root.trim_end_matches('/').to_owned(),
            token: token.map(str::to_owned),
            cache: Mutex::default(),
            paused_until: Mutex::default(),
        })
    }

    pub(crate) async fn get<T: Serialize + DeserializeOwned>(
        &self,
        path: &str,
        needs: &'static str,
    ) -> Result<T, ForgeError> {
        Ok(self.page(path, needs).await?.0)
    }

    /// Reads all pages of a list. `entries` takes the entries out of one page.
    ///
    /// `Link` only tells whether there is another page. Its address is never used: it is the one
    /// in the forge's configuration, which need not be the one that the token is meant for.
    pub(crate) async fn list<P: Serialize + DeserializeOwned, T>(
        &self,
        path: &str,
        (parameter, size): PageSize,
        needs: &'static str,
        entries: fn(P) -> Vec<T>,
    ) -> Result<Vec<T>, ForgeError> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let mut all = Vec::new();
        for number in 1..=MAX_PAGES {
            let path = format!("{path}{separator}{parameter}={size}&page={number}");
            let (page, has_next) = self.page(&path, needs).await?;
            let page = entries(page);
            // A full page keeps its ETag when the list grows, so its cached link can be stale.
            let is_last = !has_next && page.len() < size;
            all.extend(page);
            if is_last {
                return Ok(all);
            }
        }
        Err(ForgeError::TooLarge {
            limit: MAX_PAGES,
            unit: "pages",
        })
    }

    pub(crate) async fn post(
        &self,
        path: &str,
        body: &Value,
        needs: &'static str,
    ) -> Result<(), ForgeError> {
        let reply = self.send(path, Some(body), None).await?;
        self.check(&reply, path, needs)
    }

    /// Returns the answer to a single request, whatever its status.
    pub(crate) async fn probe(&self, path: &str) -> Result<Reply, ForgeError> {
        self.exchange(self.url(path)?, None, None).await
    }

    /// Returns one response, and whether it links to a next page.
    async fn page<T: Serialize + DeserializeOwned>(
        &self,
        path: &str,
        needs: &'static str,
    ) -> Result<(T, bool), ForgeError> {
        let cached = self.cache.lock().get(path);
        let etag = cached.as_ref().map(|cached| &cached.etag);
        let mut reply = self.send(path, None, etag).await?;
        let mut links = reply.headers.get_all(header::LINK).iter();
        let mut has_next = links.any(|link| link.to_str().is_ok_and(|l| l.contains("\"next\"")));
        match cached {
            Some(cached) if reply.status == StatusCode::NOT_MODIFIED => {
                reply.body.clone_from(&cached.body);
                has_next |= cached.has_next;
            }
            _ => self.check(&reply, path, needs)?,
        }

        let value = reply.parse().map_err(|e| self.malformed(&e.to_string()))?;
        // Only the fields that were read are kept, which are about a hundredth of a pull request.
        // The ETag is copied, because the header shares the connection's whole read buffer.
        if reply.status == StatusCode::OK
            && let Some(etag) = reply.headers.get(header::ETAG)
            && let Ok(etag) = HeaderValue::from_bytes(etag.as_bytes())
            && let Ok(body) = serde_json::to_vec(&value)
        {
            let cached = Cached {
                etag,
                body,
                has_next,
            };
            self.cache.lock().insert(path, cached);
        }
        Ok((value, has_next))
    }

    /// Follows the redirects of renamed repositories.
    ///
    /// `reqwest` would turn a redirected POST into a GET, whose success would hide a lost status.
    async fn send(
        &self,
        path: &str,
        body: Option<&Value>,
        etag: Option<&HeaderValue>,
    ) -> Result<Reply, ForgeError> {
        let mut url = self.url(path)?;
        for _ in 0..=MAX_REDIRECTS {
            let reply = self.exchange(url.clone(), body, etag).await?;
            if !matches!(reply.status.as_u16(), 301 | 302 | 307 | 308) {
                return Ok(reply);
            }
            url = (reply.header("location"))
                .and_then(|location| url.join(location).ok())
                .filter(|target| target.origin() == url.origin())
                .ok_or_else(|| self.malformed("it redirects to another server"))?;
        }
        Err(self.malformed("it redirects too often"))
    }

    async fn exchange(
        &self,
        url: Url,
        body: Option<&Value>,
        etag: Option<&HeaderValue>,
    ) -> Result<Reply, ForgeError> {
        let paused_until = *self.paused_until.lock();
        if let Some(retry_after) =
            paused_until.and_then(|until| until.checked_duration_since(Instant::now()))
        {
            return Err(ForgeError::RateLimited { retry_after });
        }

        let mut request = match body {
            Some(body) => self.client.post(url).json(body),
            None => self.client.get(url),
        };
        request = request.header(header::ACCEPT, "application/json");
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        }
        if let Some(etag) = etag {
            request = request.header(header::IF_NONE_MATCH, etag);
        }

        let unreachable = |error| ForgeError::Unreachable {
            reason: self.quote(&causes(error)),
        };
        let mut response = request.send().await.map_err(unreachable)?;
        let mut reply = Reply {
            status: response.status(),
            headers: std::mem::take(response.headers_mut()),
            body: Vec::new(),
        };
        while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
            if reply.body.len() + chunk.len() > MAX_BODY {
                return Err(ForgeError::TooLarge {
                    limit: MAX_BODY >> 20,
                    unit: "MiB",
                });
            }
            reply.body.extend_from_slice(&chunk);
        }
        Ok(reply)
    }

    /// Turns a failure into its error, and starts the pause that a rate limit asks for.
    fn check(&self, reply: &Reply, path: &str, needs: &'static str) -> Result<(), ForgeError> {
        if reply.status.is_success() {
            return Ok(());
        }
        if let Some(retry_after) = reply.pause(SystemTime::now()) {
            let mut until = self.paused_until.lock();
            *until = (*until).max(Some(Instant::now() + retry_after));
            return Err(ForgeError::RateLimited { retry_after });
        }

        let message = self.quote(&reply.message());
        Err(match reply.status.as_u16() {
            401 => ForgeError::BadToken,
            403 => ForgeError::Denied { message, needs },
            404 => ForgeError::NotFound {
                path: self.quote(path.split('?').next().unwrap_or(path)),
                message,
                needs,
            },
            status @ 500.. => ForgeError::Unreachable {
                reason: format!("it answered with status {status} ({message})"),
            },
            status => ForgeError::Refused { status, message },
        })
    }

    fn url(&self, path: &str) -> Result<Url, ForgeError> {
        Url::parse(&format!("{}/{path}", self.root)).map_err(|_| INVALID_ADDRESS)
    }

    fn malformed(&self, reason: &str) -> ForgeError {
        let reason = self.quote(reason);
        ForgeError::Malformed { reason }
    }

    /// Makes foreign text safe to show. Some servers repeat the token in their errors.
    fn quote(&self, text: &str) -> String {
        match &self.token {
            Some(token) => shorten(&text.replace(token, "xxxxx"), 200),
            None => shorten(text, 200),
        }
    }
}

pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    body: Vec<u8>,
}

impl Reply {
    pub(crate) fn parse<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        serde_json::from_slice(&self.body)
    }

    /// Returns the forge's own words for a failure, or else the name of the status.
    pub(crate) fn message(&self) -> String {
        let body: Value = self.parse().unwrap_or_default();
        match body.get("message").or_else(|| body.get("error")) {
            Some(Value::String(text)) => text.clone(),
            Some(fields) => fields.to_string(),
            None => self.status.canonical_reason().unwrap_or("?").to_owned(),
        }
    }

    /// Returns how long to send nothing, if this is the answer of a rate limit.
    fn pause(&self, now: SystemTime) -> Option<Duration> {
        let (asked, remaining) = (
            self.header("retry-after"),
            self.header("x-ratelimit-remaining"),
        );
        let is_limit = match self.status {
            StatusCode::TOO_MANY_REQUESTS => true,
            StatusCode::FORBIDDEN => {
                asked.is_some() || remaining == Some("0") || self.message().contains("rate limit")
            }
            _ => false,
        };
        // GitHub always sends the end of the hourly limit, even if a shorter one was reached.
        let reset = (self.header("x-ratelimit-reset"))
            .filter(|_| matches!(remaining, None | Some("0")))
            .and_then(|seconds| {
                let now = now.duration_since(SystemTime::UNIX_EPOCH).ok()?;
                Duration::from_secs(seconds.parse().ok()?).checked_sub(now)
            });
        let asked = asked.and_then(|value| shoal_backoff::retry_after(value.as_bytes(), now));
        is_limit.then(|| asked.or(reset).unwrap_or(DEFAULT_PAUSE).min(MAX_PAUSE))
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

const INVALID_ADDRESS: ForgeError = ForgeError::Invalid(
    "the forge's address must look like https://git.example.com, without a login or a query",
);

/// Parses the web address of a forge.
pub(crate) fn address(url: &str) -> Result<Url, ForgeError> {
    let is_plain = |url: &Url| {
        matches!(url.scheme(), "http" | "https")
            && !url.authority().contains('@')
            && url.query().or_else(|| url.fragment()).is_none()
    };
    Url::parse(url).ok().filter(is_plain).ok_or(INVALID_ADDRESS)
}

/// Encodes `text` as one segment of a path.
pub(crate) fn segment(text: &str) -> Result<String, ForgeError> {
    // URLs resolve dots even if they are encoded.
    if matches!(text, "" | "." | "..") {
        return Err(ForgeError::Invalid(
            "the name of a repository, commit or user is empty or consists of dots",
        ));
    }
    Ok(utf8_percent_encode(text, RESERVED).to_string())
}

/// Returns the path of a repository in the APIs of GitHub and Gitea.
pub(crate) fn repository_path(repository: &str) -> Result<String, ForgeError> {
    match repository.split_once('/') {
        Some((owner, name)) if !name.contains('/') => {
            Ok(format!("repos/{}/{}", segment(owner)?, segment(name)?))
        }
        _ => Err(ForgeError::Invalid(
            "a repository on this forge must be named OWNER/NAME",
        )),
    }
}

fn causes(error: reqwest::Error) -> String {
    let error = error.without_url();
    let chain = iter::successors(Some(&error as &dyn Error), |&error| error.source());
    let texts: Vec<_> = chain.map(ToString::to_string).collect();
    texts.join(": ")
}
