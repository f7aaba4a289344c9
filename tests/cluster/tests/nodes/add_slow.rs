//! `shoal node add` with closed ports, existing swarms, upgrades and repairs.

use cluster_tests::{Server, Servers, another_build, wait_for};

use crate::nodes::add::installed_files;

fn add(servers: &Servers, args: &[&str]) -> String {
    servers.shoal(&[&["node", "add"], args].concat())
}

fn refusal(servers: &Servers, args: &[&str]) -> String {
    let output = servers.try_shoal(&[&["node", "add"], args].concat());
    output.refusal("node add")
}

/// Runs the commands that the error recommends.
fn follow_advice(server: &Server, error: &str) {
    let commands = error.lines().filter(|line| line.starts_with("    nft "));
    server.sh(&commands.collect::<Vec<_>>().join("\n"));
}

fn daemon_pids(servers: &Servers) -> Vec<String> {
    let all = servers.servers().iter();
    all.map(|server| server.sh("cat /run/shoal.pid")).collect()
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn following_the_firewall_advice_unblocks_the_swarm_ports() {
    let servers = Servers::new(2);
    let (both, first) = (["root@node1", "root@node2"], servers.server(0));
    first.sh("nft 'add table inet filter; add chain inet filter input { type filter hook input priority 0; }; \
        add rule inet filter input tcp dport 2377 reject; add rule inet filter input udp dport 4789 drop'");
    let error = refusal(&servers, &both);
    for port in ["2377/tcp", "4789/udp"] {
        let line = format!("node1 (10.200.7.1) does not receive {port} from node2 (10.200.7.2)");
        assert!(error.contains(&line), "{error}");
    }
    assert_eq!(error.matches("does not receive").count(), 2, "{error}");
    for server in servers.servers() {
        assert_eq!(installed_files(server), "");
    }
    follow_advice(first, &error);
    add(&servers, &both);

    // On a running node, the kernel's VXLAN socket has the port.
    first.sh("nft insert rule inet filter input udp dport 4789 drop");
    let error = refusal(&servers, &both);
    assert!(error.contains("does not receive 4789/udp"), "{error}");
    follow_advice(first, &error);
    add(&servers, &both);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn adding_the_same_nodes_again_does_not_restart_tasks() {
    let servers = Servers::new(3);
    let all = ["root@node1", "root@node2", "root@node3"];
    assert_eq!(add(&servers, &all).matches("as a manager").count(), 3);
    servers.shoal(&[
        "service",
        "create",
        "--name",
        "web",
        "--mode",
        "global",
        "-p",
        "8080:80",
        "shoal/hello",
    ]);
    let tasks = || {
        servers.shoal(&[
            "service",
            "ps",
            "--format",
            "{{.ID}} {{.DesiredState}}",
            "web",
        ])
    };
    let (before, daemons) = (tasks(), daemon_pids(&servers));

    assert_eq!(add(&servers, &all).matches("up to date").count(), 3);
    assert_eq!(daemon_pids(&servers), daemons);

    for server in servers.servers() {
        server.sh(
            "pid=$(cat /run/shoal.pid); kill $pid; while [ -e /proc/$pid ]; do sleep 0.05; done",
        );
    }
    servers.server(1).sh("rm /usr/local/bin/shoal");
    add(&servers, &all);

    let nodes = servers.shoal(&["node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}"]);
    let leader = nodes.lines().find_map(|line| line.strip_suffix(" Leader"));
    let (build, daemons) = (
        another_build(servers.home()).unwrap(),
        daemon_pids(&servers),
    );
    let output = add(
        &servers,
        &[&["--binary", build.to_str().unwrap()], &all[..]].concat(),
    );
    let upgraded: Vec<_> = output
        .lines()
        .filter_map(|line| line.strip_suffix(": upgraded"))
        .collect();
    assert_eq!(
        (upgraded.len(), upgraded.last().copied()),
        (3, leader),
        "{output}"
    );
    for (old, new) in daemons.iter().zip(daemon_pids(&servers)) {
        assert_ne!(*old, new);
    }
    assert_eq!(tasks(), before);
    // One node's port reaches the tasks on all nodes, through the VXLAN filters.
    let mut seen = std::collections::BTreeSet::new();
    let count = || {
        let page = servers.laptop().get("http://10.200.7.1:8080/").unwrap();
        seen.extend(
            page.lines()
                .filter(|line| line.starts_with("task:"))
                .map(str::to_owned),
        );
        seen.len()
    };
    wait_for("responses from three tasks", count, |count| *count == 3);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn new_servers_join_only_the_currently_selected_swarm() {
    let servers = Servers::new(3);
    add(&servers, &["--name", "staging", "root@node3"]);
    add(&servers, &["--name", "production", "root@node1"]);
    let error = refusal(&servers, &["root@node2", "root@node3"]);
    assert!(error.contains("node3: it is in another swarm"), "{error}");
    assert_eq!(installed_files(servers.server(1)), "");
    let error = refusal(&servers, &["--name", "staging", "root@node2"]);
    assert!(error.contains("exists and has other servers"), "{error}");

    let output = servers.try_shoal(&["node", "add", "--role", "manager", "root@node2"]);
    assert!(!output.stderr.contains("does not answer"), "{output:?}");
    let output = output.success("node add");
    assert_eq!(output, "node2: joined as a manager at 10.200.7.2\n");
    let format = "{{.Name}} {{.Current}} {{.DockerEndpoint}} {{.Fallbacks}}";
    let contexts = servers.shoal(&["context", "ls", "--format", format]);
    let expected =
        "production true ssh://root@node1 ssh://root@node2\nstaging false ssh://root@node3 \n";
    assert!(contexts.ends_with(expected), "{contexts}");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn new_nodes_use_public_addresses_if_the_private_network_is_unreachable() {
    let servers = Servers::new(2);
    for (server, last) in servers.servers().iter().zip(1..) {
        server.sh(&format!(
            "ip address add 203.0.113.{last}/24 dev eth0; nft 'add table ip apart; \
             add chain ip apart input {{ type filter hook input priority 0; }}; \
             add rule ip apart input ip saddr 10.200.7.0/24 drop'"
        ));
    }
    let output = servers.try_shoal(&["node", "add", "root@node1", "root@node2"]);
    assert!(output.stderr.contains("use another one"), "{output:?}");
    let output = output.success("node add");
    assert!(output.contains("as a worker at 203.0.113.2"), "{output}");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn an_incompatible_server_cannot_be_added_to_a_swarm() {
    let servers = Servers::new(1);
    let server = servers.server(0);
    server.sh("ip link add other type vxlan id 1 dstport 4789; ip link set other up");
    let error = refusal(&servers, &["root@node1"]);
    assert!(error.contains("port 4789/udp is in use"), "{error}");
    assert_eq!(installed_files(server), "");

    server.write("/usr/local/bin/shoal", "#!/bin/sh\necho shoal 999.0.0\n");
    server.sh("chmod 755 /usr/local/bin/shoal");
    let error = refusal(&servers, &["root@node1"]);
    assert!(error.contains("999.0.0, which is newer"), "{error}");
    assert_eq!(installed_files(server), "/usr/local/bin/shoal\n");
}

/// Translates 203.0.113.`own` to the server's address, below its firewall and connection tracking.
/// The other server's private address becomes unreachable.
fn put_behind_nat(server: &Server, own: u8, other: u8) {
    server.sh(&format!(
        "ip -6 address flush dev eth0; \
         ip route add 203.0.113.{other} via 10.200.7.{other}; nft 'add table ip provider; \
         add chain ip provider inbound {{ type filter hook prerouting priority -450; }}; \
         add chain ip provider outbound {{ type filter hook postrouting priority 450; }}; \
         add rule ip provider inbound ip saddr 10.200.7.{other} drop; \
         add rule ip provider inbound ip daddr 203.0.113.{own} ip daddr set 10.200.7.{own}; \
         add rule ip provider outbound ip daddr 203.0.113.{other} ip saddr set 203.0.113.{own}'"
    ));
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn servers_behind_nat_form_a_swarm_at_their_public_addresses() {
    let servers = Servers::new(2);
    put_behind_nat(servers.server(0), 1, 2);
    put_behind_nat(servers.server(1), 2, 1);
    let error = refusal(&servers, &["root@node1", "root@node2"]);
    assert!(error.contains("--public-addr HOST=ADDRESS"), "{error}");

    let line = "node add --role manager --public-addr node1=203.0.113.1 --public-addr node2=203.0.113.2 \
        root@node1 root@node2";
    for expected in ["as a manager at 203.0.113.2", "up to date"] {
        let output = servers.try_shoal(&line.split(' ').collect::<Vec<_>>());
        assert!(output.stderr.contains("12 checks passed."), "{output:?}");
        assert!(output.success("node add").contains(expected));
    }
    servers.shoal(&["doctor"]);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_cli_warns_when_new_nodes_are_misconfigured() {
    let servers = Servers::new(2);
    for server in servers.servers() {
        server.sh("hostname localhost");
    }
    servers
        .server(1)
        .sh("rm -f /etc/ssl/certs/ca-certificates.crt");

    let output = servers.try_shoal(&["node", "add", "--no-check", "root@node1", "root@node2"]);
    for expected in [
        "several nodes are named \"localhost\"",
        "WARNING: node2: no CA certificates",
    ] {
        assert_eq!(output.stderr.matches(expected).count(), 1, "{output:?}");
    }
    assert!(!output.stderr.contains("passed"), "{output:?}");
    output.success("node add");
}
