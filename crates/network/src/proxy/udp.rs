//! Relays UDP datagrams. Each flow has its own socket, so that replies can be matched to their client.

use std::{
    collections::HashMap,
    io::{self, IoSlice, IoSliceMut},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::AsRawFd,
    sync::Arc,
    time::Duration,
};

use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recv, recvmsg, send, sendmsg,
};
use parking_lot::Mutex;
use tokio::{
    io::Interest,
    net::UdpSocket,
    task::AbortHandle,
    time::{Instant, sleep_until},
};

/// Each flow takes one of the host's ephemeral ports, of which there are about 28,000.
pub(super) const MAX_FLOWS: u32 = 4096;
/// A flow ends after at least this time without a datagram. It is conntrack's default timeout for a UDP stream.
const IDLE_TIMEOUT: Duration = Duration::from_mins(2);
const MAX_DATAGRAM: usize = 65_535;

/// A client, and the proxy's address that it sends to.
type Key = (SocketAddr, IpAddr);

struct Flow {
    server: Arc<UdpSocket>,
    last_used: Arc<Mutex<Instant>>,
    /// The task that relays the replies.
    replies: AbortHandle,
}

impl Drop for Flow {
    fn drop(&mut self) {
        self.replies.abort();
    }
}

/// The state that all flows share.
struct Relay {
    socket: UdpSocket,
    target_of: Box<dyn Fn(IpAddr) -> Option<SocketAddr> + Send + Sync>,
    /// One buffer is enough, because each datagram is sent or dropped as soon as it is received.
    buffer: Mutex<Vec<u8>>,
}

/// Relays datagrams forever. With `max_flows` flows, a new one replaces an old one. The socket must
/// report the destination of each datagram, which selects its target.
pub(crate) async fn serve(
    socket: UdpSocket,
    max_flows: usize,
    target_of: impl Fn(IpAddr) -> Option<SocketAddr> + Send + Sync + 'static,
) {
    let buffer = Mutex::new(vec![0; MAX_DATAGRAM]);
    let relay = Arc::new(Relay {
        socket,
        target_of: Box::new(target_of),
        buffer,
    });
    let mut flows: HashMap<Key, Flow> = HashMap::new();
    let mut next_sweep = Instant::now() + IDLE_TIMEOUT;
    loop {
        let has_flows = !flows.is_empty();
        let forward = || forward(&relay, &mut flows, max_flows);
        tokio::select! {
            // After an error the datagram is lost, which UDP allows.
            _ = relay.socket.async_io(Interest::READABLE, forward) => {}
            () = sleep_until(next_sweep), if has_flows => {
                flows.retain(|_, flow| flow.last_used.lock().elapsed() < IDLE_TIMEOUT);
                next_sweep = Instant::now() + IDLE_TIMEOUT;
            }
        }
    }
}

/// Sends one datagram from a client to its server. Returns `WouldBlock` only if there is none.
fn forward(relay: &Arc<Relay>, flows: &mut HashMap<Key, Flow>, max_flows: usize) -> io::Result<()> {
    let mut buffer = relay.buffer.lock();
    let (length, key) = receive(&relay.socket, &mut buffer)?;
    if !flows.contains_key(&key) {
        if flows.len() >= max_flows {
            let all = flows
                .iter()
                .map(|(key, flow)| (*key, *flow.last_used.lock()));
            for evicted in choose_evictions(all.collect(), key.1) {
                flows.remove(&evicted);
            }
        }
        flows.extend(open(relay, key).ok().map(|flow| (key, flow)));
    }
    if let Some(flow) = flows.get(&key) {
        *flow.last_used.lock() = Instant::now();
        let _ = send(
            flow.server.as_raw_fd(),
            &buffer[..length],
            MsgFlags::empty(),
        );
    }
    Ok(())
}

/// Returns the least recently used flows, to make room for a new flow to `local`. A port that has a quarter of all flows replaces its
/// own, so that it cannot displace the flows of quiet ports. Evicting a batch keeps a flood from causing a scan per datagram.
fn choose_evictions(mut flows: Vec<(Key, Instant)>, local: IpAddr) -> Vec<Key> {
    let count = flows.len().div_ceil(64);
    let own = flows.iter().filter(|(key, _)| key.1 == local).count();
    if own * 4 >= flows.len() {
        flows.retain(|(key, _)| key.1 == local);
    }
    flows.sort_unstable_by_key(|(_, used)| *used);
    flows.into_iter().take(count).map(|(key, _)| key).collect()
}

fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, Key)> {
    let mut control = nix::cmsg_space!(libc::in6_pktinfo);
    let mut slices = [IoSliceMut::new(buffer)];
    let (fd, flags) = (socket.as_raw_fd(), MsgFlags::empty());
    let received = recvmsg::<SockaddrStorage>(fd, &mut slices, Some(&mut control), flags)?;
    let local = received.cmsgs()?.find_map(|message| match message {
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::from(info.ipi6_addr.s6_addr)),
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(info.ipi_spec_dst.s_addr.to_ne_bytes().into())
        }
        _ => None,
    });
    let client = received.address.and_then(|client| {
        let v4 = client.as_sockaddr_in().map(|addr| SocketAddr::from(*addr));
        v4.or_else(|| client.as_sockaddr_in6().map(|addr| SocketAddr::from(*addr)))
    });
    let key = client.zip(local);
    Ok((received.bytes, key.ok_or(io::ErrorKind::InvalidData)?))
}

fn open(relay: &Arc<Relay>, key: Key) -> io::Result<Flow> {
    let target = (relay.target_of)(key.1).ok_or(io::ErrorKind::AddrNotAvailable)?;
    let server = match target {
        SocketAddr::V4(_) => std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?,
        SocketAddr::V6(_) => std::net::UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?,
    };
    server.connect(target)?;
    server.set_nonblocking(true)?;
    let server = Arc::new(UdpSocket::from_std(server)?);
    let last_used = Arc::new(Mutex::new(Instant::now()));
    let replies = relay_replies(relay.clone(), server.clone(), key, last_used.clone());
    Ok(Flow {
        server,
        last_used,
        replies: tokio::spawn(replies).abort_handle(),
    })
}

async fn relay_replies(
    relay: Arc<Relay>,
    server: Arc<UdpSocket>,
    key: Key,
    last_used: Arc<Mutex<Instant>>,
) {
    let reply = || -> io::Result<()> {
        let mut buffer = relay.buffer.lock();
        let length = recv(server.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
        *last_used.lock() = Instant::now();
        let _ = send_reply(&relay.socket, key, &buffer[..length]);
        Ok(())
    };
    loop {
        // An ICMP error does not end the flow, because the server may start later.
        let interest = Interest::READABLE | Interest::ERROR;
        let _ = server.async_io(interest, &reply).await;
    }
}

/// Sends a reply from the address that the client sent to. Neither NAT nor the client would accept
/// it from another one.
fn send_reply(socket: &UdpSocket, (client, local): Key, data: &[u8]) -> nix::Result<usize> {
    let (fd, client) = (socket.as_raw_fd(), SockaddrStorage::from(client));
    let send = |source: ControlMessage<'_>| {
        sendmsg(
            fd,
            &[IoSlice::new(data)],
            &[source],
            MsgFlags::empty(),
            Some(&client),
        )
    };

    match local {
        IpAddr::V4(local) => send(ControlMessage::Ipv4PacketInfo(&libc::in_pktinfo {
            ipi_ifindex: 0,
            ipi_spec_dst: libc::in_addr {
                s_addr: u32::from_ne_bytes(local.octets()),
            },
            ipi_addr: libc::in_addr { s_addr: 0 },
        })),
        IpAddr::V6(local) => send(ControlMessage::Ipv6PacketInfo(&libc::in6_pktinfo {
            ipi6_addr: libc::in6_addr {
                s6_addr: local.octets(),
            },
            ipi6_ifindex: 0,
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overloaded_udp_port_evicts_only_its_own_flows() {
        let (quiet, busy) = (IpAddr::from([1; 4]), IpAddr::from([2; 4]));
        let start = Instant::now();
        // The oldest flow is the only one of the quiet port.
        let flows = (0..128_u16).map(|n| {
            let client = SocketAddr::from((Ipv6Addr::LOCALHOST, n));
            let local = if n == 0 { quiet } else { busy };
            ((client, local), start + Duration::from_secs(n.into()))
        });
        for (local, expected) in [(busy, [1, 2]), (IpAddr::from([3; 4]), [0, 1])] {
            let evicted = choose_evictions(flows.clone().collect(), local);
            let ports: Vec<u16> = evicted.iter().map(|key| key.0.port()).collect();
            assert_eq!(ports, expected);
        }
    }
}
