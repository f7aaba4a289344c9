//! Backups and protected volumes beside release 0.3.0.

use cluster_tests::{
    Cluster, binary,
    line::{load_busybox, shoal, try_shoal},
};

use super::release;

const CREATE: &str = "service create --detach --no-resolve-image --name db --stop-grace-period 0s \
    --constraint node.hostname==node2 --mount source=data,target=/data,volume-label=shoal.protect=true \
    busybox:1 sleep 1000";

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn an_older_release_refuses_to_mount_a_protected_volume() {
    let mut cluster = Cluster::formed(1, 1);
    load_busybox(cluster.host(1));
    shoal(cluster.host(0), CREATE);
    cluster.wait_running(0, "db", 1);
    shoal(cluster.host(0), "exec db touch /data/rows");

    let list = "run --rm --network none --volume data:/data busybox:1 ls /data";
    let host = cluster.host_mut(1);
    for version in ["0.3.0", "0.2.0"] {
        let programs = tempfile::tempdir().unwrap();
        host.cut_power();
        host.set_binary(&release(version, programs.path()));
        host.boot();
        let output = try_shoal(host, list);
        assert!(
            output.stderr.contains("missing required option"),
            "{output:?}"
        );
        assert_eq!(shoal(host, "ps --quiet"), "");
        host.set_binary(&binary());
    }

    host.stop_daemon();
    host.start();
    assert_eq!(shoal(host, list), "rows\n");
}
