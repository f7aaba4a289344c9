//! Traffic between containers, through VIPs and published ports, and to external hosts.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use crate::common;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind,
    net::{IpAddr, TcpListener, TcpStream, UdpSocket},
    time::Duration,
};

use common::*;
use shoal_network::{Datapath, NetworkConfig, Protocol, Published, PublishedTarget};

#[test]
fn reserving_a_busy_host_port_fails() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let other = NetworkConfig {
            instance: "test2".to_owned(),
            ..world.config.clone()
        };
        let other = Datapath::open(other).await.unwrap();
        for addr in ["0.0.0.0", "::"] {
            let addr: IpAddr = addr.parse().unwrap();
            let tcp = TcpListener::bind((addr, 0)).unwrap();
            let at = tcp.local_addr().unwrap();
            let udp = UdpSocket::bind(at).unwrap();
            let port = at.port();
            let wanted = BTreeSet::from([(Protocol::Tcp, port), (Protocol::Udp, port)]);
            let taken = datapath.reserve_ports(wanted.clone()).await;
            assert_eq!(taken.keys().copied().collect::<BTreeSet<_>>(), wanted);
            for user in taken.values() {
                assert_eq!(user.addr, Some(at));
                assert_eq!(user.program.as_ref().unwrap().1, std::process::id());
            }
            drop((tcp, udp));
            assert_eq!(
                datapath.reserve_ports(wanted.clone()).await,
                BTreeMap::new()
            );
            TcpListener::bind(at).unwrap_err();
            UdpSocket::bind((HOST, port)).unwrap_err();
            let taken = other.reserve_ports(wanted.clone()).await;
            assert_eq!(taken.len(), 2, "by the first datapath: {taken:?}");
            datapath
                .reserve_ports(BTreeSet::<shoal_network::HostPort>::new())
                .await;
            TcpListener::bind(at).unwrap();
        }
        // The source port of an outgoing connection does not count as taken.
        let server = TcpListener::bind((HOST, 0)).unwrap();
        let client = TcpStream::connect(server.local_addr().unwrap()).unwrap();
        let port = (Protocol::Tcp, client.local_addr().unwrap().port());
        assert_eq!(
            datapath.reserve_ports(BTreeSet::from([port])).await,
            BTreeMap::new()
        );
    });
}

#[test]
fn containers_of_a_network_reach_each_other() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(&datapath, &[network("a", "10.0.1.0/24")]).await;
        let one = world.attached(&datapath, &[("a", "10.0.1.5")]).await;
        let two = world.attached(&datapath, &[("a", "10.0.1.6")]).await;
        let _server = two.serve("two", 80);
        assert_eq!(
            one.tcp(ip("10.0.1.6"), 80).unwrap(),
            ("two".to_owned(), ip("10.0.1.5"))
        );
        assert_eq!(
            one.udp(ip("10.0.1.6"), 80).unwrap(),
            ("two".to_owned(), ip("10.0.1.5"))
        );
        assert!(one.pings(ip("10.0.1.6")) && one.pings(ip("10.0.1.1")));
        assert!(!one.pings(ip("10.0.1.7")), "an unused address responded");
        assert_eq!(datapath.diff().await, []);
    });
}

#[test]
fn networks_with_the_same_subnet_are_isolated() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(
            &datapath,
            &[
                network("a", "10.0.1.0/24"),
                network("b", "10.0.1.0/24"),
                network("c", "10.0.3.0/24"),
            ],
        )
        .await;
        let in_a = world.attached(&datapath, &[("a", "10.0.1.5")]).await;
        let in_b = world.attached(&datapath, &[("b", "10.0.1.5")]).await;
        let in_c = world.attached(&datapath, &[("c", "10.0.3.5")]).await;
        let server_a = world.attached(&datapath, &[("a", "10.0.1.6")]).await;
        let server_b = world.attached(&datapath, &[("b", "10.0.1.6")]).await;
        let _servers = (server_a.serve("a", 80), server_b.serve("b", 80));
        assert_eq!(in_a.tcp(ip("10.0.1.6"), 80).unwrap().0, "a");
        assert_eq!(in_b.tcp(ip("10.0.1.6"), 80).unwrap().0, "b");
        assert!(!in_c.pings(ip("10.0.1.6")) && !in_a.pings(ip("10.0.3.5")));
    });
}

#[test]
fn a_vip_spreads_connections_across_its_backends() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let mut state = network("a", "10.0.1.0/24");
        state.vips = vec![vip("10.0.1.100", &["10.0.1.11", "10.0.1.12", "10.0.1.13"])];
        apply(&datapath, &[state]).await;
        let client = world.attached(&datapath, &[("a", "10.0.1.5")]).await;
        let mut servers = Vec::new();
        for n in 11..=13 {
            let container = world
                .attached(&datapath, &[("a", &format!("10.0.1.{n}"))])
                .await;
            servers.push((container.serve(&format!("b{n}"), 80), container));
        }
        let mut seen = BTreeMap::new();
        for _ in 0..90 {
            let (name, from) = client.tcp(ip("10.0.1.100"), 80).unwrap();
            assert_eq!(from, ip("10.0.1.5"));
            *seen.entry(name).or_insert(0) += 1;
        }
        // Each of the 3 backends expects 30 of the 90 connections. The chance of fewer than 8 is
        // below one in ten million.
        assert!(
            seen.len() == 3 && seen.values().all(|n| *n >= 8),
            "{seen:?}"
        );
        assert_eq!(client.udp(ip("10.0.1.100"), 80).unwrap().1, ip("10.0.1.5"));
        assert!(client.pings(ip("10.0.1.100")));
    });
}

#[test]
fn removing_a_service_backend_does_not_break_its_open_connections() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let mut state = network("a", "10.0.1.0/24");
        state.vips = vec![vip("10.0.1.100", &["10.0.1.11", "10.0.1.12"])];
        apply(&datapath, &[state.clone()]).await;
        let client = world.attached(&datapath, &[("a", "10.0.1.5")]).await;
        let one = world.attached(&datapath, &[("a", "10.0.1.11")]).await;
        let two = world.attached(&datapath, &[("a", "10.0.1.12")]).await;
        let _servers = (one.serve("one", 80), two.serve("two", 80));
        let mut open: Vec<Connection> = client.run(|| {
            (0..20)
                .map(|_| Connection::open(ip("10.0.1.100"), 80).unwrap())
                .collect()
        });
        assert!(open.iter().any(|c| c.greeting.0 == "one"));
        state.vips = vec![vip("10.0.1.100", &["10.0.1.12"])];
        apply(&datapath, &[state]).await;
        for connection in &mut open {
            connection.say().unwrap();
        }
        for _ in 0..20 {
            assert_eq!(client.tcp(ip("10.0.1.100"), 80).unwrap().0, "two");
        }
    });
}

#[test]
fn a_vip_without_backends_refuses_connections_immediately() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let mut state = network("a", "10.0.1.0/24");
        state.vips = vec![vip("10.0.1.100", &[])];
        state.published = vec![publish(8080, "10.0.1.100", 80)];
        apply(&datapath, &[state]).await;
        let client = world.attached(&datapath, &[("a", "10.0.1.5")]).await;
        assert_eq!(
            client.tcp(ip("10.0.1.100"), 80).unwrap_err().kind(),
            ErrorKind::ConnectionRefused
        );
        assert_eq!(
            client.udp(ip("10.0.1.100"), 80).unwrap_err().kind(),
            ErrorKind::ConnectionRefused
        );
        assert_eq!(
            world.client.tcp(HOST, 8080).unwrap_err().kind(),
            ErrorKind::ConnectionRefused
        );
    });
}

#[test]
fn a_published_port_does_not_steal_localhost_connections_from_other_programs() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let own = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = own.local_addr().unwrap().port();
        let wanted = BTreeSet::from([(Protocol::Tcp, port)]);
        assert_eq!(datapath.reserve_ports(wanted).await, BTreeMap::new());
        let mut state = network("a", "10.0.1.0/24");
        state.vips = vec![vip("10.0.1.100", &["10.0.1.11"])];
        state.published = vec![publish(port, "10.0.1.100", 80)];
        apply(&datapath, &[state]).await;
        let backend = world.attached(&datapath, &[("a", "10.0.1.11")]).await;
        let _server = backend.serve("service", 80);
        assert_eq!(world.client.tcp(HOST, port).unwrap().0, "service");
        let _connection = TcpStream::connect(own.local_addr().unwrap()).unwrap();
        own.set_nonblocking(true).unwrap();
        own.accept().unwrap();
    });
}

#[test]
fn a_backend_reaches_itself_through_its_vip() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let mut state = network("a", "10.0.1.0/24");
        state.vips = vec![vip("10.0.1.100", &["10.0.1.11"])];
        apply(&datapath, &[state]).await;
        let backend = world.attached(&datapath, &[("a", "10.0.1.11")]).await;
        let _server = backend.serve("me", 80);
        assert_eq!(
            backend.tcp(ip("10.0.1.100"), 80).unwrap(),
            ("me".to_owned(), ip("10.0.1.1"))
        );
        assert_eq!(backend.udp(ip("10.0.1.100"), 80).unwrap().0, "me");
    });
}

#[test]
fn published_ports_preserve_the_client_address() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let mut state = network("a", "10.0.1.0/24");
        state.driver = shoal_network::Driver::Ingress;
        state.vips = vec![vip("10.0.1.100", &["10.0.1.11", "10.0.1.12"])];
        state.published = vec![
            publish(8080, "10.0.1.100", 80),
            Published {
                protocol: Protocol::Udp,
                ..publish(8080, "10.0.1.100", 80)
            },
            Published {
                to: PublishedTarget::Container {
                    addr: ip("10.0.1.12"),
                    port: 80,
                },
                ..publish(9090, "10.0.1.100", 80)
            },
        ];
        // Another network with the same addresses, and a published port of its own.
        let mut other = network("b", "10.0.1.0/24");
        other.vips = vec![vip("10.0.1.100", &["10.0.1.11"])];
        other.published = vec![publish(8081, "10.0.1.100", 80)];
        apply(&datapath, &[state, other]).await;
        let one = world.attached(&datapath, &[("a", "10.0.1.11")]).await;
        let two = world.attached(&datapath, &[("a", "10.0.1.12")]).await;
        let third = world.attached(&datapath, &[("b", "10.0.1.11")]).await;
        let _servers = (
            one.serve("one", 80),
            two.serve("two", 80),
            third.serve("other", 80),
        );

        let mut seen = BTreeMap::new();
        for _ in 0..40 {
            let (name, from) = world.client.tcp(HOST, 8080).unwrap();
            assert_eq!(from, CLIENT);
            *seen.entry(name).or_insert(0) += 1;
        }
        assert_eq!(seen.len(), 2, "{seen:?}");
        assert_eq!(world.client.udp(HOST, 8080).unwrap().1, CLIENT);
        assert_eq!(
            world.client.tcp(HOST, 9090).unwrap(),
            ("two".to_owned(), CLIENT)
        );
        assert_eq!(
            world.client.tcp(HOST, 8081).unwrap(),
            ("other".to_owned(), CLIENT)
        );
        assert_eq!(
            world.client.tcp(HOST, 8082).unwrap_err().kind(),
            ErrorKind::ConnectionRefused
        );

        // Connect from the host itself, to its own address and to loopback.
        assert!(Connection::open(HOST, 8080).is_ok());
        assert!(Connection::open(ip("127.0.0.1"), 8080).is_ok());
        assert!(udp(ip("127.0.0.1"), 8080).is_ok());
        // Connect from a container in the same network, from one in another network, and from the
        // backend itself.
        assert!(third.tcp(HOST, 8080).is_ok());
        for _ in 0..8 {
            assert!(one.tcp(HOST, 8080).is_ok());
        }
    });
}

#[test]
fn a_port_published_on_one_address_is_closed_on_the_others() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let mut state = network("a", "10.0.1.0/24");
        let at = |addr: &str, target: &str| Published {
            host_ip: Some(ip(addr).into()),
            to: PublishedTarget::Container {
                addr: ip(target),
                port: 80,
            },
            ..publish(8080, "10.0.1.11", 80)
        };
        state.published = vec![
            at("127.0.0.1", "10.0.1.11"),
            at("198.51.100.1", "10.0.1.12"),
            at("127.0.0.1", "10.0.1.11"),
        ];
        state.published[2].port = 9090;
        apply(&datapath, &[state]).await;
        let one = world.attached(&datapath, &[("a", "10.0.1.11")]).await;
        let two = world.attached(&datapath, &[("a", "10.0.1.12")]).await;
        let _servers = (one.serve("one", 80), two.serve("two", 80));
        assert_eq!(
            Connection::open(ip("127.0.0.1"), 8080).unwrap().greeting.0,
            "one"
        );
        assert_eq!(world.client.tcp(HOST, 8080).unwrap().0, "two");
        assert_eq!(
            world.client.tcp(HOST, 9090).unwrap_err().kind(),
            ErrorKind::ConnectionRefused
        );
    });
}

#[test]
fn outbound_traffic_is_masqueraded() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let mut internal = network("i", "10.0.2.0/24");
        internal.internal = true;
        apply(&datapath, &[network("a", "10.0.1.0/24"), internal]).await;
        let out = world.attached(&datapath, &[("a", "10.0.1.5")]).await;
        let kept = world.attached(&datapath, &[("i", "10.0.2.5")]).await;
        let _server = world.client.serve("outside", 80);
        assert_eq!(out.tcp(CLIENT, 80).unwrap(), ("outside".to_owned(), HOST));
        assert_eq!(out.udp(CLIENT, 80).unwrap(), ("outside".to_owned(), HOST));
        assert!(out.pings(CLIENT));
        assert!(!kept.pings(CLIENT), "the network is internal");
        let mtu = out.run(|| {
            std::process::Command::new("ip")
                .args(["link", "show", "eth0"])
                .output()
                .unwrap()
        });
        assert!(String::from_utf8_lossy(&mtu.stdout).contains("mtu 1400"));
    });
}

#[test]
fn unpublished_ports_are_unreachable_from_outside() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(&datapath, &[network("a", "10.0.1.0/24")]).await;
        let inside = world.attached(&datapath, &[("a", "10.0.1.5")]).await;
        let _server = inside.serve("inside", 80);
        world.client.run(|| {
            sh(&format!(
                "ip route add 10.0.1.0/24 via {HOST}; ip route add 169.254.0.0/18 via {HOST}"
            ));
        });
        assert!(!world.client.pings(ip("10.0.1.5")));
        let uplink = sh("ip -4 -o route show proto 83 | cut -d' ' -f1");
        let uplink: std::net::Ipv4Addr = uplink.trim().parse().unwrap();
        assert!(ping(uplink), "the host itself reaches the uplink");
        assert!(!world.client.pings(uplink));
    });
}

#[test]
fn a_container_cannot_spoof_its_source_address() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(&datapath, &[network("a", "10.0.1.0/24")]).await;
        let one = world.attached(&datapath, &[("a", "10.0.1.5")]).await;
        let two = world.attached(&datapath, &[("a", "10.0.1.6")]).await;
        let socket = two.run(|| std::net::UdpSocket::bind("10.0.1.6:9").unwrap());
        socket
            .set_read_timeout(Some(Duration::from_secs(10)))
            .unwrap();
        one.run(|| {
            sh("ip addr add 10.0.1.77/32 dev eth0");
            for source in ["10.0.1.77:0", "10.0.1.5:0"] {
                let socket = std::net::UdpSocket::bind(source).unwrap();
                socket.send_to(b"x", "10.0.1.6:9").unwrap();
            }
        });
        // Both packets take the same path, so the first would have arrived before the second.
        let (_, source) = socket.recv_from(&mut [0; 8]).unwrap();
        assert_eq!(source.ip(), ip("10.0.1.5"));
    });
}

#[test]
fn a_container_in_two_networks_replies_on_the_incoming_interface() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let mut ingress = network("in", "10.0.9.0/24");
        ingress.driver = shoal_network::Driver::Ingress;
        ingress.vips = vec![vip("10.0.9.100", &["10.0.9.5"])];
        ingress.published = vec![publish(8080, "10.0.9.100", 80)];
        apply(&datapath, &[network("a", "10.0.1.0/24"), ingress]).await;
        let both = world
            .attached(&datapath, &[("a", "10.0.1.5"), ("in", "10.0.9.5")])
            .await;
        let peer = world.attached(&datapath, &[("a", "10.0.1.6")]).await;
        let _server = both.serve("both", 80);
        assert_eq!(
            world.client.tcp(HOST, 8080).unwrap(),
            ("both".to_owned(), CLIENT)
        );
        assert_eq!(
            peer.tcp(ip("10.0.1.5"), 80).unwrap(),
            ("both".to_owned(), ip("10.0.1.6"))
        );
        let _outside = world.client.serve("outside", 80);
        assert_eq!(both.tcp(CLIENT, 80).unwrap().0, "outside");
    });
}

#[test]
fn a_virtual_ip_moves_clients_away_from_a_disconnected_container() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let mut state = network("a", "10.0.1.0/24");
        state.vips = vec![vip("10.0.1.100", &["10.0.1.11", "10.0.1.12"])];
        apply(&datapath, &[state.clone()]).await;
        let client = world.attached(&datapath, &[("a", "10.0.1.5")]).await;
        let one = world.attached(&datapath, &[("a", "10.0.1.11")]).await;
        let two = world.attached(&datapath, &[("a", "10.0.1.12")]).await;
        let _servers = (one.serve("10.0.1.11", 80), two.serve("10.0.1.12", 80));
        let socket = client.run(|| std::net::UdpSocket::bind("0.0.0.0:0").unwrap());
        socket.connect((ip("10.0.1.100"), 80)).unwrap();
        socket
            .set_read_timeout(Some(Duration::from_secs(30)))
            .unwrap();
        let ask = || {
            let mut buffer = [0; 64];
            socket.send(b"x").unwrap();
            let length = socket.recv(&mut buffer).unwrap();
            String::from_utf8_lossy(&buffer[..length])
                .split(' ')
                .next()
                .unwrap()
                .to_owned()
        };
        let first = ask();
        assert_eq!(ask(), first, "the flow moved");
        let mut open: Vec<Connection> = client.run(|| {
            (0..8)
                .map(|_| Connection::open(ip("10.0.1.100"), 80).unwrap())
                .collect()
        });
        state.vips[0]
            .backends
            .retain(|addr| addr.to_string() != first);
        apply(&datapath, &[state]).await;
        assert_eq!(ask(), first, "the flow moved during the drain");
        datapath.detach("a", ip(&first), "").await.unwrap();
        assert_ne!(ask(), first);
        for connection in &mut open {
            let error = connection.say().err().map(|error| error.kind());
            assert_eq!(error.is_some(), connection.greeting.0 == first);
            assert_ne!(error, Some(ErrorKind::WouldBlock), "expected a reset");
        }
    });
}
