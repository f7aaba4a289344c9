//! What must be equal before and after a migration. `Inserts` compares the rows.

use std::collections::BTreeSet;

use cluster_tests::{Server, Servers};

/// Prints one digest of the programs' contents, owners and modes, and then the application's files.
const FILES: &str = "{ busybox find /bin /lib /usr -type f -exec busybox md5sum {} +; \
    busybox find /bin /lib /usr ! -type d -exec busybox stat -c \"%N %u:%g %a\" {} +; } \
    | busybox sort | busybox md5sum; grep -rs . /app | busybox sort";

/// What a container of `pg:15`, or of an image that is built on it, sees.
#[derive(Debug, PartialEq)]
pub(super) struct Contents {
    pub(super) files: String,
    pub(super) variables: BTreeSet<String>,
    /// The user and the working directory.
    process: String,
}

impl Contents {
    pub(super) fn in_docker(server: &Server, container: &str) -> Self {
        Self::read(|command| server.sh(&format!("docker exec {container} {command}")))
    }

    /// `task` is a name such as `shop_web.1`.
    pub(super) fn in_cluster(servers: &Servers, task: &str) -> Self {
        Self::read(|command| super::sh(servers, &format!("shoal exec {task} {command}")))
    }

    fn read(exec: impl Fn(&str) -> String) -> Self {
        let variables = exec("busybox env -0");
        let variables = variables.split_terminator('\0');
        Self {
            files: exec(&format!("sh -ec '{FILES}'")),
            variables: variables
                .filter(|entry| !entry.starts_with("HOSTNAME="))
                .map(str::to_owned)
                .collect(),
            process: exec("sh -ec 'busybox id -u; busybox id -g; pwd'"),
        }
    }
}

/// Returns those of the TCP `ports` on which `server` accepts a connection from the laptop.
pub(super) fn open_ports(servers: &Servers, server: &Server, ports: &[u16]) -> Vec<u16> {
    let is_open = |port: &u16| {
        let connect = format!(
            "timeout 5 bash -c ': </dev/tcp/{}/{port}'",
            server.address()
        );
        servers.try_sh(&connect).status.success()
    };
    ports.iter().copied().filter(is_open).collect()
}
