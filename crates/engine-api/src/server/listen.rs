//! Accept loops.

use std::{
    future::Future,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    pin::pin,
    sync::Arc,
};

use axum::body::Body;
use futures_util::{FutureExt, TryFutureExt, future::BoxFuture};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto::Builder,
};
use shoal_api_types::client::{self, Client, Dialer, Endpoint};
use shoal_web::{Site, is_page_path};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
    task::JoinSet,
    time::{Duration, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{
    access::{audit::Peer, sign_in::ProviderGate},
    api::Api,
    connection_limit::{Connection, Connections},
    first_line::FirstLine,
    workers::{self, SERVES_CLIENT},
};
use crate::swarm::BoxDuplex;

/// The delay after `accept` fails, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A source of connections.
pub trait Listener: Send + 'static {
    type Io: AsyncRead + AsyncWrite + Unpin + Send + 'static;

    fn accept(&mut self) -> impl Future<Output = io::Result<Self::Io>> + Send;

    /// Returns the client of the connection that [`Self::accept`] has just returned.
    fn peer(&self, io: &Self::Io) -> Peer;
}

impl Listener for UnixListener {
    type Io = UnixStream;

    async fn accept(&mut self) -> io::Result<UnixStream> {
        Self::accept(self).await.map(|(stream, _)| stream)
    }

    fn peer(&self, io: &UnixStream) -> Peer {
        io.peer_cred()
            .map_or(Peer::Unknown, |client| Peer::User(client.uid()))
    }
}

impl Listener for TcpListener {
    type Io = TcpStream;

    async fn accept(&mut self) -> io::Result<TcpStream> {
        let (stream, _) = Self::accept(self).await?;
        // Events and log lines are small and must not wait for the next one.
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    fn peer(&self, io: &TcpStream) -> Peer {
        io.peer_addr().map_or(Peer::Unknown, Peer::Address)
    }
}

/// Serves `api` over HTTP/1.1 or cleartext HTTP/2 until `stop` is cancelled, then closes the open connections.
pub async fn serve<L: Listener>(listener: L, api: Api, stop: CancellationToken) {
    accept(listener, api, stop, |api, io| (api.clone(), io)).await;
}

/// Like [`serve`], but each request needs an access token, which decides the caller's access. Also serves the web page.
pub async fn serve_tokens<L>(listener: L, mut api: Api, stop: CancellationToken)
where
    L: Listener<Io = BoxDuplex>,
{
    api.site = Some(Site::for_tokens());
    accept(listener, api, stop, Api::for_token_client).await;
}

async fn accept<L: Listener>(
    mut listener: L,
    api: Api,
    stop: CancellationToken,
    prepare: fn(&Api, L::Io) -> (Api, L::Io),
) {
    let mut connections = JoinSet::new();
    let mut tracked = Connections::new();
    loop {
        // Cancel-safe: both `accept` and `join_next` consume an item only when they return it.
        tokio::select! {
            () = stop.cancelled() => break,
            accepted = listener.accept() => match accepted {
                Ok(io) => {
                    let (api, io) = prepare(&api.clone().with_peer(listener.peer(&io)), io);
                    let slot = tracked.register(api.authenticated());
                    let (stop, close) = (stop.clone(), slot.close.clone());
                    connections.spawn(async move {
                        // Only idle and unauthenticated connections are cancelled.
                        let serving = SERVES_CLIENT.scope((), connection(io, api, stop, Some(slot)));
                        close.run_until_cancelled(serving).await;
                    });
                }
                Err(error) => {
                    tracing::warn!(error = %error, "failed to accept an API connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(_ended) = connections.join_next() => {}
        }
    }
    while connections.join_next().await.is_some() {}
}

/// Serves `api` on one connection until the peer closes it. Dropping the future closes the connection.
pub async fn serve_stream<Io>(api: Api, stream: Io)
where
    Io: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let serving = connection(stream, api, CancellationToken::new(), None);
    SERVES_CLIENT.scope((), serving).await;
}

async fn connection<Io>(io: Io, api: Api, stop: CancellationToken, slot: Option<Arc<Connection>>)
where
    Io: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let builder = Builder::new(TokioExecutor::new());
    let service = service_fn(move |request: http::Request<Incoming>| {
        let noted = slot.as_ref().map(Connection::request);
        let own = api.clone();
        let answer = async move {
            match &own.site {
                Some(site) if is_page_path(request.uri().path()) => {
                    show_page(site, &own, request).await.map(Body::new)
                }
                _ => own.answer(request.map(Body::new)).await,
            }
        };

        // A handler that panics ends the connection.
        workers::spawn(api.backend(), answer.boxed()).map_ok(|answer| match noted {
            Some(noted) => noted.until_answered(answer),
            None => answer,
        })
    });
    let mut connection = pin!(
        builder
            .serve_connection_with_upgrades(TokioIo::new(FirstLine::new(io)), service)
            .into_owned()
    );
    tokio::select! {
        ended = connection.as_mut() => {
            if let Err(error) = ended {
                // Clients routinely disconnect in the middle of a stream.
                tracing::debug!(error, "an API connection closed early");
            }
        }
        // Streams may never end, so shutdown does not wait for them.
        () = stop.cancelled() => {}
    }
}

fn show_page(
    site: &Site,
    api: &Api,
    request: http::Request<Incoming>,
) -> BoxFuture<'static, http::Response<shoal_web::Body>> {
    let client = match api.peer {
        Peer::Address(address) => address.ip(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    site.respond(request, client_of(api.clone(), true), client)
}

/// The web page at its host name. It serves no route of the API.
#[derive(Clone)]
pub struct RoutedPage {
    site: Site,
    api: Api,
}

impl RoutedPage {
    pub fn new(api: Api) -> Self {
        Self {
            site: Site::for_team(Arc::new(ProviderGate(api.backend().clone()))),
            api,
        }
    }

    /// Serves a connection that an agent relays from its router, and that many browsers share.
    pub async fn serve(self, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
        let control = self.api.backend().membership.control();
        if control.is_none_or(|own| own.local_state().page_route().is_none()) {
            return;
        }

        let service = service_fn(move |request: http::Request<Incoming>| {
            // The router replaces any such header of the client.
            let client = request
                .headers()
                .get("x-real-ip")
                .and_then(|value| value.to_str().ok()?.parse::<IpAddr>().ok());
            let peer = client.map_or(Peer::Unknown, |ip| Peer::Address(SocketAddr::new(ip, 0)));
            let page = show_page(&self.site, &self.api.clone().with_peer(peer), request);
            workers::spawn(self.api.backend(), page)
        });
        let connection = hyper::server::conn::http1::Builder::new()
            .serve_connection(TokioIo::new(stream), service);
        if let Err(error) = SERVES_CLIENT.scope((), connection.with_upgrades()).await {
            tracing::debug!(%error, "a connection to the web page closed early");
        }
    }
}

/// Returns a client with which the daemon reads its own API, as an administrator.
pub(super) fn local_client(backend: &super::Backend) -> Client {
    client_of(Api::new(backend.clone()), false)
}

fn client_of(api: Api, needs_token: bool) -> Client {
    Client::new(Endpoint::Custom(Arc::new(LocalDialer { api, needs_token })))
}

/// Connects a client to the API in memory.
#[derive(Debug, derive_more::Display)]
#[display("this manager")]
struct LocalDialer {
    api: Api,
    /// Requests are authenticated and audited like those of any remote client.
    needs_token: bool,
}

impl Dialer for LocalDialer {
    fn dial(&self) -> BoxFuture<'_, io::Result<client::Connection>> {
        let (near, far) = tokio::io::duplex(64 << 10);
        if self.needs_token {
            let (api, far) = self.api.for_token_client(Box::new(far));
            tokio::spawn(serve_stream(api, far));
        } else {
            tokio::spawn(serve_stream(self.api.clone(), far));
        }
        Box::pin(async { Ok(client::Connection::new(near)) })
    }
}
