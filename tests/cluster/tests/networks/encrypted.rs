//! Encrypted overlay networks.

use std::collections::BTreeSet;

use cluster_tests::{
    Cluster, Host, Role, TaskLine, fetch, field,
    line::{shoal, try_shoal},
    wait_for,
};

use super::flows::table::{self, Event};

const SUBNET: &str = "10.77.0.";

fn create(host: &Host) {
    let vni = "com.docker.network.driver.overlay.vxlanid_list=4242";
    shoal(
        host,
        &format!(
            "network create --driver overlay --subnet {SUBNET}0/24 --opt encrypted --opt {vni} sealed"
        ),
    );
}

/// Returns the numbers of plaintext and encrypted overlay packets received since [`count`].
fn counted(host: &Host) -> (u64, u64) {
    let output = host
        .in_network("nft")
        .args(["-j", "list", "table", "inet", "watch"])
        .output()
        .expect("run nft");
    let table: serde_json::Value = serde_json::from_slice(&output.stdout).expect("a table");
    let counters = table["nftables"].as_array().into_iter().flatten();
    let packets: Vec<u64> = counters
        .filter_map(|object| object["counter"]["packets"].as_u64())
        .collect();
    (packets[0], packets[1])
}

fn count(host: &Host) {
    let rules = "table inet watch {
        counter clear { }
        counter sealed { }
        chain in {
            type filter hook input priority -300;
            udp dport 4789 @th,96,24 4242 counter name clear
            udp dport 4790 counter name sealed
        }
    }";
    let done = host.in_network("nft").arg(rules).status().expect("run nft");
    assert!(done.success());
}

/// Checks that every task reaches all tasks through the service's VIP.
fn all_meet(host: &Host, tasks: &[TaskLine]) {
    let format = "{{range .Endpoint.VirtualIPs}}{{println .Addr}}{{end}}";
    let output = host.try_shoal(&["service", "inspect", "--format", format, "web"]);
    let addresses = output.stdout.lines();
    let mut vips = addresses.filter_map(|addr| Some(addr.split_once('/')?.0));
    let vip = vips.find(|addr| addr.starts_with(SUBNET));
    let url = format!("http://{}/", vip.expect("an address in the network"));
    for from in tasks {
        let answers = || {
            let pages = (0..12).map(|_| fetch(from, &url, ""));
            let named = pages.filter_map(|page| field(&page, "task").map(str::to_owned));
            named.collect::<BTreeSet<_>>()
        };
        let all = format!("answers by all on {}", from.node);
        wait_for(&all, answers, |names| names.len() == tasks.len());
    }
}

#[test]
#[ignore = "needs a kernel with WireGuard"]
fn with_wireguard_flows_follow_their_tasks() {
    table::check(&Event::ALL, true);
}

#[test]
#[ignore = "needs a kernel with WireGuard"]
fn with_wireguard_the_traffic_between_nodes_is_encrypted() {
    let mut cluster = Cluster::new(2);
    cluster.form(1);
    cluster.hosts().iter().for_each(count);
    create(cluster.host(0));
    shoal(
        cluster.host(0),
        "service create --detach --mode global --network sealed --name web --publish 8080:80 shoal/hello",
    );
    let tasks = cluster.wait_running(0, "web", 2);
    all_meet(cluster.host(0), &tasks);
    for host in cluster.hosts() {
        let (clear, sealed) = counted(host);
        assert!(
            clear == 0 && sealed > 0,
            "{clear} in the clear, {sealed} encrypted"
        );
        assert!(!shoal(host, "doctor").contains("encrypted"));
    }

    let meet_again = |cluster: &Cluster| {
        cluster.wait_ready(0, 2);
        let both = || cluster.running(0, "web");
        all_meet(
            cluster.host(0),
            &wait_for("both tasks", both, |tasks| tasks.len() == 2),
        );
    };
    // A restarted daemon reuses the key. After a power cut, it generates a new one.
    cluster.host_mut(1).kill_daemon();
    cluster.host_mut(1).start();
    meet_again(&cluster);
    cluster.host_mut(1).cut_power();
    cluster.wait_status(0, 1, "Down");
    cluster.host_mut(1).boot();
    meet_again(&cluster);

    shoal(cluster.host(0), "service rm web");
    wait_for(
        "the network's removal",
        || {
            let removed = cluster.host(0).try_shoal(&["network", "rm", "sealed"]);
            removed.status.success()
        },
        |is_gone| *is_gone,
    );
    for host in cluster.hosts() {
        // The rebooted host no longer has this table.
        let watch = ["delete", "table", "inet", "watch"];
        drop(host.in_network("nft").args(watch).output());
        wait_for(
            "the port to be free",
            || {
                let ports = host
                    .in_network("ss")
                    .args(["-Hlun"])
                    .output()
                    .expect("run ss");
                String::from_utf8_lossy(&ports.stdout).into_owned()
            },
            |ports| !ports.contains(":4790"),
        );
    }
}

#[test]
#[ignore = "needs a kernel without WireGuard"]
fn without_wireguard_an_encrypted_network_cannot_span_two_nodes() {
    let cluster = Cluster::new(2);
    cluster.init(0, &[]);
    create(cluster.host(0));
    shoal(
        cluster.host(0),
        "service create --detach --network sealed --name web --publish 8080:80 shoal/hello",
    );
    cluster.wait_running(0, "web", 1);
    let get = || cluster.host(0).get("http://127.0.0.1:8080/");
    wait_for("a response", get, Result::is_ok).unwrap();
    cluster.join(1, Role::Worker, 0);
    cluster.wait_ready(0, 2);
    shoal(cluster.host(0), "service scale --detach web=2");
    let why = wait_for(
        "the pending task's reason",
        || {
            shoal(
                cluster.host(0),
                "service ps --no-trunc --format {{.Error}} web",
            )
        },
        |why| why.contains("WireGuard"),
    );
    assert!(why.contains("on 2 nodes"), "{why}");
    let said = cluster.host(0).try_shoal(&["doctor"]).stdout;
    assert!(said.contains("this node has no WireGuard"), "{said}");
    assert!(cluster.host(0).get("http://127.0.0.1:8080/").is_ok());
}

/// Forms a swarm of two nodes at public addresses. Returns the warnings of `init` and `join`.
fn form_at_public_addresses(cluster: &Cluster) -> [String; 2] {
    for (host, address) in cluster
        .hosts()
        .iter()
        .zip(["203.0.113.1/24", "203.0.113.2/24"])
    {
        let add = ["address", "add", address, "dev", "eth0"];
        assert!(host.in_network("ip").args(add).status().unwrap().success());
    }

    let init = try_shoal(cluster.host(0), "swarm init --advertise-addr 203.0.113.1");
    let token = cluster.token(0, Role::Worker);
    let join = try_shoal(
        cluster.host(1),
        &format!("swarm join --token {token} 203.0.113.1"),
    );
    assert!(join.status.success(), "{init:?} {join:?}");
    cluster.wait_ready(0, 2);
    [init.stderr, join.stderr]
}

fn remove_public_addresses(cluster: &Cluster) {
    for host in cluster.hosts() {
        let flush = ["address", "flush", "to", "203.0.113.0/24"];
        assert!(
            host.in_network("ip")
                .args(flush)
                .status()
                .unwrap()
                .success()
        );
    }
}

fn has_vxlan_socket(host: &Host) -> bool {
    let sockets = host.in_network("ss").arg("-Hlun").output().unwrap();
    String::from_utf8_lossy(&sockets.stdout).contains(":4789 ")
}

/// Waits until the first node's published port has reached the tasks on both nodes.
fn reach_both_tasks(cluster: &Cluster) {
    let mut seen = BTreeSet::new();
    let count = || {
        let page = cluster
            .client()
            .get(&cluster.url(0, 8080))
            .unwrap_or_default();
        seen.extend(field(&page, "task").map(str::to_owned));
        seen.len()
    };
    wait_for("responses from both tasks", count, |count| *count == 2);
}

#[test]
#[ignore = "needs a kernel with WireGuard"]
fn with_wireguard_a_new_swarm_is_encrypted() {
    let cluster = Cluster::new(2);
    let manager = cluster.host(0);
    // Docker's client knows nothing of the setting, so this is the daemon's default.
    let address = cluster.addr(0).to_string();
    manager.docker(&["swarm", "init", "--advertise-addr", &address]);
    cluster.join(1, Role::Worker, 0);
    cluster.wait_ready(0, 2);

    shoal(
        manager,
        "service create --mode global --name web -p 8080:80 shoal/hello",
    );
    shoal(
        manager,
        "service create --mode global --name bridged shoal/hello",
    );
    // An update from Docker's client, which omits the encryption setting, must preserve it.
    manager.docker(&["swarm", "update", "--task-history-limit", "3"]);
    reach_both_tasks(&cluster);
    shoal(manager, "doctor --containers");
    assert!(!cluster.hosts().iter().any(has_vxlan_socket));

    for encrypt in [false, true] {
        shoal(manager, &format!("swarm update --encrypt={encrypt}"));
        for host in cluster.hosts() {
            wait_for(
                "the new tunnels",
                || has_vxlan_socket(host),
                |plain| *plain != encrypt,
            );
        }
        reach_both_tasks(&cluster);
    }
}

#[test]
#[ignore = "needs a kernel without WireGuard"]
fn without_wireguard_a_swarm_on_public_addresses_causes_a_warning() {
    let cluster = Cluster::new(2);
    let error = try_shoal(cluster.host(0), "swarm init --encrypt").refusal("init");
    assert!(error.contains("this kernel has no WireGuard"), "{error}");

    let [init, _] = form_at_public_addresses(&cluster);
    let warns =
        |text: &String| text.contains("is not encrypted") && text.contains("vxlan-nodes-only");
    assert!(warns(&init), "{init}");
    wait_for(
        "the worker's warnings",
        || try_shoal(cluster.host(1), "doctor").stderr,
        warns,
    );

    let error = try_shoal(cluster.host(0), "swarm update --encrypt").refusal("update");
    assert!(error.contains("has no WireGuard"), "{error}");
    remove_public_addresses(&cluster);
}
