//! A page, a browser and a daemon, connected in memory.

use std::{convert::Infallible, fmt, io, sync::Arc};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use shoal_api_types::client::{Client, Connection, Dialer, Endpoint};
use tokio::{
    io::{AsyncWriteExt, DuplexStream},
    sync::watch,
};

use crate::{Site, query::Fields};

pub(super) fn token() -> String {
    format!("shoal_{}_{}", "a".repeat(64), "b".repeat(40))
}

/// A daemon with two services. Its exec echoes the input.
#[derive(Debug, Clone)]
pub(super) struct Daemon {
    /// The image of the first service. `None` revokes the token.
    pub(super) image: watch::Sender<Option<&'static str>>,
    /// The path, query and body of each POST request.
    pub(super) posts: watch::Sender<Vec<(String, Value)>>,
}

impl Daemon {
    async fn respond(self, mut request: Request<Incoming>) -> (StatusCode, Value) {
        let uri = request.uri().clone();
        let fields = Fields::parse(uri.query().unwrap_or(""));
        let mut image = self.image.subscribe();
        let image = *image
            .wait_for(|image| *image != Some(fields.get("after")))
            .await
            .unwrap();
        let authorization = request.headers_mut().remove(header::AUTHORIZATION);
        let is_valid = authorization
            .as_ref()
            .is_none_or(|value| *value == format!("Bearer {}", token()));
        let Some(image) = image.filter(|_| is_valid) else {
            return (
                StatusCode::UNAUTHORIZED,
                json!({"message": "unknown token"}),
            );
        };
        if request.method() == "POST" {
            let body = request.body_mut().collect().await.unwrap().to_bytes();
            let post = (
                uri.to_string(),
                serde_json::from_slice(&body).unwrap_or_default(),
            );
            self.posts.send_modify(|posts| posts.push(post));
        }
        if request.headers().contains_key(header::UPGRADE) {
            tokio::spawn(async move {
                let stream = TokioIo::new(hyper::upgrade::on(request).await.unwrap());
                let (mut input, mut output) = tokio::io::split(stream);
                output.write_all(b"\x1b]7770;42\x07$ ").await.unwrap();
                let _ = tokio::io::copy(&mut input, &mut output).await;
            });
            return (StatusCode::SWITCHING_PROTOCOLS, Value::Null);
        }
        let role = if authorization.is_some() {
            "deploy"
        } else {
            "admin"
        };
        let body = match uri.path().trim_start_matches("/v1.51") {
            "/whoami" => json!({"Name": "ci", "Role": role}),
            "/swarm/overview" => {
                json!({"Tag": image, "Total": 2, "Counts": {"Services": 2}, "Services": [
                    {"ID": "s1", "Name": "first", "Image": image},
                    {"ID": "s2", "Name": "second", "Image": "constant"},
                ]})
            }
            "/services/web" => json!({"ID": "s1", "Version": {"Index": 7}, "Spec": {
                "Name": "web", "Mode": {"Replicated": {"Replicas": 1}}, "TaskTemplate": {}, "Future": true,
            }}),
            "/tasks/t1" => json!({"Status": {"ContainerStatus": {"ContainerID": "c1"}}}),
            "/containers/c1/exec" => json!({"Id": "e1"}),
            "/services/s1/update" | "/exec/e1/start" | "/exec/e1/resize" => json!({}),
            _ => {
                return (
                    StatusCode::NOT_FOUND,
                    json!({"message": "no such <object>"}),
                );
            }
        };
        (StatusCode::OK, body)
    }
}

impl fmt::Display for Daemon {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("daemon")
    }
}

impl Dialer for Daemon {
    fn dial(&self) -> BoxFuture<'_, io::Result<Connection>> {
        let (near, far) = tokio::io::duplex(1 << 16);
        let daemon = self.clone();
        let service = service_fn(move |request| {
            daemon.clone().respond(request).map(|(status, body)| {
                let response = Response::builder().status(status);
                response.body(Full::<Bytes>::from(body.to_string()))
            })
        });
        let connection = http1::Builder::new().serve_connection(TokioIo::new(far), service);
        tokio::spawn(connection.with_upgrades());
        Box::pin(async { Ok(Connection::new(near)) })
    }
}

pub(super) struct Browser {
    pub(super) daemon: Daemon,
    site: Site,
    origin: &'static str,
    /// The last `Set-Cookie` header.
    pub(super) cookie: Mutex<String>,
    pub(super) key: Mutex<String>,
}

impl Browser {
    pub(super) fn new(site: Site, origin: &'static str) -> Self {
        let daemon = Daemon {
            image: watch::Sender::new(Some("image-1")),
            posts: watch::Sender::default(),
        };
        Self {
            daemon,
            site,
            origin,
            cookie: Mutex::default(),
            key: Mutex::default(),
        }
    }

    pub(super) async fn signed_in() -> Self {
        let browser = Self::new(Site::for_tokens(), "https://m1:2376");
        browser.sign_in().await;
        browser
    }

    pub(super) async fn sign_in(&self) {
        let response = self
            .post("/ui/sign-in", &format!("token={}", token()), &[])
            .await;
        let target = response.headers()["location"].to_str().unwrap();
        *self.key.lock() = target.strip_prefix("./#key=").unwrap().to_owned();
    }

    pub(super) fn connect(&self) -> DuplexStream {
        let (near, far) = tokio::io::duplex(1 << 16);
        let api = Client::new(Endpoint::Custom(Arc::new(self.daemon.clone())));
        let site = self.site.clone();
        let service = service_fn(move |request| {
            site.respond(request, api.clone(), [192, 0, 2, 1].into())
                .map(Ok::<_, Infallible>)
        });
        let connection = http1::Builder::new().serve_connection(TokioIo::new(far), service);
        tokio::spawn(connection.with_upgrades());
        near
    }

    /// Adds a browser's headers, and then `headers`.
    pub(super) fn add_headers<B>(
        &self,
        request: &mut Request<B>,
        headers: &[(&'static str, &str)],
    ) {
        let cookie = format!("other=1; {}", self.cookie.lock().split(';').next().unwrap());
        let host = self.origin.split_once("://").unwrap().1;
        let own = [("host", host), ("origin", self.origin), ("cookie", &cookie)];
        for (name, value) in own.iter().chain(headers) {
            request.headers_mut().insert(*name, value.parse().unwrap());
        }
    }

    pub(super) async fn get(
        &self,
        path: &str,
        headers: &[(&'static str, &str)],
    ) -> Response<Incoming> {
        self.send(Request::get(path).body(Full::default()).unwrap(), headers)
            .await
    }

    pub(super) async fn stream(&self, view: &str) -> Response<Incoming> {
        let path = format!("/ui/stream/{view}?key={}", self.key.lock());
        self.get(&path, &[]).await
    }

    pub(super) async fn post(
        &self,
        path: &str,
        form: &str,
        headers: &[(&'static str, &str)],
    ) -> Response<Incoming> {
        let form = format!("{form}&key={}", self.key.lock());
        self.send(Request::post(path).body(form.into()).unwrap(), headers)
            .await
    }

    async fn send(
        &self,
        mut request: Request<Full<Bytes>>,
        headers: &[(&'static str, &str)],
    ) -> Response<Incoming> {
        self.add_headers(&mut request, headers);
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(self.connect()));
        let (mut sender, connection) = handshake.await.unwrap();
        tokio::spawn(connection);
        let response = sender.send_request(request).await.unwrap();
        if let Some(cookie) = response.headers().get(header::SET_COOKIE) {
            cookie.to_str().unwrap().clone_into(&mut self.cookie.lock());
        }
        response
    }
}

pub(super) async fn text(response: Response<Incoming>) -> String {
    let body = response.into_body().collect().await.unwrap().to_bytes();
    String::from_utf8(body.into()).unwrap()
}

/// Returns the next server-sent event that is not a ping.
pub(super) async fn next_event(stream: &mut Response<Incoming>) -> String {
    let mut event = Vec::new();
    while !event.ends_with(b"\n\n") {
        event.extend(stream.frame().await.unwrap().unwrap().into_data().unwrap());
        if event.starts_with(b"event: ping") {
            event.clear();
        }
    }
    String::from_utf8(event).unwrap()
}
