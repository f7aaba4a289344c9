//! Builds and sends API requests.

use shoal_types::release::{Release, Unsupported};
use std::{io, sync::Arc};

use bytes::Bytes;
use futures_util::{FutureExt, TryStreamExt, future::BoxFuture};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use http_body_util::{BodyExt, Collected, Full, Limited, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Frame, Incoming};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    connection::{Hijacked, exchange},
    endpoint::{Endpoint, ParseEndpointError},
    error::{ClientError, Result},
    options::Filters,
    pool::{Pool, SendError},
};
use crate::{
    percent,
    wire::{AccessToken, ErrorBody, LEASE_HEADER, STACK_HEADER, json},
};

/// The API version that this client requests. Every release of the daemon accepts it.
pub const API_VERSION: &str = "1.51";

/// The maximum size of an error response, as in Docker's client.
const ERROR_LIMIT: usize = 1 << 20;

/// The host name in every request.
pub(super) const HOST: &str = "api.shoal.localhost";

/// A client for one daemon. It connects when it is first used, and its clones share its connections.
#[derive(Debug, Clone)]
pub struct Client {
    endpoint: Endpoint,
    pool: Option<Arc<Pool>>,
    headers: HeaderMap,
    on_warning: fn(&str),
    is_versioned: bool,
    accepts_old_release: bool,
}

impl Client {
    pub fn new(endpoint: Endpoint) -> Self {
        Self {
            pool: Pool::of(&endpoint),
            endpoint,
            headers: HeaderMap::new(),
            on_warning: |_| {},
            is_versioned: true,
            accepts_old_release: false,
        }
    }

    /// Accepts the format of `DOCKER_HOST`: `unix:///run/shoal.sock` or `tcp://host:port`.
    pub fn from_host(host: &str) -> std::result::Result<Self, ParseEndpointError> {
        Ok(Self::new(host.parse()?))
    }

    /// Adds `headers` to every request.
    #[must_use]
    pub fn with_headers(self, headers: HeaderMap) -> Self {
        Self { headers, ..self }
    }

    /// Sends `token` with every request. [`Endpoint::Token`] does so by itself.
    #[must_use]
    pub fn with_token(mut self, token: &AccessToken) -> Self {
        add_token(&mut self.headers, token);
        self
    }

    /// Makes every write depend on the lease `id`. See [`Self::create_lease`].
    #[must_use]
    pub fn with_lease(mut self, id: &str) -> Self {
        // The daemon refuses an empty value.
        let value = HeaderValue::from_str(id).unwrap_or_else(|_| HeaderValue::from_static(""));
        self.headers.insert(LEASE_HEADER, value);
        self
    }

    /// Selects one stack of a token for a pattern. For any caller, it also names the owner of built images.
    #[must_use]
    pub fn with_stack(mut self, stack: &str) -> Self {
        // No pattern matches an empty value.
        let value = HeaderValue::from_str(stack).unwrap_or_else(|_| HeaderValue::from_static(""));
        self.headers.insert(STACK_HEADER, value);
        self
    }

    /// Calls `on_warning` with the text of the `Warning` header of each successful response that has one.
    #[must_use]
    pub fn on_warning(self, on_warning: fn(&str)) -> Self {
        Self { on_warning, ..self }
    }

    /// Uses the daemon's own API version, because an old Docker refuses [`API_VERSION`].
    #[must_use]
    pub fn unversioned(mut self) -> Self {
        self.is_versioned = false;
        self
    }

    /// Also talks to a daemon of a release that is no longer supported, in order to replace it.
    #[must_use]
    pub fn for_any_release(mut self) -> Self {
        self.accepts_old_release = true;
        self
    }

    /// Stops sharing connections with the other clones. A connection ends with the runtime that
    /// has opened it, so a client needs this before it moves to another runtime.
    #[must_use]
    pub fn with_own_connections(mut self) -> Self {
        self.pool = Pool::of(&self.endpoint);
        self
    }

    /// Starts to open connections to a remote daemon, so that the next `count` streams or
    /// upgrades do not wait for a handshake.
    pub fn open_connections(&self, count: usize) {
        if let Some(pool) = &self.pool {
            pool.open_spares(count);
        }
    }

    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Starts a call whose response body is read and discarded. Each segment of the path is escaped.
    pub(super) fn call(&self, method: Method, segments: &[&str]) -> Call<()> {
        let resource = segments.first().copied().unwrap_or_default();
        // Only the names of containers and images may contain a slash. In any other name the slash is escaped, because it would
        // otherwise select a different route instead of reporting a missing object.
        let has_slashes = matches!(resource, "containers" | "distribution" | "images");
        let mut path = String::new();
        for segment in segments {
            // Accept a container name with a leading slash, because `inspect` shows names that way.
            let name = segment.strip_prefix('/');
            let name = name.filter(|name| resource == "containers" && !name.is_empty());
            path.push('/');
            path.extend(percent::encode_name(name.unwrap_or(segment), has_slashes));
        }
        let request = Request {
            client: self.clone(),
            method,
            path,
            has_empty_segment: segments.iter().any(|segment| segment.is_empty()),
            query: String::new(),
            body: Payload::Buffered(Bytes::new()),
            is_streamed: false,
        };
        Call {
            request,
            read: |response| async { collect(response).await.map(drop) }.boxed(),
        }
    }
}

pub(super) type Response = http::Response<Incoming>;
pub(super) type Body = UnsyncBoxBody<Bytes, io::Error>;

enum Payload {
    Buffered(Bytes),
    Streamed(Body),
}

/// An API call that returns a `T`. Add optional parameters, then await it.
#[must_use = "a call is only sent when it is awaited"]
pub struct Call<T> {
    request: Request,
    /// Decodes the response. This is a function pointer so that each decoder is compiled only once, in this crate.
    read: fn(Response) -> BoxFuture<'static, Result<T>>,
}

impl<T> Call<T> {
    /// Adds a query parameter, unless the value is empty.
    pub fn query(mut self, key: &str, value: impl AsRef<str>) -> Self {
        self.request.add_query(key, value.as_ref());
        self
    }

    /// Adds `key=1` if `set` is true.
    pub fn flag(self, key: &str, set: bool) -> Self {
        self.query(key, if set { "1" } else { "" })
    }

    pub fn filters(self, filters: &Filters) -> Self {
        self.query("filters", filters.to_query())
    }

    /// Streams a tar archive as the request body.
    pub fn tar(mut self, archive: impl tokio::io::AsyncRead + Send + 'static) -> Self {
        let chunks = tokio_util::io::ReaderStream::with_capacity(archive, 128 << 10);
        let body = BodyExt::boxed_unsync(StreamBody::new(chunks.map_ok(Frame::data)));
        self.request.body = Payload::Streamed(body);
        self.header("content-type", "application/x-tar")
    }

    /// Sends encoded registry credentials.
    pub fn registry_auth(self, auth: Option<&str>) -> Self {
        match auth {
            Some(auth) => self.header("x-registry-auth", auth),
            None => self,
        }
    }

    /// Returns the response body without decoding it.
    pub fn raw(self) -> Call<Bytes> {
        self.read_with(|response| collect(response).boxed())
    }

    /// The first segment of the path, such as `services`.
    pub fn resource(&self) -> &str {
        self.request.path.split('/').nth(1).unwrap_or_default()
    }

    pub(super) fn header(mut self, name: &'static str, value: &str) -> Self {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.request.client.headers.insert(name, value);
        }
        self
    }

    pub(super) fn json(mut self, body: &impl Serialize) -> Self {
        self.request.body = Payload::Buffered(json::to_bytes(body));
        self.header("content-type", "application/json")
    }

    pub(super) fn read_with<U>(
        self,
        read: fn(Response) -> BoxFuture<'static, Result<U>>,
    ) -> Call<U> {
        let request = self.request;
        Call { request, read }
    }

    /// Like [`Self::read_with`], for a response that is read as a stream. It gets its own
    /// connection, so it cannot delay other calls, and its rate has no limit from HTTP/2's window.
    pub(super) fn stream_with<U>(
        mut self,
        read: fn(Response) -> BoxFuture<'static, Result<U>>,
    ) -> Call<U> {
        self.request.is_streamed = true;
        self.read_with(read)
    }

    /// Decodes the response body as JSON.
    pub(super) fn decode<U: DeserializeOwned + 'static>(self) -> Call<U> {
        self.read_with(|response| {
            async { Ok(json::from_slice(&collect(response).await?)?) }.boxed()
        })
    }

    /// Upgrades the connection to `protocol` and takes it over.
    pub(super) fn upgrade(self, protocol: &str) -> Call<Hijacked> {
        let call = self
            .header("connection", "Upgrade")
            .header("upgrade", protocol);
        call.stream_with(|response| {
            async {
                let status = response.status();
                let taken = Hijacked::take(response).await;
                taken
                    .ok_or(ClientError::NotUpgraded(status))?
                    .map_err(ClientError::Lost)
            }
            .boxed()
        })
    }
}

impl<T: 'static> IntoFuture for Call<T> {
    type Output = Result<T>;
    type IntoFuture = BoxFuture<'static, Result<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let (response, read) = (self.request.start(), self.read);
        Box::pin(async move { read(response.await?).await })
    }
}

struct Request {
    client: Client,
    method: Method,
    path: String,
    /// Whether a path segment is empty. If an object's name is empty, its path would address the whole collection.
    has_empty_segment: bool,
    query: String,
    body: Payload,
    /// The response is a stream or an upgrade.
    is_streamed: bool,
}

impl Request {
    fn add_query(&mut self, key: &str, value: &str) {
        if !value.is_empty() {
            self.query
                .push(if self.query.is_empty() { '?' } else { '&' });
            self.query.push_str(key);
            self.query.push('=');
            self.query.extend(percent::encode(value));
        }
    }

    fn uri(&self) -> String {
        if !self.client.is_versioned {
            return format!("{}{}", self.path, self.query);
        }
        format!("/v{API_VERSION}{}{}", self.path, self.query)
    }

    /// Boxes the future of [`Self::send`], so that its code is not compiled into every caller.
    fn start(self) -> BoxFuture<'static, Result<Response>> {
        self.send().boxed()
    }

    async fn send(self) -> Result<Response> {
        if self.has_empty_segment {
            return Err(ClientError::EmptyName);
        }
        // The path and the query are escaped, so only their length can be invalid.
        let uri = self.uri().parse().map_err(|_| ClientError::LongName)?;
        let Client {
            endpoint,
            mut headers,
            pool,
            on_warning,
            accepts_old_release,
            ..
        } = self.client;
        headers.insert(header::HOST, HeaderValue::from_static(HOST));
        if let Endpoint::Token(_, token) = &endpoint {
            add_token(&mut headers, token);
        }
        let agent = HeaderValue::from_static(concat!("shoal-cli/", env!("CARGO_PKG_VERSION")));
        headers.entry(header::USER_AGENT).or_insert(agent);
        let mut request = http::Request::new(self.body);
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = uri;
        *request.headers_mut() = headers;

        let (method, path) = (self.method, self.path);
        let response = match transmit(&endpoint, pool, request, self.is_streamed).await {
            Ok(response) => response,
            Err(SendError::Connect(source)) => return Err(ClientError::connect(endpoint, source)),
            Err(SendError::Exchange(source)) => {
                return Err(match tls_alert(&source) {
                    Some(alert) => ClientError::Rejected { endpoint, alert },
                    None => ClientError::Transport {
                        method,
                        path,
                        source,
                    },
                });
            }
        };

        if !accepts_old_release && path != "/version" && is_from_old_release(response.headers()) {
            return Err(Unsupported::Daemon.into());
        }

        let status = response.status();
        if status.is_success()
            || matches!(
                status,
                StatusCode::NOT_MODIFIED | StatusCode::SWITCHING_PROTOCOLS
            )
        {
            let warning = response.headers().get(header::WARNING);
            if let Some(text) = warning.and_then(|warning| warning.to_str().ok()?.split('"').nth(1))
            {
                on_warning(text);
            }
            return Ok(response);
        }
        let body = Limited::new(response.into_body(), ERROR_LIMIT)
            .collect()
            .await;
        let body = ErrorBody::parse(status, &body.map(Collected::to_bytes).unwrap_or_default());
        Err(ClientError::Refused {
            status,
            body: Box::new(body),
        })
    }
}

/// Returns whether the header `Server` names a release of Shoal that would ignore some options.
fn is_from_old_release(headers: &HeaderMap) -> bool {
    let server = headers
        .get(header::SERVER)
        .and_then(|own| own.to_str().ok());
    server
        .and_then(|server| server.split_once("+shoal-"))
        .is_some_and(|(_, version)| Release::is_unsupported(version))
}

/// Sends a request on the shared connection if it can use that, and otherwise on its own.
async fn transmit(
    endpoint: &Endpoint,
    pool: Option<Arc<Pool>>,
    request: http::Request<Payload>,
    is_streamed: bool,
) -> std::result::Result<Response, SendError> {
    let (head, payload) = request.into_parts();
    let body = match (payload, &pool) {
        (Payload::Buffered(bytes), Some(pool)) if !is_streamed => {
            return pool.send(http::Request::from_parts(head, bytes)).await;
        }
        (Payload::Buffered(bytes), _) => full(bytes),
        (Payload::Streamed(body), _) => body,
    };

    let connection = match &pool {
        Some(pool) => pool.connect().await,
        None => endpoint.connect().await,
    };
    let connection = connection.map_err(SendError::Connect)?;
    let response = exchange(connection, http::Request::from_parts(head, body)).await;
    response.map_err(SendError::Exchange)
}

fn add_token(headers: &mut HeaderMap, token: &AccessToken) {
    if let Ok(mut value) = HeaderValue::try_from(format!("Bearer {}", token.reveal())) {
        value.set_sensitive(true);
        headers.insert(header::AUTHORIZATION, value);
    }
}

/// In TLS 1.3 the client's handshake ends first, so the rejection of its certificate arrives in place of the response.
fn tls_alert(error: &hyper::Error) -> Option<rustls::AlertDescription> {
    let cause = std::error::Error::source(error)?.downcast_ref::<io::Error>()?;
    match cause.get_ref()?.downcast_ref::<rustls::Error>()? {
        rustls::Error::AlertReceived(alert) => Some(*alert),
        _ => None,
    }
}

pub(super) fn full(bytes: Bytes) -> Body {
    Full::new(bytes)
        .map_err(|never| match never {})
        .boxed_unsync()
}

/// Reads the whole body of a response.
pub(super) async fn collect(response: Response) -> Result<Bytes> {
    let body = response.into_body().collect().await;
    Ok(body.map_err(ClientError::Lost)?.to_bytes())
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::UnixListener,
    };

    use super::*;

    fn get(segments: &[&str]) -> Call<()> {
        Client::new(Endpoint::Unix("/nonexistent".into())).call(Method::GET, segments)
    }

    #[test]
    fn only_image_and_container_names_keep_their_slashes() {
        for (segments, path) in [
            (["containers", "/web", "stop"], "/containers/web/stop"),
            (
                ["images", "host:5000/a/b@sha256:0a", "json"],
                "/images/host:5000/a/b@sha256:0a/json",
            ),
            (["services", "a/b", "logs"], "/services/a%2Fb/logs"),
        ] {
            assert_eq!(get(&segments).request.path, path);
        }
    }

    #[test]
    fn names_and_values_are_escaped() {
        let call = get(&["services", "a b?c#d", "logs"])
            .query("x", "a&b=é")
            .flag("no", false)
            .filters(&Filters::default());
        assert_eq!(
            call.request.uri(),
            "/v1.51/services/a%20b%3Fc%23d/logs?x=a%26b%3D%C3%A9"
        );
    }

    #[tokio::test]
    async fn an_empty_name_is_not_sent() {
        assert!(matches!(
            get(&["services", ""]).await,
            Err(ClientError::EmptyName)
        ));
        let long = "a".repeat(100_000);
        assert!(matches!(
            get(&["services", &long]).await,
            Err(ClientError::LongName)
        ));
    }

    #[tokio::test]
    async fn an_error_response_during_an_upload_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let listener = UnixListener::bind(&path).unwrap();
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream.read_u8().await.unwrap();
                let body = r#"{"message":"no room"}"#;
                let response = format!(
                    "HTTP/1.1 500 X\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
                    body.len()
                );
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        let client = Client::new(Endpoint::Unix(path));
        // The upload races with the response.
        for _ in 0..100 {
            let archive = tokio::io::repeat(0).take(2 << 20);
            let error = client.load_images().tar(archive).await.unwrap_err();
            assert_eq!(error.to_string(), "no room", "{error:?}");
        }
    }
}
