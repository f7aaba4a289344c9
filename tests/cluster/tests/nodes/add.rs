//! `shoal node add` against empty servers with a real `sshd`.

use cluster_tests::{Server, Servers, wait_for};

/// The files that an installation or an upload would leave.
pub(crate) fn installed_files(server: &Server) -> String {
    server.sh("find /usr/local /etc/shoal /var/lib/shoal -type f 2>/dev/null || true")
}

#[test]
fn shoal_is_installed_only_if_all_new_servers_are_usable() {
    let servers = Servers::new(2);
    servers.server(1).sh("echo 'Defaults !fqdn' >/etc/sudoers");
    let refusal = |args: &[&str]| {
        let output = servers.try_shoal(&[&["node", "add"], args].concat());
        output.refusal("node add")
    };
    let error = refusal(&[
        "root@node1",
        "root@10.200.7.1",
        "admin@node2",
        "root@node2:23",
    ]);
    for expected in [
        "10.200.7.1: this is the same server as node1",
        "node2: failed to use sudo",
        "failed to connect to ssh://root@node2:23",
    ] {
        assert!(error.contains(expected), "{error}");
    }
    let error = refusal(&["root:hunter2@node1"]);
    assert!(
        error.contains("password") && !error.contains("hunter2"),
        "{error}"
    );
    assert!(refusal(&["root@node1"; 51]).contains("at most 50"));
    assert!(refusal(&["--name", "a/b", "root@node1"]).contains("invalid context name"));
    assert!(refusal(&["--binary", "key.pub", "root@node1"]).contains("not a Linux program"));
    assert_eq!(installed_files(servers.server(0)), "");
    assert_eq!(servers.shoal(&["context", "show"]), "default\n");
}

#[test]
fn a_new_swarm_accepts_vxlan_only_from_its_nodes() {
    let servers = Servers::new(2);
    let output = servers.try_shoal(&["node", "add", "admin@node1", "root@node2"]);
    let passed = "node2: passed: start, names, outbound, overlay, published port";
    assert!(output.stderr.contains(passed), "{output:?}");
    assert_eq!(servers.shoal(&["service", "ls", "-q"]), "");
    assert_eq!(
        output.success("node add"),
        "node1: joined as a manager at 10.200.7.1\n\
         node2: joined as a worker at 10.200.7.2\n\
         The current context is node1.\n"
    );
    // The context logs in as `admin`, without sudo.
    let format = "{{.Hostname}} {{.Status}} {{.ManagerStatus}}";
    let nodes = servers.shoal(&["node", "ls", "--format", format]);
    assert_eq!(nodes, "node1 Ready Leader\nnode2 Ready \n");
    let first = servers.server(0);
    first.sh("test ! -e /usr/local/lib/shoal-upload");

    // This chain counts the packets that Shoal's filter lets through. The laptop sends a second
    // packet to an unfiltered port, whose arrival proves that the first was processed.
    first.sh(
        "nft 'add table ip seen; add chain ip seen input { type filter hook input priority 200; }; \
        add rule ip seen input ip saddr 10.200.7.2 udp dport 4789-4790 counter comment node; \
        add rule ip seen input ip saddr != 10.200.7.2 udp dport 4789 counter comment stranger; \
        add rule ip seen input udp dport 4791 counter comment control'",
    );
    let send = "echo >/dev/udp/10.200.7.1/4789; echo >/dev/udp/10.200.7.1/4791";
    let sent = servers.command("bash").args(["-c", send]).status();
    assert!(sent.unwrap().success());
    let has_passed =
        |rules: &str, name: &str| !rules.contains(&format!(" bytes 0 comment \"{name}\""));
    let rules = wait_for(
        "the probes of node2 and the laptop's second packet",
        || first.sh("nft list table ip seen"),
        |rules| has_passed(rules, "node") && has_passed(rules, "control"),
    );
    assert!(!has_passed(&rules, "stranger"), "{rules}");
}

#[test]
fn adding_a_node_shows_why_the_ssh_login_failed() {
    let servers = Servers::new(1);
    servers
        .server(0)
        .sh(r#"sed -i 's/^/command="echo Log in as ubuntu.; exit 142" /' /run/sshd-test/key.pub"#);
    let error = servers
        .try_shoal(&["node", "add", "root@node1"])
        .refusal("node add");
    assert!(error.contains("Log in as ubuntu."), "{error}");
}
