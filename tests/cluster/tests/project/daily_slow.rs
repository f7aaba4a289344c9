//! Daily commands during a deployment and a drain, on a protected volume.

use std::fs;

use cluster_tests::{
    Cluster,
    line::{refused, shoal},
    wait_for,
};

use super::{
    one_off::Background,
    previews::{Job, PROJECT, deploy},
};

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn daily_commands_cooperate_with_deployments_and_drains() {
    let cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    let job = Job::enable(host, "--stack shop");
    let project = |line: &str| job.ok(host, &format!("project -p shop {line}"));
    let text = PROJECT
        .replace("data: {}", "data: {x-protect: {every: 2s}}")
        .replace(", /cache", "");
    shoal(host, "node update --availability pause node1");
    job.ok(host, &deploy(host, "shop", &text));
    shoal(host, "node update --availability active node1");

    // The deployment lasts until the file exists.
    let step = "pre_start: [{command: sh -c 'touch /data/began; until test -e /data/go; do sleep 1; done'}]";
    let text = text.replace("restart: always", &format!("restart: always\n    {step}"));
    let command = job.command(host, &deploy(host, "shop", &text));
    let deployment = Background::spawn(command, host.path("deploy.log"), "");
    wait_for(
        "the migration",
        || project("exec web ls /data"),
        |files| files.contains("began"),
    );
    for line in ["restart", "scale web=0"] {
        refused(
            &job.run(host, &format!("project -p shop {line}")),
            "is deploying shop now",
        );
    }
    project("exec web touch /data/go");
    deployment.ends(0, "");

    let replicas = format!("{}/volumes/.replicas", host.data_root());
    wait_for(
        "a replica",
        || fs::read_dir(&replicas).map_or(0, Iterator::count),
        |count| *count == 1,
    );
    let mut command = job.command(host, "project -p shop run web sh -c");
    command.arg("echo once >>/data/runs; echo began; until test -e /data/end; do sleep 1; done");
    let client = Background::spawn(command, host.path("run.log"), "began");
    assert_eq!(project("exec web cat /data/runs"), "once\n");

    // The group's move waits for the command.
    shoal(host, "node update --availability drain node2");
    project("exec web sleep 3");
    project("exec --detach web touch /data/end");
    client.ends(0, "began");
    wait_for(
        "the move",
        || shoal(host, "ps"),
        |list| list.contains("shop_web.1"),
    );
    cluster.wait_running(0, "shop_web", 1);
    assert_eq!(project("run web cat /data/runs"), "once\n");
    wait_for(
        "the removal",
        || shoal(cluster.host(1), "ps -a"),
        |list| !list.contains("-run-"),
    );
}
