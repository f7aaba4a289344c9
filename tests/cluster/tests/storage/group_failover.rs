//! A group of volumes stays together through a drain and a failover.

use std::fs;

use cluster_tests::{
    Cluster,
    line::{contains_all, shoal},
    wait_for,
};

use super::journal::{Journal, directory, is_replicated, lines, wait_volume};

#[test]
fn manual_failover_works_when_only_some_volumes_are_replicated() {
    let mut cluster = Cluster::formed(3, 0);
    let journal = Journal::start(&cluster, &["copies=3"]);
    let first = journal.wait("a write", |_| true).host;
    let mounts = "--mount-add src=wal,dst=/wal,volume-label=shoal.protect=true \
                  --mount-add src=cache,dst=/cache";
    shoal(
        cluster.host(0),
        &format!("service update --no-resolve-image {mounts} db"),
    );
    for name in ["wal", "cache"] {
        fs::write(directory(&cluster, first, name).join("_data/log"), name).unwrap();
    }

    let node = Cluster::hostname(first);
    shoal(
        cluster.host(0),
        &format!("node update --availability drain {node}"),
    );
    let second = journal
        .wait("a write after the drain", |entry| entry.host != first)
        .host;
    let (written, kept) = (journal.entries(), lines(&cluster, second, "data"));
    assert!(written.iter().all(|entry| kept.contains(&entry.line)));
    assert!(lines(&cluster, second, "cache").contains("cache"));

    let third = 3 - first - second;
    wait_volume(&cluster, third, "the replicas", is_replicated);
    cluster.host_mut(second).cut_power();
    wait_volume(&cluster, third, "the loss of the home", |volume| {
        volume["Status"] == "unavailable"
    });
    let output = shoal(cluster.host(third), "volume failover -y wal");
    contains_all(
        &output,
        &["data: failed over", "volume cache has no replica"],
    );

    let tasks = || shoal(cluster.host(third), "service ps --no-trunc db");
    wait_for("the waiting task", tasks, |tasks| {
        tasks.contains("shoal volume release cache")
    });
    shoal(cluster.host(third), "volume release cache");
    journal.wait("a write after the failover", |entry| entry.host == third);
    assert!(lines(&cluster, third, "wal").contains("wal"));
}
