//! Projects and tokens of release 0.3.0 after an upgrade.

use std::{fs, path::Path};

use cluster_tests::{
    Cluster, Host, binary,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
};
use serde_json::json;

use super::release;
use crate::access::deploy_tokens::{Holder, spec};

fn cluster(nodes: usize, program: &Path) -> Cluster {
    let mut cluster = Cluster::with_hosts(nodes, |_, mut host| {
        host.set_binary(program);
        Ok(host.with_args(&["--api-addr", "127.0.0.1:2376"]))
    });
    cluster.form(1);
    cluster.is_upgraded();
    cluster
}

/// Upgrades all nodes at once.
fn upgrade(cluster: &mut Cluster) {
    for node in 0..cluster.len() {
        cluster.host_mut(node).stop_daemon();
    }
    for node in 0..cluster.len() {
        let host = cluster.host_mut(node);
        host.set_binary(&binary());
        host.start();
    }
    cluster.wait_ready(0, cluster.len());
}

/// Returns all output of `program`.
fn run(host: &Host, program: &Path, line: &str) -> String {
    let mut command = host.in_network(program);
    command
        .args(["--host", &host.socket()])
        .args(line.split(' '));
    let output = command.output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

const PROJECT: &str = "
x-idle: &idle {image: 'busybox:1', command: sleep 1000, stop_grace_period: 0s}
services:
  seed: {<<: *idle, command: 'true', restart: 'no'}
  shell: {<<: *idle, entrypoint: [sh, -c, 'eval $$*', sh], command: true && sleep 1000}
  writer: {<<: *idle, volumes: ['data:/d'], deploy: {placement: {constraints: [node.role==manager]}}}
  reader: {<<: *idle, volumes: ['data:/d:ro'], deploy: {placement: {constraints: [node.role==worker]}}}
volumes: {data: {name: '${COMPOSE_PROJECT_NAME}_data'}}
";

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn files_that_mean_something_else_after_an_upgrade_are_refused_until_they_are_rewritten() {
    let programs = tempfile::tempdir().unwrap();
    let old = release("0.3.0", programs.path());
    let mut cluster = cluster(2, &old);
    let host = cluster.host(0);
    load_busybox(host);
    fs::write(host.path("compose.yaml"), PROJECT).unwrap();
    fs::write(host.path(".env"), "COMPOSE_PROJECT_NAME=other").unwrap();
    let deploy = format!("deploy -p shop -f {}", host.path("compose.yaml"));
    contains_all(
        &run(host, &old, &format!("{deploy} --yes")),
        &["Deployed shop"],
    );
    let tasks = shoal(host, "stack ps --quiet shop");

    upgrade(&mut cluster);
    let host = cluster.host(0);
    let refusal = try_shoal(host, &format!("{deploy} --yes"));
    for hazard in ["COMPOSE_PROJECT_NAME", "shop_shell:command"] {
        refused(&refusal, &format!("--accept setting:{hazard}"));
    }
    assert_eq!(shoal(host, "stack ps --quiet shop"), tasks);

    let rewritten = PROJECT
        .replace("${COMPOSE_PROJECT_NAME}", "other")
        .replace("true && sleep 1000", "['true', '&&', sleep, '1000']");
    fs::write(host.path("compose.yaml"), rewritten).unwrap();
    fs::remove_file(host.path(".env")).unwrap();
    let plan = shoal(host, &format!("{deploy} --yes"));
    contains_all(&plan, &["keep their placement", "only if it changes"]);
    contains_all(&shoal(host, &deploy), &["No changes"]);
    shoal(host, &format!("{deploy} --yes --rollback"));
    shoal(host, &format!("{deploy} --yes"));
    assert_eq!(shoal(host, "stack ps --quiet shop"), tasks, "{plan}");

    shoal(host, "service update --force shop_reader");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn upgrading_shoal_does_not_make_an_unprivileged_service_privileged() {
    const LABEL: &str = "shoal.container.privileged";

    let programs = tempfile::tempdir().unwrap();
    let old = release("0.3.0", programs.path());
    let mut cluster = cluster(1, &old);
    let ci = Holder::new(cluster.host(0), "ci", &[]);
    let web = spec("shop_web", &json!({"Labels": {LABEL: "true"}}));
    contains_all(&ci.post("/services/create", &web), &[" 201"]);
    let (file, specs) = (ci.host.path("record"), json!([web]));
    fs::write(&file, specs.to_string()).unwrap();
    let mut encode = std::process::Command::new("base64");
    let data = encode.args(["-w0", &file]).output().unwrap().stdout;
    let record = json!({
        "Name": "shop_deployment-1",
        "Labels": {"com.docker.stack.namespace": "shop", "shoal-stack.deployment": "1"},
        "Data": String::from_utf8(data).unwrap(),
    });
    contains_all(&ci.post("/configs/create", &record), &[" 201"]);

    upgrade(&mut cluster);
    let host = cluster.host(0);
    shoal(host, "service update --detach --env-add A=1 shop_web");
    assert!(host.api("GET", "/services/shop_web", None)["Spec"]["Labels"][LABEL].is_null());

    let rollback = "deploy -p shop --yes --rollback 1";
    refused(&try_shoal(host, rollback), "deployment");
    assert!(host.api("GET", "/services/shop_web", None)["Spec"]["Labels"][LABEL].is_null());
}
