//! The installer and `node add` against a release on a web server. Its program is a small
//! stand-in; `tests/release.sh` tests a real release.

use std::{env::consts::ARCH, fs, path::Path};

use cluster_tests::{Servers, line::refused, wait_for};

use crate::nodes::add::installed_files;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Publishes a release from `/var/www` of the first server, and returns its URL.
fn publish(servers: &Servers) -> String {
    let server = servers.server(0);
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/release/install.sh");
    server.write("/var/www/install.sh", &fs::read_to_string(script).unwrap());
    server.sh(&format!(
        r#"name=shoal-{VERSION}-linux-{ARCH}
        mkdir /tmp/$name
        echo 'echo "installing with $*"' >/tmp/$name/install.sh
        cd /var/www
        tar -C /tmp -czf $name.tar.gz $name
        printf '#!/bin/sh\necho shoal stand-in\n' >$name
        sha256sum shoal-* >SHA256SUMS
        busybox httpd -p 8000 >/dev/null 2>&1"#
    ));

    let url = format!("http://{}:8000", server.address());
    let answers = || {
        server
            .try_sh(&format!("curl -f {url}/SHA256SUMS"))
            .status
            .success()
    };
    wait_for("the web server", answers, |answers| *answers);
    url
}

/// Appends the digest of the server's current checksums to `url`.
fn pinned(servers: &Servers, url: &str) -> String {
    let sum = servers.server(0).sh("sha256sum /var/www/SHA256SUMS");
    format!("{url}#sha256={}", &sum[..64])
}

#[test]
fn plain_http_installs_nothing_without_the_digest_of_the_checksums() {
    let servers = Servers::new(1);
    let (server, url) = (servers.server(0), publish(&servers));
    let genuine = pinned(&servers, &url);
    server.sh(
        "cd /var/www; for file in shoal-*; do echo >>$file; done; sha256sum shoal-* >SHA256SUMS",
    );

    for (release, error) in [
        (&url, "plain HTTP does not authenticate"),
        (&genuine, "does not match the digest"),
        (&format!("{url}#sha256="), "64 hexadecimal digits"),
    ] {
        let install = format!("sh /var/www/install.sh --client --release {release}");
        refused(&server.try_sh(&install), error);
        let add = servers.try_shoal(&["node", "add", "--release", release, "root@node1"]);
        refused(&add, error);
        assert_eq!(installed_files(server), "");
    }
}

#[test]
fn the_installer_accepts_both_remote_and_local_releases() {
    let servers = Servers::new(1);
    let (server, url) = (servers.server(0), publish(&servers));

    let release = pinned(&servers, &format!("{url}/"));
    let piped = format!("curl -f {url}/install.sh | sh -s -- --release {release} --no-start");
    let output = server.sh(&piped);
    assert!(output.contains("installing with --no-start"), "{output}");

    server.sh(&format!(
        "mkdir /tmp/applets && busybox --install -s /tmp/applets &&
        PATH=/tmp/applets /tmp/applets/sh /var/www/install.sh --client --release {release} &&
        rm /usr/local/bin/shoal"
    ));

    server.sh("sh /var/www/install.sh --client");
    assert_eq!(server.sh("shoal"), "shoal stand-in\n");
    assert_eq!(installed_files(server), "/usr/local/bin/shoal\n");
}

#[test]
fn nothing_is_installed_if_the_downloaded_release_is_damaged_or_incomplete() {
    let servers = Servers::new(1);
    let (server, url) = (servers.server(0), publish(&servers));

    for (fault, from_installer, from_node_add) in [
        ("truncate -s -1 shoal-*", "is damaged", "is damaged"),
        ("rm shoal-*", "404", "404"),
        (
            "echo '<html>' >SHA256SUMS",
            "lists no program",
            "does not list",
        ),
    ] {
        server.sh(&format!("cd /var/www; {fault}"));
        let url = pinned(&servers, &url);
        for mode in ["--client", "--any-init"] {
            let install = format!("sh /var/www/install.sh --release {url} {mode}");
            refused(&server.try_sh(&install), from_installer);
        }

        let add = servers.try_shoal(&["node", "add", "--release", &url, "root@node1"]);
        refused(&add, from_node_add);
        assert_eq!(installed_files(server), "");
    }
}
