//! Ports that are published for a single container, as with `docker run -p`.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a test may panic, and one of them prints what it measured"
)]

use crate::common;

use std::{
    collections::BTreeSet,
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, TcpStream, UdpSocket},
    time::{Duration, Instant},
};

use common::*;
use shoal_network::{
    BridgeMode, HostBinding, NetworkState, Protocol, Published, PublishedTarget, hold_port,
    hold_port_at,
};

/// A second address for the host of [`in_world`].
const SECOND: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 7);

fn port(protocol: Protocol, host_ip: Option<Ipv4Addr>, port: u16, to: (&str, u16)) -> Published {
    let to = PublishedTarget::Container {
        addr: ip(to.0),
        port: to.1,
    };
    Published {
        protocol,
        host_ip: host_ip.map(Into::into),
        port,
        to,
    }
}

fn bridge(published: Vec<Published>) -> NetworkState {
    NetworkState {
        driver: bridge_driver(BridgeMode::Routed),
        published,
        ..network("bridge", "172.17.0.0/16")
    }
}

fn refused<T>(result: std::io::Result<T>) -> bool {
    result.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

#[test]
fn a_broken_ipv6_proxy_does_not_affect_published_ipv4_ports() {
    in_world(|mut world| async move {
        world.config.userland_proxy = true;
        // Give the proxy link's name to `lo`, which cannot be deleted, so that creating the link
        // fails.
        let name = format!("s{}up", world.config.instance);
        sh(&format!("ip link property add dev lo altname {name}"));
        let datapath = world.open().await;
        let published = vec![port(Protocol::Tcp, None, 8080, ("172.17.0.2", 80))];
        let errors = datapath.apply(vec![bridge(published)]).await;
        assert!(errors.is_empty(), "{}", texts(&errors));
        let web = world.attached(&datapath, &[("bridge", "172.17.0.2")]).await;
        let _server = web.serve("web", 80);
        assert_eq!(world.client.tcp(HOST, 8080).unwrap().0, "web");
        let differences = datapath.diff().await;
        assert_eq!(differences.len(), 1, "{differences:?}");
        assert!(differences[0].what.contains("IPv6 proxy"));
    });
}

#[test]
fn one_port_can_map_to_a_different_container_on_each_address() {
    in_world(|world| async move {
        sh(&format!("ip addr add {SECOND}/24 dev eth0"));
        // Some distributions enable this by default.
        sh("sysctl -qw net.ipv4.conf.all.rp_filter=1");
        let datapath = world.open().await;
        let own = Some(Ipv4Addr::LOCALHOST);
        let mut published = Vec::new();
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            published.extend([
                port(protocol, own, 8080, ("172.17.0.2", 80)),
                port(protocol, Some(HOST), 8080, ("172.17.0.3", 80)),
                port(protocol, Some(SECOND), 8080, ("172.17.0.4", 80)),
                port(protocol, own, 9090, ("172.17.0.2", 80)),
                port(
                    protocol,
                    Some(Ipv4Addr::UNSPECIFIED),
                    7070,
                    ("172.17.0.4", 80),
                ),
            ]);
        }
        let other = NetworkState {
            driver: bridge_driver(BridgeMode::Routed),
            ..network("other", "172.18.0.0/16")
        };
        let swarm = network("swarm", "10.0.1.0/24");
        apply(&datapath, &[bridge(published), other, swarm]).await;
        let containers = [
            world.attached(&datapath, &[("bridge", "172.17.0.2")]).await,
            world.attached(&datapath, &[("bridge", "172.17.0.3")]).await,
            world.attached(&datapath, &[("bridge", "172.17.0.4")]).await,
        ];
        let names = ["first", "second", "third"];
        let _servers: Vec<_> = containers
            .iter()
            .zip(names)
            .map(|(c, name)| c.serve(name, 80))
            .collect();
        let elsewhere = [
            world.attached(&datapath, &[("other", "172.18.0.2")]).await,
            world.attached(&datapath, &[("swarm", "10.0.1.2")]).await,
        ];
        // Connect from the host itself.
        for (addr, port, name) in [
            (Ipv4Addr::LOCALHOST, 8080, "first"),
            (HOST, 8080, "second"),
            (SECOND, 8080, "third"),
            (Ipv4Addr::LOCALHOST, 9090, "first"),
            (HOST, 7070, "third"),
        ] {
            assert_eq!(Connection::open(addr, port).unwrap().greeting.0, name);
            assert_eq!(udp(addr, port).unwrap().0, name);
        }
        assert!(refused(Connection::open(HOST, 9090)));
        // Connect from the external client, whose address is preserved, and from all containers.
        for (addr, port, name) in [
            (HOST, 8080, "second"),
            (SECOND, 8080, "third"),
            (HOST, 7070, "third"),
        ] {
            let seen = (name.to_owned(), CLIENT);
            assert_eq!(world.client.tcp(addr, port).unwrap(), seen);
            assert_eq!(world.client.udp(addr, port).unwrap(), seen);
            for from in containers.iter().chain(&elsewhere) {
                assert_eq!(from.tcp(addr, port).unwrap().0, name);
                assert_eq!(from.udp(addr, port).unwrap().0, name);
            }
        }
        for from in containers.iter().chain(&elsewhere).chain([&world.client]) {
            assert!(refused(from.tcp(HOST, 9090)));
        }
    });
}

#[test]
fn a_port_on_loopback_is_reachable_only_from_the_host() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let loopback = Some(Ipv4Addr::LOCALHOST);
        let published = vec![
            port(Protocol::Udp, loopback, 8080, ("172.17.0.2", 80)),
            port(Protocol::Udp, None, 8081, ("172.17.0.2", 80)),
        ];
        apply(&datapath, &[bridge(published)]).await;
        let inside = world.attached(&datapath, &[("bridge", "172.17.0.2")]).await;
        let server = inside.run(|| UdpSocket::bind("0.0.0.0:80").unwrap());
        server
            .set_read_timeout(Some(Duration::from_secs(10)))
            .unwrap();
        let first = || {
            let mut buffer = [0; 16];
            let length = server.recv(&mut buffer).unwrap();
            String::from_utf8_lossy(&buffer[..length]).into_owned()
        };
        let send = |text: &str, to: Ipv4Addr, port| {
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            socket.send_to(text.as_bytes(), (to, port)).unwrap();
        };
        send("host", Ipv4Addr::LOCALHOST, 8080);
        assert_eq!(first(), "host");
        // A neighbour that sends the host packets for 127.0.0.1.
        world.client.run(|| {
            sh("ip route del table local local 127.0.0.1 dev lo");
            sh(&format!(
                "ip route add table local 127.0.0.1 via {HOST} dev out0 src {CLIENT}"
            ));
            send("neighbour", Ipv4Addr::LOCALHOST, 8080);
            // This packet takes the same path, so it arrives first only if the other was dropped.
            send("client", HOST, 8081);
        });
        assert_eq!(first(), "client");
    });
}

#[test]
fn each_port_in_a_published_range_reaches_the_corresponding_container_port() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let published =
            (0..20).map(|n| port(Protocol::Tcp, None, 7000 + n, ("172.17.0.2", 80 + n)));
        apply(&datapath, &[bridge(published.collect())]).await;
        let inside = world.attached(&datapath, &[("bridge", "172.17.0.2")]).await;
        for n in [0, 7, 19] {
            let name = format!("port{n}");
            let _server = inside.serve(&name, 80 + n);
            assert_eq!(world.client.tcp(HOST, 7000 + n).unwrap().0, name);
        }
        assert!(refused(world.client.tcp(HOST, 7020)));
    });
}

#[test]
fn a_port_is_reachable_as_soon_as_it_is_published() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(&datapath, &[bridge(Vec::new())]).await;
        let mut times = Vec::new();
        for last in 2..22_u16 {
            let addr = format!("172.17.0.{last}");
            let published = vec![port(Protocol::Tcp, None, 8000 + last, (&addr, 80))];
            let container = Container::new();
            let desired = vec![bridge(published)];
            let start = Instant::now();
            container.attach(&datapath, &[("bridge", &addr)]).await;
            assert!(datapath.apply(desired).await.is_empty());
            times.push(start.elapsed());
            let _server = container.serve("inside", 80);
            // A lost packet would be sent again after a second.
            let (timeout, from) = (Duration::from_millis(900), &world.client);
            let connect =
                |to: Ipv4Addr| TcpStream::connect_timeout(&(to, 8000 + last).into(), timeout);
            from.run(|| connect(HOST)).unwrap();
            connect(Ipv4Addr::LOCALHOST).unwrap();
        }
        times.sort_unstable();
        println!("attach and publish {:?} (least {:?})", times[10], times[0]);
        // A busy machine delays most runs, but a wait in the code would delay all of them.
        assert!(times[0].as_millis() < 50, "{:?}", times[0]);
    });
}

#[test]
fn udp_traffic_reaches_the_new_container_when_a_published_port_is_reassigned() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(&datapath, &[bridge(Vec::new())]).await;
        let one = world.attached(&datapath, &[("bridge", "172.17.0.2")]).await;
        let two = world.attached(&datapath, &[("bridge", "172.17.0.3")]).await;
        let _servers = (one.serve("one", 514), two.serve("two", 514));
        let client = world.client.run(|| UdpSocket::bind((CLIENT, 0)).unwrap());
        client
            .set_read_timeout(Some(Duration::from_secs(30)))
            .unwrap();
        let ask = || {
            client.send_to(b"x", (HOST, 5140)).unwrap();
            let mut buffer = [0; 64];
            let length = client.recv(&mut buffer)?;
            let answer = String::from_utf8_lossy(&buffer[..length]).into_owned();
            std::io::Result::Ok(answer.split(' ').next().unwrap().to_owned())
        };
        // At first, a host program owns the port.
        let program = UdpSocket::bind((HOST, 5140)).unwrap();
        let answered = std::thread::spawn(move || {
            let (_, from) = program.recv_from(&mut [0; 8]).unwrap();
            program.send_to(b"host ", from).unwrap();
        });
        assert_eq!(ask().unwrap(), "host");
        answered.join().unwrap();
        for (addr, name) in [("172.17.0.2", "one"), ("172.17.0.3", "two")] {
            apply(
                &datapath,
                &[bridge(vec![port(Protocol::Udp, None, 5140, (addr, 514))])],
            )
            .await;
            assert_eq!(ask().unwrap(), name);
            // Simulate the container's exit.
            datapath.detach("bridge", ip(addr), "").await.unwrap();
        }
    });
}

#[test]
fn a_port_reserved_on_one_host_address_stays_free_on_other_addresses() {
    apart(async |_| {
        sh("ip link set lo up; ip addr add 192.0.2.1/32 dev lo");
        let one = IpAddr::from([192, 0, 2, 1]);
        let other = IpAddr::from(Ipv4Addr::LOCALHOST);
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            let (first, number) = hold_port_at(Some(one), (protocol, 0)).unwrap();
            assert_ne!(number, 0);
            let port = (protocol, number);
            let is_taken = |result: std::io::Result<_>| {
                result.is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
            };
            assert!(is_taken(hold_port_at(Some(one), port)));
            assert!(is_taken(hold_port(port)));
            assert!(is_taken(hold_port_at(
                Some(Ipv4Addr::UNSPECIFIED.into()),
                port
            )));
            let listen = |addr: IpAddr| match protocol {
                Protocol::Tcp => TcpListener::bind((addr, number)).map(drop),
                _ => UdpSocket::bind((addr, number)).map(drop),
            };
            listen(one).unwrap_err();
            listen(other).unwrap();
            listen(Ipv6Addr::LOCALHOST.into()).unwrap();
            let _second = hold_port_at(Some(other), port).unwrap();
            let _third = hold_port_at(Some(Ipv6Addr::LOCALHOST.into()), port).unwrap();
            drop(first);
            listen(one).unwrap();
        }
        let error = hold_port_at(Some([192, 0, 2, 9].into()), (Protocol::Tcp, 80)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AddrNotAvailable);
    });
}

#[test]
fn a_port_published_on_a_specific_address_overrides_the_routing_mesh() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let loopback = Ipv4Addr::LOCALHOST;
        let (_held, number) = hold_port_at(Some(loopback.into()), (Protocol::Tcp, 0)).unwrap();
        let wanted = BTreeSet::from([(Protocol::Tcp, number)]);
        assert!(datapath.reserve_ports(wanted).await.is_empty());
        let mut service = network("service", "10.0.1.0/24");
        service.vips = vec![vip("10.0.1.100", &["10.0.1.2"])];
        service.published = vec![publish(number, "10.0.1.100", 80)];
        let own = port(Protocol::Tcp, Some(loopback), number, ("172.17.0.2", 80));
        apply(&datapath, &[service, bridge(vec![own])]).await;
        let containers = [
            world.attached(&datapath, &[("service", "10.0.1.2")]).await,
            world.attached(&datapath, &[("bridge", "172.17.0.2")]).await,
        ];
        let _servers = (
            containers[0].serve("service", 80),
            containers[1].serve("own", 80),
        );
        assert_eq!(
            Connection::open(loopback, number).unwrap().greeting.0,
            "own"
        );
        assert_eq!(world.client.tcp(HOST, number).unwrap().0, "service");
    });
}

#[test]
fn a_port_reservation_applies_only_to_the_requested_host_address() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let addr = listener.local_addr().unwrap();
        let wanted = BTreeSet::from([HostBinding {
            port: (Protocol::Tcp, addr.port()),
            addr: Some(addr.ip()),
        }]);
        assert_eq!(datapath.reserve_ports(wanted.clone()).await.len(), 1);

        drop(listener);
        assert!(datapath.reserve_ports(wanted).await.is_empty());
        assert!(TcpListener::bind(addr).is_err());
        assert!(TcpListener::bind((HOST, addr.port())).is_ok());
    });
}
