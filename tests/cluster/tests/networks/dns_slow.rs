//! Requests between services by name, while daemons are killed and upgraded.

use cluster_tests::{Cluster, another_build, busybox_tar, line::shoal, wait_for};

use crate::networks::dns::{NO_RETRY, REQUESTS, requests_continue};

#[test]
fn service_discovery_survives_twenty_daemon_crashes_and_a_rolling_upgrade() {
    let mut cluster = Cluster::formed(1, 1);
    cluster.import("busybox:1", busybox_tar);
    let manager = cluster.host(0);
    shoal(manager, "network create --driver overlay app");
    let create =
        "service create --detach --mode global --network app --stop-grace-period 0s --name";
    shoal(manager, &format!("{create} web shoal/hello"));
    cluster.wait_running(0, "web", 2);
    let mut words: Vec<&str> = create.split(' ').collect();
    words.extend(["client", NO_RETRY, "busybox:1", "sh", "-c", REQUESTS]);
    manager.shoal(&words);
    let clients = cluster.wait_running(0, "client", 2);
    let all_continue = || {
        for task in &clients {
            requests_continue(task.pid);
        }
    };
    all_continue();

    for round in 0..20 {
        let host = cluster.host_mut(round % 2);
        host.kill_daemon();
        all_continue();
        host.start();
        cluster.wait_ready(0, 2);
        all_continue();
    }
    for i in [1, 0] {
        let host = cluster.host_mut(i);
        let old = host.resolver_pids();
        let build = another_build(host.dir()).unwrap();
        host.stop_daemon();
        host.set_binary(&build);
        host.start();
        let is_replaced = |new: &Vec<u32>| new.len() == 1 && *new != old;
        wait_for("a new resolver", || host.resolver_pids(), is_replaced);
        cluster.wait_ready(0, 2);
        all_continue();
    }

    shoal(cluster.host(0), "service rm web client");
    for host in cluster.hosts() {
        wait_for("the resolver's exit", || host.dns_pids(), Vec::is_empty);
    }
}
