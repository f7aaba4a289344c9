//! Running containers that are connected to networks and disconnected from them.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use crate::common;

use common::*;
use shoal_network::{BridgeMode, ContainerEndpoints, Datapath, Endpoint, NetworkState};

fn endpoint(network: &str, addr: &str, number: u32) -> Endpoint {
    Endpoint {
        network: network.to_owned(),
        addr: ip(addr),
        number,
        mac: None,
        interface: None,
        options: Default::default(),
    }
}

async fn attach(container: &Container, datapath: &Datapath, endpoints: &[Endpoint]) {
    let group = ContainerEndpoints {
        endpoints: endpoints.to_vec(),
        ..ContainerEndpoints::default()
    };
    let namespace = container.ns.try_clone().unwrap();
    datapath.attach(namespace, group).await.unwrap();
}

/// The container's interfaces with their addresses, and its default route.
fn ways(container: &Container) -> (String, String) {
    container.run(|| {
        (
            sh("ip -4 -o addr show scope global | awk '{ print $2, $4 }'"),
            sh("ip route show default | awk '{ print $3, $5 }'"),
        )
    })
}

/// Returns whether 127.0.0.11 answers DNS queries in the container.
fn has_names(container: &Container) -> bool {
    let question = b"\x00\x07\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x02me\x00\x00\x01\x00\x01";
    container.run(|| {
        let socket = std::net::UdpSocket::bind("0.0.0.0:0").unwrap();
        let timeout = std::time::Duration::from_secs(3);
        socket.set_read_timeout(Some(timeout)).unwrap();
        socket.connect("127.0.0.11:53").unwrap();
        let sent = socket.send(question);
        let mut buffer = [0; 512];
        let length = sent.and_then(|_| socket.recv(&mut buffer)).unwrap_or(0);
        length > 7 && buffer[7] == 1
    })
}

fn networks() -> [NetworkState; 3] {
    let named = |id, subnet| NetworkState {
        names: std::sync::Arc::new([("me".to_owned(), vec![ip("192.0.2.1")])].into()),
        driver: bridge_driver(BridgeMode::Routed),
        ..network(id, subnet)
    };
    let internal = NetworkState {
        internal: true,
        ..named("inner", "172.20.0.0/16")
    };
    [
        named("one", "172.18.0.0/16"),
        named("two", "172.19.0.0/16"),
        internal,
    ]
}

#[test]
fn a_running_container_keeps_correct_routes_as_networks_are_connected_and_disconnected() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(&datapath, &networks()).await;
        let _outside = world.client.serve("outside", 80);
        let container = Container::new();
        let peers = [
            ("one", "172.18.0.9"),
            ("two", "172.19.0.9"),
            ("inner", "172.20.0.9"),
        ];
        let mut others = Vec::new();
        for peer in peers {
            others.push((world.attached(&datapath, &[peer]).await, ip(peer.1)));
        }
        let (one, two, inner) = (
            endpoint("one", "172.18.0.2", 0),
            endpoint("two", "172.19.0.2", 1),
            endpoint("inner", "172.20.0.2", 2),
        );
        let check = async |expected: &[&Endpoint], default: &str| {
            let (interfaces, route) = ways(&container);
            let mut wanted: Vec<String> = expected
                .iter()
                .map(|e| format!("eth{} {}/16", e.number, e.addr))
                .collect();
            wanted.sort();
            let mut found: Vec<&str> = interfaces.lines().collect();
            found.sort_unstable();
            assert_eq!(found, wanted);
            assert_eq!(route, default);
            assert!(has_names(&container));
            assert_eq!(container.tcp(CLIENT, 80).is_ok(), !default.is_empty());
            for (other, addr) in &others {
                let shared = expected
                    .iter()
                    .find(|e| e.addr.octets()[..2] == addr.octets()[..2]);
                if let Some(shared) = shared {
                    assert!(container.pings(*addr) && other.pings(shared.addr));
                }
            }
            assert_eq!(datapath.diff().await, []);
        };
        attach(&container, &datapath, std::slice::from_ref(&one)).await;
        check(&[&one], "172.18.0.1 eth0\n").await;
        // The first endpoint provides the default route, replacing any earlier one.
        attach(&container, &datapath, &[two.clone(), one.clone()]).await;
        check(&[&one, &two], "172.19.0.1 eth1\n").await;
        attach(
            &container,
            &datapath,
            &[inner.clone(), one.clone(), two.clone()],
        )
        .await;
        check(&[&one, &two, &inner], "172.18.0.1 eth0\n").await;
        datapath.disconnect("one", one.addr, "").await.unwrap();
        check(&[&two, &inner], "172.19.0.1 eth1\n").await;
        datapath.disconnect("two", two.addr, "").await.unwrap();
        check(&[&inner], "").await;
        attach(
            &container,
            &datapath,
            &[inner.clone(), endpoint("one", "172.18.0.3", 7)],
        )
        .await;
        check(
            &[&inner, &endpoint("one", "172.18.0.3", 7)],
            "172.18.0.1 eth7\n",
        )
        .await;
        // A disconnect has no effect if it names another container or is repeated.
        datapath
            .disconnect("one", ip("172.18.0.3"), "other")
            .await
            .unwrap();
        check(
            &[&inner, &endpoint("one", "172.18.0.3", 7)],
            "172.18.0.1 eth7\n",
        )
        .await;
        datapath.disconnect("one", one.addr, "").await.unwrap();
        for _ in 0..2 {
            datapath.disconnect("inner", inner.addr, "").await.unwrap();
            datapath
                .disconnect("one", ip("172.18.0.3"), "")
                .await
                .unwrap();
        }
        assert_eq!(ways(&container), (String::new(), String::new()));
    });
}

#[test]
fn a_container_can_be_disconnected_from_a_network_after_a_daemon_restart() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(&datapath, &networks()).await;
        let container = Container::new();
        let both = [
            endpoint("one", "172.18.0.2", 0),
            endpoint("two", "172.19.0.2", 1),
        ];
        attach(&container, &datapath, &both).await;
        datapath.close().await;
        let datapath = world.open().await;
        apply(&datapath, &networks()).await;
        attach(&container, &datapath, &both).await;
        datapath.disconnect("one", both[0].addr, "").await.unwrap();
        assert_eq!(ways(&container).1, "172.19.0.1 eth1\n");
        assert!(has_names(&container));
    });
}

#[test]
fn a_container_gets_the_requested_mac_address() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(&datapath, &networks()).await;
        let peer = world.attached(&datapath, &[("one", "172.18.0.9")]).await;
        let container = Container::new();
        let own = endpoint("one", "172.18.0.2", 0);
        for (mac, text) in [
            (Some([0x02, 0, 0, 0, 0, 7]), "02:00:00:00:00:07"),
            (Some([0x0a, 0, 0, 0, 0, 8]), "0a:00:00:00:00:08"),
            (None, "02:42:ac:12:00:02"),
        ] {
            let endpoint = Endpoint { mac, ..own.clone() };
            attach(&container, &datapath, &[endpoint]).await;
            let link = container.run(|| sh("ip -o link show eth0"));
            assert!(link.contains(text), "{link}");
            assert!(peer.pings(own.addr) && container.pings(ip("172.18.0.9")));
            assert_eq!(datapath.diff().await, []);
        }
    });
}

#[test]
fn attaching_a_container_fails_with_an_invalid_interface_name_or_mac_address() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(&datapath, &networks()).await;
        let container = Container::new();
        let one = endpoint("one", "172.18.0.2", 0);
        let group = Endpoint {
            mac: Some([0x01, 0, 0x5e, 0, 0, 1]),
            ..one.clone()
        };
        for (endpoints, part) in [
            (
                vec![one, endpoint("two", "172.19.0.2", 0)],
                "interface eth0 for network two",
            ),
            (
                vec![endpoint("two", "172.19.0.2", 10_000)],
                "interface eth10000",
            ),
            (vec![group], "MAC address 01:00:5e:00:00:01 for network one"),
        ] {
            let group = ContainerEndpoints {
                endpoints,
                ..ContainerEndpoints::default()
            };
            let namespace = container.ns.try_clone().unwrap();
            let error = datapath.attach(namespace, group).await.unwrap_err();
            assert!(error.to_string().contains(part), "{error}");
        }
        assert_eq!(container.run(|| sh("ip -br link | wc -l")).trim(), "1");
    });
}
