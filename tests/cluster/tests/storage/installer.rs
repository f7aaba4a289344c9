//! The installer provides the storage programs.

use std::fs;

use cluster_tests::{Servers, line::contains_all};

/// A package manager that needs an update of its lists, and then has only restic. One of its
/// sources is broken, and the lists are locked at first.
pub(super) const APT_GET: &str = r#"#!/bin/sh
case "$*" in
*update) mkdir /tmp/waited && echo "E: Could not get lock" || touch /tmp/updated; exit 100 ;;
*"install restic") [ -e /tmp/updated ] && cp /bin/true /usr/local/bin/restic ;;
*) echo "E: not found" >&2; exit 100 ;;
esac
"#;

#[test]
fn the_installer_only_warns_when_an_optional_package_cannot_be_installed() {
    let servers = Servers::new(1);
    let server = servers.server(0);
    for name in [
        "install.sh",
        "uninstall.sh",
        "docker-compat.sh",
        "shoal.service",
    ] {
        let path = format!("{}/../../deploy/{name}", env!("CARGO_MANIFEST_DIR"));
        server.write(&format!("/tmp/{name}"), &fs::read_to_string(path).unwrap());
    }
    server.write("/tmp/shoal", "#!/bin/sh\n[ \"$1\" != manual ]\n");
    server.write("/usr/local/bin/apt-get", APT_GET);
    server.sh(
        "chmod +x /tmp/shoal /usr/local/bin/apt-get; rm -f /usr/bin/restic /usr/sbin/mkfs.btrfs",
    );
    let install = "bash /tmp/install.sh --any-init --no-start 2>&1";

    let skipped = server.sh(&format!("{install} --no-packages"));
    assert!(!skipped.contains("restic"), "{skipped}");

    contains_all(
        &server.sh(install),
        &[
            "installed the package restic",
            "warning: failed to install the package btrfs-progs (E: not found)",
        ],
    );
    assert!(!server.sh(install).contains("restic"));

    server.write("/usr/local/bin/restic", "#!/bin/sh\necho restic 0.12.1\n");
    contains_all(&server.sh(install), &["warning: restic 0.12 is too old"]);

    server.write("/tmp/shoal-restic", "#!/bin/sh\n");
    assert!(!server.sh(install).contains("too old"));
    server.sh("/usr/local/bin/shoal-restic");
}
