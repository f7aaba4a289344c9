//! Data that a removal or a new task would otherwise lose.

use std::fs;

use cluster_tests::{
    Cluster, Host,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

const COMPOSE: &str = r"
name: shop
services:
  queue:
    image: busybox:1
    command: httpd -f
    restart: always
    stop_signal: SIGKILL
    volumes: ['data:/data', /anonymous]
    deploy: {update_config: {monitor: 200ms}}
volumes: {data: {}}
";

fn shop() -> Host {
    let host = Host::local();
    load_busybox(&host);
    deploy(&host, COMPOSE);
    shoal(
        &host,
        "project -p shop exec queue touch /data/row /anonymous/row",
    );
    host
}

fn deploy(host: &Host, text: &str) {
    let file = host.path("compose.yaml");
    fs::write(&file, text).unwrap();
    shoal(host, &format!("deploy --yes --no-check -f {file}"));
}

#[test]
fn a_stopped_project_keeps_its_volumes_and_its_host_name() {
    let host = &shop();
    let hostname = || shoal(host, "project -p shop exec queue hostname");
    assert_eq!(hostname(), "queue\n");

    shoal(host, "project -p shop stop");
    wait_for("no container", || shoal(host, "ps -aq"), String::is_empty);
    let volumes = shoal(host, "volume ls -q");
    assert_eq!(volumes.lines().count(), 2);
    for name in volumes.lines() {
        let output = try_shoal(host, &format!("volume rm --force {name}"));
        refused(&output, "volume is in use by service shop_queue");
    }
    shoal(host, "project -p shop start");
    shoal(
        host,
        "project -p shop exec queue cat /data/row /anonymous/row",
    );
    assert_eq!(hostname(), "queue\n");

    // A volume that has become external outlasts the services that said so.
    deploy(
        host,
        &COMPOSE.replace("data: {}", "data: {name: shop_data, external: true}"),
    );
    shoal(host, "project -p shop rm --yes");
    let removal = shoal(host, "project -p shop rm --volumes --yes");
    contains_all(&removal, &["Kept volume shop_data: it is external"]);
    shoal(host, "volume rm shop_data");
}

#[test]
fn an_external_volume_without_a_home_outlasts_its_project() {
    let host = &Host::local();
    load_busybox(host);
    let global = COMPOSE.replace("deploy: {", "deploy: {mode: global, ");
    deploy(host, &global);
    let external = global.replace("data: {}", "data: {name: shop_data, external: true}");

    // The file protects the volume even before it is deployed.
    let file = host.path("compose.yaml");
    fs::write(&file, &external).unwrap();
    let remove = |flag: &str| try_shoal(host, &format!("project -f {file} rm -v{flag}"));
    wait_for(
        "the report of the volume",
        || remove(""),
        |plan| plan.stdout.contains("delete volume shop_data"),
    );
    refused(&remove("y"), "--accept detach:shop_data");
    deploy(host, &external);

    shoal(host, "project -p shop rm --yes");
    shoal(host, "project -p shop rm --volumes --yes");
    contains_all(&shoal(host, "volume ls -q"), &["shop_data"]);
}

#[test]
fn the_writes_before_an_undone_rename_are_deleted_only_with_consent() {
    let host = &shop();
    let rename = |line: &str| {
        shoal(
            host,
            &format!("project -f {} {line}", host.path("compose.yaml")),
        )
    };
    let assert_kept = |stack: &str| {
        for line in [
            format!("project -p {stack} rm -vy"),
            format!("stack rm -vy {stack}"),
        ] {
            refused(&try_shoal(host, &line), &format!("--accept detach:{stack}"));
        }
    };

    rename("rename --yes store");
    let advice = rename("rename --yes --undo store");
    assert!(!advice.contains("rm --volumes"), "{advice}");
    assert_kept("store");

    rename("-p store rename --yes --undo shop");
    assert_kept("shop");
    shoal(host, "project -p shop rm --yes");
    assert_kept("shop");
    refused(&try_shoal(host, "volume rm shop_data"), "the only copy");

    let removal = shoal(host, "project -p shop rm -vy --accept detach:shop");
    contains_all(&removal, &["Removed volume shop_data"]);
    shoal(host, "project -p store rm -vy");
}

#[test]
fn the_volume_of_a_removed_node_can_be_removed_once_no_service_uses_it() {
    let cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    shoal(
        host,
        "service create -d --name db --constraint node.role==worker --stop-grace-period 0s \
         --mount source=data,target=/data shoal/hello",
    );
    cluster.wait_running(0, "db", 1);
    shoal(host, "node rm --force node2");
    refused(&try_shoal(host, "volume rm data"), "in use by service db");

    shoal(host, "service rm db");
    assert_eq!(shoal(host, "volume rm data"), "data\n");
    wait_for(
        "the end of the record",
        || shoal(host, "volume ls --cluster -q"),
        String::is_empty,
    );
}
