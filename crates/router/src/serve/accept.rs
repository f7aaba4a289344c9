//! Accepts connections, and passes each to the thread that has the fewest.

use std::io;
use std::net::{IpAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::mpsc;

/// A new connection.
pub(crate) struct Accepted {
    pub(super) socket: TcpStream,
    pub(super) peer: IpAddr,
    pub(super) tls: bool,
    /// A clone of [`Inbox::connections`], which the connection keeps until it ends.
    pub(super) counted: Arc<()>,
}

/// The queue of one thread.
#[derive(Clone)]
pub(crate) struct Inbox {
    pub(crate) sender: mpsc::UnboundedSender<Accepted>,
    /// The reference count rises and falls with the thread's connections.
    pub(crate) connections: Arc<()>,
}

pub(crate) struct Listener {
    socket: TcpListener,
    tls: bool,
}

impl Listener {
    /// Registers a listening socket with the current runtime.
    pub(crate) fn new(socket: std::net::TcpListener, tls: bool) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        crate::backend::connection::configure(&socket)?;
        let socket = TcpListener::from_std(socket)?;
        Ok(Self { socket, tls })
    }

    /// Accepts connections until the future is dropped. No accepted connection is lost then.
    pub(crate) async fn run(self, threads: Vec<Inbox>) {
        let load = |inbox: &&Inbox| Arc::strong_count(&inbox.connections);
        loop {
            let accepted = self.socket.accept().await;
            match accepted.and_then(|(socket, peer)| Ok((socket.into_std()?, peer))) {
                Ok((socket, peer)) => {
                    let Some(inbox) = threads.iter().min_by_key(load) else {
                        return;
                    };
                    let _ = inbox.sender.send(Accepted {
                        socket,
                        peer: peer.ip().to_canonical(),
                        tls: self.tls,
                        counted: inbox.connections.clone(),
                    });
                }
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    tokio::time::sleep(Duration::from_millis(250)).await;
                }
            }
        }
    }
}
