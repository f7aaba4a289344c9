//! The router's failures that take a timeout to resolve.

use std::{fs, net::Ipv4Addr};

use cluster_tests::{Cluster, DEADLINE, Host, is_alive, line::shoal, send, wait_up_to};
use nix::sys::signal::Signal;

const CREATE: &str = "service create -d --stop-grace-period 0s --name web";
const PLAIN: &[&str] = &["http://plain.test/"];

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_rebooted_worker_needs_a_manager_before_it_can_serve_https() {
    let mut cluster = Cluster::formed(1, 1);
    let (manager, router) = (cluster.host(0), cluster.addr(1));
    // The password is "sesame".
    let users = "ann:$2b$04$ZcSncQZui/uWIIVlkeQyr.llNhH365n4rCppf2j6aya4IYiDM03YG\n";
    fs::write(manager.path("users"), users).unwrap();
    shoal(
        manager,
        &format!("secret create users {}", manager.path("users")),
    );
    let routes = "--route http://plain.test:80 --route http://plain.test/admin:80,auth=users --route secure.test:80";
    shoal(
        manager,
        &format!("{CREATE} {routes} --constraint node.role==worker shoal/hello"),
    );
    let admin = ["--user", "ann:sesame", "http://plain.test/admin"];
    let secure = ["--insecure", "https://secure.test/"];
    cluster.client().wait_routed(router, &admin);
    cluster.client().wait_routed(router, &secure);

    cluster.host_mut(0).kill_daemon();
    cluster.host_mut(1).cut_power();
    cluster.host_mut(1).boot();
    // The node first waits a minute for a manager.
    let request = || cluster.client().curl_via(router, PLAIN);
    wait_up_to(2 * DEADLINE, "the saved routes", request, |output| {
        output.status.success()
    });
    let refusal = cluster.client().curl_via(router, &admin).refusal("a login");
    assert!(refusal.contains("401"), "{refusal}");
    cluster.client().curl_via(router, &secure).refusal("HTTPS");

    cluster.host_mut(0).start();
    cluster.client().wait_routed(router, &admin);
    cluster.client().wait_routed(router, &secure);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn an_unresponsive_router_worker_process_is_replaced() {
    let host = Host::local();
    shoal(
        &host,
        &format!("{CREATE} --route http://plain.test:80 shoal/hello"),
    );
    host.network().wait_routed(Ipv4Addr::LOCALHOST, PLAIN);
    let worker = host.worker_pids()[0];
    send(worker, Signal::SIGSTOP);
    shoal(
        &host,
        "service update -d --route-add http://new.test:80 web",
    );
    host.network()
        .wait_routed(Ipv4Addr::LOCALHOST, &["http://new.test/"]);
    assert!(!is_alive(worker));
}
