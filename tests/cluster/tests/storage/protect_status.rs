//! `shoal status` guides a user through the loss of a protected volume's home.

use std::fs;

use cluster_tests::{
    Cluster, Host, Prometheus,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

use super::protect::{QUICK, project};
use crate::access::deploy_tokens::Holder;

/// Waits until the problems have exactly these `kinds`, and returns their messages.
#[track_caller]
fn wait_problems(host: &Host, kinds: &[&str]) -> String {
    let status = || try_shoal(host, "status --format {{.Kind}}:{{.Message}}").stdout;
    wait_for(&format!("the problems {kinds:?}"), status, |text| {
        let found = text.lines().filter_map(|line| line.split(':').next());
        // These depend on the test machine's disk and speed.
        let found =
            found.filter(|kind| !matches!(*kind, "disk_full" | "node_sick" | "replica_lagging"));
        found.eq(kinds.iter().copied())
    })
}

#[test]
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

#[test]
fn a_protected_volume_supports_the_usual_volume_operations() {
    let flags = ["--metrics-addr", ":9323", "--api-addr", "127.0.0.1:2376"];
    let cluster = Cluster::with_hosts(2, |_, host| Ok(host.with_args(&flags)));
    cluster.form(1);
    cluster.hosts().iter().for_each(load_busybox);
    let (host, other) = (cluster.host(0), cluster.host(1));
    shoal(host, "node update --availability pause node2");
    shoal(host, &project(host, QUICK, "x-protect: {every: 1s}"));
    shoal(host, "exec shop_db touch /data/rows");

    // The link stands for the leftovers of an interrupted merge, and must not be followed.
    shoal(host, "exec shop_db busybox ln -s rows /data/.shoal-merge");
    shoal(
        other,
        "run --rm --network none --volume shop_data:/data busybox:1 mkdir -p /data/photos/new",
    );
    let preview = || shoal(host, "volume merge --dry-run shop_data");
    wait_for("the other copy", preview, |text| text.contains("node2"));
    shoal(host, "volume merge shop_data");
    assert_eq!(shoal(host, "exec shop_db ls -A /data"), "photos\nrows\n");
    shoal(host, "node update --availability active node2");

    let (target, file) = (other.path("target"), other.path("recovery"));
    fs::create_dir(&target).unwrap();
    shoal(
        host,
        &format!("backup init {target} --recovery-file {file}"),
    );
    shoal(host, "backup run shop_data");
    check_dashboard(host);
    check_staging(host);

    shoal(host, "volume move shop_data node2");
    let files = || try_shoal(host, "exec shop_db ls /data").stdout;
    wait_for("the moved task", files, |files| files == "photos\nrows\n");
}

fn check_dashboard(host: &Host) {
    let config = include_str!("../../../../deploy/monitoring/prometheus.yml");
    let prometheus = Prometheus::start(host, config).unwrap();
    let dashboard = include_str!("../../../../deploy/monitoring/grafana-dashboard.json");
    let (_, row) = dashboard.split_once(r#""title": "Volumes""#).unwrap();

    let queries = row.split(r#""expr": ""#).skip(1);
    let answers: Vec<_> = queries
        .map(|rest| prometheus.wait_values(rest.split('"').next().unwrap()))
        .collect();
    assert_eq!(answers.len(), 4);
}

/// A token deploys a restored copy, and can undo a change but not weaken the protection.
fn check_staging(host: &Host) {
    shoal(
        host,
        "volume restore shop_data --from latest --as staging_data",
    );
    let token = shoal(
        host,
        "token create --role deploy --stack staging --allow image=busybox ci",
    );
    let holder = Holder {
        host,
        token: token.trim().to_owned(),
    };
    let deploy = |options: &str| {
        let command = project(host, QUICK, &format!("x-protect: {{{options}}}"));
        holder.shoal(&format!("{command} --project-name staging"))
    };

    deploy("").success("the first deployment");
    assert_eq!(shoal(host, "exec staging_db ls /data"), "photos\nrows\n");
    refused(&deploy("copies: 1"), "option \"copies\"");

    deploy("keep: all").success("a longer retention");
    deploy("").success("the previous spec");
    refused(&deploy("copies: 3"), "option \"keep\"");
}
