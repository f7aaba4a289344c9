//! The main loop of a serving thread.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_local;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;

use super::accept::Accepted;
use super::connection;
use super::local::Local;
use crate::shared::Shared;

/// How often idle backend connections and the load are checked.
const PRUNE_INTERVAL: Duration = Duration::from_secs(1);

/// Serves the connections from `inbox`. When the inbox closes, the thread shuts down gracefully,
/// and returns after its last connection.
pub(crate) async fn run(
    shared: Arc<Shared>,
    tls: TlsAcceptor,
    connections: usize,
    mut inbox: mpsc::UnboundedReceiver<Accepted>,
) {
    let local = Rc::new(Local::new(shared, tls, connections));
    spawn_local(prune(local.clone()));
    // Each connection holds a receiver.
    let open = watch::Sender::new(());
    while let Some(accepted) = inbox.recv().await {
        let (local, open) = (local.clone(), open.subscribe());
        spawn_local(async move {
            let Accepted {
                socket,
                peer,
                tls,
                counted,
            } = accepted;
            if let Ok(socket) = TcpStream::from_std(socket) {
                connection::serve(local, socket, peer, tls).await;
            }
            drop((counted, open));
        });
    }
    local.shutting_down.set(true);
    local.clients.wake_all();
    open.closed().await;
}

async fn prune(local: Rc<Local>) {
    loop {
        tokio::time::sleep(PRUNE_INTERVAL).await;
        let now = Instant::now();
        // Buffers can grow after their connection was admitted.
        local.clients.make_room(None);
        local.http1.prune(now);
        local.http2.prune(now);
        // An idle thread also releases the previous table and its keys.
        drop(local.snapshot());
    }
}
