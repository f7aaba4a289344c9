use std::{
    convert::Infallible,
    fmt,
    sync::atomic::{AtomicUsize, Ordering},
};

use futures_util::future::{BoxFuture, join_all};
use hyper::service::service_fn;
use hyper_util::server::conn::auto;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream},
    sync::Notify,
};

use super::*;
use crate::client::{Client, ClientError, Dialer};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Kind {
    #[default]
    Shoal,
    WithoutHttp2,
    Unreachable,
}

/// A daemon that counts its connections and the requests that it executes.
#[derive(Debug, Default)]
struct Daemon {
    kind: Kind,
    dials: AtomicUsize,
    requests: AtomicUsize,
    /// The number of the request whose connection breaks instead of carrying a response.
    lost_request: usize,
}

#[derive(Debug)]
struct Remote(Arc<Daemon>);

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the daemon")
    }
}

impl Dialer for Remote {
    fn dial(&self) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async {
            self.0.dials.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(Duration::from_millis(100)).await;
            if self.0.kind == Kind::Unreachable {
                return Err(io::Error::other("no route to host"));
            }

            let (near, far) = tokio::io::duplex(1 << 20);
            tokio::spawn(serve(self.0.clone(), far));
            Ok(Connection::new(near))
        })
    }

    fn is_remote(&self) -> bool {
        true
    }
}

async fn serve(daemon: Arc<Daemon>, mut stream: DuplexStream) {
    if daemon.kind == Kind::WithoutHttp2 {
        let mut method = [0; 3];
        stream.read_exact(&mut method).await.unwrap();
        let status = if method == *b"PRI" { 400 } else { 200 };
        daemon
            .requests
            .fetch_add(usize::from(status == 200), Ordering::Relaxed);

        let response = format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n");
        return stream.write_all(response.as_bytes()).await.unwrap();
    }

    let broken = Arc::new(Notify::new());
    let service = service_fn(|_| {
        let is_lost = daemon.requests.fetch_add(1, Ordering::Relaxed) + 1 == daemon.lost_request;
        let broken = broken.clone();
        async move {
            if is_lost {
                broken.notify_one();
                std::future::pending::<()>().await;
            }
            Ok::<_, Infallible>(http::Response::new(String::new()))
        }
    });
    let builder = auto::Builder::new(TokioExecutor::new());
    tokio::select! {
        _ = builder.serve_connection(TokioIo::new(stream), service) => {}
        () = broken.notified() => {}
    }
}

impl Daemon {
    fn start(kind: Kind, lost_request: usize) -> (Arc<Self>, Client) {
        let daemon = Arc::new(Self {
            kind,
            lost_request,
            ..Self::default()
        });
        let endpoint = Endpoint::Custom(Arc::new(Remote(daemon.clone())));
        (daemon, Client::new(endpoint))
    }

    /// Returns the numbers of connections and of executed requests.
    fn counts(&self) -> [usize; 2] {
        [&self.dials, &self.requests].map(|count| count.load(Ordering::Relaxed))
    }
}

async fn send(client: &Client, method: Method) -> Result<(), ClientError> {
    client.call(method, &["test"]).await
}

#[tokio::test(start_paused = true)]
async fn concurrent_and_later_calls_share_one_connection() {
    let (daemon, client) = Daemon::start(Kind::Shoal, 0);

    let results = join_all((0..300).map(|_| send(&client, Method::GET))).await;
    send(&client.with_stack("a"), Method::POST).await.unwrap();

    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(daemon.counts(), [1, 301]);
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_is_replaced() {
    let (daemon, client) = Daemon::start(Kind::Shoal, 0);
    send(&client, Method::GET).await.unwrap();

    tokio::time::sleep(MAX_IDLE).await;
    send(&client, Method::POST).await.unwrap();

    assert_eq!(daemon.counts(), [2, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_read_is_repeated_after_a_broken_connection_but_a_write_is_not() {
    let (daemon, client) = Daemon::start(Kind::Shoal, 2);
    send(&client, Method::GET).await.unwrap();
    send(&client, Method::GET).await.unwrap();
    assert_eq!(daemon.counts(), [2, 3]);

    let (daemon, client) = Daemon::start(Kind::Shoal, 2);
    send(&client, Method::GET).await.unwrap();
    let error = send(&client, Method::POST).await.unwrap_err();
    assert!(matches!(error, ClientError::Transport { .. }), "{error:?}");
    assert_eq!(daemon.counts(), [1, 2]);

    send(&client, Method::POST).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_daemon_without_http2_executes_each_request_once() {
    let (daemon, client) = Daemon::start(Kind::WithoutHttp2, 0);

    let results = join_all((0..10).map(|_| send(&client, Method::POST))).await;
    send(&client, Method::POST).await.unwrap();

    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(daemon.counts(), [12, 11]);
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_share_a_failed_attempt_to_connect() {
    let (daemon, client) = Daemon::start(Kind::Unreachable, 0);

    for result in join_all((0..10).map(|_| send(&client, Method::GET))).await {
        assert_eq!(result.unwrap_err().to_string(), "no route to host");
    }
    assert_eq!(daemon.counts(), [1, 0]);

    send(&client, Method::GET).await.unwrap_err();
    assert_eq!(daemon.counts(), [2, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_request_with_a_long_query_is_answered() {
    let (_daemon, client) = Daemon::start(Kind::Shoal, 0);
    let call = client.call(Method::GET, &["test"]);

    call.query("names", "x".repeat(60_000)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_upload_uses_a_connection_that_was_opened_in_advance() {
    let (daemon, client) = Daemon::start(Kind::Shoal, 0);
    client.open_connections(1);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(daemon.counts(), [2, 0]);

    let upload = client.call(Method::POST, &["test"]);
    upload.tar(tokio::io::empty()).await.unwrap();

    assert_eq!(daemon.counts(), [2, 1]);
}
