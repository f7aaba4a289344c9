//! Backups and protected volumes beside release 0.3.0.

use cluster_tests::{
    Cluster, binary,
    line::{load_busybox, refused, shoal, try_shoal},
};

use super::release;

const CREATE: &str = "service create --detach --no-resolve-image --name db --stop-grace-period 0s \
    --constraint node.hostname==node2 --mount source=data,target=/data,volume-label=shoal.protect=true \
    busybox:1 sleep 1000";

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn storage_commands_fail_clearly_under_an_old_leader() {
    let programs = tempfile::tempdir().unwrap();
    let released = release("0.3.0", programs.path());
    let cluster = Cluster::with_hosts(2, |i, mut host| {
        if i == 0 {
            host.set_binary(&released);
        }
        Ok(host)
    });
    cluster.form(2);

    let (old, new) = (cluster.host(0), cluster.host(1));
    let (project, file) = (new.path("compose.yaml"), old.path("recovery"));
    let text = "{name: shop, services: {db: {image: shoal/hello, volumes: ['data:/data']}}, \
        volumes: {data: {x-protect: true}}}";
    std::fs::write(&project, text).unwrap();

    for line in [
        CREATE,
        &format!("deploy --yes --file {project}"),
        &format!("stack deploy --resolve-image never -c {project} shop"),
        &format!("backup init {} --recovery-file {file}", new.path("target")),
        "backup ls",
        "backup run",
        "backup verify data",
        "backup off",
        "volume snapshot create data",
        "volume snapshot ls data",
        "volume restore data --from latest",
        "volume failover --yes data",
    ] {
        refused(&try_shoal(new, line), "node1");

        let mut client = old.in_network(binary());
        client.args(["--config", &old.path("new-client"), "--host", &old.socket()]);
        let output = client.args(line.split(' ')).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr).to_lowercase();
        assert!(
            !output.status.success() && error.contains("upgrade"),
            "{line}: {output:?}"
        );
    }
    assert_eq!(shoal(new, "service ls --quiet"), "");
    assert!(!std::path::Path::new(&file).exists());
}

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
