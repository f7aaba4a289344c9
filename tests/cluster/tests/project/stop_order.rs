//! A worker ends before its database in every operation that stops both.

use std::fs;

use cluster_tests::{
    Cluster, Host,
    line::{load_busybox, shoal},
    wait_for,
};

use super::variables::run;

/// The worker needs a second to finish its job, and then opens a connection to save it. The names
/// sort the database first. Its ledger is outside the volume, so that it survives a removal.
const COMPOSE: &str = r#"
name: shop
services:
  db:
    image: busybox:1
    init: true
    command: [nc, -ll, -p, "5432", -e, sh, -c, "head -n1 >>/ledger/jobs"]
    volumes: ["data:/data", "LEDGER:/ledger"]
    deploy: {update_config: {monitor: 200ms}}
  worker:
    image: busybox:1
    depends_on: [db]
    command: [sh, -c, "trap 'sleep 1; echo saved | nc -w 1 db 5432; exit' TERM; while :; do sleep 0.1; done"]
    volumes: ["data:/shared:ro"]
    deploy: {update_config: {monitor: 200ms}}
volumes: {data: }
"#;

/// Runs `line`, and waits until the ledger has one more job.
fn saves_job(host: &Host, line: &str) {
    let count = || {
        let jobs = fs::read_to_string(host.path("ledger/jobs"));
        jobs.unwrap_or_default().lines().count()
    };
    let before = count();
    if line.starts_with("project") {
        run(host, line);
    } else {
        shoal(host, line);
    }
    wait_for(line, count, |now| *now == before + 1);
}

fn deploy(host: &Host) {
    fs::create_dir_all(host.path("ledger")).unwrap();
    let text = COMPOSE.replace(
        "LEDGER:/ledger",
        &format!("{}:/ledger", host.path("ledger")),
    );
    fs::write(host.path("compose.yaml"), text).unwrap();
    run(host, "deploy --yes --no-check");
}

#[test]
fn a_worker_saves_its_job_before_its_project_is_stopped_renamed_or_removed() {
    let host = &Host::local();
    load_busybox(host);
    deploy(host);

    saves_job(host, "project stop");
    run(host, "project start");
    saves_job(host, "project rename --yes store");
    saves_job(host, "project rename --yes --undo store");
    run(host, "project -p store rm --yes");
    saves_job(host, "project rm --yes");
    deploy(host);
    saves_job(host, "project rm --volumes --yes");
}

#[test]
fn a_worker_saves_its_job_before_its_volume_moves() {
    let cluster = Cluster::formed(1, 1);
    cluster.hosts().iter().for_each(load_busybox);
    let host = cluster.host(0);
    // A host path would keep the database on its node, so this ledger is in the volume.
    let text = COMPOSE.replace(r#", "LEDGER:/ledger""#, "");
    fs::write(
        host.path("compose.yaml"),
        text.replace("/ledger/", "/data/"),
    )
    .unwrap();
    run(host, "deploy --yes --no-check");
    let node = |service| cluster.wait_running(0, service, 1).remove(0).node;
    let first = node("shop_db");
    let second = Cluster::hostname(usize::from(first == Cluster::hostname(0)));

    let lines = [
        (format!("volume move shop_data {second}"), &second),
        (format!("node update --availability drain {second}"), &first),
    ];
    for (index, (line, target)) in lines.iter().enumerate() {
        shoal(host, line);
        let nodes = || [node("shop_db"), node("shop_worker")];
        wait_for(line, nodes, |nodes| nodes.iter().all(|own| own == *target));
        let jobs = run(host, "project exec -T db cat /data/jobs");
        assert_eq!(jobs.matches("saved").count(), index + 1, "{line}");
    }
}
