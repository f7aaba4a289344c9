//! Hosts whose firewall has reject rules, and providers that limit the hops of their replies.

use std::net::UdpSocket;

use shoal_network::blocked_ranges;

use crate::common::*;

fn load(table: &str, rules: &str, other_chains: &str) {
    let hook = "type filter hook forward priority 0";
    sh(&format!(
        "nft 'table inet {table} {{ {other_chains} chain filter_FORWARD {{ {hook}; {rules}; }}; }}'"
    ));
}

#[test]
fn outbound_container_traffic_is_allowed_even_if_the_host_firewall_rejects_by_default() {
    in_world(|world| async move {
        let (datapath, desired) = (world.open().await, [network("a", "10.0.1.0/24")]);
        apply(&datapath, &desired).await;
        let container = world.attached(&datapath, &[("a", "10.0.1.11")]).await;
        let _server = world.client.serve("outside", 80);

        for end in [
            "reject",
            "counter drop; udp dport 98 accept",
            "meta l4proto tcp reject with tcp reset; reject",
            "jump refuse",
        ] {
            let rules = format!("udp dport 99 drop; {end}");
            load("mine", &rules, "chain refuse { counter; reject; };");
            assert_ne!(datapath.drift().await, [], "{end}");
            apply(&datapath, &desired).await;

            container.tcp(CLIENT, 80).expect(end);
            let chain = sh("nft list chain inet mine filter_FORWARD");
            assert!(chain.find("dport 99") < chain.find("stest1u"), "{chain}");
            assert!(datapath.host_faults().await.is_empty());
            let warnings = datapath.warnings().await.concat();
            assert!(warnings.contains("nft insert rule inet mine"), "{warnings}");

            // Any change of the ruleset makes the datapath read the chain again.
            sh("nft add chain inet mine unused");
            assert_eq!(datapath.drift().await, [], "{end}");
            sh("nft delete table inet mine");
        }
    });
}

#[test]
fn the_firewall_warning_suggests_a_command_that_unblocks_containers() {
    in_world(|world| async move {
        let (datapath, desired) = (world.open().await, [network("a", "10.0.1.0/24")]);
        load(
            "mine",
            "jump common",
            "chain common { tcp dport 22 accept; reject; };",
        );
        apply(&datapath, &desired).await;
        let container = world.attached(&datapath, &[("a", "10.0.1.11")]).await;
        let _server = world.client.serve("outside", 80);
        assert!(container.tcp(CLIENT, 80).is_err());

        let fault = datapath.host_faults().await.concat();
        sh(fault.split_once("save the rules: ").expect(&fault).1);
        apply(&datapath, &desired).await;

        container.tcp(CLIENT, 80).unwrap();
        assert!(datapath.host_faults().await.is_empty());
    });
}

#[test]
fn shoal_warns_if_it_cannot_configure_firewalld_to_allow_container_traffic() {
    in_world(|world| async move {
        // This hides the machine's system bus.
        sh("mount -t tmpfs none /run");
        let (datapath, desired) = (world.open().await, [network("a", "10.0.1.0/24")]);
        load("firewalld", "reject", "");
        apply(&datapath, &desired).await;

        let fault = datapath.host_faults().await.concat();
        assert!(fault.contains("--add-interface=stest1u+"), "{fault}");
        assert!(!sh("nft list table inet firewalld").contains("stest1u"));

        sh("nft insert rule inet firewalld filter_FORWARD iifname 'stest1u*' accept");
        apply(&datapath, &desired).await;
        assert!(datapath.host_faults().await.is_empty());
    });
}

#[test]
fn a_firewall_that_blocks_link_local_tcp_is_reported_as_faulty() {
    in_world(|world| async move {
        let (datapath, desired) = (world.open().await, [network("a", "10.0.1.0/24")]);
        let to = "ip daddr 169.254.0.0/16";

        for (jump, rule, is_blocked) in [
            (
                to,
                format!("{to} meta l4proto tcp reject with tcp reset"),
                true,
            ),
            (to, "drop".to_owned(), true),
            ("", format!("{to} ip protocol tcp drop"), true),
            (to, "tcp dport 80 drop".to_owned(), false),
            ("oifname eth0", format!("{to} drop"), false),
        ] {
            sh(&format!(
                "nft 'table ip mine {{ chain provider {{ {rule}; }}; \
                 chain out {{ type filter hook output priority 0; {jump} jump provider; }}; }}'"
            ));
            apply(&datapath, &desired).await;

            let expected = usize::from(is_blocked);
            assert_eq!(blocked_ranges().unwrap().len(), expected, "{rule}");
            assert_eq!(datapath.host_faults().await.len(), expected, "{rule}");
            sh("nft delete table ip mine");
        }
    });
}

#[test]
fn the_daemon_does_not_warn_about_overridden_firewall_rules() {
    in_world(|world| async move {
        let (datapath, desired) = (world.open().await, [network("a", "10.0.1.0/24")]);

        for (earlier, expected_faults) in [
            ("accept", 0),
            ("ip daddr 169.254.0.0/16 accept", 0),
            ("ip daddr 169.254.0.2 accept", 1),
            ("ip daddr 169.254.0.0/16 udp dport 53 accept", 1),
            ("ip daddr 10.0.0.0/8 accept", 1),
        ] {
            sh(&format!(
                "nft 'table inet mine {{ chain provider {{ ip daddr 169.254.0.0/16 drop; }}; \
                 chain out {{ type filter hook output priority 0; {earlier}; jump provider; }}; }}'"
            ));
            apply(&datapath, &desired).await;

            let faults = datapath.host_faults().await;
            assert_eq!(faults.len(), expected_faults, "{earlier}: {faults:?}");
            sh("nft delete table inet mine");
        }
    });
}

#[test]
fn the_host_does_not_forward_replies_with_an_expired_ttl() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(&datapath, &[network("a", "10.0.1.0/24")]).await;
        let container = world.attached(&datapath, &[("a", "10.0.1.11")]).await;
        let bind = || {
            let socket = UdpSocket::bind("0.0.0.0:7000").unwrap();
            let timeout = std::time::Duration::from_secs(30);
            socket.set_read_timeout(Some(timeout)).unwrap();
            socket
        };
        let (server, client) = (world.client.run(bind), container.run(bind));

        let mut buffer = [0];
        client.send_to(&buffer, (CLIENT, 7000)).unwrap();
        let (_, peer) = server.recv_from(&mut buffer).unwrap();
        for hops in [1_u8, 2] {
            server.set_ttl(hops.into()).unwrap();
            server.send_to(&[hops], peer).unwrap();
        }

        client.recv_from(&mut buffer).unwrap();
        assert_eq!(buffer, [2]);
    });
}
