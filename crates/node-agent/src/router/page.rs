//! Relays the router's requests for the web page to a manager.
//!
//! The router's namespace has no route to the nodes. The agent listens inside it, and uses the
//! cluster port, so the requests are encrypted between nodes and need no further open port.

use std::{io, net::Ipv4Addr, os::fd::BorrowedFd, time::Duration};

use shoal_engine::datapath::listen_inside;
use shoal_router::table::{Backend, Route};
use shoal_transport::dial::Dialer;
use shoal_types::wire::Purpose;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::sleep,
};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

/// Below the range from which the router's own connections get their ports.
pub(super) const PORT: u16 = 1000;
const MAX_CONNECTIONS: usize = 1024;
/// The delay after `accept` fails, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Has the agent's dialer while it has a session with the leader.
pub(crate) type Sessions = watch::Receiver<Option<Dialer>>;

pub(super) fn route(host: &str) -> Route {
    Route {
        id: "page".to_owned(),
        host: host.to_owned(),
        https: true,
        // The leader downloads images before it answers the request for a restore.
        timeout: Some(Duration::from_hours(1)),
        backends: vec![Backend {
            id: "page".to_owned(),
            address: (Ipv4Addr::LOCALHOST, PORT).into(),
            tls: None,
        }],
        ..Route::default()
    }
}

/// Relays connections until the handle is dropped.
pub(super) fn start(
    namespace: BorrowedFd<'_>,
    sessions: Sessions,
) -> io::Result<AbortOnDropHandle<()>> {
    let listener = TcpListener::from_std(listen_inside(namespace, PORT)?)?;
    Ok(AbortOnDropHandle::new(tokio::spawn(accept(
        listener, sessions,
    ))))
}

async fn accept(listener: TcpListener, mut sessions: Sessions) {
    let (mut dialer, mut relays) = (sessions.borrow_and_update().clone(), JoinSet::new());
    loop {
        tokio::select! {
            accepted = listener.accept(), if relays.len() < MAX_CONNECTIONS => match accepted {
                Ok((client, _)) => drop(relays.spawn(relay(client, dialer.clone()))),
                Err(_) => sleep(ACCEPT_PAUSE).await,
            },
            Some(_) = relays.join_next() => {}
            Ok(()) = sessions.changed() => {
                if let Some(new) = sessions.borrow_and_update().clone() {
                    // The router would keep using its connections to a leader that is gone.
                    relays.abort_all();
                    dialer = Some(new);
                }
            }
        }
    }
}

async fn relay(mut client: TcpStream, dialer: Option<Dialer>) {
    let Some(dialer) = dialer else { return };

    // Without this, a shell's echo would be delayed.
    let _ = client.set_nodelay(true);
    match dialer.dial_for(Purpose::Page).await {
        // Browsers routinely disconnect in the middle of a stream.
        Ok(mut manager) => drop(copy_bidirectional(&mut client, &mut manager).await),
        Err(error) => debug!(%error, "failed to reach a manager for the web page"),
    }
}
