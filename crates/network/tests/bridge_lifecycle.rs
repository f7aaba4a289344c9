//! Linux bridges across restarts, upgrades and changes by other programs.

use std::net::Ipv6Addr;

use shoal_network::{Addresses6, AttachError, Bridge, BridgeMode, Datapath, NetworkState, Subnet6};

use crate::{
    bridge::{FIRST, GATEWAY, SECOND, bridge_with, docker0},
    common::{cluster::*, *},
    ipv6::asked_by_tcp,
};

#[test]
fn a_container_keeps_its_routing_table_across_a_daemon_restart() {
    in_world(|world| async move {
        let before = sh("ip -br link");
        let datapath = world.open().await;
        let desired = [docker0(Bridge::default())];
        apply(&datapath, &desired).await;
        let first = world.attached(&datapath, &[("a", "172.17.0.2")]).await;
        let routes = first.run(|| sh("ip route replace default via 172.17.0.9; ip route"));
        datapath.close().await;
        let datapath = world.open().await;
        apply(&datapath, &desired).await;
        first.attach(&datapath, &[("a", "172.17.0.2")]).await;
        assert_eq!(datapath.kernel_work().await.transactions, 0);
        assert_eq!(first.run(|| sh("ip route")), routes);
        datapath.disconnect("a", FIRST, "").await.unwrap();
        datapath.close().await;
        let errors = Datapath::remove_all(world.config.clone()).await;
        assert!(errors.is_empty(), "{}", texts(&errors));
        assert_eq!(sh("ip -br link"), before);
    });
}

#[test]
fn external_changes_to_a_bridge_are_detected_and_repaired() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let desired = [docker0(Bridge::default())];
        apply(&datapath, &desired).await;
        let first = world.attached(&datapath, &[("a", "172.17.0.2")]).await;
        let _server = first.serve("first", 80);
        for damage in [
            "ip link set docker0 down",
            "ip addr flush dev docker0",
            "ip route del 172.17.0.0/16",
            "ip link set docker0 mtu 1000",
            "ip link set vethsac110002 nomaster",
            "ip link set vethsac110002 down",
            "sysctl -qw net.ipv4.conf.docker0.route_localnet=0",
            "ip link del docker0",
            "nft flush ruleset",
        ] {
            sh(damage);
            assert_ne!(datapath.drift().await, [], "not detected: {damage}");
            apply(&datapath, &desired).await;
            wait_for(damage, || first.pings(CLIENT));
            let greeting = Connection::open(ip("127.0.0.1"), 8080).unwrap().greeting;
            assert_eq!(greeting.1, GATEWAY, "after {damage}");
        }
    });
}

#[test]
fn a_container_that_reuses_an_ip_address_is_reachable_at_once() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(&datapath, &[docker0(Bridge::default())]).await;
        let _previous = world.attached(&datapath, &[("a", "172.17.0.2")]).await;
        let second = world.attached(&datapath, &[("a", "172.17.0.3")]).await;
        assert!(ping(FIRST) && second.pings(FIRST));
        datapath.detach("a", FIRST, "").await.unwrap();
        let mut endpoints = group(&[("a", "172.17.0.2")]);
        endpoints.endpoints[0].mac = Some([2, 0, 0, 0, 0, 7]);
        let next = Container::new();
        let attached = datapath.attach(next.ns.try_clone().unwrap(), endpoints);
        attached.await.unwrap();
        assert!(ping(FIRST) && second.pings(FIRST));
    });
}

#[test]
fn only_the_port_of_a_deleted_container_loses_its_name() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(&datapath, &[docker0(Bridge::default())]).await;
        let is_named_after_deleting = async |owner: &str| {
            datapath.deleted(owner);
            // Jobs run in order.
            datapath.kernel_work().await;
            sh("ip -br link").contains("vethsac110002")
        };

        let first = world.attached(&datapath, &[("a", "172.17.0.2")]).await;
        datapath.detach("a", FIRST, "").await.unwrap();
        assert!(is_named_after_deleting("another").await);
        first.attach(&datapath, &[("a", "172.17.0.2")]).await;
        assert!(is_named_after_deleting("").await);

        datapath.detach("a", FIRST, "").await.unwrap();
        assert!(!is_named_after_deleting("").await);
        let _next = world.attached(&datapath, &[("a", "172.17.0.2")]).await;
        assert!(ping(FIRST));
    });
}

#[test]
fn a_bridge_of_another_program_is_left_alone() {
    in_world(|world| async move {
        sh("ip link add docker0 type bridge; ip addr add 172.18.0.1/16 dev docker0");
        let before = sh("ip addr show docker0");
        let datapath = world.open().await;
        let overlapping = bridge_with("b", "172.18.0.0/16", Bridge::default());
        let errors = datapath
            .apply(vec![docker0(Bridge::default()), overlapping])
            .await;
        assert_eq!(errors.len(), 1, "{}", texts(&errors));
        assert!(texts(&errors).contains("overlaps the host's route to 172.18.0.0/16"));
        assert!(sh("ip addr show br-a").contains("172.17.0.1/16"));
        let warnings = datapath.warnings().await.concat();
        assert!(warnings.contains("is named br-a"), "{warnings}");
        let first = world.attached(&datapath, &[("b", "172.18.0.2")]).await;
        let second = world.attached(&datapath, &[("b", "172.18.0.3")]).await;
        assert!(first.pings(CLIENT) && second.pings(ip("172.18.0.2")));
        datapath.close().await;
        let errors = Datapath::remove_all(world.config.clone()).await;
        assert!(errors.is_empty(), "{}", texts(&errors));
        assert_eq!(sh("ip addr show docker0"), before);
        assert!(!sh("ip link").contains("br-a"));
    });
}

#[test]
fn a_routed_network_becomes_a_bridge_after_its_last_container_disconnects() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let mode = BridgeMode::Routed;
        let routed = docker0(Bridge {
            mode,
            ..Bridge::default()
        });
        apply(&datapath, &[routed]).await;
        let first = world.attached(&datapath, &[("a", "172.17.0.2")]).await;
        let _server = first.serve("first", 80);
        let mut open = world.client.run(|| Connection::open(HOST, 8080)).unwrap();
        datapath.close().await;

        let datapath = world.open().await;
        let desired = [docker0(Bridge::default())];
        apply(&datapath, &desired).await;
        let second = world.attached(&datapath, &[("a", "172.17.0.3")]).await;
        open.say().unwrap();
        assert_eq!(second.tcp(FIRST, 80).unwrap().1, SECOND);
        assert!(datapath.warnings().await.concat().contains("is routed"));
        for addr in [FIRST, SECOND] {
            assert!(!sh("ip link").contains("docker0"));
            datapath.detach("a", addr, "").await.unwrap();
            apply(&datapath, &desired).await;
        }
        assert!(!sh("ip link").contains("stest1u"));
        let next = world.attached(&datapath, &[("a", "172.17.0.2")]).await;
        let _server = next.serve("next", 80);
        assert!(sh("ip route get 172.17.0.2").contains("docker0"));
        assert_eq!(world.client.tcp(HOST, 8080).unwrap().0, "next");
    });
}

#[test]
fn overlay_networks_keep_their_published_ports_when_bridge_networks_are_reloaded() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let mut overlay = network("overlay", "10.0.1.0/24");
        overlay.vips = vec![vip("10.0.1.100", &["10.0.1.2"])];
        overlay.published = vec![publish(9090, "10.0.1.100", 80)];
        apply(&datapath, &[overlay]).await;
        let task = world.attached(&datapath, &[("overlay", "10.0.1.2")]).await;
        let _server = task.serve("task", 80);
        datapath.close().await;
        sh("nft flush chain inet shoal-test1 guard");
        let datapath = world.open().await;
        let desired = vec![docker0(Bridge::default())];
        let errors = datapath.apply_beside(desired, |id| id == "overlay").await;
        assert!(errors.is_empty(), "{}", texts(&errors));
        assert!(sh("nft list chain inet shoal-test1 guard").contains("drop"));
        assert_eq!(world.client.tcp(HOST, 9090).unwrap().0, "task");
    });
}

#[test]
fn a_bridge_carries_ipv6() {
    in_cluster(1, |cluster| async move {
        let ip6 = |text: &str| text.parse::<Ipv6Addr>().unwrap();
        let host = &cluster.hosts[0];
        host.sh(&format!("ip route add default via {}", v6(OUTSIDE)));
        let datapath = host.open().await;
        let addrs = [(FIRST, ip6("fd00:1::2")), (SECOND, ip6("fd00:1::3"))];
        let state = NetworkState {
            ipv6: true,
            subnet6: Some(Subnet6 {
                subnet: "fd00:1::/64".parse().unwrap(),
                gateway: ip6("fd00:1::1"),
                host_access: true,
                addrs: Addresses6::Listed(addrs.into()),
            }),
            ..docker0(Bridge::default())
        };
        apply(&datapath, &[state]).await;
        let (first, second) = (Container::new(), Container::new());
        first.attach(&datapath, &[("a", "172.17.0.2")]).await;
        second.attach(&datapath, &[("a", "172.17.0.3")]).await;
        let _servers = (
            first.serve("first", 80),
            cluster.client.serve("outside", 80),
        );
        for (from, to, port, seen) in [
            (&cluster.client, v6(host.addr), 8080, v6(OUTSIDE)),
            (&second, ip6("fd00:1::2"), 80, ip6("fd00:1::3")),
            (&host.inside, ip6("fd00:1::2"), 80, ip6("fd00:1::1")),
            (&second, v6(OUTSIDE), 80, v6(host.addr)),
            (&second, v6(host.addr), 8080, ip6("fd00:1::1")),
            (&first, v6(host.addr), 8080, ip6("fd00:1::1")),
        ] {
            assert_eq!(asked_by_tcp(from, to, port).1, seen, "{to} {port}");
        }
        assert_eq!(datapath.diff().await, []);
    });
}

#[test]
fn attaching_a_container_fails_when_the_bridge_has_no_free_ports() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(&datapath, &[docker0(Bridge::default())]).await;
        // Fill the bridge's ports with both ends of veth pairs. The interface group lets one
        // command delete them all.
        sh(
            "for n in $(seq 512); do echo link add a$n group 7 master docker0 type veth peer name b$n; \
            [ $n = 512 ] || echo link set b$n master docker0; done | ip -batch -",
        );
        let container = Container::new();
        let endpoints = group(&[("a", "172.17.0.2")]);
        let attached = datapath.attach(container.ns.try_clone().unwrap(), endpoints);
        let error = attached.await.unwrap_err();
        sh("ip link del group 7");
        assert!(matches!(error, AttachError::BridgeFull(_)), "{error}");
    });
}
