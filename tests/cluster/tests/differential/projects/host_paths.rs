//! A host path that has files on only one of several nodes.

use std::fs;

use cluster_tests::{
    busybox_tar,
    line::{contains_all, shoal},
    wait_for,
};

use super::target::isolated_hosts;

const COMPOSE: &str = r"
name: app
volumes: {rows: , media: {driver_opts: {type: none, o: bind, device: /mnt/host/a}}}
x-common: &common
  image: busybox
  command: sleep 1000
  restart: always
  stop_grace_period: 0s
  deploy: {update_config: {monitor: 200ms}}
services:
  reader: {<<: *common, volumes: [/mnt/host/a:/data:ro], scale: 2}
  player: {<<: *common, volumes: [media:/data:ro]}
  writer: {<<: *common, volumes: [/mnt/host/new/:/data, rows:/rows]}
  db: {<<: *common, volumes: [rows:/rows]}
";

#[test]
fn a_service_runs_on_the_node_that_has_its_bind_mounted_files() {
    let (_machine, cluster) = isolated_hosts(3);
    cluster.form(1);
    cluster.import("busybox", busybox_tar);
    for (node, name) in [(2, "a"), (0, "new")] {
        let fill =
            format!("run --rm --network none -v /mnt/host/{name}:/data busybox touch /data/film");
        shoal(cluster.host(node), &fill);
    }
    let (manager, path) = (cluster.host(0), cluster.host(0).path("compose.yaml"));
    fs::write(&path, COMPOSE).unwrap();

    contains_all(
        &shoal(manager, &format!("deploy --yes -f {path}")),
        &[
            "has files on node3, so app_reader runs only there",
            "has files on node3, so app_player runs only there",
            "has files on node1, so app_writer runs only there",
            "Group on node1: app_db, app_writer",
        ],
    );
    for task in ["reader.1", "reader.2", "player.1", "writer.1"] {
        assert_eq!(
            shoal(manager, &format!("exec app_{task} ls /data")),
            "film\n"
        );
    }
    let plan = format!("deploy --plan -f {path}");
    contains_all(&shoal(manager, &plan), &["No changes"]);

    shoal(manager, "node rm --force node3");
    contains_all(&shoal(manager, &plan), &["No changes"]);
    wait_for(
        "the reason why the tasks wait",
        || shoal(manager, "service ps --no-trunc app_reader"),
        |tasks| tasks.matches("node.hostname==node3").count() == 2,
    );
}
