//! Restores with lost nodes, killed daemons and damaged backups.

use std::fs;

use cluster_tests::Cluster;

use super::restore::{assert_refused, back_up, create_service, file, shoal, wait_log};

#[test]
fn a_volume_on_a_lost_node_can_be_restored_elsewhere_from_a_backup() {
    let mut cluster = Cluster::formed(1, 1);
    create_service(&cluster);
    back_up(&cluster);
    cluster.host_mut(1).kill_daemon();
    cluster.wait_status(0, 1, "Down");

    shoal(&cluster, "volume restore data --from latest");
    wait_log(&cluster, 0, "data", "start start");

    cluster.host_mut(1).start();
    wait_log(&cluster, 1, "data", "start stop");
    let volumes = shoal(&cluster, "volume ls --cluster");
    assert!(volumes.contains("node2 (separate)"), "{volumes}");
}

#[test]
fn restoring_a_volume_completes_even_if_the_leader_is_killed() {
    let mut cluster = Cluster::formed(1, 1);
    create_service(&cluster);
    back_up(&cluster);
    let hold = file(&cluster, 1, "data", "hold");
    fs::write(&hold, "").unwrap();

    shoal(&cluster, "volume restore data --from latest --detach");
    cluster.host_mut(0).kill_daemon();
    cluster.host_mut(0).start();
    wait_log(&cluster, 1, "data", "start stop");

    cluster.host_mut(0).kill_daemon();
    fs::remove_file(hold).unwrap();
    cluster.host_mut(0).start();
    wait_log(&cluster, 1, "data", "start start");
}

#[test]
fn a_volume_keeps_its_data_if_restoring_a_backup_fails() {
    let cluster = Cluster::formed(1, 0);
    create_service(&cluster);
    let target = back_up(&cluster);
    let hold = file(&cluster, 0, "data", "hold");
    fs::write(&hold, "").unwrap();

    shoal(&cluster, "volume restore data --from latest --detach");
    wait_log(&cluster, 0, "data", "start stop");
    shoal(&cluster, "volume restore data --cancel");
    fs::remove_file(hold).unwrap();
    wait_log(&cluster, 0, "data", "start stop start");

    fs::remove_dir_all(format!("{target}/volumes/data/data")).unwrap();
    assert_refused(
        &cluster,
        "volume restore data --from latest",
        "failed to restore",
    );
    wait_log(&cluster, 0, "data", "start stop start");
}

#[test]
fn a_requested_backup_completes_during_a_stuck_restore() {
    let cluster = Cluster::formed(1, 0);
    create_service(&cluster);
    back_up(&cluster);
    let hold = file(&cluster, 0, "data", "hold");
    fs::write(&hold, "").unwrap();
    shoal(&cluster, "volume restore data --from latest --detach");
    wait_log(&cluster, 0, "data", "start stop");

    let saved = shoal(&cluster, "backup run data");
    assert!(saved.contains("saved 11B"), "{saved}");

    fs::remove_file(hold).unwrap();
    wait_log(&cluster, 0, "data", "start start");
}
