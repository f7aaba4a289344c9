//! Projects and contexts through the reboot or loss of a server.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use cluster_tests::{
    Cluster, Servers, binary, busybox_tar,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_cli_uses_a_fallback_host_during_an_outage() {
    let servers = Servers::new(2);
    let attempt = |line: &str| servers.try_shoal(&line.split(' ').collect::<Vec<_>>());
    let run = |line: &str| attempt(line).success(line);
    run("node add root@node1 root@node2");
    run(&format!(
        "import {} busybox:1",
        busybox_tar(servers.home()).unwrap().display()
    ));
    run("service create --name web --constraint node.hostname==node1 busybox:1 sleep 1000");
    run("run --detach --name alone --network none busybox:1 sleep 1000");
    run("context create prod --docker host=ssh://root@node2 --fallback root@node1");
    run("context use prod");

    servers.server(1).sh(
        "pid=$(cat /run/shoal.pid); kill -9 $pid; while [ -e /proc/$pid ]; do sleep 0.02; done",
    );
    assert_eq!(run("exec web.1 echo hello"), "hello\n");
    refused(&attempt("exec alone true"), "is not a task");

    assert_eq!(run("node rm --force node2"), "node2\n");
    let contexts = run("context ls --format {{.Name}},{{.DockerEndpoint}},{{.Fallbacks}}");
    contains_all(&contexts, &["prod,ssh://root@node1,\n"]);
    run("exec alone true");
}

fn write_script(path: &Path, text: &str) {
    fs::write(path, format!("#!/bin/sh\n{text}\n")).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

const PROJECT: &str = "
name: shop
services:
  db:
    image: busybox:1
    command: sh -c 'echo start >>/data/log; exec httpd -f -h /data'
    volumes: [/data]
    stop_grace_period: 0s
    deploy: {placement: {constraints: [node.role==worker]}}
  sidecar: {image: 'busybox:1', command: sleep 1000, network_mode: 'service:db', stop_grace_period: 0s}
";

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_clean_reboot_does_not_move_tasks_with_anonymous_volumes() {
    // Each worker's daemon has its own /run, so that the test can imitate systemd's shutdown.
    let programs = tempfile::tempdir().unwrap();
    let (directory, wrapper) = (programs.path(), programs.path().join("shoal"));
    write_script(&directory.join("systemctl"), "echo stopping");
    let script = format!(
        r#"[ "$1" = daemon ] || exec {0} "$@"
        export PATH={1}:$PATH
        exec unshare --mount sh -ec 'mount -t tmpfs tmpfs /run; exec "$@"' sh {0} "$@" --min-free-disk 0"#,
        binary().display(),
        directory.display()
    );
    write_script(&wrapper, &script);
    let mut cluster = Cluster::with_hosts(3, |index, mut host| {
        if index > 0 {
            host.set_binary(&wrapper);
        }
        Ok(host)
    });
    cluster.form(1);

    let file = cluster.host(0).path("compose.yaml");
    fs::write(&file, PROJECT).unwrap();
    load_busybox(cluster.host(0));
    shoal(cluster.host(0), "backup off");
    shoal(cluster.host(0), &format!("deploy --yes -f {file}"));
    let name = cluster.wait_running(0, "shop_db", 1).remove(0).node;
    let home = (1..3)
        .find(|node| Cluster::hostname(*node) == name)
        .unwrap();

    let host = cluster.host_mut(home);
    fs::create_dir_all(format!(
        "/proc/{}/root/run/systemd/system",
        host.daemon_pid()
    ))
    .unwrap();
    host.stop_daemon();
    host.cut_power();
    let tasks = || shoal(cluster.host(0), "service ps --no-trunc shop_db");
    wait_for("the task to wait", tasks, |text| {
        text.contains("Pending") && text.contains("volume")
    });

    cluster.host_mut(home).boot();
    let log = || try_shoal(cluster.host(0), "exec shop_sidecar wget -qO- 127.0.0.1/log").stdout;
    wait_for("the earlier data", log, |log| log == "start\nstart\n");
    let status = || try_shoal(cluster.host(0), "status").stdout;
    wait_for("the recovery", status, |text| text.contains("No problems"));
}
