//! Networks with an IPv6 subnet.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use crate::{
    common,
    ipv6::{asked, asked_by_tcp},
};

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr, TcpStream},
    time::Duration,
};

use common::{cluster::*, *};
use shoal_network::{
    Addresses6, BridgeMode, Datapath, NetworkState, Published, PublishedTarget, Subnet6,
};

fn ip6(text: &str) -> Ipv6Addr {
    text.parse().unwrap()
}

/// Returns a local dual-stack network with these container addresses.
fn dual(id: &str, subnet: &str, subnet6: &str, addrs: &[(&str, &str)]) -> NetworkState {
    let subnet6: shoal_network::Ipv6Net = subnet6.parse().unwrap();
    let addrs = addrs.iter().map(|(v4, v6)| (ip(v4), ip6(v6)));
    NetworkState {
        driver: bridge_driver(BridgeMode::Routed),
        subnet6: Some(Subnet6 {
            subnet: subnet6,
            gateway: subnet6.nth(1).unwrap(),
            host_access: true,
            addrs: Addresses6::Listed(addrs.collect()),
        }),
        ..network(id, subnet)
    }
}

async fn attached(datapath: &Datapath, network: &str, addr: &str) -> Container {
    let container = Container::new();
    container.attach(datapath, &[(network, addr)]).await;
    container
}

fn reaches(from: &Container, addr: &str) -> bool {
    let to = (ip6(addr), 80).into();
    let timeout = Duration::from_millis(500);
    from.run(|| TcpStream::connect_timeout(&to, timeout).is_ok())
}

fn assert_seen(found: [(String, IpAddr); 2], name: &str, by: impl Into<IpAddr>) {
    let by = by.into();
    for seen in found {
        assert_eq!(seen, (name.to_owned(), by));
    }
}

#[test]
fn a_container_can_reach_local_and_external_servers_over_ipv6() {
    in_cluster(1, |cluster| async move {
        let host = &cluster.hosts[0];
        host.sh(&format!("ip route add default via {}", v6(OUTSIDE)));
        let datapath = host.open().await;
        let addrs = [("10.0.1.5", "fd00:1::5"), ("10.0.1.6", "fd00:1::abcd")];
        let mut net = dual("a", "10.0.1.0/24", "fd00:1::/64", &addrs);
        net.published = vec![Published {
            to: PublishedTarget::Container {
                addr: ip("10.0.1.6"),
                port: 80,
            },
            ..publish(8080, "10.0.1.6", 80)
        }];
        apply(&datapath, &[net.clone()]).await;
        let one = attached(&datapath, "a", "10.0.1.5").await;
        let two = attached(&datapath, "a", "10.0.1.6").await;
        let shown = one.run(|| sh("ip -6 -o addr show dev eth0"));
        assert!(
            shown.contains("fd00:1::5/64") && shown.lines().count() == 1,
            "{shown}"
        );
        let _servers = (
            two.serve("two", 80),
            host.inside.serve("host", 90),
            cluster.client.serve("outside", 80),
        );
        assert_seen(
            asked(&one, ip6("fd00:1::abcd"), 80),
            "two",
            ip6("fd00:1::5"),
        );
        assert_seen(
            asked(&host.inside, ip6("fd00:1::abcd"), 80),
            "two",
            ip6("fd00:1::1"),
        );
        assert_seen(asked(&one, ip6("fd00:1::1"), 90), "host", ip6("fd00:1::5"));
        let seen = |name: &str, by: Ipv6Addr| (name.to_owned(), IpAddr::from(by));
        let by_host = asked_by_tcp(&one, v6(host.addr), 90);
        assert_eq!(by_host, seen("host", ip6("fd00:1::5")));
        assert_seen(asked(&one, v6(OUTSIDE), 80), "outside", v6(host.addr));
        // A published port forwards to the container's IPv6 address.
        let by_port = |from: &Container, addr| asked_by_tcp(from, addr, 8080);
        let by_client = || by_port(&cluster.client, v6(host.addr));
        assert_eq!(by_client(), seen("two", v6(OUTSIDE)));
        assert_eq!(by_port(&host.inside, Ipv6Addr::LOCALHOST).0, "two");
        assert_eq!(by_port(&one, v6(host.addr)).0, "two");

        // A restarted datapath has nothing to change.
        drop(datapath);
        let datapath = host.open().await;
        apply(&datapath, &[net.clone()]).await;
        assert_eq!(datapath.kernel_work().await.transactions, 0);
        two.attach(&datapath, &[("a", "10.0.1.6")]).await;
        let route = "ip -6 route del fd00:1::/64";
        host.sh(route);
        assert_ne!(datapath.drift().await, []);
        // The port maps to the IPv6 address of whichever container now has the IPv4 address.
        let own = net.subnet6.as_mut().unwrap();
        own.addrs = Addresses6::Listed(BTreeMap::from([(ip("10.0.1.6"), ip6("fd00:1::7"))]));
        drop((one, two));
        apply(&datapath, &[net]).await;
        let heir = attached(&datapath, "a", "10.0.1.6").await;
        let _server = heir.serve("heir", 80);
        assert_eq!(by_client(), seen("heir", v6(OUTSIDE)));
        assert_seen(
            asked(&host.inside, ip6("fd00:1::7"), 80),
            "heir",
            ip6("fd00:1::1"),
        );
    });
}

#[test]
fn a_port_can_be_published_on_one_ipv6_address() {
    in_cluster(1, |cluster| async move {
        let host = &cluster.hosts[0];
        host.sh("ip addr add 2001:db8::77/64 dev eth0 nodad");
        let datapath = host.open().await;
        let port = |at: Option<Ipv6Addr>, port, to| Published {
            host_ip: at.map(Into::into),
            to: PublishedTarget::Container {
                addr: ip(to),
                port: 80,
            },
            ..publish(port, to, 80)
        };
        let mut net = network("a", "10.0.1.0/24");
        net.published = vec![
            port(Some(Ipv6Addr::LOCALHOST), 8080, "10.0.1.5"),
            port(Some(ip6("2001:db8::77")), 8080, "10.0.1.6"),
            port(Some(ip6("2001:db8::77")), 9090, "10.0.1.5"),
            port(None, 9090, "10.0.1.6"),
        ];
        apply(&datapath, &[net.clone()]).await;
        let one = attached(&datapath, "a", "10.0.1.5").await;
        let two = attached(&datapath, "a", "10.0.1.6").await;
        let _servers = (one.serve("one", 80), two.serve("two", 80));
        let client = &cluster.client;
        for (from, to, port, name) in [
            (&host.inside, "::1", 8080, "one"),
            (&host.inside, "2001:db8::77", 8080, "two"),
            (client, "2001:db8::77", 8080, "two"),
            (client, "2001:db8::77", 9090, "one"),
            (client, &v6(host.addr).to_string(), 9090, "two"),
        ] {
            let (seen, _) = asked_by_tcp(from, ip6(to), port);
            assert_eq!(seen, name, "{to} {port}");
        }
        host.inside.tcp(host.addr, 8080).unwrap_err();
        client.run(|| {
            let to = (v6(host.addr), 8080).into();
            TcpStream::connect_timeout(&to, Duration::from_millis(500)).unwrap_err();
        });
        drop(datapath);
        let datapath = host.open().await;
        apply(&datapath, &[net]).await;
        assert_eq!(datapath.kernel_work().await.transactions, 0);
    });
}

#[test]
fn ipv6_traffic_cannot_cross_between_networks_or_leave_an_internal_network() {
    in_cluster(1, |cluster| async move {
        let host = &cluster.hosts[0];
        host.sh(&format!("ip route add default via {}", v6(OUTSIDE)));
        let datapath = host.open().await;
        let one = dual(
            "one",
            "10.0.1.0/24",
            "fd00:1::/64",
            &[("10.0.1.5", "fd00:1::5")],
        );
        let two = dual(
            "two",
            "10.0.2.0/24",
            "fd00:2::/64",
            &[("10.0.2.5", "fd00:2::5")],
        );
        let addrs = [("10.0.3.5", "fd00:3::5"), ("10.0.3.6", "fd00:3::6")];
        let internal = NetworkState {
            internal: true,
            driver: bridge_driver(BridgeMode::Nat),
            ..dual("internal", "10.0.3.0/24", "fd00:3::/64", &addrs)
        };
        apply(&datapath, &[one, two, internal]).await;
        let one = attached(&datapath, "one", "10.0.1.5").await;
        let two = attached(&datapath, "two", "10.0.2.5").await;
        let inside = attached(&datapath, "internal", "10.0.3.5").await;
        let beside = attached(&datapath, "internal", "10.0.3.6").await;
        let _servers = (
            one.serve("one", 80),
            beside.serve("beside", 80),
            host.inside.serve("host", 80),
            cluster.client.serve("outside", 80),
        );
        cluster
            .client
            .run(|| sh(&format!("ip route add fd00::/8 via {}", v6(host.addr))));
        assert!(reaches(&host.inside, "fd00:1::5"));
        assert!(!reaches(&two, "fd00:1::5") && !reaches(&cluster.client, "fd00:1::5"));
        assert!(reaches(&inside, "fd00:3::6"));
        for addr in ["fd00:1::5", "fd00:1::1", "fd00:3::1"] {
            assert!(!reaches(&inside, addr), "{addr}");
        }
        for addr in [v6(host.addr), v6(OUTSIDE)].map(|addr| addr.to_string()) {
            assert!(reaches(&two, &addr) && !reaches(&inside, &addr), "{addr}");
        }
    });
}

#[test]
fn an_overlapping_ipv6_subnet_causes_an_error() {
    in_cluster(1, |cluster| async move {
        let host = &cluster.hosts[0];
        host.sh("ip route add blackhole fd00:1:0:7::/64");
        let before = host.sh("ip -6 route");
        let datapath = host.open().await;
        let one = dual(
            "one",
            "10.0.1.0/24",
            "fd00:1::/48",
            &[("10.0.1.5", "fd00:1::5")],
        );
        let two = dual("two", "10.0.2.0/24", "fd00:2::/64", &[]);
        let same = dual("two-too", "10.0.3.0/24", "fd00:2::/112", &[]);
        let errors = datapath.apply(vec![one, two, same]).await;
        let text = texts(&errors);
        for part in [
            "subnet fd00:1::/48 overlaps the host's route to fd00:1:0:7::/64",
            "subnet fd00:2::/112 overlaps the subnet of network two",
        ] {
            assert!(text.contains(part), "{part} not in:\n{text}");
        }
        assert_eq!(errors.len(), 2, "{text}");
        assert_eq!(datapath.diff().await, []);
        let after = host.sh("ip -6 route");
        assert!(before.lines().all(|line| after.contains(line)), "{after}");
        let inside = attached(&datapath, "one", "10.0.1.5").await;
        let _outside = cluster.client.serve("outside", 80);
        assert_seen(asked(&inside, v6(OUTSIDE), 80), "outside", v6(host.addr));
    });
}

#[test]
fn an_ipv6_vip_keeps_working_when_its_backend_moves_to_another_node() {
    in_cluster(2, |cluster| async move {
        let places = [("10.0.1.5", 0), ("10.0.1.6", 1)];
        let mut net = cluster.network("a", "10.0.1.0/24", 4096, &places);
        for state in &mut net {
            state.internal = true;
            state.subnet6 = Some(Subnet6 {
                subnet: "fd00:1::/64".parse().unwrap(),
                gateway: ip6("fd00:1::1"),
                host_access: false,
                addrs: Addresses6::Offset(state.subnet),
            });
            state.vips = vec![vip("10.0.1.100", &["10.0.1.6"])];
        }
        let here = cluster.hosts[0].open().await;
        let there = cluster.hosts[1].open().await;
        apply(&here, &net[..1]).await;
        apply(&there, &net[1..]).await;
        let one = attached(&here, "a", "10.0.1.5").await;
        let two = attached(&there, "a", "10.0.1.6").await;
        let _servers = (one.serve("one", 80), two.serve("two", 80));
        let vip6 = ip6("fd00:1::64");
        assert_seen(asked(&one, vip6, 80), "two", ip6("fd00:1::5"));

        // A backend that connects to itself sees the gateway as the client's address.
        net[0].vips = vec![vip("10.0.1.100", &["10.0.1.5"])];
        apply(&here, &net[..1]).await;
        assert_seen(asked(&one, vip6, 80), "one", ip6("fd00:1::1"));
        assert_eq!(here.diff().await, []);

        net[0].vips = vec![vip("10.0.1.100", &[])];
        apply(&here, &net[..1]).await;
        let refused = one.run(|| TcpStream::connect((vip6, 80)).unwrap_err());
        assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
        assert_eq!(here.diff().await, []);
    });
}

#[test]
fn different_containers_can_publish_the_same_port_on_ipv4_and_on_ipv6() {
    in_cluster(1, |cluster| async move {
        let host = &cluster.hosts[0];
        let datapath = host.open().await;
        let port = |host_ip: &str, port, to| Published {
            host_ip: host_ip.parse().ok(),
            to: PublishedTarget::Container {
                addr: ip(to),
                port: 80,
            },
            ..publish(port, to, 80)
        };
        let mut net = network("a", "10.0.1.0/24");
        net.published = vec![
            port("0.0.0.0", 8080, "10.0.1.5"),
            port("::", 8080, "10.0.1.6"),
            port("::", 9090, "10.0.1.6"),
        ];
        apply(&datapath, &[net.clone()]).await;
        let one = attached(&datapath, "a", "10.0.1.5").await;
        let two = attached(&datapath, "a", "10.0.1.6").await;
        let _servers = (one.serve("one", 80), two.serve("two", 80));
        let client = &cluster.client;
        assert_eq!(client.tcp(host.addr, 8080).unwrap().0, "one");
        assert_eq!(asked_by_tcp(client, v6(host.addr), 8080).0, "two");
        client.tcp(host.addr, 9090).unwrap_err();

        net.published.push(port("", 9090, "10.0.1.5"));
        let errors = texts(&datapath.apply(vec![net]).await);
        assert!(errors.contains("9090/tcp: already published"), "{errors}");
    });
}
