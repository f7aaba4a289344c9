//! Joins from behind NAT. `tests/vm/home.sh` tests the traffic, which needs kernel WireGuard.

use cluster_tests::{Cluster, Network, Output, Role, wait_for};

/// Makes a host send from 192.168.1.10, which is translated to its address on the switch.
pub(super) fn put_at_home(network: &Network, outside: std::net::Ipv4Addr) {
    let script = format!(
        "ip -6 address flush dev eth0
        ip address add 192.168.1.10/24 dev eth0
        ip route replace 10.200.7.0/24 dev eth0 src 192.168.1.10
        nft 'add table ip home
            add chain ip home outbound {{ type nat hook postrouting priority 100; }}
            add rule ip home outbound oifname eth0 snat to {outside} fully-random
            add chain ip home inbound {{ type filter hook input priority 0; }}
            add rule ip home inbound tcp dport 22 accept
            add rule ip home inbound iifname eth0 ip daddr {outside} ct state new drop'"
    );
    sh(network, &script);
}

fn sh(network: &Network, script: &str) {
    let output = network
        .command("sh")
        .args(["-ec", script])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Starts a manager, and `count` hosts that are each behind their own NAT.
fn with_homes(count: usize) -> Cluster {
    let cluster = Cluster::with_hosts(count + 1, |index, host| {
        if index > 0 {
            put_at_home(
                host.network(),
                [10, 200, 7, u8::try_from(index + 1)?].into(),
            );
        }
        Ok(host)
    });
    cluster.init(0, &[]);
    cluster
}

fn join(cluster: &Cluster, index: usize, role: Role) -> Output {
    let (token, manager) = (cluster.token(0, role), cluster.cluster_addr(0));
    cluster
        .host(index)
        .try_shoal(&["swarm", "join", "--token", &token, &manager])
}

#[track_caller]
pub(super) fn assert_needs_vpn(output: Output, cause: &str) {
    let error = output.refusal(cause);
    assert!(
        error.contains(cause) && error.contains("Tailscale"),
        "{error}"
    );
}

#[test]
fn only_the_workers_of_one_home_join_from_behind_nat() {
    let cluster = with_homes(2);
    let manager = cluster.host(0);
    let run = |line: &str| manager.try_shoal(&line.split(' ').collect::<Vec<_>>());

    assert_needs_vpn(join(&cluster, 1, Role::Manager), "not a manager");
    join(&cluster, 1, Role::Worker).success("the first home");
    assert_needs_vpn(join(&cluster, 2, Role::Worker), "different NAT routers");
    assert_eq!(cluster.wait_ready(0, 2).len(), 2);
    assert_needs_vpn(run("node promote node2"), "not a manager");
    assert_needs_vpn(run("node retire --yes node1"), "not a manager");
    assert!(
        run("node ls")
            .stderr
            .contains("node2 (192.168.1.10) is behind NAT")
    );

    run("service create -d --name web --constraint node.role==worker --route http://web.test:80 shoal/hello")
        .success("service create");
    for line in ["route ls", "status", "doctor"] {
        let has_fix = |output: &Output| format!("{output:?}").contains("swarm update --encrypt");
        wait_for(line, || run(line), has_fix);
    }
    assert!(run("route ls").stdout.contains("waiting"));
    assert!(
        !run("router inspect")
            .success("router inspect")
            .contains("node2")
    );
}

#[test]
fn a_translated_node_is_not_behind_nat_if_the_manager_has_a_route_to_it() {
    let cluster = with_homes(1);
    sh(
        cluster.host(0).network(),
        "ip route add 192.168.1.10 dev eth0",
    );

    join(&cluster, 1, Role::Manager).success("swarm join");
    cluster.wait_ready(0, 2);
}
