//! The router's processes on a node: their start, confinement, replacement and removal.

use std::{fs, net::Ipv4Addr};

use cluster_tests::{
    Cluster, Host, field, is_alive,
    line::{contains_all, shoal, try_shoal},
    send, wait_for,
};
use nix::sys::signal::Signal;

const CREATE: &str = "service create -d --stop-grace-period 0s";
const WEB: &[&str] = &["http://web.test/"];

#[test]
fn the_http_router_on_every_node_can_reach_tasks_on_other_nodes() {
    let cluster = Cluster::formed(1, 1);
    let (manager, client) = (cluster.host(0), cluster.client());
    assert!(manager.router_pids().is_empty());
    shoal(manager, "network create -d overlay back");
    // The first service is in the default network.
    for (name, options) in [("web", ""), ("api", "--network back")] {
        let route =
            format!("--label shoal.route=http://{name}.test:80 --constraint node.role==worker");
        shoal(
            manager,
            &format!("{CREATE} --name {name} {route} {options} shoal/hello"),
        );
        for i in 0..cluster.len() {
            let body = client.wait_routed(cluster.addr(i), &[&format!("http://{name}.test/")]);
            assert!(field(&body, "task").unwrap().starts_with(name), "{body}");
        }
    }
    client.wait_routed(cluster.addr6(0), WEB);

    let worker = manager.worker_pids()[0];
    let status = fs::read_to_string(format!("/proc/{worker}/status")).unwrap();
    let confined = [
        "Uid:\t65533\t65533\t65533",
        "CapPrm:\t0000000000000000",
        "NoNewPrivs:\t1",
        "Seccomp:\t2",
    ];
    contains_all(&status, &confined);
    assert_eq!(
        fs::read_dir(format!("/proc/{worker}/root"))
            .unwrap()
            .count(),
        0
    );

    shoal(manager, "service rm web");
    let removed = || client.curl_via(cluster.addr(0), WEB).stderr;
    wait_for("the route to go", removed, |error| error.contains("404"));
    client
        .curl_via(cluster.addr(0), &["http://api.test/"])
        .success("the other route");
    shoal(manager, "service update -d --label-rm shoal.route api");
    for host in cluster.hosts() {
        wait_for("the router to stop", || host.router_pids(), Vec::is_empty);
        wait_for(
            "a clean doctor",
            || try_shoal(host, "doctor"),
            |output| output.status.success(),
        );
    }
}

#[test]
fn https_keeps_working_when_the_daemon_or_any_router_process_crashes() {
    let mut cluster = Cluster::formed(1, 1);
    let route = "--label shoal.route=web.test:80 --constraint node.role==manager";
    shoal(
        cluster.host(0),
        &format!("{CREATE} --name web {route} shoal/hello"),
    );
    let fetch_root = || cluster.host(0).try_shoal(&["router", "ca"]).stdout;
    let (pem, root) = (
        wait_for("the local CA", fetch_root, |pem| !pem.is_empty()),
        cluster.host(0).path("root.pem"),
    );
    std::fs::write(&root, pem).unwrap();
    let request = ["--cacert", &root, "https://web.test/"];
    cluster.client().wait_routed(cluster.addr(1), &request);
    let check = |cluster: &Cluster, event: &str| {
        cluster
            .client()
            .curl_via(cluster.addr(1), &request)
            .success(event);
    };
    let kill = |pids: Vec<u32>| {
        assert_eq!(pids.len(), 1);
        send(pids[0], Signal::SIGKILL);
        wait_for("its exit", || is_alive(pids[0]), |is_alive| !is_alive);
    };

    let first = cluster.host(1).worker_pids();
    kill(cluster.host(1).holder_pids());
    check(&cluster, "without the holder");
    let workers = || cluster.host(1).worker_pids();
    wait_for("a new worker to replace the first", workers, |pids| {
        pids.len() == 1 && *pids != first
    });

    cluster.host_mut(0).kill_daemon();
    cluster.host_mut(1).kill_daemon();
    kill(cluster.host(1).worker_pids());
    check(&cluster, "without the daemon, while the worker restarts");

    let saved = fs::read(format!("{}/agent/assignments", cluster.host(1).data_root())).unwrap();
    let saved = String::from_utf8_lossy(&saved);
    assert!(saved.contains("web.test") && !saved.contains("PRIVATE KEY"));
    let before = cluster.host(1).router_pids();
    cluster.host_mut(1).start();
    let status = || cluster.host(1).log();
    wait_for("the adoption", status, |log| {
        log.contains("kept the router's table")
    });
    check(&cluster, "after a restart without a manager");
    cluster.host_mut(0).start();
    cluster.wait_ready(0, 2);
    check(&cluster, "with a manager");
    assert_eq!(cluster.host(1).router_pids(), before);
}

#[test]
fn the_router_reports_a_port_conflict_until_it_is_resolved() {
    let mut host = Host::local();
    shoal(&host, "run -d --name old -p 443:80 shoal/hello");
    shoal(
        &host,
        &format!("{CREATE} --name web --label shoal.route=http://web.test:80 shoal/hello"),
    );
    let cause = "port 443 is in use by container old";
    let doctor = || try_shoal(&host, "doctor");
    wait_for("the cause", doctor, |output| output.stdout.contains(cause));
    let node = || shoal(&host, "route ls");
    wait_for("the cause on the manager", node, |routes| {
        routes.contains(cause)
    });

    shoal(&host, "rm -f old");
    host.network().wait_routed(Ipv4Addr::LOCALHOST, WEB);
    assert_eq!(host.router_pids().len(), 2);
    host.purge().unwrap();
    wait_for("the router to stop", || host.router_pids(), Vec::is_empty);
}

#[test]
fn a_router_whose_runtime_directory_is_removed_frees_its_ports() {
    let mut host = Host::local();
    shoal(
        &host,
        &format!("{CREATE} --name web --route http://web.test:80 shoal/hello"),
    );
    host.network().wait_routed(Ipv4Addr::LOCALHOST, WEB);

    host.stop_daemon();
    fs::remove_dir_all(host.path("run/router")).unwrap();
    wait_for("the router to stop", || host.router_pids(), Vec::is_empty);

    host.start();
    host.network().wait_routed(Ipv4Addr::LOCALHOST, WEB);
}
