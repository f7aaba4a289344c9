//! The backups of earlier releases after an upgrade.

use cluster_tests::{
    Host, S3, Servers, binary, busybox_tar,
    line::{load_busybox, shoal},
};

use super::release;

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn a_backup_of_release_0_4_0_is_restored_after_an_upgrade() {
    restore_after_an_upgrade("0.4.0");
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn a_backup_of_release_0_5_0_is_restored_after_an_upgrade() {
    restore_after_an_upgrade("0.5.0");
}

fn restore_after_an_upgrade(version: &str) {
    let programs = tempfile::tempdir().unwrap();
    let mut host = Host::new().unwrap();
    host.set_binary(&release(version, programs.path()));
    let mut host = host.into_local();
    load_busybox(&host);

    let (target, file) = (host.path("backups"), host.path("recovery"));
    std::fs::create_dir(&target).unwrap();
    shoal(
        &host,
        &format!("backup init {target} --recovery-file {file}"),
    );
    shoal(&host, "run --rm -v data:/v busybox:1 touch /v/saved");
    shoal(
        &host,
        "service create -d --name db --mount source=data,target=/v shoal/hello",
    );
    host.wait_running("db", 1);
    shoal(&host, "backup run data");

    host.stop_daemon();
    host.set_binary(&binary());
    host.start();
    shoal(&host, "volume restore data --from latest --as copy");
    assert_eq!(
        shoal(&host, "run --rm -v copy:/v busybox:1 ls /v"),
        "saved\n"
    );
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn a_cluster_of_release_0_4_0_is_recovered_onto_its_worker() {
    recover_onto_the_worker("0.4.0");
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn a_cluster_of_release_0_5_0_is_recovered_onto_its_worker() {
    recover_onto_the_worker("0.5.0");
}

fn recover_onto_the_worker(version: &str) {
    let servers = Servers::new(2);
    let s3 = S3::start(servers.laptop(), Servers::laptop_address());
    let sh = |script: &str| servers.try_sh(script).success(script);
    let (old, busybox) = (
        release(version, servers.home()),
        busybox_tar(servers.home()).unwrap(),
    );
    let (old, busybox, target) = (old.display(), busybox.display(), s3.target());
    let credentials = S3::CREDENTIALS
        .map(|(key, value)| format!("{key}={value}"))
        .join(" ");

    sh(&format!(
        "set -e; {old} node add --no-check root@node1 root@node2; {old} import {busybox} busybox:1
        for n in 1 2; do
            {old} service create --name db$n --constraint node.hostname==node$n --update-monitor 100ms \\
                --stop-signal KILL --mount src=data$n,dst=/v busybox:1 sleep 1d
            {old} exec db$n touch /v/saved
        done
        {credentials} {old} backup init {target} --recovery-file rec; {old} backup run
        {old} exec db2 touch /v/newer"
    ));
    servers.server(0).wipe();

    sh("shoal recover -y rec root@node2");
    assert_eq!(sh("shoal exec db1 ls /v"), "saved\n");
    assert_eq!(sh("shoal exec db2 ls /v"), "newer\nsaved\n");
}
