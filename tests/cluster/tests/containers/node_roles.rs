//! Local containers, images, volumes and networks work on a node of any role.

use cluster_tests::{
    Cluster, busybox_tar,
    line::{shoal, try_docker, try_shoal},
    wait_for,
};

use crate::build::directory;

/// The commands to run, in order, and whether each succeeds. They clean up after themselves.
const LINES: &[(&str, bool)] = &[
    ("network create own", true),
    ("volume create data", true),
    (
        "run -d --name one --network own -v data:/data -p 8080:80 busybox:1 sleep 1000",
        true,
    ),
    ("network connect shared one", true),
    ("network connect shared one", false),
    ("network connect closed one", false),
    ("network connect nosuch one", false),
    ("network connect one own", false),
    ("network disconnect nosuch one", false),
    ("restart -t 0 one", true),
    ("network inspect own shared bridge", true),
    ("network disconnect shared one", true),
    ("run --rm --network shared busybox:1 true", true),
    ("run --rm --network closed busybox:1 true", false),
    ("build --quiet --network own --tag made CONTEXT", true),
    ("inspect one own data made", true),
    ("inspect nosuch", false),
    ("logs nosuch", false),
    ("exec nosuch true", false),
    ("network rm nosuch", false),
    ("network ls", true),
    ("events --since 1h --until 0s", true),
    ("stats --no-stream", true),
    ("system df --verbose", true),
    ("info", true),
    ("rm --force one", true),
    ("rmi made", true),
    ("network rm own", true),
    ("volume rm data", true),
    ("system prune --force --filter label=none", true),
];

#[test]
fn local_commands_work_on_both_managers_and_workers() {
    let cluster = Cluster::formed(2, 1);
    cluster.import("busybox:1", busybox_tar);
    let first = cluster.host(0);
    first.shoal(&[
        "network",
        "create",
        "-d",
        "overlay",
        "--attachable",
        "shared",
    ]);
    first.shoal(&["network", "create", "-d", "overlay", "closed"]);
    let context = directory(
        first,
        "app",
        &[("Dockerfile", "FROM busybox:1\nRUN true\n")],
    );
    let mut faults = Vec::new();
    for i in 0..3 {
        for (line, succeeds) in LINES {
            let output = try_shoal(cluster.host(i), &line.replace("CONTEXT", &context));
            if output.status.success() != *succeeds || output.stderr.contains("is not the leader") {
                faults.push(format!("node {i}: {line}: {}", output.stderr));
            }
        }
        assert_eq!(try_docker(cluster.host(i), "ps --all --quiet").stdout, "");
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn managers_forward_exec_to_a_worker() {
    let cluster = Cluster::formed(2, 1);
    cluster.import("busybox:1", busybox_tar);
    let first = cluster.host(0);
    shoal(
        first,
        "service create -d --name far --hostname there --stop-grace-period 0s --constraint node.role==worker busybox:1 sleep 1000",
    );
    cluster.wait_running(0, "far", 1);
    for i in [0, 1] {
        wait_for(
            "a command in the service's task",
            || try_shoal(cluster.host(i), "exec far hostname"),
            |output| output.stdout == "there\n",
        );
    }
    shoal(
        first,
        "service update -d --constraint-rm node.role==worker --constraint-add node.role==manager far",
    );
    wait_for(
        "the task to go",
        || shoal(cluster.host(2), "ps -q"),
        String::is_empty,
    );

    let token = shoal(first, "swarm join-token --quiet worker");
    shoal(first, "node rm --force node3");
    shoal(first, "service logs far");
    for i in [0, 1] {
        let line = format!("swarm join --token {token} {}", cluster.cluster_addr(i));
        let said = try_shoal(cluster.host(2), &line).stderr;
        assert!(said.contains("not a member"), "{said}");
    }
    shoal(cluster.host(2), "swarm leave --force");
}
