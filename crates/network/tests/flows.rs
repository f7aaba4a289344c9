//! Connections to a container on a node that has vanished.

use std::{
    io::{BufRead, BufReader, ErrorKind},
    net::TcpStream,
    time::Duration,
};

use shoal_network::{Datapath, NetworkState};
use shoal_types::TaskId;

use crate::common::{
    Container, apply,
    cluster::{Cluster, in_cluster},
    ip, sh, vip,
};

const CLIENT: &str = "10.0.1.5";
const SERVER: &str = "10.0.1.6";
const VIP: &str = "10.0.1.100";

/// A client on the first host that waits for a server on the second, which is unplugged.
struct Waiting {
    datapath: Datapath,
    state: NetworkState,
    client: Container,
    streams: [BufReader<TcpStream>; 2],
}

impl Waiting {
    async fn new(cluster: &Cluster) -> Self {
        let mut datapaths = cluster.open().await;
        let mut states = cluster.network("a", "10.0.1.0/24", 7, &[(CLIENT, 0), (SERVER, 1)]);
        states[0].vips = vec![vip(VIP, &[SERVER])];
        let [client, server] = [(); 2].map(|()| Container::new());
        for (host, container, addr) in [(0, &client, CLIENT), (1, &server, SERVER)] {
            apply(&datapaths[host], &states[host..=host]).await;
            container.attach(&datapaths[host], &[("a", addr)]).await;
        }

        let _server = server.serve("server", 80);
        let streams = [VIP, SERVER].map(|addr| {
            let stream = client.run(|| TcpStream::connect((ip(addr), 80))).unwrap();
            let timeout = Duration::from_secs(30);
            stream.set_read_timeout(Some(timeout)).unwrap();
            let mut stream = BufReader::new(stream);
            stream.read_line(&mut String::new()).unwrap();
            stream
        });
        sh("ip link set p1 down");

        Self {
            datapath: datapaths.remove(0),
            state: states.remove(0),
            client,
            streams,
        }
    }

    /// Gives the server's address to another container on the same node.
    async fn reuse_address(&mut self) {
        let owners = &mut self.state.overlay.as_mut().unwrap().owners;
        owners.insert(ip(SERVER), TaskId::from_random([9; 17]));
        apply(&self.datapath, std::slice::from_ref(&self.state)).await;
    }

    fn expect_resets(&mut self) {
        for stream in &mut self.streams {
            let error = stream.read_line(&mut String::new()).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        }
    }
}

#[test]
fn a_waiting_client_is_reset_when_another_container_gets_its_servers_address() {
    in_cluster(2, |cluster| async move {
        let mut waiting = Waiting::new(&cluster).await;
        waiting.reuse_address().await;
        waiting.expect_resets();
    });
}

#[test]
fn a_waiting_client_is_reset_although_the_first_packet_to_it_is_lost() {
    in_cluster(2, |cluster| async move {
        let mut waiting = Waiting::new(&cluster).await;
        let lose = "nft 'add table inet loss; \
                    add chain inet loss in { type filter hook input priority 0; policy drop; }'";
        waiting.client.run(|| sh(lose));
        waiting.reuse_address().await;

        waiting.client.run(|| sh("nft delete table inet loss"));
        waiting.expect_resets();
    });
}

#[test]
fn a_restarted_daemon_resets_the_clients_of_a_container_that_has_ended_meanwhile() {
    in_cluster(2, |cluster| async move {
        let mut waiting = Waiting::new(&cluster).await;
        waiting.datapath.clone().close().await;

        let mut states = cluster.network("a", "10.0.1.0/24", 7, &[(CLIENT, 0)]);
        states.truncate(1);
        let restarted = cluster.hosts[0].open().await;
        apply(&restarted, &states).await;
        waiting.expect_resets();
    });
}
