//! A slow disk on the leader or a follower neither stops nor loses writes.

use std::{collections::BTreeSet, thread, time::Duration};

use cluster_tests::{Cluster, TaskLine, start_time, wait_for};

/// The flush time of a busy disk.
const SLOW: Duration = Duration::from_millis(200);
/// The flush time of a failing disk.
const STUCK: Duration = Duration::from_secs(3);
/// The number of concurrent writers.
const CLIENTS: usize = 4;

/// Creates `count` services concurrently through the hosts `via`, and returns their names.
fn write(cluster: &Cluster, via: &[usize], prefix: &str, count: usize) -> BTreeSet<String> {
    let names: Vec<String> = (0..count).map(|n| format!("{prefix}-{n}")).collect();
    let client = |number: usize| {
        let own = names.iter().enumerate().skip(number).step_by(CLIENTS);
        for (n, name) in own {
            let args = ["--detach", "--replicas", "0", "--name", name, "shoal/hello"];
            let create = [&["service", "create"], &args[..]].concat();
            let host = cluster.host(via[n % via.len()]);
            // During an election, a write may fail, or succeed without an acknowledgement.
            let done = |output: &cluster_tests::Output| {
                output.status.success() || output.stderr.contains("already exists")
            };
            wait_for("a write", || host.try_shoal(&create), done);
        }
    };
    thread::scope(|scope| {
        for number in 0..CLIENTS {
            scope.spawn(move || client(number));
        }
    });
    names.into_iter().collect()
}

fn services(cluster: &Cluster, via: usize) -> BTreeSet<String> {
    let list = ["service", "ls", "--format", "{{.Name}}"];
    let output = cluster.host(via).try_shoal(&list);
    output.stdout.lines().map(str::to_owned).collect()
}

fn identities(tasks: &[TaskLine]) -> BTreeSet<(String, Option<u64>)> {
    let identity = |task: &TaskLine| (task.id.clone(), start_time(task.pid));
    tasks.iter().map(identity).collect()
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_slow_manager_disk_neither_blocks_nor_loses_writes() {
    let mut cluster = Cluster::with_hosts(3, |_, host| host.with_slow_disk());
    cluster.form(3);
    let hello = ["service", "create", "--detach", "--name", "hello"];
    let three = ["--replicas", "3", "shoal/hello"];
    cluster.host(0).shoal(&[&hello[..], &three].concat());
    let before = identities(&cluster.wait_running(0, "hello", 3));
    let mut written = BTreeSet::new();

    let leader = cluster.leader(0);
    let follower = (leader + 1) % 3;
    let rest: Vec<usize> = (0..3).filter(|i| *i != follower).collect();
    cluster.host(follower).set_flush_time(SLOW);
    written.extend(write(&cluster, &[0, 1, 2], "slow-follower", 12));
    // If there are more writes than flushes, the writes did not wait for the stuck follower.
    cluster.host(follower).set_flush_time(STUCK);
    let flushed = cluster.host(follower).flushes();
    let more = write(&cluster, &rest, "stuck-follower", 24);
    let flushed = cluster.host(follower).flushes() - flushed;
    assert!(flushed < 24, "24 writes and {flushed} flushes");
    written.extend(more);
    cluster.host(follower).set_flush_time(Duration::ZERO);

    let leader = cluster.leader(rest[0]);
    cluster.host(leader).set_flush_time(SLOW);
    written.extend(write(&cluster, &[0, 1, 2], "slow-leader", 12));
    cluster.host(leader).set_flush_time(STUCK);
    written.extend(write(&cluster, &[0, 1, 2], "stuck-leader", 4));
    cluster.host(leader).set_flush_time(Duration::ZERO);

    // A failed flush stops the daemon, because the disk's contents are unknown until they are read
    // again.
    let leader = cluster.leader(rest[0]);
    let rest: Vec<usize> = (0..3).filter(|i| *i != leader).collect();
    cluster.host(leader).fail_flushes();
    written.extend(write(&cluster, &rest, "failed-leader", 4));
    assert_eq!(cluster.host_mut(leader).wait_end(), Some(1));
    let log = cluster.host(leader).log();
    assert!(log.contains("failed to store the swarm's state"), "{log}");
    cluster.host(leader).set_flush_time(Duration::ZERO);
    cluster.host_mut(leader).start();

    for via in 0..3 {
        wait_for(
            "all acknowledged writes",
            || &written - &services(&cluster, via),
            BTreeSet::is_empty,
        );
        cluster.wait_ready(via, 3);
    }
    let after = identities(&cluster.wait_running(0, "hello", 3));
    assert_eq!(after, before, "a task was restarted");
}
