//! Relays UDP datagrams. Each flow has its own IPv4 socket, so that replies can be matched to their client.

use std::{
    collections::HashMap,
    io::{self, IoSlice, IoSliceMut},
    net::{Ipv4Addr, Ipv6Addr, SocketAddrV6},
    os::fd::AsRawFd,
    sync::Arc,
    time::Duration,
};

use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn6, recv, recvmsg, send, sendmsg,
};
use parking_lot::Mutex;
use tokio::{
    io::Interest,
    net::UdpSocket,
    task::AbortHandle,
    time::{Instant, sleep_until},
};

use super::address;

/// Each flow takes one of the host's ephemeral ports, of which there are about 28,000.
pub(super) const MAX_FLOWS: u32 = 4096;
/// A flow ends after at least this time without a datagram. It is conntrack's default timeout for a UDP stream.
const IDLE_TIMEOUT: Duration = Duration::from_mins(2);
const MAX_DATAGRAM: usize = 65_535;

/// A client, and the proxy's address that it sends to.
type Key = (SocketAddrV6, Ipv6Addr);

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
    /// One buffer is enough, because each datagram is sent or dropped as soon as it is received.
    buffer: Mutex<Vec<u8>>,
}

/// Relays datagrams forever. With `max_flows` flows, a new one replaces an old one.
pub(super) async fn serve(socket: UdpSocket, max_flows: usize) {
    let buffer = Mutex::new(vec![0; MAX_DATAGRAM]);
    let relay = Arc::new(Relay { socket, buffer });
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
fn choose_evictions(mut flows: Vec<(Key, Instant)>, local: Ipv6Addr) -> Vec<Key> {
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
    let received = recvmsg::<SockaddrIn6>(fd, &mut slices, Some(&mut control), flags)?;
    let local = received.cmsgs()?.find_map(|message| match message {
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(Ipv6Addr::from(info.ipi6_addr.s6_addr)),
        _ => None,
    });
    let key = received.address.map(SocketAddrV6::from).zip(local);
    Ok((received.bytes, key.ok_or(io::ErrorKind::InvalidData)?))
}

fn open(relay: &Arc<Relay>, key: Key) -> io::Result<Flow> {
    let target = address::decode(key.1).ok_or(io::ErrorKind::AddrNotAvailable)?;
    let server = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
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
    (client, local): Key,
    last_used: Arc<Mutex<Instant>>,
) {
    let client = SockaddrIn6::from(client);
    // The reply must come from the address that the client sent to, or the host would not translate it back.
    let source = libc::in6_pktinfo {
        ipi6_addr: libc::in6_addr {
            s6_addr: local.octets(),
        },
        ipi6_ifindex: 0,
    };
    let reply = || -> io::Result<()> {
        let mut buffer = relay.buffer.lock();
        let length = recv(server.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
        *last_used.lock() = Instant::now();
        let _ = sendmsg(
            relay.socket.as_raw_fd(),
            &[IoSlice::new(&buffer[..length])],
            &[ControlMessage::Ipv6PacketInfo(&source)],
            MsgFlags::empty(),
            Some(&client),
        );
        Ok(())
    };
    loop {
        // An ICMP error does not end the flow, because the server may start later.
        let interest = Interest::READABLE | Interest::ERROR;
        let _ = server.async_io(interest, &reply).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overloaded_udp_port_evicts_only_its_own_flows() {
        let (quiet, busy) = (Ipv6Addr::from_bits(1), Ipv6Addr::from_bits(2));
        let start = Instant::now();
        // The oldest flow is the only one of the quiet port.
        let flows = (0..128_u16).map(|n| {
            let client = SocketAddrV6::new(Ipv6Addr::LOCALHOST, n, 0, 0);
            let local = if n == 0 { quiet } else { busy };
            ((client, local), start + Duration::from_secs(n.into()))
        });
        for (local, expected) in [(busy, [1, 2]), (Ipv6Addr::from_bits(3), [0, 1])] {
            let evicted = choose_evictions(flows.clone().collect(), local);
            let ports: Vec<u16> = evicted.iter().map(|key| key.0.port()).collect();
            assert_eq!(ports, expected);
        }
    }
}
