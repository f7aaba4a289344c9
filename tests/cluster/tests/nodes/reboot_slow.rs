//! `shoal node reboot` on servers whose `systemctl` simulates a reboot.

use cluster_tests::{Server, Servers, line::contains_all};

/// Returns the times at which `server` was told to reboot.
fn reboots(server: &Server) -> Vec<u64> {
    let times = server.try_sh("cat /reboots").stdout;
    times.lines().map(|time| time.parse().unwrap()).collect()
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn servers_reboot_in_turn_until_one_fails() {
    let servers = Servers::new(4);
    let run = |line: &str| servers.try_sh(&format!("shoal {line}")).success(line);
    let refusal = |line: &str| servers.try_sh(&format!("shoal {line}")).refusal(line);
    let counts = || -> Vec<usize> {
        let all = servers.servers().iter();
        all.map(|server| reboots(server).len()).collect()
    };
    run("node add --no-check root@node1 admin@node2 root@node3 root@node4");
    run("service create --quiet --name web --replicas 3 shoal/hello");
    run("swarm update --autolock");

    contains_all(
        &refusal("node reboot --all --yes"),
        &["does not run systemd"],
    );
    servers.servers().iter().for_each(Server::simulate_systemd);
    servers.server(0).sh("touch /disabled");
    contains_all(
        &refusal("node reboot --all --yes"),
        &["node1", "systemctl enable"],
    );
    servers.server(0).sh("rm /disabled");
    contains_all(&refusal("node reboot --yes node4 node9"), &["node9"]);
    contains_all(
        &refusal("node reboot node4 </dev/null"),
        &["Nothing was rebooted"],
    );
    assert_eq!(counts(), [0; 4]);

    let output = run("node reboot --all --yes");
    assert_eq!(output.matches("ready after").count(), 4, "{output}");
    let times = [3, 1, 2, 0].map(|index| reboots(servers.server(index))[0]);
    assert!(times.is_sorted_by(|a, b| a < b), "{times:?}");
    contains_all(&run("service ls"), &["3/3"]);
    assert!(!run("node inspect node1 node2 node3 node4").contains("shoal.rebooting"));

    servers.server(3).sh("touch /broken");
    let error = refusal("node reboot --all --yes --timeout 10s");
    contains_all(&error, &["node4: failed to recover", "were not rebooted"]);
    contains_all(
        &refusal("node reboot --yes node2"),
        &["reboot of node4 has not finished"],
    );

    run("node demote node3");
    contains_all(&refusal("node reboot --yes node2"), &["lose its quorum"]);
    assert_eq!(counts(), [1, 1, 1, 2]);
}
