//! `shoal node add` provides the storage programs.

use cluster_tests::Servers;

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
