//! The point of a deployment, after other operations on its project.

use std::fs;

use cluster_tests::{
    Cluster, Host,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

const COMPOSE: &str = "
name: shop
x-restore-points: all
volumes: {plain: , single: {x-protect: {copies: 1}}, replicated: {x-protect: true}}
services:
  db:
    image: busybox:1
    command: sleep 999VERSION
    restart: always
    stop_grace_period: 0s
    healthcheck: {test: 'true', interval: 200ms}
    volumes: ['plain:/v/a', 'single:/v/b', 'replicated:/v/c']
    deploy: {update_config: {monitor: 200ms}}
";

/// Writes the project, and returns the command that deploys it.
fn release(host: &Host, version: &str) -> String {
    let path = host.path("compose.yaml");
    fs::write(&path, COMPOSE.replace("VERSION", version)).unwrap();
    format!("deploy --yes --quiet --file {path}")
}

/// Appends `text` to a file in each volume, and returns their contents.
fn append(host: &Host, text: &str) -> String {
    let script = format!("for v in /v/*; do printf '{text}' >>$v/rows; cat $v/rows; done");
    let exec = || host.try_shoal(&["exec", "shop_db.1", "sh", "-c", &script]);
    wait_for("the task", exec, |output| output.status.success()).stdout
}

#[test]
fn a_point_and_its_undo_are_restored_after_a_drain_and_a_move() {
    let cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    cluster.hosts().iter().for_each(load_busybox);
    let wait_on = |node: &str| {
        let homes = || shoal(host, "volume ls --cluster --format {{.Home}}");
        wait_for("the move", homes, |homes| homes.lines().eq([node; 3]));
        cluster.wait_running(0, "shop_db", 1);
    };
    shoal(host, "node update --availability pause node2");
    shoal(host, &release(host, "1"));
    shoal(host, "node update --availability active node2");
    append(host, "1");
    shoal(host, &release(host, "2"));
    append(host, "2");

    shoal(host, "node update --availability drain node1");
    wait_on("node2");
    append(host, "3");
    let roll_back = release(host, "2") + " --rollback --with-data";
    shoal(host, &roll_back);
    assert_eq!(append(host, ""), "111");

    shoal(host, "node update --availability active node1");
    shoal(host, "volume move shop_plain node1");
    wait_on("node1");
    shoal(host, "project -p shop restore --yes --undo");
    assert_eq!(append(host, ""), "123123123");

    // The error suggests the point only as long as it has its snapshots.
    let points = shoal(host, "project -p shop restore --list --quiet");
    let point = points.lines().last().unwrap();
    refused(&try_shoal(host, &roll_back), &format!("--point {point}"));
    shoal(host, &format!("volume snapshot rm shop_plain {point}"));
    refused(
        &try_shoal(host, &roll_back),
        "cannot be restored: it lacks volume shop_plain",
    );
}

#[test]
fn a_service_that_was_scaled_to_zero_for_a_deployment_runs_after_its_rollback() {
    let host = &Host::local();
    load_busybox(host);
    shoal(host, &release(host, "1"));
    append(host, "1");
    shoal(host, "project -p shop scale db=0");
    shoal(host, &release(host, "2"));
    append(host, "2");

    let request = serde_json::json!({"Rollback": true});
    let plan = host.api(
        "POST",
        "/swarm/stacks/shop/restore?dryRun=1",
        Some(&request),
    );
    let spec = &plan["Specs"][0];
    assert_eq!(spec["Mode"]["Replicated"]["Replicas"], 1);
    assert_eq!(spec["TaskTemplate"]["ContainerSpec"]["Args"][1], "9991");

    let plan = shoal(host, &(release(host, "2") + " --rollback --with-data"));
    contains_all(&plan, &["Scale service shop_db to 1"]);
    assert_eq!(append(host, ""), "111");
}
