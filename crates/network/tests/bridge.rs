//! Bridge networks as Linux bridges: the link between containers, isolation and published ports.

use std::{
    net::{Ipv4Addr, TcpStream, UdpSocket},
    path::Path,
    time::Duration,
};

use shoal_network::{
    Bridge, BridgeMode, Driver, NetworkState, Protocol, Published, PublishedTarget,
};

use crate::common::*;

pub(crate) const GATEWAY: Ipv4Addr = Ipv4Addr::new(172, 17, 0, 1);
pub(crate) const FIRST: Ipv4Addr = Ipv4Addr::new(172, 17, 0, 2);
pub(crate) const SECOND: Ipv4Addr = Ipv4Addr::new(172, 17, 0, 3);

pub(crate) fn bridge_with(id: &str, subnet: &str, settings: Bridge) -> NetworkState {
    NetworkState {
        driver: Driver::Bridge(settings),
        ipv6: false,
        ..network(id, subnet)
    }
}

/// Returns the network `a`, which publishes port 80 of its first container as 8080.
pub(crate) fn docker0(settings: Bridge) -> NetworkState {
    let name = Some("docker0".to_owned());
    let port = |protocol| Published {
        protocol,
        host_ip: None,
        port: 8080,
        to: PublishedTarget::Container {
            addr: FIRST,
            port: 80,
        },
    };
    NetworkState {
        published: vec![port(Protocol::Tcp), port(Protocol::Udp)],
        ..bridge_with("a", "172.17.0.0/16", Bridge { name, ..settings })
    }
}

/// Runs `test` without `br_netfilter`, and with it if the kernel has it.
fn with_and_without_br_netfilter<F: Future<Output = ()>>(test: impl Fn(World) -> F + Sync) {
    let has_module = Path::new("/proc/sys/net/bridge").exists();
    for value in 0..=u8::from(has_module) {
        in_world(|world| {
            if has_module {
                let call = "sysctl -qw net.bridge.bridge-nf-call";
                sh(&format!(
                    "{call}-iptables={value}; {call}-ip6tables={value}"
                ));
            }
            // Some distributions enable this by default.
            sh("sysctl -qw net.ipv4.conf.all.rp_filter=1");
            test(world)
        });
    }
}

pub(crate) fn connects(from: &Container, addr: Ipv4Addr, port: u16) -> bool {
    let timeout = Duration::from_millis(200);
    from.run(|| TcpStream::connect_timeout(&(addr, port).into(), timeout).is_ok())
}

#[test]
fn containers_on_a_bridge_share_one_layer_2_network() {
    with_and_without_br_netfilter(|world| async move {
        let world = &world;
        let datapath = world.open().await;
        apply(&datapath, &[docker0(Bridge::default())]).await;
        let first = world.attached(&datapath, &[("a", "172.17.0.2")]).await;
        let second = world.attached(&datapath, &[("a", "172.17.0.3")]).await;
        let routes = second.run(|| sh("ip route"));
        assert_eq!(
            routes.lines().map(str::trim).collect::<Vec<_>>(),
            [
                "default via 172.17.0.1 dev eth0",
                "172.17.0.0/16 dev eth0 proto kernel scope link src 172.17.0.3"
            ]
        );
        assert_eq!(second.run(|| sh("ip -6 addr show dev eth0")), "");
        // The MTU is that of the host's default route.
        assert!(sh("ip link show docker0").contains("mtu 1400"));
        assert!(second.run(|| sh("ip link show eth0")).contains("mtu 1400"));

        let group = Ipv4Addr::new(224, 0, 0, 251);
        let receiver = first.run(|| UdpSocket::bind("0.0.0.0:5353").unwrap());
        receiver.join_multicast_v4(&group, &FIRST).unwrap();
        let timeout = Some(Duration::from_secs(5));
        receiver.set_read_timeout(timeout).unwrap();
        let sender = second.run(|| UdpSocket::bind("0.0.0.0:0").unwrap());
        sender.set_broadcast(true).unwrap();
        for to in [group, Ipv4Addr::BROADCAST, ip("172.17.255.255")] {
            sender.send_to(b"?", (to, 5353)).unwrap();
            assert_eq!(receiver.recv_from(&mut [0]).unwrap().1.ip(), SECOND, "{to}");
        }

        first.run(|| sh("ip addr add 172.17.0.100/16 dev eth0; ip addr add 10.8.0.1/32 dev lo"));
        assert!(second.pings(ip("172.17.0.100")) && ping(ip("172.17.0.100")));
        let through_first = "ip route add 10.8.0.0/24 via 172.17.0.2";
        second.run(|| sh(through_first));
        sh(through_first);
        assert!(second.pings(ip("10.8.0.1")) && ping(ip("10.8.0.1")));

        second.run(|| sh("ip link set eth0 down; ip link set eth0 up"));
        wait_for("the link to come back", || second.pings(FIRST));
        assert_eq!(datapath.diff().await, []);
    });
}

#[test]
fn a_published_port_is_reachable_from_inside_and_outside_the_host() {
    with_and_without_br_netfilter(|world| async move {
        let datapath = world.open().await;
        let mut desired = [
            docker0(Bridge::default()),
            bridge_with("b", "172.18.0.0/16", Bridge::default()),
            network("overlay", "10.0.1.0/24"),
        ];
        // The port is published after its container was attached.
        let ports = std::mem::take(&mut desired[0].published);
        apply(&datapath, &desired).await;
        let first = world.attached(&datapath, &[("a", "172.17.0.2")]).await;
        assert_eq!(sh("sysctl -n net.ipv4.conf.docker0.route_localnet"), "0\n");
        desired[0].published = ports;
        apply(&datapath, &desired).await;
        let second = world.attached(&datapath, &[("a", "172.17.0.3")]).await;
        let other = world.attached(&datapath, &[("b", "172.18.0.2")]).await;
        let task = world.attached(&datapath, &[("overlay", "10.0.1.2")]).await;
        let _server = first.serve("first", 80);
        let seen = |addr| ("first".to_owned(), addr);
        assert_eq!(world.client.tcp(HOST, 8080).unwrap(), seen(CLIENT));
        assert_eq!(world.client.udp(HOST, 8080).unwrap(), seen(CLIENT));
        assert_eq!(Connection::open(HOST, 8080).unwrap().greeting, seen(HOST));
        let loopback = Ipv4Addr::LOCALHOST;
        let greeting = Connection::open(loopback, 8080).unwrap().greeting;
        assert_eq!(greeting, seen(GATEWAY));
        assert_eq!(udp(loopback, 8080).unwrap(), seen(GATEWAY));
        for (number, client) in [&first, &second, &other, &task].into_iter().enumerate() {
            for addr in [HOST, GATEWAY] {
                assert_eq!(client.tcp(addr, 8080).unwrap(), seen(GATEWAY), "{number}");
                assert_eq!(client.udp(addr, 8080).unwrap(), seen(GATEWAY), "{number}");
            }
        }
        assert_eq!(second.tcp(FIRST, 80).unwrap(), seen(SECOND));
    });
}

#[test]
fn networks_are_isolated_from_each_other_and_from_the_lan() {
    with_and_without_br_netfilter(|world| async move {
        let datapath = world.open().await;
        let internal = NetworkState {
            internal: true,
            ..bridge_with("internal", "172.19.0.0/16", Bridge::default())
        };
        let desired = [
            docker0(Bridge::default()),
            bridge_with("b", "172.18.0.0/16", Bridge::default()),
            internal,
            network("overlay", "10.0.1.0/24"),
        ];
        apply(&datapath, &desired).await;
        let first = world.attached(&datapath, &[("a", "172.17.0.2")]).await;
        let other = world.attached(&datapath, &[("b", "172.18.0.2")]).await;
        let task = world.attached(&datapath, &[("overlay", "10.0.1.2")]).await;
        let inside = world
            .attached(&datapath, &[("internal", "172.19.0.2")])
            .await;
        let beside = world
            .attached(&datapath, &[("internal", "172.19.0.3")])
            .await;
        let _servers = (
            first.serve("first", 80),
            inside.serve("inside", 80),
            world.client.serve("outside", 80),
        );
        assert!(!inside.run(|| sh("ip route")).contains("default"));
        inside.run(|| sh("ip route add default via 172.19.0.1"));
        let to_containers = format!("ip route add 172.16.0.0/12 via {HOST}");
        world.client.run(|| sh(&to_containers));
        // This enables forwarding on every interface, so only the table isolates the networks.
        sh("sysctl -qw net.ipv4.ip_forward=0; sysctl -qw net.ipv4.ip_forward=1");
        for from in [&other, &task, &inside, &world.client] {
            assert!(!connects(from, FIRST, 80));
        }
        assert!(!connects(&first, ip("172.19.0.2"), 80));
        assert!(!connects(&inside, CLIENT, 80) && !connects(&inside, HOST, 8080));
        assert!(beside.pings(ip("172.19.0.2")) && ping(ip("172.19.0.2")));
        assert_eq!(first.tcp(CLIENT, 80).unwrap().1, HOST);

        // The bridge routes 127.0.0.0/8, but not for containers.
        let private = std::net::TcpListener::bind("127.0.0.1:90").unwrap();
        first.run(|| {
            sh("sysctl -qw net.ipv4.conf.eth0.route_localnet=1; ip addr flush dev lo; ip route add 127.0.0.1/32 via 172.17.0.1")
        });
        assert!(!connects(&first, Ipv4Addr::LOCALHOST, 90));
        drop(private);
    });
}

#[test]
fn containers_cannot_connect_directly_when_inter_container_communication_is_disabled() {
    with_and_without_br_netfilter(|world| async move {
        let datapath = world.open().await;
        let settings = Bridge {
            icc: false,
            ..Bridge::default()
        };
        apply(&datapath, &[docker0(settings)]).await;
        let first = world.attached(&datapath, &[("a", "172.17.0.2")]).await;
        let second = world.attached(&datapath, &[("a", "172.17.0.3")]).await;
        let _server = first.serve("first", 80);
        assert_eq!(second.tcp(HOST, 8080).unwrap().1, GATEWAY);
        assert!(second.pings(GATEWAY) && second.pings(CLIENT) && ping(FIRST));
        assert!(!connects(&second, FIRST, 80));
        first.run(|| sh("ip route add 172.17.0.3 via 172.17.0.1"));
        second.run(|| sh("ip route add 172.17.0.2 via 172.17.0.1"));
        assert!(!connects(&second, FIRST, 80));
    });
}

#[test]
fn disabling_masquerading_preserves_the_container_source_address() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let settings = Bridge {
            masquerade: false,
            ..Bridge::default()
        };
        apply(&datapath, &[docker0(settings)]).await;
        let first = world.attached(&datapath, &[("a", "172.17.0.2")]).await;
        let _server = world.client.serve("outside", 80);
        let to_containers = format!("ip route add 172.17.0.0/16 via {HOST}");
        world.client.run(|| sh(&to_containers));
        assert_eq!(first.tcp(CLIENT, 80).unwrap().1, FIRST);
    });
}

#[test]
fn the_host_firewall_sees_the_published_port_as_the_destination() {
    with_and_without_br_netfilter(|world| async move {
        let nft = |commands: &str| sh(&format!("nft '{commands}'"));
        nft(
            "add table ip filter; add chain ip filter FORWARD { type filter hook forward priority 0; policy drop; }",
        );
        let datapath = world.open().await;
        let desired = [docker0(Bridge::default())];
        apply(&datapath, &desired).await;
        let first = world.attached(&datapath, &[("a", "172.17.0.2")]).await;
        let second = world.attached(&datapath, &[("a", "172.17.0.3")]).await;
        let _server = first.serve("first", 80);
        assert!(second.pings(FIRST) && second.pings(CLIENT));
        assert!(datapath.warnings().await.concat().contains("docker0"));
        nft("insert rule ip filter FORWARD tcp dport 80 accept");
        assert!(!connects(&world.client, HOST, 8080));
        nft("insert rule ip filter FORWARD ct status dnat th dport 8080 accept");
        assert_eq!(world.client.tcp(HOST, 8080).unwrap().1, CLIENT);
        assert_eq!(world.client.udp(HOST, 8080).unwrap().1, CLIENT);
        apply(&datapath, &[]).await;
        assert!(!sh("nft list ruleset").contains("docker0"));
    });
}

#[test]
fn a_container_can_join_both_bridge_and_overlay_networks() {
    in_world(|world| async move {
        let world = &world;
        let datapath = world.open().await;
        let mut overlay = network("overlay", "10.0.1.0/24");
        overlay.vips = vec![vip("10.0.1.100", &["10.0.1.3"])];
        let state = NetworkState {
            driver: bridge_driver(BridgeMode::Linux),
            mtu: Some(1300),
            ..docker0(Bridge::default())
        };
        apply(&datapath, &[state, overlay]).await;
        let task = world.attached(&datapath, &[("overlay", "10.0.1.3")]).await;
        let endpoints = [("overlay", "10.0.1.2"), ("a", "172.17.0.2")];
        let both = world.attached(&datapath, &endpoints).await;
        let _server = task.serve("task", 80);
        assert_eq!(both.tcp(ip("10.0.1.100"), 80).unwrap().1, ip("10.0.1.2"));
        assert!(ping(FIRST) && both.pings(CLIENT));
        assert!(both.run(|| sh("ip link show eth1")).contains("mtu 1300"));
        let left = datapath.disconnect("overlay", ip("10.0.1.2"), "").await;
        left.unwrap();
        assert!(
            both.run(|| sh("ip route"))
                .contains("default via 172.17.0.1")
        );
        assert!(both.pings(CLIENT));
    });
}
