//! Schedules, retention, elections and changes of the settings, and the steps of `docs/backup.md`.

use std::{fs, thread, time::Duration};

use cluster_tests::{
    Cluster, Host, Runbook, S3, Servers, busybox_tar,
    line::{contains_all, create, refused, shoal, try_shoal},
    wait_for, wait_up_to,
};
use serde_json::Value;

use super::{
    backups::{host_with_data, init_line},
    restic::sh,
};

const TIMEOUT: Duration = Duration::from_mins(4);

const PROJECT: &str = r#"
name: shop
services:
  db:
    image: busybox:musl
    init: true
    command: sh -c 'echo start >>/anonymous/log; exec sleep 3600'
    volumes: ["data:/data", "/anonymous"]
    deploy: {update_config: {monitor: 100ms}}
volumes:
  data:
"#;

fn repository(host: &Host, name: &str) -> Value {
    let overview = host.api("GET", "/swarm/backups", None);
    let mut all = overview["Repositories"].as_array().unwrap().iter();
    all.find(|found| found["Name"] == name).unwrap().clone()
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn users_can_back_up_and_restore_volumes_as_documented() {
    let servers = Servers::new(2);
    let s3 = S3::start(servers.laptop(), Servers::laptop_address());
    let sh = |script: &str| servers.try_sh(script).success(script);
    let busybox = busybox_tar(servers.home()).unwrap();
    sh("mkdir shop; shoal node add --no-check root@node1");
    fs::write(servers.home().join("shop/compose.yaml"), PROJECT).unwrap();
    sh(&format!(
        "shoal import {} busybox:musl; cd shop; shoal deploy --yes",
        busybox.display()
    ));
    sh("shoal exec shop_db sh -c 'echo order >/data/rows'");

    let page = Runbook::read("docs/backup.md").unwrap();
    let follow = |heading: &str| {
        let [(_, key), (_, secret)] = S3::CREDENTIALS;
        sh(&page
            .block(heading, "on your computer")
            .replace("s3:https://s3.example.com/shop-backups", &s3.target())
            .replace("YOUR_KEY", key)
            .replace("YOUR_SECRET", secret)
            .replace("root@spare", "root@node2"))
    };
    follow("Turn on backups");
    wait_for(
        "the anonymous volume",
        || sh("shoal backup ls"),
        |list| list.contains("anonymous"),
    );
    contains_all(
        &follow("Take a backup"),
        &["shop_data: saved", "_cluster: saved"],
    );
    contains_all(
        &follow("Test a backup"),
        &["was restored, and the service started"],
    );

    sh("shoal exec shop_db rm /data/rows");
    contains_all(&follow("Run a drill"), &["The drill succeeded"]);
    let files = sh("shoal --context drill exec shop_db cat /data/rows /anonymous/log");
    assert_eq!(files, "order\nstart\nstart\n");

    follow("Restore a volume");
    let rows = || servers.try_sh("shoal exec shop_db cat /data/rows").stdout;
    wait_for("the restored file", rows, |rows| rows == "order\n");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn backups_run_automatically_on_their_schedule() {
    let host = &host_with_data(
        ",volume-label=shoal.protect.engine=directory,volume-label=shoal.protect.backup=@every20s",
    );
    shoal(host, &init_line(host, "key"));

    let after = |name: &str, runs: u64| {
        let has_run = |found: &Value| found["Runs"].as_u64() >= Some(runs);
        let found = wait_up_to(TIMEOUT, "a run", || repository(host, name), has_run);
        assert_eq!(found["Status"], "current", "{found}");
    };
    after("_cluster", 1);
    shoal(host, "service update --detach --label-add changed=yes db");
    after("_cluster", 2);
    after("data", 4);

    // Retention has run after each backup, and keeps the recent ones.
    let count = || try_shoal(host, "backup ls -q data").stdout.lines().count();
    wait_for("retention", count, |count| *count >= 4);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_status_command_reports_a_missing_backup_repository() {
    let host = &host_with_data("");
    shoal(host, &init_line(host, "key"));
    shoal(host, "backup run data");
    let file = fs::read(host.path("key")).unwrap();

    fs::rename(host.path("target/volumes/data"), host.path("aside")).unwrap();
    refused(&try_shoal(host, "backup run data"), "has no repository");
    let status = || try_shoal(host, "status");
    wait_for("the problem", status, |status| {
        status.stdout.contains("has no repository")
    });

    refused(&try_shoal(host, &init_line(host, "other")), "already go to");
    shoal(host, "backup off");
    refused(&try_shoal(host, &init_line(host, "other")), "another key");
    assert!(!host.dir().join("other").exists());

    shoal(
        host,
        &format!("backup init --recovery-file {}", host.path("key")),
    );
    shoal(host, "backup run data");
    assert_eq!(repository(host, "data")["Status"], "current");
    assert_eq!(fs::read(host.path("key")).unwrap(), file);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_new_leader_completes_a_running_backup() {
    let mut cluster = Cluster::formed(3, 1);
    cluster.import("busybox:1", busybox_tar);
    let host = cluster.host(0);
    let options = "--name db --mount src=data,dst=/data --constraint node.role==worker";
    create(host, options, "sleep 3600 & wait");
    shoal(
        host,
        "exec db.1 dd if=/dev/urandom of=/data/rows bs=1M count=2",
    );
    fs::create_dir(host.path("target")).unwrap();
    shoal(host, &init_line(host, "key"));

    let via = (cluster.leader(0) + 1) % 3;
    let host = cluster.host(via);
    let mut command = host.in_network(cluster_tests::binary());
    command.args(["--host", &host.socket(), "backup", "run", "data"]);
    let run = thread::spawn(move || command.output().unwrap());

    // A stopped restic makes the upload outlast the election, without load on the managers.
    let daemon = cluster.host(3).daemon_pid();
    let find = format!("pgrep -P {daemon} -f '^/restic backup' || true");
    let upload = || sh(host.dir(), &find);
    let pid = wait_up_to(TIMEOUT, "the upload", upload, |pid| !pid.is_empty());
    sh(host.dir(), &format!("kill -STOP {pid}"));

    let leader = cluster.leader(via);
    cluster.host_mut(leader).kill_daemon();
    cluster.wait_new_leader((leader + 1) % 3, leader);
    cluster.host_mut(leader).start();
    let host = cluster.host(via);
    sh(host.dir(), &format!("kill -CONT {pid}"));

    let output = run.join().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(shoal(host, "backup ls data --format {{.Size}}"), "2MiB\n");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn backups_are_never_written_to_the_repository_of_another_cluster_or_volume() {
    let host = &host_with_data("");
    shoal(host, &init_line(host, "key"));
    shoal(host, "backup run");
    refused(
        &try_shoal(&Host::local(), &init_line(host, "key")),
        "shoal recover",
    );

    fs::rename(host.path("target/cluster"), host.path("aside")).unwrap();
    fs::rename(
        host.path("target/volumes/data"),
        host.path("target/cluster"),
    )
    .unwrap();
    refused(&try_shoal(host, "backup run _cluster"), "does not open");
}
