//! Relays TCP connections.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use nix::sys::socket::{setsockopt, sockopt};
use tokio::{
    io::copy_bidirectional_with_sizes,
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::{sleep, timeout},
};

/// The buffer size for each direction of a connection.
pub(super) const BUFFER: usize = 16 << 10;
/// The pause after `accept` has failed, for example for lack of descriptors.
pub(super) const ACCEPT_RETRY: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The idle time in seconds after which keepalive probes detect a peer that has vanished.
const KEEPALIVE: u32 = 300;

/// Counts the connections to each target, by the clones of a token.
#[derive(Default)]
struct Targets(BTreeMap<SocketAddr, Arc<()>>);

impl Targets {
    /// Returns a token for a new connection, unless the target already has more connections than are `free`. One port can
    /// therefore take only half of the capacity that the others leave.
    fn admit(&mut self, target: SocketAddr, free: usize) -> Option<Arc<()>> {
        if !self.0.contains_key(&target) {
            self.0.retain(|_, token| Arc::strong_count(token) > 1);
        }
        let token = self.0.entry(target).or_default();
        (Arc::strong_count(token) - 1 <= free).then(|| token.clone())
    }
}

/// Accepts connections forever. Each takes a permit, and is relayed to the target of the address that
/// the client connected to.
pub(crate) async fn serve(
    listener: TcpListener,
    permits: Arc<Semaphore>,
    target_of: impl Fn(IpAddr) -> Option<SocketAddr>,
) {
    let mut targets = Targets::default();
    while let Ok(permit) = permits.clone().acquire_owned().await {
        let Ok((mut client, _)) = listener.accept().await else {
            sleep(ACCEPT_RETRY).await;
            continue;
        };
        let target = client
            .local_addr()
            .ok()
            .and_then(|local| target_of(local.ip()));
        let token = target.and_then(|target| targets.admit(target, permits.available_permits()));
        let (Some(target), Some(token)) = (target, token) else {
            reset(&client);
            continue;
        };
        tokio::spawn(async move {
            if relay(&mut client, target).await.is_err() {
                reset(&client);
            }
            drop((permit, token));
        });
    }
}

async fn relay(client: &mut TcpStream, target: SocketAddr) -> io::Result<()> {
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
    let _ = stream.set_zero_linger();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_port_can_use_only_half_of_the_free_proxy_connections() {
        let (mut targets, mut open) = (Targets::default(), Vec::new());
        let admitted = [80, 81, 82].map(|port| {
            let (target, before) = (SocketAddr::new([10, 0, 0, 2].into(), port), open.len());
            // There are 16 permits, and the new connection has taken one.
            while let Some(token) = targets.admit(target, 15 - open.len()) {
                open.push(token);
            }
            open.len() - before
        });
        assert_eq!(admitted, [8, 4, 2]);
        open.clear();
        targets.admit("10.0.0.3:80".parse().unwrap(), 15).unwrap();
        assert_eq!(targets.0.len(), 1);
    }
}
