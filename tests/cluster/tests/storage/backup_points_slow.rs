//! Restore points of a project on several nodes, with elections, a lost home and lost data.

use std::{
    fs,
    process::Output,
    thread::{self, JoinHandle},
    time::Duration,
};

use cluster_tests::{
    Cluster, Host, busybox_tar,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for, wait_up_to,
};

use super::{
    backup_points::{newest_point, restic},
    protect::{QUICK, project},
    restic::{init_directory, sh},
};

const TIMEOUT: Duration = Duration::from_mins(4);

/// `web` writes each number to its own volume, and then sends it to `db`.
const PROJECT: &str = r#"
name: shop
services:
  db:
    image: busybox:1
    command: [nc, -ll, -p, "5432", -e, sh, -c, "head -1 >>/data/log"]
    restart: always
    volumes: ["rows:/data"]
    deploy: {placement: {constraints: [node.role==worker]}}
  web:
    image: busybox:1
    command: [sh, -c, "for n in $$(seq 99999); do echo $$n >>/data/log; echo $$n | nc db 5432; sleep 0.3; done"]
    restart: always
    volumes: ["media:/data"]
    deploy: {placement: {constraints: [node.role==manager]}}
volumes: {rows: {}, media: {}}
"#;

/// Starts `line` on `host`, and stops the restic of `worker` while it performs `verb`. Returns the
/// command and restic's PID, or `None` if restic has started and exited between two polls.
fn stop_restic(
    host: &Host,
    worker: &Host,
    line: &str,
    verb: &str,
) -> Option<(JoinHandle<Output>, String)> {
    let mut command = host.in_network(cluster_tests::binary());
    command
        .args(["--host", &host.socket()])
        .args(line.split(' '));
    let run = thread::spawn(move || command.output().unwrap());

    // The process may exit soon, so one command both finds and stops it.
    let stop = format!(
        "pkill -STOP --echo -P {} -f '^/restic {verb}' | grep -o 'pid .*' | tr -dc 0-9",
        worker.daemon_pid()
    );
    while !run.is_finished() {
        let pid = sh(host.dir(), &stop);
        if !pid.is_empty() {
            return Some((run, pid));
        }
    }

    let output = run.join().unwrap();
    assert!(output.status.success(), "{output:?}");
    None
}

/// Runs `line`, and kills the leader while the worker's restic performs `verb`.
fn run_through_election(cluster: &mut Cluster, line: &str, verb: &str) {
    let via = (cluster.leader(0) + 1) % 3;
    let attempt = || stop_restic(cluster.host(via), cluster.host(3), line, verb);
    let (run, pid) = wait_up_to(TIMEOUT, verb, attempt, Option::is_some).unwrap();

    let leader = cluster.leader(via);
    cluster.host_mut(leader).kill_daemon();
    cluster.wait_new_leader((leader + 1) % 3, leader);
    cluster.host_mut(leader).start();
    sh(
        cluster.host(via).dir(),
        &format!("kill -CONT {} || true", pid.trim()),
    );

    let output = run.join().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_point_is_of_one_instant_after_an_election_and_incomplete_without_a_home() {
    let mut cluster = Cluster::formed(3, 1);
    cluster.import("busybox:1", busybox_tar);
    let (host, file) = (cluster.host(0), cluster.host(0).path("compose.yaml"));
    init_directory(host);
    fs::write(&file, PROJECT).unwrap();
    shoal(host, &format!("deploy --yes --file {file}"));

    run_through_election(&mut cluster, "backup run shop", "backup");
    let point = newest_point(cluster.host(0));
    let [row, upload] = ["shop_rows", "shop_media"].map(|name| {
        let id = point["volumes"][name]["Backup"]["id"].as_str().unwrap();
        let last = restic(
            cluster.host(0),
            &format!("volumes/{name}"),
            &format!("dump {id} /data/log | tail -1"),
        );
        last.trim().parse::<u64>().unwrap()
    });
    assert!((row..=row + 1).contains(&upload), "{row} and {upload}");
    run_through_election(&mut cluster, "backup verify --start shop_rows", "restore");

    cluster.host_mut(3).kill_daemon();
    let host = cluster.host(0);
    refused(
        &try_shoal(host, "backup run shop_media"),
        "lacks volume shop_rows",
    );
    contains_all(&shoal(host, "backup ls shop"), &["incomplete"]);
    let point = newest_point(host);
    assert!(point["missing"]["shop_rows"].is_string(), "{point}");
    assert!(point["volumes"]["shop_media"].is_object(), "{point}");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_backup_that_has_shrunk_is_a_problem_until_it_is_accepted() {
    let host = &Host::local();
    load_busybox(host);
    init_directory(host);
    shoal(host, &project(host, QUICK, ""));
    shoal(host, "exec shop_db cp /bin/sh /data/rows");
    shoal(host, "backup run shop");

    shoal(host, "exec shop_db rm /data/rows");
    shoal(host, "backup run shop");
    let status = || try_shoal(host, "status").stdout;
    wait_for("the problem", status, |text| text.contains("shrunk"));
    shoal(host, "backup run --accept-size shop_data");
    wait_for("its end", status, |text| !text.contains("shrunk"));

    contains_all(&shoal(host, "backup verify shop"), &["is intact"]);
    shoal(host, "backup off");
    shoal(host, "backup rm --all --yes shop");
    assert_eq!(shoal(host, "backup ls -q shop"), "");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn an_old_point_expires_with_the_backups_of_its_volumes() {
    let host = &Host::new().unwrap().with_clock().unwrap().into_local();
    load_busybox(host);
    init_directory(host);
    let protect = "x-protect: {engine: directory, keep: 1 daily}";
    shoal(host, &project(host, QUICK, protect));
    shoal(host, "backup run shop");
    let list = |name: &str| shoal(host, &format!("backup ls -q {name}"));
    let [point, backup] = ["shop", "shop_data"].map(list);

    host.set_clock(8 * 86_400);
    wait_up_to(
        TIMEOUT,
        "the point to expire",
        || list("shop"),
        |ids| !ids.contains(&point),
    );
    shoal(host, "backup run shop");
    wait_up_to(
        TIMEOUT,
        "its part to expire",
        || list("shop_data"),
        |ids| !ids.contains(&backup),
    );
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_new_leader_completes_the_upload_of_a_project() {
    let mut cluster = Cluster::formed(3, 1);
    cluster.import("busybox:1", busybox_tar);
    let host = cluster.host(0);
    init_directory(host);
    shoal(
        host,
        &project(
            host,
            "deploy: {placement: {constraints: [node.role==worker]}}",
            "",
        ),
    );

    let (leader, via) = (cluster.leader(0), (cluster.leader(0) + 1) % 3);
    let attempt = || {
        stop_restic(
            cluster.host(via),
            cluster.host(3),
            "backup run shop",
            "backup",
        )
    };
    let (run, pid) = wait_up_to(TIMEOUT, "the upload", attempt, Option::is_some).unwrap();
    let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();

    cluster.host_mut(leader).kill_daemon();
    cluster.wait_new_leader(via, leader);
    cluster.host_mut(leader).start();
    sh(cluster.host(via).dir(), &format!("kill -CONT {pid}"));

    let output = run.join().unwrap();
    assert!(output.status.success(), "{output:?}");
    let point = newest_point(cluster.host(0));
    contains_all(
        &arguments,
        &[&format!("run={},", point["id"].as_str().unwrap())],
    );
}
