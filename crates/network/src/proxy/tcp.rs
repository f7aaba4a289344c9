//! Relays TCP connections.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use nix::sys::socket::{setsockopt, sockopt};
use tokio::{
    io::copy_bidirectional_with_sizes,
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::{sleep, timeout},
};

use super::address;

/// The buffer size for each direction of a connection.
pub(super) const BUFFER: usize = 16 << 10;
/// The pause after `accept` has failed, for example for lack of descriptors.
pub(super) const ACCEPT_RETRY: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The idle time in seconds after which keepalive probes detect a peer that has vanished.
const KEEPALIVE: u32 = 300;

/// Accepts connections forever. Each takes a permit; without one, clients wait in the listen queue.
pub(super) async fn serve(listener: TcpListener, permits: Arc<Semaphore>) {
    while let Ok(permit) = permits.clone().acquire_owned().await {
        let Ok((mut client, _)) = listener.accept().await else {
            sleep(ACCEPT_RETRY).await;
            continue;
        };
        tokio::spawn(async move {
            if relay(&mut client).await.is_err() {
                reset(&client);
            }
            drop(permit);
        });
    }
}

async fn relay(client: &mut TcpStream) -> io::Result<()> {
    let target = match client.local_addr()? {
        SocketAddr::V6(local) => address::decode(*local.ip()),
        SocketAddr::V4(_) => None,
    };
    let target = target.ok_or(io::ErrorKind::AddrNotAvailable)?;
    let mut server = timeout(CONNECT_TIMEOUT, TcpStream::connect(target)).await??;
    for stream in [&*client, &server] {
        stream.set_nodelay(true)?;
        setsockopt(stream, sockopt::KeepAlive, &true)?;
        setsockopt(stream, sockopt::TcpKeepIdle, &KEEPALIVE)?;
    }
    let copied = copy_bidirectional_with_sizes(client, &mut server, BUFFER, BUFFER).await;
    copied.map(drop).inspect_err(|_| reset(&server))
}

/// Makes closing the stream send a reset, so that the peer cannot mistake a failure for the end of the data.
fn reset(stream: &TcpStream) {
    let linger = libc::linger {
        l_onoff: 1,
        l_linger: 0,
    };
    let _ = setsockopt(stream, sockopt::Linger, &linger);
}
