//! `shoal node add` provides the storage programs.

use std::os::unix::fs::symlink;

use cluster_tests::{Servers, binary, cache};

use super::installer::APT_GET;

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn adding_a_node_installs_packages_unless_the_user_declines() {
    let servers = Servers::new(1);
    let server = servers.server(0);
    server.write("/usr/local/bin/apt-get", APT_GET);
    server.sh("chmod +x /usr/local/bin/apt-get; rm -f /usr/bin/restic");

    servers.shoal(&["node", "add", "--no-check", "--no-packages", "root@node1"]);
    server.sh("test ! -e /usr/local/bin/restic");

    servers.shoal(&["node", "add", "--no-check", "root@node1"]);
    server.sh("test -e /usr/local/bin/restic");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn an_added_node_takes_backups_with_the_restic_beside_the_program() {
    let (servers, directory) = (Servers::new(1), tempfile::tempdir().unwrap());
    let program = directory.path().join("shoal");
    symlink(binary(), &program).unwrap();
    symlink(
        cache().unwrap().join("backups/bin/restic"),
        program.with_file_name("shoal-restic"),
    )
    .unwrap();
    let server = servers.server(0);
    server.sh("rm -f /usr/bin/restic; mkdir /var/tmp/backups");

    for _ in 0..2 {
        servers.shoal(&[
            "node",
            "add",
            "--no-check",
            "--no-packages",
            "--binary",
            program.to_str().unwrap(),
            "root@node1",
        ]);
    }
    server.sh("/usr/local/bin/shoal backup init /var/tmp/backups --recovery-file /tmp/recovery");
}
