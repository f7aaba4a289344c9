//! What the managers know about the copies of a volume.

use std::time::Duration;

use cluster_tests::{
    Cluster,
    line::{load_busybox, shoal},
    wait_for, wait_up_to,
};

/// Half of the interval at which a node lists its volumes without a reason.
const BEFORE_RESCAN: Duration = Duration::from_secs(30);

#[test]
fn a_merge_includes_a_copy_that_a_standalone_container_has_filled() {
    let cluster = Cluster::formed(1, 1);
    cluster.hosts().iter().for_each(load_busybox);
    let (manager, worker) = (cluster.host(0), cluster.host(1));
    let write = "run --rm --network none --volume data:/data busybox:1 touch /data/file";

    // The report that has the second volume describes the first one as empty.
    for host in [manager, worker] {
        shoal(host, "volume create data");
    }
    shoal(manager, "volume create on-manager");
    shoal(worker, "volume create on-worker");
    wait_for(
        "the reports of both nodes",
        || shoal(manager, "volume ls --cluster"),
        |list| list.contains("on-manager") && list.contains("on-worker"),
    );

    shoal(manager, write);
    shoal(worker, write);

    wait_up_to(
        BEFORE_RESCAN,
        "both copies",
        || shoal(manager, "volume merge --dry-run data"),
        |plan| plan.contains("node1") && plan.contains("node2"),
    );
}
