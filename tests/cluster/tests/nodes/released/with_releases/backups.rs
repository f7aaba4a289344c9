//! The backups of release 0.4.0 after an upgrade.

use cluster_tests::{
    Host, binary,
    line::{load_busybox, shoal},
};

use super::release;

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn a_backup_of_release_0_4_0_is_restored_after_an_upgrade() {
    let programs = tempfile::tempdir().unwrap();
    let mut host = Host::new().unwrap();
    host.set_binary(&release("0.4.0", programs.path()));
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
