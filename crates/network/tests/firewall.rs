//! Host firewalls that drop forwarded packets by default.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use crate::common;

use std::{net::TcpStream, os::fd::AsRawFd, time::Duration};

use common::*;
use shoal_network::{Datapath, NetworkState};

/// The iptables configuration of ufw and of Docker.
const IPTABLES: &str = "add table ip filter; \
    add chain ip filter FORWARD { type filter hook forward priority 0; policy drop; }";
const NFTABLES: &str = "add table inet mine; \
    add chain inet mine closed { type filter hook forward priority 0; policy drop; }";

fn nft(commands: &str) {
    sh(&format!("nft '{commands}'"));
}

fn published() -> NetworkState {
    let mut state = network("a", "10.0.1.0/24");
    state.vips = vec![vip("10.0.1.100", &["10.0.1.11"])];
    state.published = vec![publish(8001, "10.0.1.100", 80)];
    state
}

/// Lists a chain's rules, without its declaration.
fn rules(chain: &str) -> Vec<String> {
    let chain = sh(&format!("nft list chain {chain}"));
    let rules = chain.lines().map(str::trim);
    let rules = rules.filter(|rule| !rule.ends_with(['{', '}', ';']));
    rules.map(str::to_owned).collect()
}

/// Returns whether the client reaches the published port, and whether the container reaches the
/// client.
fn works(world: &World, container: &Container) -> (bool, bool) {
    let short = Duration::from_millis(300);
    let connect = || TcpStream::connect_timeout(&(HOST, 8001).into(), short).is_ok();
    (world.client.run(connect), container.pings(CLIENT))
}

#[test]
fn a_default_deny_firewall_blocks_published_ports_but_not_outbound_traffic() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let desired = [published()];
        apply(&datapath, &desired).await;
        let container = world.attached(&datapath, &[("a", "10.0.1.11")]).await;
        let _server = container.serve("me", 80);
        assert_eq!(works(&world, &container), (true, true));
        for (table, chain) in [
            (IPTABLES, "ip filter FORWARD"),
            (NFTABLES, "inet mine closed"),
        ] {
            nft(table);
            nft(&format!("add rule {chain} udp dport 99 drop"));
            assert_eq!(works(&world, &container), (false, false));
            assert_ne!(datapath.drift().await, []);
            apply(&datapath, &desired).await;
            assert_eq!(works(&world, &container), (false, true));
            let warnings = datapath.warnings().await;
            assert_eq!(warnings.len(), 1);
            assert!(warnings[0].contains("drops forwarded packets by default: other hosts reach"));
            let sent = datapath.kernel_work().await.transactions;
            apply(&datapath, &desired).await;
            assert_eq!(datapath.kernel_work().await.transactions, sent);

            // Rules that the administrator adds later also apply.
            let own = format!("add rule {chain} ip daddr {CLIENT} icmp type echo-request drop");
            nft(&own);
            apply(&datapath, &desired).await;
            let all = rules(chain);
            assert!(all.len() == 4 && all[1].contains("echo-request"), "{all:?}");
            assert!(
                all[2..].iter().all(|rule| rule.contains("stest1u*")),
                "{all:?}"
            );
            assert_eq!(works(&world, &container), (false, false));
            sh(&format!(
                "nft delete table {}",
                chain.rsplit_once(' ').unwrap().0
            ));
            assert_eq!(works(&world, &container), (true, true));
        }
    });
}

#[test]
fn published_ports_work_alongside_the_firewall_rules_of_docker() {
    in_world(|world| async move {
        let datapath = world.open().await;
        nft(IPTABLES);
        nft("add chain ip filter DOCKER; add rule ip filter FORWARD jump DOCKER");
        apply(&datapath, &[published()]).await;
        let container = world.attached(&datapath, &[("a", "10.0.1.11")]).await;
        let _server = container.serve("me", 80);
        assert_eq!(works(&world, &container), (true, true));
        assert!(datapath.warnings().await.is_empty());
        assert_eq!(rules("ip filter FORWARD").len(), 3);
        datapath.close().await;
        let errors = Datapath::remove_all(world.config.clone()).await;
        assert!(errors.is_empty(), "{}", texts(&errors));
        assert_eq!(rules("ip filter FORWARD"), ["jump DOCKER"]);
    });
}

#[test]
fn removing_docker_keeps_ports_open_unless_its_chain_filtered_them() {
    in_world(|mut world| async move {
        world.config.firewall_file = Some(world.config.exec_root.join("firewall.json"));
        let mut datapath = world.open().await;
        apply(&datapath, &[published()]).await;
        let container = world.attached(&datapath, &[("a", "10.0.1.11")]).await;
        let _server = container.serve("me", 80);

        for (filtered, is_open) in [(99, true), (8001, false)] {
            nft(IPTABLES);
            nft(&format!(
                "add chain ip filter DOCKER; add chain ip filter DOCKER-USER; \
                 add rule ip filter DOCKER-USER tcp dport {filtered} drop"
            ));
            apply(&datapath, &[published()]).await;
            datapath.close().await;

            nft(&format!("delete table ip filter; {IPTABLES}"));
            datapath = world.open().await;
            apply(&datapath, &[published()]).await;
            assert_eq!(works(&world, &container), (is_open, true));
            assert_eq!(datapath.host_faults().await.is_empty(), is_open);
        }

        // A firewall that is enabled later has nothing to do with Docker.
        datapath.close().await;
        nft("delete table ip filter");
        let datapath = world.open().await;
        apply(&datapath, &[published()]).await;
        nft(IPTABLES);
        apply(&datapath, &[published()]).await;
        assert!(datapath.host_faults().await.is_empty());
    });
}

#[test]
fn a_published_port_that_ufw_allows_only_for_input_is_a_fault() {
    in_world(|world| async move {
        let datapath = world.open().await;
        nft(&format!("{IPTABLES}; add chain ip filter ufw-user-input"));
        for (rule, is_fault) in [
            ("ufw-user-input tcp dport 22 accept", false),
            ("ufw-user-input udp dport 8001 accept", false),
            ("ufw-user-input tcp dport 8001 accept", true),
            ("FORWARD tcp dport 8001 accept", false),
        ] {
            nft(&format!("add rule ip filter {rule}"));
            apply(&datapath, &[published()]).await;
            let faults = datapath.host_faults().await.concat();
            assert_eq!(
                faults.ends_with("ufw route allow proto tcp to any port 8001"),
                is_fault,
                "{rule}"
            );
        }
    });
}

#[test]
fn shoal_does_not_override_the_firewall_rules_of_an_administrator() {
    in_world(|world| async move {
        let datapath = world.open().await;
        nft(IPTABLES);
        nft("add chain ip filter user; add rule ip filter FORWARD jump user");
        nft("add rule ip filter user iifname \"stest1u*\" tcp dport 443 accept");
        let before = sh("nft list table ip filter");
        apply(&datapath, &[published()]).await;
        assert_eq!(sh("nft list table ip filter"), before);
        assert!(datapath.warnings().await.is_empty());
        let container = world.attached(&datapath, &[("a", "10.0.1.11")]).await;
        assert!(
            !container.pings(CLIENT),
            "the administrator's rule was bypassed"
        );
        nft("flush chain ip filter user");
        apply(&datapath, &[published()]).await;
        assert!(container.pings(CLIENT));
        // Our rules are removed with the last network.
        apply(&datapath, &[]).await;
        assert_eq!(rules("ip filter FORWARD"), ["jump user"]);
    });
}

/// Creates a machine on another interface of the host. It reaches the client only if the host
/// forwards its packets.
fn neighbour(world: &World, name: &str, net: u8) -> Container {
    let neighbour = Container::new();
    let ns = format!(
        "/proc/{}/fd/{}",
        std::process::id(),
        neighbour.ns.as_raw_fd()
    );
    sh(&format!(
        "ip link add {name} type veth peer name in0 netns {ns}; ip addr add 203.0.113.{net}/30 dev {name}; \
         ip link set {name} up"
    ));
    let own = net + 1;
    neighbour.run(|| {
        sh(&format!(
            "ip addr add 203.0.113.{own}/30 dev in0; ip link set in0 up; ip route add default via 203.0.113.{net}"
        ));
    });
    world.client.run(|| {
        sh(&format!("ip route add 203.0.113.{own} via {HOST}"));
    });
    neighbour
}

#[test]
fn shoal_does_not_forward_traffic_between_existing_host_interfaces() {
    in_world(|world| async move {
        let before = neighbour(&world, "eth1", 1);
        assert!(!before.pings(CLIENT));
        let datapath = world.open().await;
        apply(&datapath, &[published()]).await;
        let container = world.attached(&datapath, &[("a", "10.0.1.11")]).await;
        let _server = container.serve("me", 80);
        assert_eq!(works(&world, &container), (true, true));
        assert!(!before.pings(CLIENT) && container.pings("203.0.113.2".parse().unwrap()));
        // Interfaces that are added later are not restricted.
        let later = neighbour(&world, "eth2", 9);
        assert!(later.pings(CLIENT));

        // The same holds after a daemon restart.
        datapath.close().await;
        let datapath = world.open().await;
        apply(&datapath, &[published()]).await;
        assert_eq!(datapath.drift().await, []);
        assert!(!before.pings(CLIENT) && later.pings(CLIENT));
        sh("nft flush set inet shoal-test1 strangers");
        assert_ne!(datapath.drift().await, []);
        apply(&datapath, &[published()]).await;
        assert!(!before.pings(CLIENT));
        datapath.close().await;
        assert!(Datapath::remove_all(world.config.clone()).await.is_empty());
        assert!(!later.pings(CLIENT));
    });
}

#[test]
fn a_host_that_is_already_a_router_keeps_forwarding_traffic() {
    in_world(|world| async move {
        sh("sysctl -qw net.ipv4.ip_forward=1");
        let neighbour = neighbour(&world, "eth1", 1);
        let datapath = world.open().await;
        apply(&datapath, &[published()]).await;
        assert!(neighbour.pings(CLIENT));
    });
}

#[test]
fn the_host_forwards_traffic_from_non_shoal_bridges() {
    in_world(|world| async move {
        let machine = neighbour(&world, "eth1", 1);
        // sysfs shows the interfaces of the namespace that mounted it.
        sh(
            "mount -t sysfs none /sys; ip link add br0 type bridge; ip link set br0 up; \
            ip addr flush dev eth1; ip link set eth1 master br0; ip addr add 203.0.113.1/30 dev br0",
        );
        let datapath = world.open().await;
        apply(&datapath, &[published()]).await;
        assert!(machine.pings(CLIENT));
    });
}
