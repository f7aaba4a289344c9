//! `shoal doctor --containers` on hosts with faults.

use cluster_tests::{
    Cluster, Host, binary,
    line::{shoal, try_shoal},
    wait_for,
};

fn nft(host: &Host, script: &str) {
    assert!(
        host.in_network("nft")
            .arg(script)
            .status()
            .unwrap()
            .success()
    );
}

fn add_fault(host: &Host, hook: &str, rule: &str) {
    nft(
        host,
        &format!(
            "table inet fault {{ chain c {{ type filter hook {hook} priority 5; {rule}; }}; }}"
        ),
    );
}

fn leftovers(host: &Host) -> usize {
    let lists = ["service ls", "network ls", "ps -a"].map(|line| shoal(host, line));
    lists.concat().matches("shoal-check-").count()
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_doctor_command_detects_blocked_container_traffic() {
    let cluster = Cluster::formed(1, 1);
    let (manager, worker) = (cluster.host(0), cluster.host(1));
    let text = shoal(manager, "doctor --containers");
    assert!(text.ends_with("12 checks passed.\n"), "{text}");

    for (hook, rule, expected) in [
        ("forward", "tcp dport 2377 reject", "FAILED: outbound"),
        ("input", "udp dport 4789 drop", "Open 4789/udp"),
        (
            "input",
            "udp dport 4789 meta length > 1400 drop",
            "Lower the MTU",
        ),
        ("output", "ct status dnat reject", "FAILED: published port"),
    ] {
        add_fault(worker, hook, rule);
        let output = try_shoal(manager, "doctor --containers");
        nft(worker, "delete table inet fault");
        assert!(
            !output.status.success() && output.stdout.contains(expected),
            "{output:?}"
        );
    }
    for host in cluster.hosts() {
        wait_for("the removal", || shoal(host, "ps -aq"), String::is_empty);
    }
    assert_eq!(leftovers(manager), 0);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn diagnostic_containers_are_removed_even_if_the_client_is_killed() {
    let mut cluster = Cluster::with_hosts(1, |_, host| host.with_clock());
    cluster.form(1);
    let host = cluster.host_mut(0);
    // Make a probe fail, so that `doctor` runs long enough to be interrupted.
    add_fault(host, "output", "ct status dnat reject");
    let socket = host.socket();
    let mut client = host
        .in_network(binary())
        .args(["--host", &socket, "doctor", "--containers"])
        .spawn()
        .unwrap();
    wait_for(
        "both containers",
        || shoal(host, "ps -q"),
        |ids| ids.lines().count() == 2,
    );
    client.kill().unwrap();
    client.wait().unwrap();
    nft(host, "delete table inet fault");

    host.kill_daemon();
    host.start();
    assert!(leftovers(host) > 0);
    host.set_clock(200);
    wait_for("the removal", || leftovers(host), |count| *count == 0);
}
