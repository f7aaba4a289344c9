//! The volume policies and `shoal.writers=one` when a node is cut off.

use std::path::Path;

use cluster_tests::{Cluster, wait_for};

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_volume_policy_decides_whether_a_task_is_rescheduled() {
    let cluster = Cluster::formed(1, 1);
    let shoal = |line: &str| cluster.host(0).shoal(&line.split(' ').collect::<Vec<_>>());
    let node_of = |service| cluster.wait_running(0, service, 1).remove(0).node;
    let wait_reason = |service: &str, reason: &str| {
        let tasks = || shoal(&format!("service ps --no-trunc {service}"));
        wait_for(reason, tasks, |tasks| tasks.contains(reason));
        assert_eq!(cluster.running(0, service), []);
    };

    shoal("node update --availability pause node1");
    for options in [
        "--name db --mount source=db-{{.Task.Slot}},target=/data",
        "--name cache --mount source=cache,target=/data",
        "--name writer --volume-policy any --writers one --mount source=shared,target=/data",
    ] {
        shoal(&format!(
            "service create --detach --stop-grace-period 0s {options} shoal/hello"
        ));
    }
    assert_eq!(["db", "cache", "writer"].map(node_of), ["node2"; 3]);
    shoal("node update --availability active node1");

    cluster.isolate(&[1]);
    wait_reason("db", "its volume db-1 is on node2, which is down");
    wait_reason("writer", "may still be running on node2");
    wait_reason("cache", "shoal volume release cache");
    shoal("volume release cache");
    assert_eq!(node_of("cache"), "node1");

    cluster.heal();
    assert_eq!(node_of("db"), "node2");
    cluster.wait_running(0, "writer", 1);
    let volumes = Path::new(&cluster.host(0).data_root()).join("volumes");
    assert!(!volumes.join("db-1").exists());

    shoal("volume home cache node2");
    let nodes = || -> Vec<String> {
        let tasks = cluster.running(0, "cache").into_iter();
        tasks.map(|task| task.node).collect()
    };
    wait_for("the return to the old data", nodes, |nodes| {
        *nodes == ["node2"]
    });
    assert!(volumes.join("cache").exists());
}
