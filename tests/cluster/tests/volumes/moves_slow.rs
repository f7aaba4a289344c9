//! The retention of a moved volume's copy on its former home.

use std::{fs, path::PathBuf};

use cluster_tests::{Cluster, wait_for};

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_old_copy_of_a_moved_volume_expires_after_a_week() {
    let mut cluster = Cluster::with_hosts(2, |_, host| host.with_clock());
    cluster.form(1);
    let roots = [0, 1].map(|i| PathBuf::from(cluster.host(i).data_root()));
    let file = |i: usize, name: &str| roots[i].join(format!("volumes/{name}/_data/file"));
    let (manager, worker) = (cluster.host(0), cluster.host(1));
    for name in ["expires", "used"] {
        worker.shoal(&["volume", "create", name]);
        fs::write(file(1, name), name).unwrap();
        let listed = || manager.shoal(&["volume", "ls", "--cluster"]);
        wait_for("the volume's report", listed, |list| list.contains(name));
        manager.shoal(&["volume", "move", name, "node1"]);
    }
    worker.shoal(&[
        "create",
        "--name",
        "user",
        "--volume",
        "used:/data",
        "shoal/hello",
    ]);
    worker.shoal(&["rm", "user"]);

    for host in cluster.hosts() {
        host.set_clock(8 * 24 * 3600);
    }
    // A new leader looks for expired copies without waiting for the hourly check.
    cluster.host_mut(0).kill_daemon();
    cluster.host_mut(0).start();
    wait_for(
        "the copy's deletion",
        || file(1, "expires").exists(),
        |exists| !exists,
    );
    let has_refused = || {
        cluster
            .host(0)
            .log()
            .contains("failed to delete the expired copy")
    };
    wait_for("the worker's refusal", has_refused, |refused| *refused);
    for (i, name) in [(0, "expires"), (0, "used"), (1, "used")] {
        assert_eq!(fs::read_to_string(file(i, name)).unwrap(), name);
    }
}
