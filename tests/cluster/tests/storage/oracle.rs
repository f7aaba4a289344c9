//! The fault tests rely on real power cuts and on a ledger that notices lost rows.

use std::fs;

use cluster_tests::{Cluster, Ledger, line::shoal};

#[test]
fn a_simulated_power_cut_loses_only_unflushed_data() {
    let mut cluster = Cluster::with_hosts(1, |_, host| host.with_volatile_disk(2));
    let ledger = start(&cluster);
    let unflushed = cluster.host(0).path("disk/unflushed");
    fs::write(&unflushed, "text").unwrap();

    cluster.host_mut(0).cut_power();
    cluster.host_mut(0).boot();

    assert_eq!(fs::read_to_string(unflushed).unwrap_or_default(), "");
    assert_eq!(ledger.check(cluster.host(0), "a power cut").rows, 0);
}

#[test]
fn the_test_harness_detects_lost_database_rows() {
    let cluster = Cluster::new(1);
    let (ledger, host) = (start(&cluster), cluster.host(0));

    shoal(
        host,
        "service update --mount-add source=other,target=/data db",
    );

    assert!(ledger.check(host, "a change of volume").rows >= 20);
}

#[test]
fn a_new_daemon_keeps_its_instance_name_after_a_power_cut() {
    let mut cluster = Cluster::with_hosts(1, |_, host| host.with_volatile_disk(1));
    let path = format!("{}/instance", cluster.host(0).data_root());
    let name = fs::read_to_string(&path).unwrap();

    cluster.host_mut(0).cut_power();
    cluster.host_mut(0).boot();

    assert_eq!(fs::read_to_string(&path).unwrap(), name);
}

fn start(cluster: &Cluster) -> Ledger {
    Ledger::import_image(cluster.hosts());
    cluster.form(1);
    Ledger::create_service(cluster.host(0), &[]);

    let ledger = Ledger::start(cluster.client(), &[cluster.addr(0)]);
    assert_eq!(ledger.check(cluster.host(0), "the start").rows, 0);
    ledger
}
