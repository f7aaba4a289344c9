//! A node's own containers, images, volumes and networks, whatever the node is in its swarm.

use cluster_tests::{
    Cluster, busybox_tar,
    line::{try_docker, try_shoal},
};

use crate::build::directory;

/// In this order, each with whether it succeeds. They leave nothing behind.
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
fn the_leader_another_manager_and_a_worker_do_the_same() {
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
            if output.status.success() != *succeeds || output.stderr.contains("does not lead") {
                faults.push(format!("node {i}: {line}: {}", output.stderr));
            }
        }
        assert_eq!(try_docker(cluster.host(i), "ps --all --quiet").stdout, "");
    }
    assert!(faults.is_empty(), "{faults:#?}");
}
