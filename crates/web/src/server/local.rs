//! Serves the page on the loopback interface, for `shoal web`.

use std::{convert::Infallible, io, net::Ipv4Addr, sync::Arc, time::Duration};

use futures_util::FutureExt;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use shoal_api_types::{client::Client, wire::Identity};
use tokio::{net::TcpListener, sync::Semaphore, time::sleep};

use super::site::Site;

const MAX_CONNECTIONS: usize = 128;

/// A page for one viewer, who acts with the credentials of `api`.
pub struct LocalServer {
    listener: TcpListener,
    site: Site,
    api: Client,
    link: String,
}

impl LocalServer {
    /// Listens on 127.0.0.1. Port 0 selects a free port. The page shows the name of the `context`.
    pub async fn bind(
        port: u16,
        api: Client,
        viewer: Identity,
        context: String,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let (site, path) = Site::for_link(viewer, context);
        let link = format!("http://{}{path}", listener.local_addr()?);
        Ok(Self {
            listener,
            site,
            api,
            link,
        })
    }

    /// The URL that signs the viewer in. It works once.
    pub fn link(&self) -> &str {
        &self.link
    }

    pub async fn serve(self) -> Infallible {
        let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        loop {
            let permit = connections.clone().acquire_owned().await;
            let Ok((stream, _)) = self.listener.accept().await else {
                // The process may be out of file descriptors.
                sleep(Duration::from_millis(100)).await;
                continue;
            };
            // Without this, the shell's echo would be delayed.
            let _ = stream.set_nodelay(true);
            let (site, api) = (self.site.clone(), self.api.clone());
            let service = service_fn(move |request| {
                site.respond(request, api.clone(), Ipv4Addr::LOCALHOST.into())
                    .map(Ok::<_, Infallible>)
            });
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(TokioIo::new(stream), service)
                .with_upgrades();
            tokio::spawn(async move {
                // An error only means that the browser has gone.
                let _ = connection.await;
                drop(permit);
            });
        }
    }
}
