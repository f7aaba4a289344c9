//! Compose's meaning of ports, names and `network_mode` under `shoal deploy`.

use std::fs;

use cluster_tests::{
    Cluster, Host,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

use crate::access::deploy_tokens::{Holder, manager};

/// A server answers `/hostname` with the hostname of its container.
const COMMON: &str = "
name: shop
x-deploy: &fast {update_config: {monitor: 500ms}, restart_policy: {delay: 100ms}}
x-common: &bb {image: 'busybox:1', command: httpd -f -h /etc, stop_grace_period: 0s, deploy: *fast}
services:";

/// Writes the project, and returns the command that deploys it.
fn project(host: &Host, services: &str) -> String {
    let file = host.path("compose.yaml");
    fs::write(&file, format!("{COMMON}{services}")).unwrap();
    format!("deploy --yes --no-check -f {file}")
}

fn exec(host: &Host, service: &str, script: &str) -> String {
    let output = host.try_shoal(&["exec", &format!("shop_{service}"), "sh", "-c", script]);
    output.stdout.trim().to_owned()
}

fn fetch(host: &Host, service: &str, address: &str) -> String {
    exec(
        host,
        service,
        &format!("timeout 2 wget -qO- http://{address}/hostname"),
    )
}

fn wait_page(host: &Host, service: &str, address: &str) -> String {
    wait_for(
        address,
        || fetch(host, service, address),
        |page| !page.is_empty(),
    )
}

#[track_caller]
fn wait_open(host: &Host, address: &str) {
    wait_for(
        address,
        || host.get(&format!("http://{address}/hostname")),
        Result::is_ok,
    )
    .unwrap();
}

#[test]
fn published_ports_respect_their_bind_addresses() {
    let cluster = Cluster::formed(1, 1);
    let (host, second) = (cluster.host(0), cluster.addr(1));
    load_busybox(host);
    let services = format!(
        "
  db: {{<<: *bb, ports: ['127.0.0.1:8001:80', '{second}:8002:80']}}
  local: {{<<: *bb, ports: [{{host_ip: 127.0.0.1, published: 8003, target: 80, mode: host}}], deploy: {{<<: *fast, mode: global}}}}
  web: {{<<: *bb, ports: ['8004:80'], command: sh -c 'exec httpd -f -h /etc -p $$(hostname -i):80'}}
"
    );
    let plan = shoal(host, &project(host, &services));
    contains_all(
        &plan,
        &["opens port 8001/tcp on every node, at 127.0.0.1 only"],
    );

    contains_all(
        &shoal(host, "service ls"),
        &["127.0.0.1:8001->80/tcp", "*:8004->80/tcp"],
    );

    for node in cluster.hosts() {
        wait_open(node, "127.0.0.1:8001");
        wait_open(node, "127.0.0.1:8003");
    }
    let from_outside = |node, port| {
        cluster
            .client()
            .get(&format!("http://{}:{port}/hostname", cluster.addr(node)))
    };
    for (node, port) in [(1, 8002), (0, 8004), (1, 8004)] {
        wait_for(
            &format!("port {port}"),
            || from_outside(node, port),
            Result::is_ok,
        )
        .unwrap();
    }
    for (node, port) in [(0, 8001), (1, 8001), (0, 8002), (0, 8003), (1, 8003)] {
        assert!(
            from_outside(node, port).is_err(),
            "node {node}, port {port}"
        );
    }
    assert_eq!(wait_page(host, "db", "web"), exec(host, "web", "hostname"));

    // Every stack with a published port is in the ingress network.
    let ingress = exec(
        host,
        "db",
        "ip -4 -o addr show eth1 | grep -o '[0-9.]*/' | tr -d /",
    );
    wait_page(host, "db", &ingress);
    assert_eq!(fetch(host, "web", &ingress), "");
}

#[test]
fn a_service_name_resolves_before_its_task_becomes_healthy() {
    let host = Host::local();
    load_busybox(&host);
    // `db` is healthy only after `setup` has connected to it.
    let services = "
  db:
    <<: *bb
    command: sh -c 'nc -l -p 81 -e echo ok; exec httpd -f -h /etc'
    healthcheck: {test: 'wget -qO- http://db/hostname', interval: 200ms, retries: 300}
  setup: {<<: *bb, command: sh -c 'until nc db 81; do sleep 0.1; done; sleep 1000'}
  web: {<<: *bb, links: ['db:database']}
";
    shoal(&host, &project(&host, services));

    let own = format!("({})", exec(&host, "db", "hostname -i"));
    contains_all(&exec(&host, "db", "ping -c 1 db"), &[&own]);
    assert_eq!(
        wait_page(&host, "web", "database"),
        exec(&host, "db", "hostname")
    );
}

#[test]
fn tasks_use_the_isolation_settings_from_their_compose_file() {
    let host = Host::local();
    load_busybox(&host);
    let services = "
  alone: {<<: *bb, network_mode: none, devices: ['/dev/zero:/dev/given']}
  node: {<<: *bb, network_mode: host, pid: host, cpuset: '0'}
  root: {<<: *bb, network_mode: bridge, privileged: true, extra_hosts: ['node:host-gateway']}
";
    let deploy = project(&host, services);
    shoal(&host, &deploy);

    assert_eq!(exec(&host, "alone", "ip -4 -o addr | cut -d' ' -f2"), "lo");
    assert_eq!(exec(&host, "alone", "head -c 3 /dev/given | wc -c"), "3");
    wait_open(&host, "127.0.0.1:80");
    assert_ne!(exec(&host, "node", "cat /proc/1/comm"), "httpd");
    assert_eq!(exec(&host, "node", "nproc"), "1");
    assert_eq!(
        exec(&host, "root", "mount -t tmpfs t /tmp && echo ok"),
        "ok"
    );
    wait_page(&host, "root", "node");
    contains_all(&shoal(&host, &deploy), &["No changes"]);
}

/// `app` listens on the port that `vpn` publishes.
fn shared_network(version: u32) -> String {
    format!(
        "
  vpn: {{<<: *bb, command: sleep 100{version}, ports: ['8001:80']}}
  app: {{<<: *bb, network_mode: 'service:vpn', deploy: {{<<: *fast, restart_policy: {{condition: none, delay: 100ms}}}}}}
"
    )
}

/// Waits until `app` answers from a namespace other than `old`, and returns its hostname.
#[track_caller]
fn wait_rejoined(host: &Host, old: &str) -> String {
    let get = || {
        host.get("http://127.0.0.1:8001/hostname")
            .unwrap_or_default()
    };
    wait_for("the shared network", get, |name| {
        !name.is_empty() && name != old
    })
}

#[test]
fn a_sidecar_rejoins_the_network_namespace_of_a_restarted_service() {
    let mut host = Host::local();
    load_busybox(&host);
    shoal(&host, &project(&host, &shared_network(1)));
    let first = wait_rejoined(&host, "");

    shoal(&host, &project(&host, &shared_network(2)));
    let second = wait_rejoined(&host, &first);

    let joined = host.wait_running("shop_app", 1);
    host.kill_daemon();
    host.start();
    wait_for(
        "exec",
        || exec(&host, "app", "hostname"),
        |name| name == second.trim(),
    );
    assert_eq!(host.wait_running("shop_app", 1), joined);
    cluster_tests::send(
        host.wait_running("shop_vpn", 1)[0],
        nix::sys::signal::Signal::SIGKILL,
    );
    wait_rejoined(&host, &second);

    shoal(&host, "service scale --detach shop_vpn=0");
    let tasks = || {
        try_shoal(
            &host,
            "service ps --no-trunc --filter desired-state=running shop_app",
        )
        .stdout
    };
    wait_for("the task to wait", tasks, |text| {
        text.contains("waiting for service shop_vpn")
    });
    assert!(host.task_pids("shop_app").is_empty());
}

#[test]
fn a_deploy_token_needs_permission_to_use_host_resources() {
    let host = manager();
    let ci = Holder::new(&host, "ci", &[]);
    let deploy = |keys: &str| {
        let services = format!("\n  a: {{image: shoal/hello, deploy: {{replicas: 0}}, {keys}}}");
        ci.shoal(&project(&host, &services))
    };

    refused(&deploy("network_mode: host"), "--allow network=host");
    refused(&deploy("devices: [/dev/zero]"), "--allow device=/dev/zero");
    refused(
        &deploy("privileged: true"),
        "cannot run a privileged container",
    );

    // `stack deploy` ignores the key. It is refused all the same for a service that runs without it.
    let file = host.path("compose.yaml");
    ci.shoal(&format!("stack deploy -c {file} shop"))
        .success("stack deploy");
    for (keys, message) in [
        ("privileged: true", "cannot run a privileged container"),
        ("network_mode: host", "--allow network=host"),
    ] {
        refused(&deploy(keys), message);
    }
    let unpublished = deploy("ports: ['127.0.0.1:8001:80']");
    contains_all(&unpublished.stderr, &["--allow port=8001"]);
    unpublished.success("deploy");
    let stored = shoal(&host, "service inspect shop_a");
    assert!(
        !stored.contains("shoal.container.") && !stored.contains("PublishedPort"),
        "{stored}"
    );
    refused(&deploy("pid: host"), "the host's PID namespace");
}
