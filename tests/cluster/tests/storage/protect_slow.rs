//! `shoal status` guides a user through the loss of a protected volume's home.

use cluster_tests::{
    Cluster, Host,
    line::{contains_all, load_busybox, shoal, try_shoal},
    wait_for,
};

use super::protect::{QUICK, project};

/// Waits until the problems have exactly these `kinds`, and returns their messages.
#[track_caller]
fn wait_problems(host: &Host, kinds: &[&str]) -> String {
    let status = || try_shoal(host, "status --format {{.Kind}}:{{.Message}}").stdout;
    wait_for(&format!("the problems {kinds:?}"), status, |text| {
        let found = text.lines().filter_map(|line| line.split(':').next());
        // These depend on the test machine's disk and speed.
        let found = found.filter(|kind| !matches!(*kind, "disk_full" | "replica_lagging"));
        found.eq(kinds.iter().copied())
    })
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_status_command_reports_each_stage_of_a_volume_failover() {
    let mut cluster = Cluster::formed(1, 1);
    cluster.hosts().iter().for_each(load_busybox);
    let host = cluster.host(0);
    shoal(host, "node update --availability pause node1");
    shoal(host, &project(host, QUICK, "x-protect: {every: 1s}"));
    shoal(host, "node update --availability active node1");
    shoal(host, "exec shop_db touch /data/rows");
    let lag = || shoal(host, "volume ls --cluster --format {{.Lag}}");
    wait_for("a replica", lag, |lag| lag.ends_with("s\n"));

    cluster.host_mut(1).cut_power();
    let host = cluster.host(0);
    let lost = wait_problems(host, &["node_down", "volume_waiting"]);
    contains_all(
        &lost,
        &["shoal volume failover shop_data", "loses any writes"],
    );

    shoal(host, "volume failover --yes shop_data");
    cluster.wait_running(0, "shop_db", 1);
    wait_problems(host, &["node_down", "volume_failed_over"]);

    cluster.host_mut(1).boot();
    let host = cluster.host(0);
    let status = || wait_problems(host, &["volume_failed_over"]);
    let saved = wait_for("the snapshot", status, |text| text.contains("To delete it"));
    let (_, command) = saved.split_once("To delete it: shoal ").unwrap();
    shoal(host, command.lines().next().unwrap());
    wait_problems(host, &[]);
}
