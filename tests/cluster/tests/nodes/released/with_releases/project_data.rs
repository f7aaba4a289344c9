//! The data of a project that release 0.3.0 deployed on a single node.

use std::{fs, path::Path};

use cluster_tests::{
    Cluster, Host, Role, binary,
    line::{load_busybox, shoal, try_shoal},
    wait_for,
};

use super::release;

/// Deploys from a new directory. Each task appends `version` to a bind mount and an anonymous volume.
fn deploy(host: &Host, client: &Path, version: &str) {
    let compose = format!(
        "name: app
services:
  db:
    image: busybox:1
    command: sh -c 'printf {version} | tee -a /data/log /own/log; exec sleep 1000'
    restart: always
    stop_grace_period: 0s
    volumes: [./data:/data, /own]
    deploy: {{update_config: {{monitor: 100ms}}}}
"
    );
    let file = host.path(&format!("{version}/compose.yaml"));
    fs::create_dir(host.path(version)).unwrap();
    fs::write(&file, compose).unwrap();

    let mut command = host.in_network(client);
    command.args(["--host", &host.socket(), "deploy", "--yes", "-f", &file]);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn bind_mounts_and_anonymous_volumes_survive_an_upgrade_and_a_rollback() {
    let programs = tempfile::tempdir().unwrap();
    let old = release("0.3.0", programs.path());
    let mut cluster = Cluster::with_hosts(2, |i, mut host| {
        if i == 0 {
            host.set_binary(&old);
        }
        Ok(host)
    });
    cluster.init(0, &[]);
    load_busybox(cluster.host(0));
    deploy(cluster.host(0), &old, "a");

    cluster.is_upgraded();
    let host = cluster.host_mut(0);
    host.stop_daemon();
    host.set_binary(&binary());
    host.start();
    cluster.wait_ready(0, 1);
    cluster.join(1, Role::Worker, 0);
    cluster.wait_ready(0, 2);

    let host = cluster.host(0);
    let logs = || try_shoal(host, "exec app_db cat /data/log /own/log").stdout;
    deploy(host, &binary(), "b");
    wait_for("both versions", logs, |logs| logs == "abab");
    shoal(host, "deploy --yes -p app --rollback");
    wait_for("all versions", logs, |logs| logs == "abaaba");
}
