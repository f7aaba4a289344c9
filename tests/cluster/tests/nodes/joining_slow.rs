//! Joins that lose the leader halfway.

use std::{thread, time::Duration};

use cluster_tests::{Cluster, Role, wait_for};

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn joining_as_a_manager_survives_a_leader_outage() {
    let cluster = Cluster::with_hosts(2, |_, host| host.with_slow_disk());
    cluster.init(0, &[]);
    let (addr, token) = (cluster.cluster_addr(0), cluster.token(0, Role::Manager));
    // Widens the gap between the node's admission and its request to join the Raft group.
    cluster.host(1).set_flush_time(Duration::from_secs(1));
    let said = thread::scope(|scope| {
        let join = scope.spawn(|| cluster.try_join(1, &token, &addr));
        wait_for("the admission", || cluster.nodes(0), |all| all.len() == 2);
        cluster.isolate(&[0]);
        cluster.host(1).set_flush_time(Duration::ZERO);
        join.join().unwrap().refusal("a join without a leader")
    });
    assert!(said.contains("in the background"), "{said}");
    cluster.heal();
    wait_for(
        "a second manager",
        || cluster.nodes(0),
        |nodes| nodes.iter().any(|node| node.manager == "Reachable"),
    );
    assert_eq!(cluster.wait_ready(1, 2).len(), 2);
}
