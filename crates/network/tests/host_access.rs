//! Local networks: the host and its containers reach each other by address.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use crate::common;

use std::io::ErrorKind;

use common::*;
use shoal_network::{BridgeMode, Datapath, NetworkConfig, NetworkState};

const GATEWAY: &str = "172.17.0.1";

fn local(id: &str, subnet: &str) -> NetworkState {
    NetworkState {
        driver: bridge_driver(BridgeMode::Routed),
        ..network(id, subnet)
    }
}

/// Returns the host's network namespace.
fn host() -> Container {
    let ns = std::fs::File::open("/proc/thread-self/ns/net").unwrap();
    Container { ns: ns.into() }
}

#[test]
fn the_host_and_its_containers_reach_each_other_by_address() {
    in_world(|world| async move {
        // Some distributions enable this by default.
        sh("sysctl -qw net.ipv4.conf.all.rp_filter=1");
        let datapath = world.open().await;
        apply(&datapath, &[local("bridge", "172.17.0.0/16")]).await;
        let inside = world.attached(&datapath, &[("bridge", "172.17.0.2")]).await;
        let peer = world.attached(&datapath, &[("bridge", "172.17.0.3")]).await;
        let _servers = (inside.serve("inside", 80), host().serve("host", 90));
        let seen = |name: &str, addr: &str| (name.to_owned(), ip(addr));
        assert_eq!(
            Connection::open(ip("172.17.0.2"), 80).unwrap().greeting,
            seen("inside", GATEWAY)
        );
        assert_eq!(udp(ip("172.17.0.2"), 80).unwrap(), seen("inside", GATEWAY));
        assert!(ping(ip("172.17.0.2")));
        // Host programs are reachable at the gateway and at the host's other addresses, and see the
        // container's address.
        for addr in [ip(GATEWAY), HOST] {
            assert_eq!(inside.tcp(addr, 90).unwrap(), seen("host", "172.17.0.2"));
            assert!(inside.pings(addr));
        }
        let seen_by_host = inside.udp(ip(GATEWAY), 90).unwrap();
        assert_eq!(seen_by_host, seen("host", "172.17.0.2"));
        let bound = std::net::TcpListener::bind((ip(GATEWAY), 91)).unwrap();
        let client = inside.run(|| std::net::TcpStream::connect(bound.local_addr().unwrap()));
        assert_eq!(
            bound.accept().unwrap().1,
            client.unwrap().local_addr().unwrap()
        );
        // Other traffic behaves as in any network.
        assert_eq!(
            peer.tcp(ip("172.17.0.2"), 80).unwrap(),
            seen("inside", "172.17.0.3")
        );
        let _outside = world.client.serve("outside", 80);
        assert_eq!(
            inside.tcp(CLIENT, 80).unwrap(),
            ("outside".to_owned(), HOST)
        );
        assert_eq!(
            inside.udp(CLIENT, 80).unwrap(),
            ("outside".to_owned(), HOST)
        );
        assert!(inside.pings(CLIENT));
    });
}

#[test]
fn a_container_address_is_unreachable_from_other_networks_and_hosts() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let networks = [
            local("one", "172.17.0.0/16"),
            local("two", "172.18.0.0/16"),
            network("swarm", "10.0.1.0/24"),
        ];
        apply(&datapath, &networks).await;
        let one = world.attached(&datapath, &[("one", "172.17.0.2")]).await;
        let two = world.attached(&datapath, &[("two", "172.18.0.2")]).await;
        let swarm = world.attached(&datapath, &[("swarm", "10.0.1.2")]).await;
        assert!(ping(ip("172.17.0.2")) && ping(ip("172.18.0.2")));
        assert!(!one.pings(ip("172.18.0.2")) && !two.pings(ip("172.17.0.2")));
        assert!(!swarm.pings(ip("172.17.0.2")));
        world
            .client
            .run(|| sh(&format!("ip route add 172.16.0.0/12 via {HOST}")));
        assert!(!world.client.pings(ip("172.17.0.2")));
    });
}

#[test]
fn an_internal_network_reaches_the_host_and_nothing_beyond() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let mut open = local("open", "172.17.0.0/16");
        open.vips = vec![vip("172.17.0.100", &["172.17.0.2"])];
        open.published = vec![publish(8080, "172.17.0.100", 80)];
        let internal = NetworkState {
            internal: true,
            ..local("internal", "172.18.0.0/16")
        };
        apply(&datapath, &[open, internal]).await;
        let server = world.attached(&datapath, &[("open", "172.17.0.2")]).await;
        let inside = world
            .attached(&datapath, &[("internal", "172.18.0.2")])
            .await;
        let _servers = (server.serve("server", 80), host().serve("host", 90));
        assert!(ping(ip("172.18.0.2")));
        let seen = ("host".to_owned(), ip("172.18.0.2"));
        assert_eq!(inside.tcp(ip("172.18.0.1"), 90).unwrap(), seen);
        assert!(!inside.pings(CLIENT));
        assert_eq!(
            Connection::open(ip(GATEWAY), 8080).unwrap().greeting.0,
            "server"
        );
        inside.tcp(ip("172.18.0.1"), 8080).unwrap_err();
        // Another program enables forwarding on all interfaces.
        sh("sysctl -qw net.ipv4.ip_forward=0; sysctl -qw net.ipv4.ip_forward=1");
        assert_ne!(datapath.drift().await, []);
    });
}

#[test]
fn the_host_cannot_reach_a_network_that_overlaps_an_existing_route() {
    in_world(|world| async move {
        let datapath = world.open().await;
        sh(
            "ip link add docker0 type veth peer name docker1; ip addr add 172.17.0.1/16 dev docker0; ip link set docker0 up",
        );
        sh("ip route add blackhole 172.19.7.0/24");
        let before = sh("ip route show table all; ip addr show docker0");
        let networks = [
            local("bridge", "172.17.0.0/16"),
            local("free", "172.18.0.0/16"),
            local("part", "172.19.0.0/16"),
            local("twice", "172.18.4.0/24"),
        ];
        let errors = datapath.apply(networks.to_vec()).await;
        let text = texts(&errors);
        for part in [
            "network bridge: the host cannot reach containers by IP address, because subnet \
             172.17.0.0/16 overlaps the host's route to 172.17.0.0/16",
            "network part: the host cannot reach containers by IP address, because subnet \
             172.19.0.0/16 overlaps the host's route to 172.19.7.0/24",
            "network twice: the host cannot reach containers by IP address, because subnet \
             172.18.4.0/24 overlaps the subnet of network free",
        ] {
            assert!(text.contains(part), "{part} not in:\n{text}");
        }
        assert_eq!(errors.len(), 3, "{text}");
        assert_eq!(datapath.diff().await, []);
        let after = sh("ip route show table all; ip addr show docker0");
        assert!(before.lines().all(|line| after.contains(line)), "{after}");
        let inside = world.attached(&datapath, &[("bridge", "172.17.0.2")]).await;
        let _outside = world.client.serve("outside", 80);
        assert_eq!(
            inside.tcp(CLIENT, 80).unwrap(),
            ("outside".to_owned(), HOST)
        );

        // The network gets its route once the conflicting one is gone.
        sh("ip link del docker0; ip route del blackhole 172.19.7.0/24");
        apply(&datapath, &networks[..3]).await;
        assert!(ping(ip("172.17.0.2")));
        assert_eq!(
            inside.tcp(CLIENT, 80).unwrap(),
            ("outside".to_owned(), HOST)
        );
        // A conflicting route that is added later has no effect.
        sh("ip route add 172.17.0.0/16 via 198.51.100.2 metric 50");
        datapath.recheck().await;
        apply(&datapath, &networks[..3]).await;
        assert!(ping(ip("172.17.0.2")));
    });
}

#[test]
fn container_networks_are_not_counted_as_host_subnets() {
    in_world(|world| async move {
        // Capture the whole world, because dropping the client would remove the host's default
        // route.
        let world = &world;
        let config = NetworkConfig {
            dns_upstreams: vec![
                "192.0.2.53:53".parse().unwrap(),
                "127.0.0.53:53".parse().unwrap(),
            ],
            ..world.config.clone()
        };
        let datapath = Datapath::open(config).await.unwrap();
        apply(&datapath, &[local("bridge", "172.17.0.0/16")]).await;
        sh("ip route add 10.8.0.0/16 dev eth0 table 7");
        let taken = datapath.taken_subnets().await;
        let taken: Vec<String> = taken.iter().map(ToString::to_string).collect();
        assert_eq!(
            taken,
            [
                "10.8.0.0/16",
                "169.254.0.0/18",
                "192.0.2.53/32",
                "198.51.100.0/24"
            ]
        );
    });
}

#[test]
fn host_routes_stay_in_sync_with_container_networks() {
    in_world(|world| async move {
        // The kernel adds this route of eth0 whenever duplicate address detection ends.
        let routes = || sh("ip route show table all | grep -v '^local fe80:.* dev eth0 '");
        let before = (routes(), sh("ip -br addr"));
        let datapath = world.open().await;
        let desired = [local("one", "172.17.0.0/16"), local("two", "172.18.0.0/16")];
        apply(&datapath, &desired).await;
        let inside = world.attached(&datapath, &[("one", "172.17.0.2")]).await;
        let _server = inside.serve("inside", 80);
        drop(datapath);
        let datapath = world.open().await;
        apply(&datapath, &desired).await;
        assert_eq!(datapath.kernel_work().await.transactions, 0);
        inside.attach(&datapath, &[("one", "172.17.0.2")]).await;
        let uplink = sh("ip -o route get 172.17.0.2 | grep -o 'stest1u[0-9a-f]*'");
        let uplink = uplink.trim();
        let pin = world.config.exec_root.join("netns/one");
        for damage in [
            "ip route del 172.17.0.0/16".to_owned(),
            format!(
                "ip addr del {GATEWAY} peer $(ip -4 -o addr show {uplink} | grep -o 'peer [^ ]*' | cut -d' ' -f2) dev {uplink}"
            ),
            format!("ip route add 172.30.0.0/16 dev {uplink}"),
            format!("ip link del {uplink}"),
            format!("nsenter --net={} ip route del {GATEWAY}", pin.display()),
        ] {
            sh(&damage);
            assert_ne!(datapath.drift().await, [], "not detected: {damage}");
            apply(&datapath, &desired).await;
            let greeting = Connection::open(ip("172.17.0.2"), 80).unwrap().greeting;
            assert_eq!(greeting.1, ip(GATEWAY), "after {damage}");
            assert!(inside.pings(ip(GATEWAY)), "after {damage}");
        }
        // A new network reuses the subnet of one that is removed in the same change.
        let third = local("a-third", "172.18.0.0/16");
        apply(&datapath, &[desired[0].clone(), third]).await;
        let heir = world
            .attached(&datapath, &[("a-third", "172.18.0.2")])
            .await;
        assert!(ping(ip("172.18.0.2")));
        drop(heir);
        // A network can change its kind.
        apply(&datapath, &[network("one", "172.17.0.0/16")]).await;
        assert!(!sh("ip route").contains("172.17") && inside.pings(ip(GATEWAY)));
        apply(&datapath, &[local("one", "172.17.0.0/16")]).await;
        assert!(ping(ip("172.17.0.2")));
        datapath.close().await;
        let errors = Datapath::remove_all(world.config.clone()).await;
        assert!(errors.is_empty(), "{}", texts(&errors));
        assert_eq!((routes(), sh("ip -br addr")), before);
    });
}

#[test]
fn a_container_sees_the_gateway_as_the_source_of_host_connections() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let mut state = local("bridge", "172.17.0.0/16");
        state.vips = vec![vip("172.17.0.100", &["172.17.0.2"])];
        state.published = vec![publish(8080, "172.17.0.100", 80)];
        apply(&datapath, &[state]).await;
        let inside = world.attached(&datapath, &[("bridge", "172.17.0.2")]).await;
        assert_eq!(
            Connection::open(ip("127.0.0.1"), 8080)
                .map(drop)
                .unwrap_err()
                .kind(),
            ErrorKind::ConnectionRefused
        );
        let _server = inside.serve("inside", 80);
        let seen = |addr| ("inside".to_owned(), addr);
        let own = Connection::open(ip("127.0.0.1"), 8080).unwrap().greeting;
        assert_eq!(own, seen(ip(GATEWAY)));
        assert_eq!(world.client.tcp(HOST, 8080).unwrap(), seen(CLIENT));
        // The container reaches itself through the gateway, the host's address and its VIP.
        for (addr, port) in [(ip(GATEWAY), 8080), (HOST, 8080), (ip("172.17.0.100"), 80)] {
            assert_eq!(inside.tcp(addr, port).unwrap(), seen(ip(GATEWAY)));
        }
    });
}
