//! Connects the daemon's machine to a neighbouring machine, and runs `peer serve` on both.

use std::{
    env,
    path::{Path, PathBuf},
    process::{Child, Command},
};

use cluster_tests::Host;

/// Runs on the daemon's machine. `$1` is the neighbour's network namespace. The neighbour also has the address of the host's
/// DNS server, and routes all traffic through the host.
const CONNECT: &str = r#"
ip link add lan0 type veth peer name eth0 netns "$1"
ip -batch - <<END
address add 198.51.100.1/24 dev lan0
address add 198.51.100.3/24 dev lan0
link set lan0 up
route add 192.0.2.53 via 198.51.100.2
END
ip -netns "$1" -batch - <<END
address add 198.51.100.2/24 dev eth0
address add 192.0.2.53/32 dev eth0
link set eth0 up
route add default via 198.51.100.1
END
[ -e /proc/net/if_inet6 ] || exit 0
ip address add 2001:db8:100::1/64 dev lan0 nodad
ip -netns "$1" address add 2001:db8:100::2/64 dev eth0 nodad
ip -netns "$1" route add default via 2001:db8:100::1
"#;

/// The servers stop on drop.
#[derive(Debug)]
pub(super) struct Lan {
    /// A machine without a daemon.
    pub neighbour: Host,
    servers: Vec<Child>,
}

impl Lan {
    pub(super) fn new(host: &Host) -> Self {
        let neighbour = Host::new().unwrap();
        let mut connect = host.in_network("sh");
        connect.args(["-ec", CONNECT, "sh", neighbour.network().name()]);
        assert!(connect.status().unwrap().success());

        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("programs/peer.c");
        let mut lan = Self {
            neighbour,
            servers: Vec::new(),
        };
        // Linked dynamically, because glibc does not support `getaddrinfo` in static programs.
        let mut compile = Command::new("cc");
        compile.args(["-O1", "-Wall", "-o"]).arg(lan.peer());
        assert!(compile.arg(source).status().unwrap().success());
        let machines = [(host, "host"), (&lan.neighbour, "neighbour")];
        let servers = machines.map(|(machine, name)| {
            let mut server = machine.in_network(lan.peer());
            server.args(["serve", name]).spawn().unwrap()
        });
        lan.servers = servers.into();
        lan
    }

    /// Returns the path of the compiled `peer` program.
    pub(super) fn peer(&self) -> PathBuf {
        self.neighbour.dir().join("peer")
    }

    /// Returns a value for `PATH` that includes `peer`.
    pub(super) fn path(&self) -> String {
        format!(
            "{}:{}",
            env::var("PATH").unwrap(),
            self.neighbour.dir().display()
        )
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        for server in &mut self.servers {
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}
