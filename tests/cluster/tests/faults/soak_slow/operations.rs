//! The operations of the soak test. They use a fixed set of names, so the cluster's size is bounded.

use std::fs;

use cluster_tests::Cluster;
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};

use super::{MANAGERS, NODES, clients::Client};

const SERVICES: u16 = 6;
/// Service `sN` publishes this port plus N.
pub(super) const FIRST_PORT: u16 = 8000;

const STACK: &str = "
services:
  page:
    image: shoal/hello
    secrets: [key]
    deploy: {replicas: REPLICAS}
  cache:
    image: shoal/hello
    environment: {VERSION: 'REPLICAS'}
secrets:
  key: {external: true}
";
const PROJECT: &str = "
services:
  first: {image: busybox, command: sleep 100000, stop_signal: SIGKILL}
  second: {image: busybox, command: sleep 100000, stop_signal: SIGKILL, depends_on: [first]}
";

pub(super) fn prepare(cluster: &Cluster) {
    for host in cluster.hosts() {
        for replicas in ["1", "2", "3"] {
            let stack = STACK.replace("REPLICAS", replicas);
            fs::write(host.path(&format!("stack{replicas}.yml")), stack).unwrap();
        }
        fs::write(host.path("project.yml"), PROJECT).unwrap();
    }
    let manager = cluster.host(0);
    manager.shoal(&["network", "create", "--driver", "overlay", "shared"]);
    manager.shoal(&["secret", "create", "key", &manager.path("project.yml")]);
    let token = manager.shoal(&["token", "create", "soak", "--role", "admin"]);
    for host in cluster.hosts() {
        fs::write(host.path("token"), token.trim()).unwrap();
    }
}

/// Removes the standalone containers, which leaving the swarm would keep.
pub(super) fn clean_up(cluster: &Cluster) {
    for host in cluster.hosts() {
        let down = Client::Compose.run(host, "-p project -f project.yml down");
        down.unwrap();
    }
}

/// Performs one operation through `node`, and returns the name of its client. In a healthy cluster, it must succeed.
pub(super) fn perform(
    cluster: &Cluster,
    node: usize,
    rng: &mut StdRng,
    is_healthy: bool,
) -> &'static str {
    let host = cluster.host(node);
    // Only managers accept tokens.
    let clis = [Client::Shoal, Client::Docker, Client::Token];
    let cli = clis[rng.random_range(0..if node < MANAGERS { 3 } else { 2 })];
    let (client, line) = if node >= MANAGERS || rng.random_ratio(1, 8) {
        on_node(cli, rng)
    } else {
        let services = Client::Shoal.run(host, "service ls --format {{.Name}}");
        on_cluster(cli, &services.unwrap_or_default(), rng)
    };
    if let Err(failure) = client.run(host, &line) {
        assert!(!is_healthy, "node{}: {failure}", node + 1);
        eprintln!("failed during the fault: {failure}");
    }
    client.name()
}

fn on_node(cli: Client, rng: &mut StdRng) -> (Client, String) {
    let (client, line) = match rng.random_range(0..8) {
        0 | 1 => (cli, "run --rm busybox true"),
        2 => (
            cli,
            "run --rm --volume /data --publish 80 busybox touch /data/file",
        ),
        3 => (Client::Compose, "-p project -f project.yml up --detach"),
        4 => (Client::Compose, "-p project -f project.yml down"),
        5 => (
            Client::Python,
            "client.containers.run('busybox', 'echo hello', remove=True)",
        ),
        6 => (cli, "system df"),
        _ => (Client::Curl, "/metrics"),
    };
    (client, line.to_owned())
}

fn on_cluster(cli: Client, services: &str, rng: &mut StdRng) -> (Client, String) {
    let number = rng.random_range(0..SERVICES);
    let (name, port) = (format!("s{number}"), FIRST_PORT + number);
    let replicas = rng.random_range(1..=3);
    let has = |name: &str| services.lines().any(|line| line == name);
    if !has(&name) {
        let route = format!("--label shoal.route={name}.test:80");
        let options = ["", "--network shared", "--secret key", &route];
        let options = options.choose(rng).unwrap();
        let flags = format!("--name {name} --replicas {replicas} --publish {port}:80 {options}");
        return (
            cli,
            format!("service create --detach --no-resolve-image {flags} shoal/hello"),
        );
    }
    let update = format!("service update --detach --no-resolve-image {name}");
    match rng.random_range(0..14) {
        0 | 1 => (cli, format!("service scale --detach {name}={replicas}")),
        2 | 3 => (
            cli,
            format!("{update} --env-add VERSION={}", rng.random::<u8>()),
        ),
        4 => (cli, format!("{update} --force --update-order start-first")),
        5 => (cli, format!("service rm {name}")),
        6 => (cli, format!("service logs --tail 5 {name}")),
        7 => (
            Client::Python,
            format!("client.services.get('{name}').scale({replicas})"),
        ),
        8 => (
            cli,
            format!("stack deploy --resolve-image never -c stack{replicas}.yml shop"),
        ),
        9 if has("shop_page") => (cli, "service rm shop_page shop_cache".to_owned()),
        10 | 11 => {
            // The first node is never drained, so every task can be scheduled.
            let node = Cluster::hostname(rng.random_range(1..NODES));
            let availability = ["active", "active", "active", "drain"].choose(rng).unwrap();
            (
                cli,
                format!("node update --availability {availability} {node}"),
            )
        }
        12 => (
            Client::Shoal,
            "events --since 1m --until 0s --filter type=task".to_owned(),
        ),
        _ => (Client::Curl, "/swarm/overview".to_owned()),
    }
}
