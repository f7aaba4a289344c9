//! The Engine API as JSON that is passed on untouched.
//!
//! Commands read answers and change specs as JSON values: a field that this client does not know then survives
//! `service update`, and `inspect` shows what the daemon said, in its order. Each request has its own connection.

use std::{io, sync::Once};

use bytes::{Bytes, BytesMut};
use futures_util::TryStreamExt;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Frame, Incoming};
use serde_json::Value;
use shoal_api_types::{
    client::{API_VERSION, Endpoint, Hijacked, exchange},
    wire::ErrorBody,
};

use crate::{
    error::{CliError, Result},
    opts::Filters,
    output,
};

type Body = UnsyncBoxBody<Bytes, std::io::Error>;

/// Error answers are read up to here, as Docker's client does.
const ERROR_LIMIT: usize = 1 << 20;

/// A daemon.
#[derive(Debug, Clone)]
pub(crate) struct Api {
    endpoint: Endpoint,
    /// Sent with every request.
    headers: HeaderMap,
}

/// One call, put together word by word.
pub(crate) struct Request {
    method: Method,
    path: String,
    /// Whether a part of the path is empty: without its name, an object's path is that of all of them.
    is_blank: bool,
    query: Vec<(&'static str, String)>,
    headers: HeaderMap,
    body: Body,
}

impl Request {
    /// `segments` are joined by `/`, each escaped.
    fn new(method: Method, segments: &[&str]) -> Self {
        let mut path = String::new();
        let kind = segments.first().copied().unwrap_or_default();
        // Elsewhere a slash would lead to no route, instead of to no object.
        let has_slashes = matches!(kind, "containers" | "distribution" | "images");
        for mut segment in segments.iter().copied() {
            if kind == "containers" {
                // As `inspect` writes names.
                segment = segment
                    .strip_prefix('/')
                    .filter(|name| !name.is_empty())
                    .unwrap_or(segment);
            }
            path.push('/');
            escape(segment, if has_slashes { b"/:@" } else { b":@" }, &mut path);
        }
        Self {
            method,
            path,
            is_blank: segments.iter().any(|segment| segment.is_empty()),
            query: Vec::new(),
            headers: HeaderMap::new(),
            body: Full::default()
                .map_err(|never| match never {})
                .boxed_unsync(),
        }
    }

    /// The first part of the path: what kind of object it is about.
    pub(crate) fn subject(&self) -> &str {
        self.path.split('/').nth(1).unwrap_or_default()
    }

    pub(crate) fn get(segments: &[&str]) -> Self {
        Self::new(Method::GET, segments)
    }

    pub(crate) fn post(segments: &[&str]) -> Self {
        Self::new(Method::POST, segments)
    }

    pub(crate) fn put(segments: &[&str]) -> Self {
        Self::new(Method::PUT, segments)
    }

    pub(crate) fn head(segments: &[&str]) -> Self {
        Self::new(Method::HEAD, segments)
    }

    pub(crate) fn delete(segments: &[&str]) -> Self {
        Self::new(Method::DELETE, segments)
    }

    /// Left out when empty.
    pub(crate) fn query(mut self, key: &'static str, value: impl Into<String>) -> Self {
        let value = value.into();
        if !value.is_empty() {
            self.query.push((key, value));
        }
        self
    }

    /// `key=1`, or nothing.
    pub(crate) fn flag(self, key: &'static str, set: bool) -> Self {
        self.query(key, if set { "1" } else { "" })
    }

    pub(crate) fn filters(self, filters: &Filters) -> Self {
        let query = filters.query().unwrap_or_default();
        self.query("filters", query)
    }

    pub(crate) fn json(mut self, body: &Value) -> Self {
        self.content_type("application/json");
        self.body = Full::new(Bytes::from(body.to_string()))
            .map_err(|never| match never {})
            .boxed_unsync();
        self
    }

    /// An archive, sent as it is read.
    pub(crate) fn tar(mut self, archive: impl tokio::io::AsyncRead + Send + 'static) -> Self {
        self.content_type("application/x-tar");
        let pieces = tokio_util::io::ReaderStream::with_capacity(archive, 128 << 10);
        self.body = BodyExt::boxed_unsync(StreamBody::new(pieces.map_ok(Frame::data)));
        self
    }

    /// `X-Registry-Auth` in its encoded form.
    pub(crate) fn registry_auth(mut self, auth: Option<&str>) -> Self {
        if let Some(value) = auth.and_then(|auth| HeaderValue::from_str(auth).ok()) {
            self.headers.insert("x-registry-auth", value);
        }
        self
    }

    /// Names a session of builds, by which they ask for what this process lends them. The daemon remembers the files of
    /// earlier sessions with the same `directories`.
    pub(crate) fn session(mut self, id: &str, directories: &str) -> Self {
        for (name, value) in [
            ("x-docker-expose-session-uuid", id),
            ("x-docker-expose-session-sharedkey", directories),
        ] {
            if let Ok(value) = HeaderValue::from_str(value) {
                self.headers.insert(name, value);
            }
        }
        self.http2()
    }

    /// Has [`Api::hijack`] ask for a connection of HTTP/2.
    pub(crate) fn http2(mut self) -> Self {
        let protocol = HeaderValue::from_static("h2c");
        self.headers.insert(header::UPGRADE, protocol);
        self
    }

    fn content_type(&mut self, kind: &'static str) {
        self.headers
            .insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    }

    fn uri(&self) -> String {
        let mut uri = format!("/v{API_VERSION}{}", self.path);
        for (n, (key, value)) in self.query.iter().enumerate() {
            uri.push(if n == 0 { '?' } else { '&' });
            uri.push_str(key);
            uri.push('=');
            escape(value, b"", &mut uri);
        }
        uri
    }
}

impl Api {
    pub(crate) fn new(endpoint: Endpoint) -> Self {
        Self {
            endpoint,
            headers: HeaderMap::new(),
        }
    }

    pub(crate) fn with_headers(self, headers: HeaderMap) -> Self {
        Self { headers, ..self }
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Sends `request`; the caller reads the body of the answer, which was no error.
    pub(crate) async fn send(&self, request: Request) -> Result<Response<Incoming>> {
        if request.is_blank {
            return Err(CliError::message("a name or ID cannot be empty"));
        }
        let uri = request.uri();
        let (method, path) = (request.method, request.path);
        let transport = |source| CliError::Transport {
            method: method.clone(),
            path: path.clone(),
            source,
        };
        let unreachable = |source: io::Error| {
            let endpoint = self.endpoint.clone();
            if source.kind() == io::ErrorKind::PermissionDenied {
                CliError::Forbidden { endpoint }
            } else {
                CliError::Unreachable { endpoint, source }
            }
        };
        let connection = self.endpoint.connect().await.map_err(unreachable)?;
        let mut message = http::Request::new(request.body);
        *message.method_mut() = method.clone();
        *message.uri_mut() = uri
            .parse()
            .expect("every part of the path and query is escaped");
        let headers = message.headers_mut();
        headers.clone_from(&self.headers);
        for name in request.headers.keys() {
            headers.remove(name);
        }
        headers.extend(request.headers);
        headers.insert(
            header::HOST,
            HeaderValue::from_static("api.shoal.localhost"),
        );
        let agent = HeaderValue::from_static(concat!("shoal-cli/", env!("CARGO_PKG_VERSION")));
        headers.entry(header::USER_AGENT).or_insert(agent);
        let response = exchange(connection, message).await.map_err(transport)?;
        let status = response.status();
        if status.is_success()
            || status == StatusCode::NOT_MODIFIED
            || status == StatusCode::SWITCHING_PROTOCOLS
        {
            warn_of_old_answer(response.headers());
            return Ok(response);
        }
        let body = http_body_util::Limited::new(response.into_body(), ERROR_LIMIT);
        let body = body
            .collect()
            .await
            .map(http_body_util::Collected::to_bytes);
        let body = body.unwrap_or_default();
        Err(CliError::refused(status, ErrorBody::parse(status, &body)))
    }

    /// Sends `request`, and takes over its connection.
    pub(crate) async fn hijack(&self, mut request: Request) -> Result<Hijacked> {
        let (method, path) = (request.method.clone(), request.path.clone());
        let headers = &mut request.headers;
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        let protocol = headers.entry(header::UPGRADE);
        protocol.or_insert(HeaderValue::from_static("tcp"));
        let response = self.send(request).await?;
        let status = response.status().as_u16();
        match Hijacked::take(response).await {
            Some(taken) => taken.map_err(|source| CliError::Transport {
                method,
                path,
                source,
            }),
            None => Err(CliError::message(format!(
                "unable to upgrade to tcp, received {status}"
            ))),
        }
    }

    pub(crate) async fn bytes(&self, request: Request) -> Result<Bytes> {
        let response = self.send(request).await?;
        let body = response.into_body().collect().await;
        Ok(body.map_err(CliError::Lost)?.to_bytes())
    }

    pub(crate) async fn json(&self, request: Request) -> Result<Value> {
        let (method, path) = (request.method.clone(), request.path.clone());
        let body = self.bytes(request).await?;
        serde_json::from_slice(&body).map_err(|source| CliError::Answer {
            method,
            path,
            source,
        })
    }

    /// The elements of a JSON array; `null` is an empty one.
    pub(crate) async fn list(&self, request: Request) -> Result<Vec<Value>> {
        match self.json(request).await? {
            Value::Array(items) => Ok(items),
            Value::Null => Ok(Vec::new()),
            other => Ok(vec![other]),
        }
    }

    pub(crate) async fn done(&self, request: Request) -> Result {
        self.bytes(request).await.map(drop)
    }

    /// An answer that arrives as one JSON document a line.
    pub(crate) async fn lines(&self, request: Request) -> Result<JsonLines> {
        let body = self.send(request).await?.into_body();
        Ok(JsonLines {
            body,
            pending: BytesMut::new(),
            ended: false,
        })
    }
}

/// Says once that the answers are what a manager knew when there was a leader last.
fn warn_of_old_answer(headers: &HeaderMap) {
    static SAID: Once = Once::new();
    let warning = headers.get(header::WARNING);
    let warning = warning.and_then(|warning| warning.to_str().ok()?.split('"').nth(1));
    // Who is missing and what to do is said by `info`, and by whatever is refused.
    let what = warning.and_then(|warning| warning.split(" (").next());
    if let Some(what) = what {
        SAID.call_once(|| output::note(format!("WARNING: this may be out of date. {what}")));
    }
}

/// A stream of JSON documents, one a line.
pub(crate) struct JsonLines {
    body: Incoming,
    pending: BytesMut,
    ended: bool,
}

impl JsonLines {
    /// The next document; `None` at the end. Lines that are not JSON are an error of the daemon's.
    pub(crate) async fn next(&mut self) -> Result<Option<Value>> {
        loop {
            let end = self.pending.iter().position(|&b| b == b'\n');
            let line = match end {
                Some(end) => self.pending.split_to(end + 1),
                None if self.ended => self.pending.split(),
                None => {
                    match self.body.frame().await {
                        Some(frame) => {
                            if let Ok(data) = frame.map_err(CliError::Lost)?.into_data() {
                                self.pending.extend_from_slice(&data);
                            }
                        }
                        None => self.ended = true,
                    }
                    continue;
                }
            };
            if line.trim_ascii().is_empty() {
                if self.ended && self.pending.is_empty() {
                    return Ok(None);
                }
                continue;
            }
            return serde_json::from_slice(&line)
                .map(Some)
                .map_err(|source| CliError::Answer {
                    method: Method::GET,
                    path: "stream".into(),
                    source,
                });
        }
    }
}

/// RFC 3986 percent encoding of all but unreserved characters and those in `keep`.
fn escape(text: &str, keep: &[u8], out: &mut String) {
    for &byte in text.as_bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) || keep.contains(&byte) {
            out.push(char::from(byte));
        } else {
            out.push('%');
            for digit in [byte >> 4, byte & 15] {
                let digit = char::from_digit(u32::from(digit), 16).unwrap_or('0');
                out.push(digit.to_ascii_uppercase());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::UnixListener,
    };

    use super::*;

    #[test]
    fn slashes_belong_to_names() {
        for (segments, path) in [
            (["containers", "/web", "stop"], "/containers/web/stop"),
            (["images", "a/b:1", "json"], "/images/a/b:1/json"),
            (["services", "a/b", "logs"], "/services/a%2Fb/logs"),
        ] {
            assert_eq!(Request::get(&segments).path, path);
        }
    }

    #[test]
    fn names_cannot_lead_elsewhere() {
        let request = Request::get(&["services", "a b?c#d", "logs"])
            .query("x", "a&b=é")
            .flag("no", false)
            .filters(&Filters::default());
        assert_eq!(
            request.uri(),
            format!("/v{API_VERSION}/services/a%20b%3Fc%23d/logs?x=a%26b%3D%C3%A9")
        );
    }

    #[tokio::test]
    async fn what_a_daemon_says_before_it_has_heard_all_is_told() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let listener = UnixListener::bind(&path).unwrap();
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream.read_u8().await.unwrap();
                let body = r#"{"message":"no room"}"#;
                let answer = format!(
                    "HTTP/1.1 500 X\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
                    body.len()
                );
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
        });
        let api = Api::new(Endpoint::Unix(path));
        // Which end is quicker is chance.
        for _ in 0..100 {
            let archive = tokio::io::repeat(0).take(2 << 20);
            let request = Request::post(&["images", "load"]).tar(archive);
            let error = api.send(request).await.map(drop).unwrap_err();
            assert!(error.to_string().contains("no room"), "{error:?}");
        }
    }
}
