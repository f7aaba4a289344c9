//! Finds out whether this machine is behind NAT, as seen from a manager.
//!
//! A changed source address alone proves nothing, because the manager may also have a route to the
//! machine's own address. So the manager sends datagrams to both addresses.

use std::{
    net::{IpAddr, Ipv4Addr, UdpSocket},
    time::Duration,
};

use shoal_transport::{cluster, token::JoinToken};
use shoal_types::{
    nat::{NatCheck, Reach, Translation},
    wire::Purpose,
};

use super::admission::{AskOneError, REQUEST_TIMEOUT};
use crate::address;

const ROUNDS: u32 = 30;
const INTERVAL: Duration = Duration::from_millis(100);

/// Returns this machine's source address toward `manager`, or else on its default route.
pub fn source_address(manager: Option<&str>) -> Option<IpAddr> {
    address::default_address(manager).ok()
}

/// Runs the check for a program that has no async runtime. Returns `None` if it fails.
pub fn check_nat(manager: &str, token: &str, local: IpAddr) -> Option<Reach> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().ok()?;
    let token = token.parse().ok()?;
    runtime.block_on(check(manager, &token, local)).ok()
}

/// Returns how the manager at `addr` reaches the data path address `local`.
pub(super) async fn check(
    addr: &str,
    token: &JoinToken,
    local: IpAddr,
) -> Result<Reach, AskOneError> {
    // The connection shows nothing about another address.
    if source_address(Some(addr)) != Some(local) {
        return Ok(Reach::Direct);
    }

    let connected = cluster::connect_by_token(addr, token.digest, Purpose::NatCheck);
    let stream = connected.await?.0;
    let request = NatCheck {
        secret: token.secret,
        local,
        nonce: rand::random(),
    };
    let answer = cluster::ask(stream, &request, REQUEST_TIMEOUT).await;
    let answer: Option<Translation> = answer.map_err(|source| AskOneError::Ask {
        addr: addr.to_owned(),
        source,
    })?;

    Ok(match answer {
        Some(found) => listen(&request, found).await,
        None => Reach::Direct,
    })
}

async fn listen(request: &NatCheck, Translation { outside, ports }: Translation) -> Reach {
    let bind = |port: u16| {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).ok()?;
        socket.set_nonblocking(true).is_ok().then_some(socket)
    };
    let sockets: Vec<UdpSocket> = ports.into_iter().filter_map(bind).collect();
    if sockets.is_empty() {
        return Reach::Direct;
    }

    let (mut reach, mut buffer) = (Reach::BehindNat(outside), [0; 64]);
    for _ in 0..ROUNDS {
        tokio::time::sleep(INTERVAL).await;
        for socket in &sockets {
            while let Ok(length) = socket.recv(&mut buffer) {
                if buffer[..length] == request.datagram(request.local) {
                    return Reach::Direct;
                }
                if buffer[..length] == request.datagram(outside) {
                    reach = Reach::Forwarded(outside);
                }
            }
        }
    }
    reach
}
