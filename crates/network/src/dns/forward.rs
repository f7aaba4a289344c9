//! Forwards DNS queries to upstream servers. Only the query ID is changed.

use std::{
    io,
    net::SocketAddr,
    os::fd::{BorrowedFd, OwnedFd},
    sync::Arc,
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, UdpSocket},
    sync::Semaphore,
    time::timeout,
};

use super::{
    opener::{Kind, Opener},
    sockets::NAME_SERVER,
    zone::Zone,
};

/// The timeout for each server, as in Docker's resolver.
const TIMEOUT: Duration = Duration::from_secs(4);
/// The maximum number of servers to try, as in libc (MAXNS, resolv.conf(5)).
const SERVERS: usize = 3;
/// The maximum number of concurrent queries, as in Docker's resolver. Further queries get SERVFAIL.
const CONCURRENCY: usize = 1024;
const SERVFAIL: u8 = 2;
const REFUSED: u8 = 5;

/// The network namespace from which a query is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Container,
    Host,
}

/// Returns the servers to try for a container that has its `own` servers or else inherits those of the `host`.
///
/// Queries leave from the container, so its routes and its firewall apply. The exceptions are inherited servers that a container
/// cannot reach: those on the host's loopback interface, those whose address is also in one of its `zones`, and IPv6 servers if
/// it has no IPv6. The last are skipped if there is an IPv4 server, so that a query that the container blocks does not leave from
/// the host instead.
pub(super) fn upstreams(
    own: Option<&[SocketAddr]>,
    host: &[SocketAddr],
    zones: &[Arc<Zone>],
) -> Vec<(SocketAddr, Origin)> {
    let has_ipv6 = zones.iter().any(|zone| zone.has_ipv6());
    // Forwarding to 127.0.0.11 would loop.
    let is_other = |server: &&SocketAddr| server.ip() != NAME_SERVER;
    let has_v4_server = host.iter().filter(is_other).any(SocketAddr::is_ipv4);
    let origin = |server: &SocketAddr| match server {
        _ if own.is_some() => Some(Origin::Container),
        _ if server.ip().is_loopback() => Some(Origin::Host),
        _ if zones.iter().any(|zone| zone.shadows(server.ip())) => Some(Origin::Host),
        SocketAddr::V6(_) if !has_ipv6 => (!has_v4_server).then_some(Origin::Host),
        _ => Some(Origin::Container),
    };
    let servers = own.unwrap_or(host).iter().filter(is_other);
    let servers = servers.filter_map(|server| Some((*server, origin(server)?)));
    servers.take(SERVERS).collect()
}

#[derive(Debug)]
pub(super) struct Forwarder {
    opener: Opener,
    permits: Semaphore,
}

impl Forwarder {
    pub(super) fn new(opener: Opener) -> Self {
        Self {
            opener,
            permits: Semaphore::new(CONCURRENCY),
        }
    }

    /// Tries each server in turn, for the container with this namespace. Returns `None` if none of them answers.
    pub(super) async fn ask(
        &self,
        question: &[u8],
        servers: &[(SocketAddr, Origin)],
        namespace: BorrowedFd<'_>,
        is_tcp: bool,
    ) -> Option<Vec<u8>> {
        let _permit = self.permits.try_acquire().ok()?;
        let mut refused = None;
        for &(server, origin) in servers {
            let asked = async {
                let is_v6 = server.is_ipv6();
                let kind = Kind { is_tcp, is_v6 };
                // A socket and a random ID per query: a forged response must guess both the port and the ID.
                let socket = match origin {
                    Origin::Container => self.opener.open(namespace, kind)?,
                    Origin::Host => kind.open()?,
                };
                if is_tcp {
                    ask_tcp(socket, question, server).await
                } else {
                    ask_udp(socket, question, server).await
                }
            };
            match timeout(TIMEOUT, asked).await {
                Ok(Ok(answer)) if matches!(answer[3] & 0x0f, SERVFAIL | REFUSED) => {
                    refused = Some(answer);
                }
                Ok(Ok(answer)) => return Some(answer),
                _ => {}
            }
        }
        refused
    }
}

async fn ask_udp(socket: OwnedFd, question: &[u8], server: SocketAddr) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::from_std(socket.into())?;
    socket.connect(server).await?;
    let sent = with_id(question, rand::random());
    socket.send(&sent).await?;
    let mut buffer = Vec::with_capacity(u16::MAX.into());
    while !answers(&sent, &buffer) {
        buffer.clear();
        socket.recv_buf(&mut buffer).await?;
    }
    Ok(with_id(&buffer, id(question)))
}

async fn ask_tcp(socket: OwnedFd, question: &[u8], server: SocketAddr) -> io::Result<Vec<u8>> {
    let mut stream = TcpSocket::from_std_stream(socket.into())
        .connect(server)
        .await?;
    let sent = with_id(question, rand::random());
    stream.write_all(&framed(&sent)).await?;
    let length = stream.read_u16().await?;
    let mut answer = vec![0; length.into()];
    stream.read_exact(&mut answer).await?;
    if !answers(&sent, &answer) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the response does not match the query",
        ));
    }
    Ok(with_id(&answer, id(question)))
}

/// Prefixes a message with its length, as DNS over TCP requires (RFC 1035 section 4.2.2).
pub(super) fn framed(message: &[u8]) -> Vec<u8> {
    let length = u16::try_from(message.len()).expect("a message that fits was checked or received");
    [&length.to_be_bytes(), message].concat()
}

fn id(message: &[u8]) -> u16 {
    u16::from_be_bytes([message[0], message[1]])
}

fn with_id(message: &[u8], id: u16) -> Vec<u8> {
    let mut copy = message.to_vec();
    copy[..2].copy_from_slice(&id.to_be_bytes());
    copy
}

/// Whether `answer` is a response with the id and the question of `question`.
fn answers(question: &[u8], answer: &[u8]) -> bool {
    const HEADER: usize = 12;
    let is_response = answer.len() >= HEADER && answer[2] & 0x80 != 0;
    is_response && id(question) == id(answer) && {
        let end = question_end(question);
        // Servers may change the case of letters, and some answer errors without the question.
        let (asked, told) = (&question[HEADER..end], answer.get(HEADER..end));
        answer[4..6] == [0, 0] || told.is_some_and(|told| told.eq_ignore_ascii_case(asked))
    }
}

/// Where the first question of a well-formed message ends.
fn question_end(message: &[u8]) -> usize {
    let mut at = 12;
    while let Some(length) = message.get(at).filter(|length| **length != 0) {
        at += 1 + usize::from(*length);
    }
    (at + 5).min(message.len())
}

#[cfg(test)]
mod tests {
    use super::{
        Origin::{Container, Host},
        *,
    };
    use crate::subnet6::{Addresses6, Subnet6};

    #[test]
    fn the_host_forwards_queries_to_dns_servers_that_containers_cannot_reach() {
        let [lan, stub, v6, embedded]: [SocketAddr; 4] = [
            "192.0.2.1:53",
            "127.0.0.53:53",
            "[2001:db8::1]:53",
            "127.0.0.11:53",
        ]
        .map(|text| text.parse().unwrap());
        let inherited = |host: &[SocketAddr], has_ipv6: bool| {
            let mut zone = Zone::for_test("a", [].into());
            zone.settings.subnet6 = has_ipv6.then(|| Subnet6 {
                subnet: "fd00:1::/64".parse().unwrap(),
                gateway: "fd00:1::1".parse().unwrap(),
                host_access: false,
                addrs: Addresses6::Listed([].into()),
            });
            upstreams(None, host, &[Arc::new(zone)])
        };
        let shadowed = "10.0.1.2:53".parse().unwrap();
        assert_eq!(inherited(&[shadowed], false), [(shadowed, Host)]);
        assert_eq!(
            inherited(&[embedded, stub, lan], false),
            [(stub, Host), (lan, Container)]
        );
        assert_eq!(inherited(&[v6, lan], false), [(lan, Container)]);
        assert_eq!(inherited(&[v6, embedded], false), [(v6, Host)]);
        assert_eq!(inherited(&[v6], true), [(v6, Container)]);
        assert_eq!(inherited(&[lan; 4], true), [(lan, Container); 3]);
        let own = upstreams(Some(&[stub, v6, embedded]), &[lan], &[]);
        assert_eq!(own, [(stub, Container), (v6, Container)]);
    }
}
