//! `shoal deploy` on several nodes: services that share data run on one node.

use std::fs;

use cluster_tests::{
    Cluster, busybox_tar,
    line::{contains_all, refused, shoal, try_shoal},
    wait_for,
};

/// Each writer creates a file that is named after its task, so a restart cannot recreate it.
const COMPOSE: &str = r"
name: app
volumes: {rows: , uploads: }
x-common: &common
  image: busybox
  command: sh -c 'touch /data/$$HOSTNAME; exec sleep 1000'
  stop_grace_period: 0s
  deploy: {update_config: {monitor: 200ms}}
services:
  db: {<<: *common, volumes: [rows:/data]}
  nginx: {<<: *common, volumes: [uploads:/data:ro]}
  web: {<<: *common, volumes: [uploads:/data], scale: 2, depends_on: [nginx]}
";

/// Returns the files that the first task of `service` sees, once there are at least `count`.
#[track_caller]
fn files(cluster: &Cluster, service: &str, count: usize) -> String {
    let line = format!("exec app_{service}.1 find /data -type f");
    let list = || try_shoal(cluster.host(0), &line).stdout;
    wait_for("the files", list, |files| files.lines().count() >= count)
}

#[test]
fn services_move_together_with_their_shared_volumes() {
    let cluster = Cluster::formed(1, 1);
    cluster.import("busybox", busybox_tar);
    let (manager, path) = (cluster.host(0), cluster.host(0).path("compose.yaml"));
    let deploy = |more: &str| {
        fs::write(&path, format!("{COMPOSE}{more}")).unwrap();
        try_shoal(manager, &format!("deploy --yes -f {path}"))
    };

    let bound = |node| {
        let placement = format!("{{placement: {{constraints: [node.hostname=={node}]}}}}");
        format!("  {node}: {{image: busybox, volumes: [rows:/data], deploy: {placement}}}\n")
    };
    refused(
        &deploy(&["node1", "node2"].map(bound).concat()),
        "no node meets all constraints",
    );
    assert_eq!(shoal(manager, "service ls --quiet"), "");

    let plan = deploy("").success("the first deployment");
    contains_all(
        &plan,
        &[
            "Volume app_rows starts empty",
            "Group on node1",
            "Group on node2",
        ],
    );
    let written = files(&cluster, "db", 1) + &files(&cluster, "nginx", 2);
    let names: Vec<&str> = written
        .lines()
        .map(|file| file.trim_start_matches("/data"))
        .collect();

    let backup = "  backup: {<<: *common, volumes: [rows:/data/a:ro, uploads:/data/b:ro]}\n";
    let plan = deploy(backup).success("the connecting deployment");
    contains_all(&plan, &["volume app_rows moves from"]);
    assert!(!plan.contains("starts empty"), "{plan}");
    contains_all(&files(&cluster, "backup", 3), &names);

    let home = cluster.running(0, "app_backup").remove(0).node;
    shoal(manager, &format!("node update --availability drain {home}"));
    for (service, replicas) in [
        ("app_db", 1),
        ("app_nginx", 1),
        ("app_web", 2),
        ("app_backup", 1),
    ] {
        wait_for(
            "the moved tasks",
            || cluster.running(0, service),
            |tasks| tasks.len() == replicas && tasks.iter().all(|task| task.node != home),
        );
    }
    contains_all(&files(&cluster, "backup", 3), &names);
    contains_all(
        &deploy(backup).success("the same deployment"),
        &["No changes"],
    );
}

#[test]
fn services_run_on_the_node_that_already_has_their_volumes() {
    let cluster = Cluster::formed(1, 1);
    cluster.import("busybox", busybox_tar);
    let (manager, path) = (cluster.host(0), cluster.host(0).path("compose.yaml"));
    fs::write(&path, COMPOSE).unwrap();

    let volumes = ["app_rows", "app_uploads"];
    for volume in volumes {
        shoal(cluster.host(1), &format!("volume create {volume}"));
    }
    wait_for(
        "both groups on the node of their volumes",
        || shoal(manager, &format!("deploy --plan -f {path}")),
        |plan| plan.matches("Group on node2").count() == 2,
    );
    for volume in volumes {
        shoal(
            cluster.host(1),
            &format!("run --rm --network none -v {volume}:/data busybox touch /data/seed"),
        );
    }

    shoal(manager, &format!("deploy --yes -f {path}"));
    for service in ["db", "nginx"] {
        contains_all(&files(&cluster, service, 1), &["/data/seed"]);
    }
}
