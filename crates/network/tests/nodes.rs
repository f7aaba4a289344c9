//! Traffic between nodes that share a link.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use crate::common;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, UdpSocket},
    time::Duration,
};

use common::{cluster::*, *};
use shoal_network::{Datapath, NetworkState, Overlay, Protocol, Published};

async fn apply_all(datapaths: &[Datapath], networks: &[Vec<NetworkState>]) {
    for (here, datapath) in datapaths.iter().enumerate() {
        let desired: Vec<_> = networks
            .iter()
            .map(|network| network[here].clone())
            .collect();
        apply(datapath, &desired).await;
    }
}

async fn attached(datapath: &Datapath, endpoints: &[(&str, &str)]) -> Container {
    let container = Container::new();
    container.attach(datapath, endpoints).await;
    container
}

#[test]
fn containers_on_three_nodes_reach_each_other() {
    in_cluster(3, |cluster| async move {
        let datapaths = cluster.open().await;
        let places = [("10.0.1.5", 0), ("10.0.1.6", 1), ("10.0.1.7", 2)];
        let net = cluster.network("a", "10.0.1.0/24", 4097, &places);
        apply_all(&datapaths, &[net]).await;
        let mut containers = Vec::new();
        for (addr, host) in places {
            containers.push(attached(&datapaths[host], &[("a", addr)]).await);
        }
        let names = ["zero", "one", "two"];
        let _servers: Vec<_> = containers
            .iter()
            .zip(names)
            .map(|(container, name)| container.serve(name, 80))
            .collect();
        for (from, container) in containers.iter().enumerate() {
            for (to, name) in names.iter().enumerate() {
                let (here, there) = (ip(places[from].0), ip(places[to].0));
                let expected = ((*name).to_owned(), here);
                assert_eq!(container.tcp(there, 80).unwrap(), expected);
                assert_eq!(container.udp(there, 80).unwrap(), expected);
                assert!(container.pings(there));
            }
            assert!(
                !container.pings(ip("10.0.1.9")),
                "an unused address responded"
            );
        }
        for datapath in &datapaths {
            assert_eq!(datapath.diff().await, []);
        }
    });
}

/// The nodes also share their uplink address pool.
#[test]
fn overlay_networks_work_when_two_nodes_run_on_the_same_host() {
    in_cluster(2, |mut cluster| async move {
        let mut datapaths = cluster.open().await;
        let places = [("10.0.1.5", 0), ("10.0.1.6", 1), ("10.0.1.7", 2)];
        let networks = |cluster: &Cluster, places: &[(&str, usize)]| {
            let mut front = cluster.network("a", "10.0.1.0/24", 4097, places);
            for state in &mut front {
                state.driver = shoal_network::Driver::Ingress;
            }
            let back = cluster.network("b", "10.0.2.0/24", 4098, &[]);
            [front, back]
        };
        apply_all(&datapaths, &networks(&cluster, &places[..2])).await;
        let zero = attached(&datapaths[0], &[("a", "10.0.1.5")]).await;
        let one = attached(&datapaths[1], &[("a", "10.0.1.6")]).await;
        let _servers = (zero.serve("zero", 80), one.serve("one", 80));
        let mut open = one.run(|| Connection::open(ip("10.0.1.5"), 80).unwrap());

        cluster.add_beside(0);
        let desired = networks(&cluster, &places);
        apply_all(&datapaths, &desired).await;
        // The new node is probed before it can reply.
        for datapath in &datapaths {
            assert!(datapath.silent_nodes().await.is_empty());
        }
        datapaths.push(cluster.hosts[2].open().await);
        apply_all(&datapaths, &desired).await;
        for datapath in &datapaths {
            for _ in 0..5 {
                datapath.silent_nodes().await;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            assert_eq!(datapath.silent_nodes().await, BTreeSet::new());
        }
        let two = attached(&datapaths[2], &[("a", "10.0.1.7")]).await;
        let _server = two.serve("two", 80);
        let all = [(&zero, "zero"), (&one, "one"), (&two, "two")];
        for ((from, _), (here, _)) in all.iter().zip(places) {
            for ((_, name), (there, _)) in all.iter().zip(places) {
                let expected = ((*name).to_owned(), ip(here));
                assert_eq!(from.tcp(ip(there), 80).unwrap(), expected);
                assert_eq!(from.udp(ip(there), 80).unwrap(), expected);
            }
        }
        open.say().unwrap();
        for datapath in &datapaths {
            assert_eq!(datapath.diff().await, []);
        }

        drop(datapaths.pop());
        cluster.hosts[2].remove_all().await;
        let gone = cluster.hosts.pop();
        apply_all(&datapaths, &networks(&cluster, &places[..2])).await;
        open.say().unwrap();
        assert_eq!(one.tcp(ip("10.0.1.5"), 80).unwrap().0, "zero");
        for datapath in &datapaths {
            assert_eq!(datapath.diff().await, []);
        }
        drop(gone);
    });
}

#[test]
fn a_vip_reaches_backends_on_every_node() {
    in_cluster(2, |cluster| async move {
        let datapaths = cluster.open().await;
        let places = [
            ("10.0.1.5", 0),
            ("10.0.1.11", 0),
            ("10.0.1.12", 1),
            ("10.0.1.6", 1),
        ];
        let mut net = cluster.network("a", "10.0.1.0/24", 4097, &places);
        for state in &mut net {
            state.vips = vec![
                vip("10.0.1.100", &["10.0.1.11", "10.0.1.12"]),
                vip("10.0.1.101", &["10.0.1.12"]),
            ];
        }
        apply_all(&datapaths, &[net]).await;
        let zero = attached(&datapaths[0], &[("a", "10.0.1.5")]).await;
        let one = attached(&datapaths[1], &[("a", "10.0.1.6")]).await;
        let near = attached(&datapaths[0], &[("a", "10.0.1.11")]).await;
        let far = attached(&datapaths[1], &[("a", "10.0.1.12")]).await;
        let _servers = (near.serve("near", 80), far.serve("far", 80));
        for (client, addr) in [(&zero, "10.0.1.5"), (&one, "10.0.1.6")] {
            let mut seen = BTreeMap::new();
            for _ in 0..40 {
                let (name, from) = client.tcp(ip("10.0.1.100"), 80).unwrap();
                assert_eq!(from, ip(addr));
                *seen.entry(name).or_insert(0) += 1;
            }
            assert!(
                seen.len() == 2 && seen.values().all(|n| *n >= 5),
                "{seen:?}"
            );
            assert_eq!(
                client.udp(ip("10.0.1.101"), 80).unwrap(),
                ("far".to_owned(), ip(addr))
            );
            assert!(client.pings(ip("10.0.1.101")));
        }
    });
}

/// A network that publishes port 8080 of TCP and UDP on every node.
fn ingress(cluster: &Cluster, places: &[(&str, usize)], backends: &[&str]) -> Vec<NetworkState> {
    let mut net = cluster.network("in", "10.0.9.0/24", 4096, places);
    for state in &mut net {
        state.driver = shoal_network::Driver::Ingress;
        state.vips = vec![vip("10.0.9.100", backends)];
        let tcp = publish(8080, "10.0.9.100", 80);
        let udp = Published {
            protocol: Protocol::Udp,
            ..tcp.clone()
        };
        state.published = vec![tcp, udp];
    }
    net
}

#[test]
fn the_routing_mesh_preserves_the_client_address_on_every_node() {
    in_cluster(3, |cluster| async move {
        let datapaths = cluster.open().await;
        let net = ingress(&cluster, &[("10.0.9.5", 1)], &["10.0.9.5"]);
        // The backend's default route is that of another network.
        let other = cluster.network("a", "10.0.1.0/24", 4097, &[("10.0.1.5", 1)]);
        apply_all(&datapaths, &[net, other]).await;
        let legs = [("a", "10.0.1.5"), ("in", "10.0.9.5")];
        let backend = attached(&datapaths[1], &legs).await;
        let _server = backend.serve("it", 80);
        let expected = ("it".to_owned(), OUTSIDE);
        for host in &cluster.hosts {
            for _ in 0..3 {
                assert_eq!(cluster.client.tcp(host.addr, 8080).unwrap(), expected);
                assert_eq!(cluster.client.udp(host.addr, 8080).unwrap(), expected);
            }
        }
        // Each host connects to every host's address and to loopback.
        for from in &cluster.hosts {
            for to in &cluster.hosts {
                assert_eq!(
                    from.inside.tcp(to.addr, 8080).unwrap(),
                    ("it".to_owned(), from.addr)
                );
                assert_eq!(
                    from.inside.udp(to.addr, 8080).unwrap(),
                    ("it".to_owned(), from.addr)
                );
            }
            assert_eq!(from.inside.tcp(ip("127.0.0.1"), 8080).unwrap().0, "it");
            assert_eq!(from.inside.udp(ip("127.0.0.1"), 8080).unwrap().0, "it");
        }
        // On every node, connect from a container outside the ingress network.
        for (host, datapath) in datapaths.iter().enumerate() {
            let inside = attached(datapath, &[("a", &format!("10.0.1.{}", 20 + host))]).await;
            for (number, to) in cluster.hosts.iter().enumerate() {
                let (name, from) = inside.tcp(to.addr, 8080).unwrap();
                assert_eq!(name, "it");
                assert!(number == host || from == cluster.hosts[host].addr, "{from}");
            }
        }
    });
}

#[test]
fn a_client_can_use_the_same_source_port_for_every_node() {
    in_cluster(3, |cluster| async move {
        let datapaths = cluster.open().await;
        let net = ingress(&cluster, &[("10.0.9.5", 1)], &["10.0.9.5"]);
        apply_all(&datapaths, &[net]).await;
        let backend = attached(&datapaths[1], &[("in", "10.0.9.5")]).await;
        let _server = backend.serve("it", 80);
        let mut open = cluster.client.run(|| {
            let connect = |host: &Host| {
                Connection::open_from(40_000, host.addr, 8080)
                    .unwrap_or_else(|e| panic!("{} {e}", host.addr))
            };
            cluster.hosts.iter().map(connect).collect::<Vec<_>>()
        });
        for _ in 0..3 {
            for connection in &mut open {
                assert_eq!(connection.greeting.1, OUTSIDE);
                connection.say().unwrap();
            }
        }
    });
}

#[test]
fn an_overlay_network_carries_large_transfers_between_nodes() {
    in_cluster(2, |cluster| async move {
        let datapaths = cluster.open().await;
        let places = [("10.0.9.5", 0), ("10.0.9.6", 1)];
        let net = ingress(&cluster, &places, &["10.0.9.6"]);
        apply_all(&datapaths, &[net]).await;
        let near = attached(&datapaths[0], &[("in", "10.0.9.5")]).await;
        let far = attached(&datapaths[1], &[("in", "10.0.9.6")]).await;
        let mtu = near.run(|| sh("ip -o link show eth0 | grep -o 'mtu [0-9]*'"));
        assert_eq!(mtu, format!("mtu {}\n", WIRE_MTU - 50));
        let _mirror = Mirror::start(&far, 80);
        for addr in ["10.0.9.6", "10.0.9.100"] {
            near.run(|| transfer(ip(addr), 80));
        }
        cluster.client.run(|| sh("ip link set eth0 mtu 1500"));
        sh("ip link set p-client mtu 1500");
        cluster.client.run(|| {
            transfer(cluster.hosts[0].addr, 8080);
            transfer(cluster.hosts[1].addr, 8080);
        });
        cluster.hosts[0]
            .inside
            .run(|| transfer(ip("127.0.0.1"), 8080));
        // A datagram close to the maximum size.
        assert!(near.run(|| ping_of(ip("10.0.9.6"), 60_000)));
    });
}

#[test]
fn existing_containers_reach_nodes_that_join_later() {
    in_cluster(2, |cluster| async move {
        let datapaths = cluster.open().await;
        let places = [("10.0.1.5", 0), ("10.0.1.6", 1)];
        let mut alone = cluster.network("a", "10.0.1.0/24", 4097, &places);
        for state in &mut alone {
            state.overlay = None;
        }
        apply_all(&datapaths, &[alone]).await;
        let near = attached(&datapaths[0], &[("a", "10.0.1.5")]).await;
        let far = attached(&datapaths[1], &[("a", "10.0.1.6")]).await;
        let mtu = near.run(|| sh("ip -o link show eth0 | grep -o 'mtu [0-9]*'"));
        assert_eq!(mtu, format!("mtu {WIRE_MTU}\n"));
        assert!(!near.pings(ip("10.0.1.6")));
        let net = cluster.network("a", "10.0.1.0/24", 4097, &places);
        apply_all(&datapaths, &[net]).await;
        let _mirror = Mirror::start(&far, 80);
        near.run(|| transfer(ip("10.0.1.6"), 80));
    });
}

#[test]
fn connections_fail_over_when_a_node_is_removed() {
    flow_moves_when(|overlay, node| {
        overlay.peers.remove(&node);
    });
}

#[test]
fn connections_fail_over_when_a_remote_container_exits() {
    flow_moves_when(|_overlay, _node| {});
}

/// Checks that a flow moves to a local backend when the remote backend is removed. `more` makes
/// further changes to the overlay.
fn flow_moves_when(more: fn(&mut Overlay, IpAddr)) {
    in_cluster(3, |cluster| async move {
        let datapaths = cluster.open().await;
        let places = [("10.0.1.5", 0), ("10.0.1.11", 0), ("10.0.1.12", 1)];
        let mut state = cluster.network("a", "10.0.1.0/24", 4097, &places)[0].clone();
        state.vips = vec![vip("10.0.1.100", &["10.0.1.12"])];
        // The other node does not have the network, so it drops the packets.
        apply(&datapaths[0], &[state.clone()]).await;
        let client = attached(&datapaths[0], &[("a", "10.0.1.5")]).await;
        let near = attached(&datapaths[0], &[("a", "10.0.1.11")]).await;
        let _server = near.serve("near", 80);
        let flow = Flow::new(&client, ip("10.0.1.100"));
        assert_eq!(flow.ask_within(Duration::from_secs(1)), None);
        state.vips = vec![vip("10.0.1.100", &["10.0.1.11"])];
        apply(&datapaths[0], &[state.clone()]).await;
        assert_eq!(
            flow.ask_within(Duration::from_secs(1)),
            None,
            "the flow moved before the backend was removed"
        );
        let overlay = state.overlay.as_mut().unwrap();
        let lost = overlay.remote.remove(&ip("10.0.1.12")).unwrap();
        overlay.owners.remove(&ip("10.0.1.12"));
        more(overlay, lost);
        apply(&datapaths[0], &[state]).await;
        assert_eq!(flow.ask().as_deref(), Some("near"));
    });
}

#[test]
fn only_pending_connections_are_redirected_when_a_node_stops_responding() {
    in_cluster(3, |cluster| async move {
        let datapaths = cluster.open().await;
        let places = [("10.0.9.5", 0), ("10.0.9.11", 0), ("10.0.9.12", 1)];
        let mut net = ingress(&cluster, &places, &["10.0.9.12"]);
        apply_all(&datapaths, std::slice::from_ref(&net)).await;
        let client = attached(&datapaths[0], &[("in", "10.0.9.5")]).await;
        let near = attached(&datapaths[0], &[("in", "10.0.9.11")]).await;
        let far = attached(&datapaths[1], &[("in", "10.0.9.12")]).await;
        let _servers = (near.serve("near", 80), far.serve("far", 80));
        let vip = ip("10.0.9.100");
        let [answered, waiting] = [(); 2].map(|()| Flow::new(&client, vip));
        assert_eq!(answered.ask().as_deref(), Some("far"));

        let all: Vec<IpAddr> = cluster.hosts.iter().map(|host| host.addr.into()).collect();
        wait_silent(&datapaths, [&[], &[], &[]]).await;
        sh("ip link set p1 down");
        wait_silent(&datapaths, [&all[1..2], &[all[0], all[2]], &all[1..2]]).await;

        assert_eq!(waiting.ask_within(Duration::from_secs(1)), None);
        let state = &mut net[0];
        state.vips[0].backends = vec![ip("10.0.9.11")];
        state.overlay.as_mut().unwrap().silent.insert(all[1]);
        apply(&datapaths[0], std::slice::from_ref(state)).await;
        assert_eq!(waiting.ask().as_deref(), Some("near"));

        sh("ip link set p1 up");
        wait_silent(&datapaths, [&[], &[], &[]]).await;
        assert_eq!(
            answered.ask().as_deref(),
            Some("far"),
            "an established flow moved"
        );
    });
}

/// Probes until each host reports the expected silent nodes.
async fn wait_silent(datapaths: &[Datapath], expected: [&[IpAddr]; 3]) {
    let expected = expected.map(|silent| silent.iter().copied().collect::<BTreeSet<_>>());
    let mut found = [const { BTreeSet::new() }; 3];
    // Use the same probe interval as agents.
    for _ in 0..50 {
        for (datapath, found) in datapaths.iter().zip(&mut found) {
            *found = datapath.silent_nodes().await;
        }
        if found == expected {
            return;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    panic!("found {found:?}, expected {expected:?}");
}

/// A UDP flow with fixed ports, which the load balancer treats as one connection.
struct Flow(UdpSocket);

impl Flow {
    fn new(from: &Container, to: Ipv4Addr) -> Self {
        let socket = from.run(|| UdpSocket::bind("0.0.0.0:0").unwrap());
        socket.connect((to, 80)).unwrap();
        Self(socket)
    }

    /// Returns the name of the backend that replies.
    fn ask(&self) -> Option<String> {
        self.ask_within(Duration::from_secs(30))
    }

    fn ask_within(&self, timeout: Duration) -> Option<String> {
        self.0.set_read_timeout(Some(timeout)).unwrap();
        let mut buffer = [0; 64];
        self.0.send(b"x").unwrap();
        let length = self.0.recv(&mut buffer).ok()?;
        let answer = String::from_utf8_lossy(&buffer[..length]);
        answer.split(' ').next().map(str::to_owned)
    }
}

#[test]
fn networks_with_the_same_subnet_are_isolated_across_nodes() {
    in_cluster(2, |cluster| async move {
        let datapaths = cluster.open().await;
        let places = [("10.0.1.5", 0), ("10.0.1.6", 1)];
        let one = cluster.network("one", "10.0.1.0/24", 4097, &places);
        let two = cluster.network("two", "10.0.1.0/24", 4098, &places);
        apply_all(&datapaths, &[one, two]).await;
        let mut all = Vec::new();
        for net in ["one", "two"] {
            let near = attached(&datapaths[0], &[(net, "10.0.1.5")]).await;
            let far = attached(&datapaths[1], &[(net, "10.0.1.6")]).await;
            let server = far.serve(net, 80);
            all.push((net, near, far, server));
        }
        for (net, near, ..) in &all {
            assert_eq!(
                near.tcp(ip("10.0.1.6"), 80).unwrap(),
                ((*net).to_owned(), ip("10.0.1.5"))
            );
        }

        // Detaching an address from one network must not affect the same address in the other.
        let (_, near_in_two, far, server) = all.pop().unwrap();
        drop((server, far));
        datapaths[1]
            .detach("two", ip("10.0.1.6"), "")
            .await
            .unwrap();

        let (_, near_in_one, ..) = &all[0];
        assert_eq!(near_in_one.tcp(ip("10.0.1.6"), 80).unwrap().0, "one");
        assert!(!near_in_two.pings(ip("10.0.1.6")));
    });
}
