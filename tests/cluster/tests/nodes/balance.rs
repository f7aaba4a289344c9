//! Projects spread over the nodes: by themselves, and with `shoal node balance`.

use std::{fs, thread, time::Duration};

use cluster_tests::{
    Cluster, Host, Role, Server, Servers, busybox_tar,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_up_to,
};

const COMMON: &str = "image: 'busybox:1', restart: always, stop_signal: SIGKILL, deploy: {update_config: {monitor: 200ms}}";
const DATABASE: (&str, &str) = ("db", "command: sleep 1d, volumes: ['data:/data']");

fn deploy_all(host: &Host, names: &[&str], services: &[(&str, &str)]) {
    let services = services
        .iter()
        .map(|(name, keys)| format!("{name}: {{{COMMON}, {keys}}}"));
    let (file, services) = (
        host.path("compose.yaml"),
        services.collect::<Vec<_>>().join(", "),
    );
    fs::write(
        &file,
        format!("{{services: {{{services}}}, volumes: {{data: {{}}}}}}"),
    )
    .unwrap();

    thread::scope(|scope| {
        for name in names {
            let line = format!("deploy --yes -p {name} --file {file}");
            scope.spawn(move || shoal(host, &line));
        }
    });
}

fn homes(host: &Host) -> Vec<String> {
    let mut homes: Vec<_> = shoal(host, "volume ls --cluster --format {{.Home}}")
        .lines()
        .map(str::to_owned)
        .collect();
    homes.sort();
    homes
}

#[test]
fn concurrent_deployments_choose_different_homes() {
    let cluster = Cluster::formed(1, 1);
    load_busybox(cluster.host(0));
    deploy_all(cluster.host(0), &["a", "b", "c", "d"], &[DATABASE]);
    assert_eq!(homes(cluster.host(0)), ["node1", "node1", "node2", "node2"]);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_new_node_gets_workers_by_itself_and_the_rest_on_request() {
    let cluster = Cluster::new(2);
    cluster.init(0, &[]);
    cluster.import("busybox:1", busybox_tar);
    let (host, server) = (cluster.host(0), "command: httpd -f");
    deploy_all(
        host,
        &["a", "b"],
        &[
            DATABASE,
            ("worker", "command: sleep 1d"),
            ("cache", server),
            ("queue", server),
        ],
    );
    for name in ["a", "b"] {
        shoal(host, &format!("exec {name}_db touch /data/{name}"));
    }

    cluster.join(1, Role::Worker, 0);
    for worker in ["a_worker", "b_worker"] {
        wait_up_to(
            Duration::from_mins(3),
            worker,
            || cluster.running(0, worker),
            |tasks| tasks.iter().any(|task| task.node == "node2"),
        );
    }
    let status = try_shoal(host, "status");
    contains_all(&status.stderr, &["2 moves would balance the nodes"]);
    contains_all(&shoal(host, "node balance --plan"), &["4 -> 3", "2 -> 1"]);
    refused(&try_shoal(host, "node balance"), "Nothing was moved");
    assert_eq!(homes(host), ["node1", "node1"]);

    contains_all(&shoal(host, "node balance --yes"), &["Completed 2 moves"]);
    assert_eq!(homes(host), ["node1", "node2"]);
    for name in ["a", "b"] {
        assert_eq!(
            shoal(host, &format!("exec {name}_db ls /data")).trim(),
            name
        );
    }
    contains_all(&shoal(host, "node balance"), &["No possible move"]);
}

#[test]
fn a_task_that_fails_after_its_move_fails_the_command_and_returns() {
    let cluster = Cluster::new(2);
    cluster.init(0, &[]);
    cluster.import("busybox:1", busybox_tar);
    let picky = "environment: {NODE: '{{.Node.Hostname}}'}, command: [sh, -c, '[ $$NODE = node1 ] && exec httpd -f']";
    let host = cluster.host(0);
    deploy_all(host, &["a"], &[("one", picky), ("two", picky)]);

    cluster.join(1, Role::Worker, 0);
    cluster.wait_ready(0, 2);
    refused(
        &try_shoal(host, "node balance --yes"),
        "failed to start on node2",
    );
    for service in ["a_one", "a_two"] {
        assert_eq!(cluster.wait_running(0, service, 1)[0].node, "node1");
    }
    contains_all(
        &shoal(host, "node balance"),
        &["failed after its move to node2"],
    );
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn tasks_are_spread_evenly_after_node_add_and_a_rolling_reboot() {
    let servers = Servers::new(3);
    let sh = |script: &str| servers.try_sh(script).success(script);
    let wait_until_even = |description: &str| {
        let counts = || {
            [1, 2, 3].map(|number| {
                let list = format!("shoal node ps node{number} --format '{{{{.CurrentState}}}}'");
                servers.try_sh(&list).stdout.matches("Running").count()
            })
        };
        wait_up_to(Duration::from_mins(4), description, counts, |now| {
            *now == [2; 3]
        });
    };

    let workers = ["a", "b", "c"].map(|name| format!("{name}: {{{COMMON}, command: sleep 1d}}"));
    let (file, image) = (
        servers.home().join("compose.yaml"),
        busybox_tar(servers.home()).unwrap(),
    );
    fs::write(&file, format!("services: {{{}}}", workers.join(", "))).unwrap();
    sh("shoal node add --no-check root@node1");
    sh(&format!("shoal import {} busybox:1", image.display()));
    for name in ["shop", "blog"] {
        sh(&format!(
            "shoal deploy --yes -p {name} --file {}",
            file.display()
        ));
    }

    sh("shoal node add --no-check root@node2 root@node3");
    wait_until_even("tasks on the new nodes");

    servers.servers().iter().for_each(Server::simulate_systemd);
    let output = sh("shoal node reboot --all --yes");
    assert_eq!(output.matches("ready after").count(), 3, "{output}");
    wait_until_even("tasks on the rebooted nodes");
}
