//! Recovery from wrong clocks, expired node certificates and changed addresses.

use cluster_tests::{
    Cluster, Role,
    line::{refused, shoal, try_shoal},
    wait_for,
};

fn with_clocks(managers: usize, workers: usize) -> Cluster {
    let cluster = Cluster::with_hosts(managers + workers, |_, host| host.with_clock());
    cluster.form(managers);
    cluster
}

/// Restarts all daemons, so that no connection remains, with clocks that are `days` ahead.
fn restart_at(cluster: &mut Cluster, days: i64) {
    for i in 0..cluster.len() {
        cluster.host_mut(i).kill_daemon();
    }
    for i in 0..cluster.len() {
        cluster.host(i).set_clock(days * 86_400);
        cluster.host_mut(i).start();
    }
}

#[track_caller]
fn wait_status(cluster: &Cluster, text: &str) {
    let status = || try_shoal(cluster.host(0), "status").stdout;
    wait_for(text, status, |status| status.contains(text));
}

/// Proves that there is a leader, and that every node is connected to it.
fn run_on_all(cluster: &Cluster, name: &str) {
    let create = format!("service create -d --name {name} --mode global shoal/hello");
    let created = || {
        try_shoal(cluster.host(0), &create);
        try_shoal(cluster.host(0), "service ls").stdout
    };
    wait_for("the service", created, |list| list.contains(name));
    cluster.wait_running(0, name, cluster.len());
}

#[test]
fn a_cluster_keeps_working_after_its_clocks_are_set_back() {
    let mut cluster = with_clocks(1, 1);
    restart_at(&mut cluster, 80);
    for host in cluster.hosts() {
        wait_for(
            "a renewal",
            || host.log(),
            |log| log.contains("new node certificate"),
        );
    }
    run_on_all(&cluster, "early");

    restart_at(&mut cluster, 0);
    run_on_all(&cluster, "corrected");
    wait_status(&cluster, "80 days ahead");
    let host = cluster.host(0);
    let job = [
        "--mode=replicated-job",
        "--schedule=@every 2s",
        "shoal/hello",
    ];
    host.shoal(&[&["service", "create", "-d", "--name=job"][..], &job].concat());
    let next_run = || {
        shoal(
            host,
            "service inspect -f {{.JobStatus.Schedule.NextRun}} job",
        )
    };
    let (early, tasks) = (next_run(), shoal(host, "service ps -q corrected"));

    shoal(host, "swarm reset-clock");
    let first = next_run();
    wait_for("the next time", next_run, |next| *next > first);
    assert!(next_run() < early);
    shoal(host, "service rm job");
    wait_status(&cluster, "No problems");
    assert_eq!(shoal(host, "service ps -q corrected"), tasks);
}

#[test]
fn a_cluster_recovers_after_its_lagging_clocks_are_corrected() {
    let mut cluster = with_clocks(1, 1);
    restart_at(&mut cluster, -400);
    wait_status(&cluster, "400 days ahead");

    restart_at(&mut cluster, 0);
    run_on_all(&cluster, "corrected");
    wait_status(&cluster, "No problems");
}

#[test]
fn nodes_can_recover_from_expired_certificates() {
    let mut cluster = with_clocks(3, 1);
    let (id, old_token) = (cluster.node_id(3), cluster.token(0, Role::Worker));
    shoal(cluster.host(0), "swarm join-token --rotate worker");
    let (token, addr) = (cluster.token(0, Role::Worker), cluster.cluster_addr(0));

    restart_at(&mut cluster, 100);
    wait_status(&cluster, "its certificate is valid only from");
    refused(&cluster.try_join(3, &old_token, &addr), "valid join token");
    shoal(cluster.host(0), &format!("node promote {id}"));
    refused(&cluster.try_join(3, &token, &addr), "join-token manager");
    shoal(cluster.host(0), &format!("node demote {id}"));

    cluster.try_join(3, &token, &addr).success("joining again");
    run_on_all(&cluster, "renewed");
    assert_eq!(cluster.node_id(3), id);
    wait_status(&cluster, "No problems");
}

#[test]
fn nodes_keep_their_identity_after_an_address_change() {
    let mut cluster = Cluster::formed(3, 1);
    let (token, remote) = (cluster.token(0, Role::Worker), cluster.cluster_addr(0));
    let join = |addr: &str| format!("swarm join --token {token} --advertise-addr {addr} {remote}");
    for i in [3, 2] {
        let (id, old) = (cluster.node_id(i), cluster.addr(i));
        cluster.host_mut(i).kill_daemon();
        let new = cluster.renumber(i, 20 + i).to_string();
        cluster.host_mut(i).start();
        wait_status(&cluster, &format!("advertised address {old}"));

        let host = cluster.host(i);
        refused(&try_shoal(host, &join("10.200.7.77")), "has no address");
        shoal(host, &join(&new));
        refused(&try_shoal(host, &join(&new)), "already part of a swarm");
        wait_status(&cluster, "No problems");
        assert_eq!(cluster.node_id(i), id);
    }

    let managers = || try_shoal(cluster.host(0), "node ls").stdout;
    wait_for("two followers", managers, |list| {
        list.matches("Reachable").count() == 2
    });
}
