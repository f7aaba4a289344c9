//! Lets a server find out whether it is behind NAT before it joins.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use shoal_raft_store::State;
use shoal_transport::{cluster, stream::Stream};
use shoal_types::nat::{NatCheck, Translation};
use tokio::{net::UdpSocket, sync::Semaphore, time::sleep};

use super::{
    join::{REQUEST_TIMEOUT, role_of},
    port::{CallError, Port},
};

/// The server starts to listen when it has the answer, so the datagrams are repeated.
const ROUNDS: u32 = 20;
const INTERVAL: Duration = Duration::from_millis(250);

/// Limits the checks that send at the same time. Further ones wait.
static SENDERS: Semaphore = Semaphore::const_new(64);

pub(super) async fn serve(
    port: &Port,
    remote: SocketAddr,
    stream: Stream,
) -> Result<(), CallError> {
    let respond = async |check: NatCheck| {
        let found = translation(&port.store.state(), &check, remote.ip().to_canonical())?;
        let permit = SENDERS.acquire().await.ok()?;
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await.ok()?;
        tokio::spawn(async move {
            send_datagrams(socket, check, found).await;
            drop(permit);
        });
        Some(found)
    };
    Ok(cluster::answer(stream, REQUEST_TIMEOUT, respond).await?)
}

fn translation(state: &State, check: &NatCheck, outside: IpAddr) -> Option<Translation> {
    let cluster = state.cluster()?;
    role_of(&cluster.trust, &check.secret)?;
    let IpAddr::V4(local) = check.local else {
        return None;
    };
    let is_special = matches!(local.octets()[0], 0 | 127 | 224..) || local.is_link_local();
    if is_special || outside == check.local || !outside.is_ipv4() {
        return None;
    }

    // If containers use another network, this connection shows nothing about their path.
    let shares_path = state.nodes().any(|node| {
        let addr = node.manager.as_ref().and_then(|own| own.addr.parse().ok());
        addr.is_some_and(|addr: SocketAddr| Some(addr.ip()) == node.description.data_addr)
    });
    let port = cluster.data_path_port;
    shares_path.then_some(Translation {
        outside,
        ports: [port, port.saturating_add(1)],
    })
}

async fn send_datagrams(socket: UdpSocket, check: NatCheck, translation: Translation) {
    for _ in 0..ROUNDS {
        for to in [check.local, translation.outside] {
            for port in translation.ports {
                // A datagram that has no route is like one that does not arrive.
                let _ = socket.send_to(&check.datagram(to), (to, port)).await;
            }
        }
        sleep(INTERVAL).await;
    }
}
