//! Projects and their builds cannot reach a metadata service. A mock at the address of the test's
//! client stands for it, and is also the name server, as on Google Cloud.

use std::{fs, process::Command};

use cluster_tests::{
    Cluster,
    line::{load_busybox, refused, shoal, try_shoal},
};

use super::deploy_tokens::Holder;
use crate::{build::directory, project::fork_isolation::mock::Mock};

const PROJECT: &str = "
services:
  web: &web
    image: busybox:1
    command: httpd -f -p 80
    stop_signal: SIGKILL
    ports: ['8080:80']
    deploy: {update_config: {monitor: 100ms}}
  sidecar: {<<: *web, command: sleep 1d, ports: [], network_mode: 'service:web'}
  allowed: {<<: *web, ports: [], labels: {shoal.metadata: allow}}
  built: {<<: *web, ports: [], image: built, build: app}
";

fn start() -> (Cluster, Mock, String) {
    let address = Cluster::CLIENT.to_string();
    let mut cluster = Cluster::with_hosts(1, |_, host| {
        let host = host.with_args(&["--api-addr", "127.0.0.1:2376"]);
        Ok(host.with_args(&["--metadata-address", &address, "--dns", &address]))
    });
    cluster.keep_default_bridges();
    cluster.form(1);
    load_busybox(cluster.host(0));
    let mock = Mock::start(cluster.client());
    (
        cluster,
        mock,
        format!("timeout 20 wget -O- http://{address}:2525/"),
    )
}

#[test]
fn a_project_reaches_the_metadata_service_only_with_its_label() {
    let (cluster, _mock, fetch) = start();
    let host = cluster.host(0);
    let dockerfile = format!("FROM busybox:1\nRUN {fetch} 2>&1 | grep refused\n");
    directory(host, "app", &[("Dockerfile", &dockerfile)]);
    let file = host.path("compose.yaml");
    fs::write(&file, PROJECT).unwrap();
    shoal(host, &format!("deploy --yes --quiet -p shop -f {file}"));

    for service in ["web", "sidecar", "built"] {
        let output = try_shoal(host, &format!("exec shop_{service}.1 {fetch}"));
        refused(&output, "Connection refused");
    }
    // A program that writes its own frames passes by the table in its namespace.
    let pid = shoal(host, "ps -q --filter name=shop_built");
    let pid = shoal(host, &format!("inspect -f {{{{.State.Pid}}}} {pid}"));
    let mut flush = Command::new("nsenter");
    flush.args([
        "-n",
        "-t",
        pid.trim(),
        "nft",
        "delete table inet shoal-metadata",
    ]);
    assert!(flush.status().unwrap().success());
    let output = try_shoal(host, &format!("exec shop_built.1 {fetch}"));
    refused(&output, "Connection refused");

    shoal(host, &format!("exec shop_allowed.1 {fetch}"));
    let one_off = |service| try_shoal(host, &format!("project -p shop run {service} {fetch}"));
    refused(&one_off("built"), "Connection refused");
    one_off("allowed").success("project run");
    shoal(host, &format!("run --rm busybox:1 {fetch}"));

    // The address still answers DNS queries, and can be the client of a published port.
    let names = shoal(host, "exec shop_web.1 nslookup -type=a a.example.");
    assert!(names.contains("192.0.2.7"), "{names}");
    let url = cluster.url(0, 8080) + "etc/passwd";
    cluster.client().get(&url).unwrap();

    let add = format!(
        "FROM busybox:1\nADD http://{}:2525/ /key\n",
        Cluster::CLIENT
    );
    directory(host, "app", &[("Dockerfile", &add)]);
    let output = try_shoal(host, &format!("deploy --yes -p shop -f {file}"));
    refused(&output, "is a metadata service");
}

#[test]
fn a_token_reaches_the_metadata_service_only_with_its_exception() {
    let (cluster, _mock, fetch) = start();
    let host = cluster.host(0);
    let dockerfile = format!("FROM busybox:1\nRUN {fetch}\n");
    let app = directory(host, "app", &[("Dockerfile", &dockerfile)]);
    let plain = Holder::new(host, "plain", &["image=busybox"]);
    let trusted = Holder::new(host, "trusted", &["image=busybox", "metadata"]);

    refused(&plain.shoal(&format!("build {app}")), "Connection refused");
    let build = format!("build --label shoal.metadata=allow {app}");
    let create = "service create -d --name shop_web --label com.docker.stack.namespace=shop \
                  --container-label shoal.metadata=allow --replicas 0 shoal/hello";
    for line in [&build, create] {
        refused(&plain.shoal(line), "--allow metadata");
        trusted.shoal(line).success(line);
    }
    shoal(host, &format!("build --no-cache {app}"));
}
