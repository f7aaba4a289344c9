//! The services of a project share volumes that have three copies.

use std::{fs, process::Command};

use cluster_tests::{
    Cluster, DEADLINE, inside,
    line::{contains_all, load_busybox, shoal, try_shoal},
    wait_for, wait_up_to,
};

use super::journal::{directory, is_replicated};
use crate::access::deploy_tokens::Holder;

const PROJECT: &str = "name: shop
x-common: &common
  image: busybox:1
  command: sleep 1000
  restart: always
  stop_grace_period: 0s
  healthcheck: {test: 'true', interval: 1s}
services:
  db:
    <<: *common
    volumes: ['data:/data', 'files:/files', /cache]
    deploy: {update_config: {monitor: 300ms}}
  web:
    <<: *common
    volumes: ['files:/files']
    deploy: {replicas: 2, update_config: {monitor: 300ms}}
volumes:
  data: {x-protect: {copies: 3, every: 2s, failover: auto}}
  files: {x-protect: {failover: auto}}
";

#[test]
fn a_compose_project_keeps_its_data_through_repeated_failovers() {
    let mut cluster = Cluster::with_hosts(3, |_, host| {
        Ok(host.with_args(&["--api-addr", "127.0.0.1:2376"]))
    });
    cluster.form(3);
    cluster.hosts().iter().for_each(load_busybox);
    let host = cluster.host(0);
    shoal(host, "node update --availability pause node1");
    deploy(&cluster, "first", PROJECT);
    shoal(host, "node update --availability active node1");

    for line in [
        "exec shop_db touch /data/rows /files/photo /cache/page",
        "volume snapshot create shop_data good",
        "exec shop_db rm /data/rows",
        "service create --detach --no-resolve-image --name reader --mode global \
         --stop-grace-period 0s --mount src=shop_files,dst=/files,readonly busybox:1 sleep 1000",
    ] {
        shoal(host, line);
    }
    wait_replicas(&cluster);
    shoal(host, "volume restore shop_data --from good");
    let first = wait_home(&cluster, None);
    wait_replicas(&cluster);

    let pid = cluster.wait_running(0, "shop_db", 1)[0].pid.to_string();
    let mut nft = Command::new("nsenter");
    nft.args(["--net", "--target", &pid, "nft", "list", "ruleset"]);
    let listed = nft.output().unwrap();
    assert!(listed.status.success(), "{listed:?}");
    contains_all(
        &String::from_utf8_lossy(&listed.stdout),
        &["@leases accept"],
    );

    cluster.host_mut(first).cut_power();
    let second = wait_home(&cluster, Some(first));
    deploy(&cluster, "second", &PROJECT.replace("1000", "2000"));
    cluster.host_mut(first).boot();
    wait_replicas(&cluster);

    let (host, readers) = (cluster.host(0), cluster.wait_running(0, "reader", 3));
    let reader = readers
        .iter()
        .find(|task| task.node == Cluster::hostname(second))
        .unwrap();
    assert_eq!(inside(reader, &["ls", "/files"]), "photo\n");
    shoal(host, "volume failover --force -y shop_files");
    assert!(
        cluster
            .running(0, "reader")
            .iter()
            .all(|task| task.id != reader.id)
    );
    let third = wait_home(&cluster, Some(second));
    wait_replicas(&cluster);

    shoal(host, "exec shop_db touch /files/last");
    let node = Cluster::hostname(third);
    shoal(host, &format!("node update --availability drain {node}"));
    let fourth = wait_home(&cluster, Some(third));
    assert!(directory(&cluster, fourth, "shop_files/_data/last").exists());
    cluster.wait_running(0, "reader", 2);

    // The empty volumes of the global service are not worth a snapshot.
    let snapshots = try_shoal(host, "volume snapshot ls shop_files").stdout;
    assert!(
        snapshots.contains("diverged-") && !snapshots.contains("before-restore"),
        "{snapshots}"
    );
}

/// Deploys `project` with a new deploy token.
fn deploy(cluster: &Cluster, token: &str, project: &str) {
    let path = cluster.host(0).path("compose.yaml");
    fs::write(&path, project).unwrap();
    Holder::new(cluster.host(0), token, &["image=busybox"])
        .shoal(&format!("deploy --yes --quiet --file {path}"))
        .success("deploy");
}

#[track_caller]
fn wait_replicas(cluster: &Cluster) {
    let look = || cluster.host(0).api("GET", "/swarm/volumes/shop_data", None);
    wait_for("two current replicas", look, |volume| {
        is_replicated(volume)
            && volume["Replicas"][1].is_object()
            && volume["FailoverArmed"] == true
    });
}

/// Waits until all tasks run with their data on one host other than `former`, and returns it.
#[track_caller]
fn wait_home(cluster: &Cluster, former: Option<usize>) -> usize {
    let list = "stack ps shop --filter desired-state=running --format {{.Node}}:{{.CurrentState}}:{{.Error}}";
    let home = |tasks: &String| {
        (0..3).find(|host| {
            let running = format!("{}:Running", Cluster::hostname(*host));
            Some(*host) != former && tasks.matches(&running).count() == 3
        })
    };
    let tasks = || try_shoal(cluster.host(0), list).stdout;
    let tasks = wait_up_to(2 * DEADLINE, "the tasks", tasks, |tasks| {
        home(tasks).is_some()
    });

    shoal(cluster.host(0), "exec shop_db ls /data/rows /files/photo");
    shoal(cluster.host(0), "exec shop_web ls /files/photo");
    home(&tasks).unwrap()
}
