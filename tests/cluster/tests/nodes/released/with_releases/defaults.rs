//! What release 0.6.0 has allowed, and today's defaults would refuse, keeps running after an upgrade.

use std::{fs, path::Path};

use cluster_tests::{
    Host, binary,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

use super::release;

/// Has an open database port and an undefined password.
const PROJECT: &str = r"
services:
  db:
    image: postgres:15
    entrypoint: [sh, -c, 'echo page >/index.html; httpd -f -p 5432; exec postgres']
    environment: {POSTGRES_PASSWORD: '${SHOP_PASSWORD}'}
    restart: always
    ports: ['5432:5432']
    volumes: ['data:/var/lib/postgresql/data']
    deploy: {update_config: {monitor: 200ms}}
volumes: {data: }
";

/// Has a loopback port that is open on all addresses, and two servers on one directory.
const STACK: &str = r"
services:
  web: {image: shoal/hello, ports: ['127.0.0.1:8080:80']}
  pair:
    image: postgres:15
    entrypoint: [sh, -c, 'httpd -f; exec postgres']
    volumes: ['data:/var/lib/postgresql/data']
    deploy: {replicas: 2}
volumes: {data: }
";

#[track_caller]
fn run_released(host: &Host, released: &Path, line: &str) {
    let mut client = host.in_network(released);
    client
        .args(["--host", &host.socket()])
        .args(line.split(' '));
    let output = client.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn data_that_the_released_client_has_detached_is_reported_until_that_is_accepted() {
    let programs = tempfile::tempdir().unwrap();
    let released = release("0.6.0", programs.path());
    let host = &Host::local();
    load_busybox(host);
    shoal(host, "tag busybox:1 postgres:15");
    let file = host.path("compose.yaml");
    let deploy = format!("deploy --yes -p shop -f {file}");
    for text in [PROJECT, &PROJECT.replace("data:", "rows:")] {
        fs::write(&file, text).unwrap();
        run_released(host, &released, &deploy);
    }

    let status = || try_shoal(host, "status --format {{.Kind}}").stdout;
    wait_for("the problem", status, |all| all.contains("data_detached"));
    let carrying = try_shoal(host, &format!("{deploy} --carry-data"));
    refused(&carrying, "already detached shop_data");

    shoal(host, &format!("{deploy} --accept detach:shop_data"));
    wait_for("its end", status, |all| !all.contains("data_detached"));
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn an_upgrade_restarts_no_task_and_closes_no_port() {
    let programs = tempfile::tempdir().unwrap();
    let released = release("0.6.0", programs.path());
    let mut host = Host::new().unwrap();
    host.set_binary(&released);
    let mut host = host.into_local();
    load_busybox(&host);
    shoal(&host, "tag busybox:1 postgres:15");

    let (project, stack) = (host.path("compose.yaml"), host.path("stack.yaml"));
    fs::write(&project, PROJECT).unwrap();
    fs::write(&stack, STACK).unwrap();
    let deploy = format!("deploy --yes -p shop -f {project}");
    run_released(&host, &released, &deploy);
    run_released(&host, &released, &format!("stack deploy -c {stack} old"));
    let observe = |host: &Host| {
        for url in ["http://127.0.0.2:5432/", "http://127.0.0.2:8080/"] {
            wait_for(url, || host.get(url), Result::is_ok).unwrap();
        }
        [("shop_db", 1), ("old_web", 1), ("old_pair", 2)].map(|(name, count)| {
            let mut pids = host.wait_running(name, count);
            pids.sort_unstable();
            pids
        })
    };
    let before = observe(&host);

    host.stop_daemon();
    host.set_binary(&binary());
    host.start();
    let state = || shoal(&host, "info --format {{.Swarm.LocalNodeState}}");
    wait_for("the manager", state, |state| state == "active\n");

    // The states that already exist are no hazards.
    contains_all(&shoal(&host, &deploy), &["No changes"]);
    assert_eq!(observe(&host), before);
}
