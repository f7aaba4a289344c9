//! One-way cuts, packet loss and a frozen leader restart no task.

use std::collections::BTreeSet;

use cluster_tests::Cluster;

use crate::faults::failover::{create, identities, reach_all, wait_agreed, write};

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn tasks_are_not_restarted_during_one_way_partitions_or_packet_loss() {
    let cluster = Cluster::formed(3, 1);
    // Use a longer heartbeat period, because the writes below are slow on a busy machine.
    cluster
        .host(0)
        .shoal(&["swarm", "update", "--dispatcher-heartbeat", "9s"]);
    create(&cluster, 0, "hello", &["--replicas", "8"]);
    let tasks = identities(&cluster.wait_running(0, "hello", 8));
    let mut acknowledged = BTreeSet::new();
    for is_heard in [false, true] {
        let leader = cluster.leader(0);
        let managers: Vec<usize> = (0..3).filter(|i| *i != leader).collect();
        let others: Vec<usize> = (0..4).filter(|i| *i != leader).collect();
        let leader = [leader];
        let (from, to) = if is_heard {
            (&others[..], &leader[..])
        } else {
            (&leader[..], &others[..])
        };
        cluster.cut_one_way(from, to);
        let name = format!("heard-{is_heard}");
        acknowledged.extend(write(&cluster, &managers, &name, 5));
        cluster.heal();
        wait_agreed(&cluster, &[0, 1, 2], &acknowledged);
        reach_all(&cluster, managers[0], &format!("{name}-after"));
        let after = identities(&cluster.wait_running(managers[0], "hello", 8));
        assert_eq!(after, tasks, "the leader could send: {is_heard}");
    }

    cluster.lose(20, &[0, 1, 2, 3]);
    acknowledged.extend(write(&cluster, &[0, 1, 2], "lossy", 10));
    reach_all(&cluster, 0, "lossy-everywhere");
    cluster.heal();
    wait_agreed(&cluster, &[0, 1, 2], &acknowledged);
    let after = identities(&cluster.wait_running(0, "hello", 8));
    assert_eq!(after, tasks, "packet loss restarted a task");

    // A frozen leader keeps its connections open. Agents must switch managers before they are
    // marked down, so that only the leader's own tasks move.
    let leader = cluster.leader(0);
    let via = (leader + 1) % 3;
    let mut stays = cluster.wait_running(via, "hello", 8);
    stays.retain(|task| task.node != Cluster::hostname(leader));
    cluster.host(leader).freeze();
    cluster.wait_status(via, leader, "Down");
    let now = identities(&cluster.wait_running(via, "hello", 8));
    cluster.host(leader).resume();
    cluster.wait_ready(via, 4);
    let after = identities(&cluster.wait_running(via, "hello", 8));
    for seen in [now, after] {
        assert!(seen.is_superset(&identities(&stays)), "{stays:#?}");
    }
}
