//! Maintenance and automatic rollbacks on two nodes, with failures.

use std::fs;

use cluster_tests::{
    Cluster,
    line::{contains_all, load_busybox, shoal, try_shoal},
    wait_for,
};

use super::maintenance::{finish, get, project, watching};

#[test]
fn maintenance_needs_no_tasks_and_survives_a_reboot() {
    let mut cluster = Cluster::formed(1, 1);
    cluster.hosts().iter().for_each(load_busybox);
    let host = cluster.host(0);
    fs::write(host.path("error.html"), "Sorry: {{message}}").unwrap();
    let deploy = project(host, 200, "x-error-pages: {503: error.html}");
    shoal(host, &deploy);
    shoal(host, "router update --hold-timeout 1s");
    shoal(host, "service scale shop_web=0");

    for (switch, text) in [
        ("off", "Sorry: the service has no ready task"),
        ("on", "Down for maintenance"),
    ] {
        shoal(host, &format!("project -p shop maintenance {switch}"));
        for router in cluster.hosts() {
            contains_all(&get(router, "/"), &[" 503 ", text]);
        }
    }

    for i in 0..2 {
        cluster.host_mut(i).cut_power();
    }
    for i in 0..2 {
        cluster.host_mut(i).boot();
        let page = wait_for(
            "the router",
            || get(cluster.host(i), "/"),
            |page| !page.is_empty(),
        );
        contains_all(&page, &["Down for maintenance"]);
    }

    let host = cluster.host(0);
    cluster.wait_ready(0, 2);
    shoal(host, "stack rm --detach=false shop");
    shoal(host, &deploy);
    contains_all(&get(host, "/"), &[" 200 "]);
}

#[test]
fn the_watch_covers_variables_all_routers_and_killed_clients() {
    let mut cluster = Cluster::formed(1, 1);
    cluster.hosts().iter().for_each(load_busybox);
    let host = cluster.host(0);
    shoal(
        host,
        &format!("node update --availability pause {}", cluster.node_id(1)),
    );
    shoal(host, &project(host, 200, "x-auto-rollback: true"));
    let fails = |line: &str| {
        let deployment = watching(host, line);
        for router in cluster.hosts() {
            get(router, "/?[1-10]");
        }
        let (code, text) = finish(deployment);
        contains_all(&text, &["20 of 20 requests"]);
        assert_eq!(code, Some(1));
        text
    };

    fails("project -p shop env set STATUS=500");
    wait_for(
        "the old value",
        || get(host, "/"),
        |page| page.contains(" 200 "),
    );

    let deploy = project(host, 500, "x-auto-rollback: true");
    let mut killed = watching(host, &deploy);
    killed.kill().unwrap();
    killed.wait().unwrap();
    wait_for(
        "the problem",
        || try_shoal(host, "status").stdout,
        |text| text.contains("did not finish"),
    );
    contains_all(&fails(&deploy), &["still live", "--rollback 1"]);

    cluster.host_mut(1).kill_daemon();
    cluster.wait_status(0, 1, "Down");
    let host = cluster.host(0);
    let deployment = watching(
        host,
        &project(host, 201, "x-auto-rollback: {monitor: 5s, min_requests: 3}"),
    );
    get(host, "/?[1-3]");
    let (code, text) = finish(deployment);
    contains_all(
        &text,
        &["0 of 3 requests failed", "did not report all its responses"],
    );
    assert_eq!(code, Some(0));
    contains_all(
        &try_shoal(host, "project -p shop maintenance on").stderr,
        &["is down"],
    );
}
