//! Cloned, expired and unreachable nodes are refused with a cause and a remedy. `joining.rs` covers
//! invalid tokens and refused manager commands.

use std::{collections::BTreeSet, process::Command};

use cluster_tests::{Cluster, Host, Role, TaskLine, start_time, wait_for};

/// A service on one host only.
fn create_on(cluster: &Cluster, i: usize, name: &str, replicas: &str) {
    let place = format!("node.hostname=={}", Cluster::hostname(i));
    let args = ["--name", name, "--replicas", replicas];
    let image = ["--constraint", &place, "shoal/hello"];
    let create = [&["service", "create", "--detach"], &args[..], &image].concat();
    cluster.host(0).shoal(&create);
}

fn identities(tasks: &[TaskLine]) -> BTreeSet<(String, Option<u64>)> {
    let identity = |task: &TaskLine| (task.id.clone(), start_time(task.pid));
    tasks.iter().map(identity).collect()
}

/// Waits until the output of `shoal doctor` contains `words`.
#[track_caller]
fn wait_doctor(host: &Host, words: &str) {
    wait_for(
        words,
        || {
            let output = host.try_shoal(&["doctor"]);
            output.stdout + &output.stderr
        },
        |said| said.contains(words),
    );
}

fn swarm_state(host: &Host) -> String {
    let state = host.shoal(&["info", "--format", "{{.Swarm.LocalNodeState}}"]);
    state.trim().to_owned()
}

/// Leaves the swarm, and joins it again as a new node.
#[track_caller]
fn rejoin(cluster: &Cluster, i: usize) {
    cluster.host(i).shoal(&["swarm", "leave", "--force"]);
    cluster.join(i, Role::Worker, 0);
}

/// Starts host `to` with a copy of the swarm and task state of host `from`.
#[track_caller]
fn start_as_copy(cluster: &mut Cluster, to: usize, from: usize) {
    cluster.host_mut(to).stop_daemon();
    for name in ["swarm", "agent"] {
        let from = format!("{}/{name}", cluster.host(from).data_root());
        let to = cluster.host(to).data_root();
        let mut copy = Command::new("cp");
        let status = copy.args(["-a", &from, &to]).status().expect("start cp");
        assert!(status.success(), "{copy:?}: {status}");
    }
    cluster.host_mut(to).start();
}

#[test]
fn a_cloned_node_is_refused_while_the_original_runs() {
    let mut cluster = Cluster::new(3);
    cluster.init(0, &[]);
    cluster.join(1, Role::Worker, 0);
    create_on(&cluster, 1, "hello", "2");
    let before = identities(&cluster.wait_running(0, "hello", 2));

    start_as_copy(&mut cluster, 2, 1);
    wait_doctor(cluster.host(2), "another machine, at 10.200.7.2");
    wait_doctor(cluster.host(2), "leave the swarm here with --force");
    cluster.wait_status(0, 1, "Ready");
    let during = identities(&cluster.wait_running(0, "hello", 2));
    assert_eq!(during, before, "a task was restarted");

    rejoin(&cluster, 2);
    cluster.wait_ready(0, 3);
    assert_ne!(cluster.node_id(2), cluster.node_id(1));
    // Leaving the swarm removed any tasks that the clone had started from its saved state.
    assert_eq!(cluster.host(2).shoal(&["ps", "--quiet"]), "");
    let after = identities(&cluster.wait_running(0, "hello", 2));
    assert_eq!(after, before, "a task was restarted");
}

#[test]
fn a_cloned_manager_cannot_join_raft_while_the_original_is_running() {
    let mut cluster = Cluster::with_hosts(4, |_, host| Ok(host.with_short_log()));
    cluster.init(0, &[]);
    cluster.join(1, Role::Manager, 0);
    cluster.join(2, Role::Manager, 0);
    create_on(&cluster, 1, "hello", "2");
    let before = identities(&cluster.wait_running(0, "hello", 2));
    let managers = |cluster: &Cluster| {
        let nodes = cluster.nodes(1).into_iter();
        let managers = nodes.filter(|node| !node.manager.is_empty());
        managers.map(|node| node.id).collect::<BTreeSet<_>>()
    };
    let group = managers(&cluster);

    // Clone a follower, and then the leader.
    for of in [1, 0] {
        start_as_copy(&mut cluster, 3, of);
        let addr = cluster.addr(of);
        let words = format!("is already running on another machine at {addr}:2377");
        wait_doctor(cluster.host(3), &words);
        wait_doctor(cluster.host(3), "swarm leave --force");
        let listens = cluster
            .client()
            .get(&format!("https://{}/", cluster.cluster_addr(3)));
        let why = listens.unwrap_err();
        assert!(
            why.contains("Failed to connect"),
            "expected a closed port: {why}"
        );
        cluster.host(3).shoal(&["swarm", "leave", "--force"]);
        assert_eq!(managers(&cluster), group, "the set of managers changed");
    }
    let after = identities(&cluster.wait_running(0, "hello", 2));
    assert_eq!(after, before, "a task was restarted");
    cluster.join(3, Role::Manager, 0);
    cluster.wait_ready(0, 4);
}

#[test]
fn a_node_with_an_expired_certificate_is_told_to_join_again() {
    let mut cluster = Cluster::with_hosts(2, |_, host| host.with_clock());
    cluster.init(0, &["--cert-expiry", "1h"]);
    cluster.join(1, Role::Worker, 0);
    create_on(&cluster, 0, "hello", "1");
    let before = identities(&cluster.wait_running(0, "hello", 1));
    cluster.host_mut(1).kill_daemon();
    // The manager's certificate stays valid, because it was issued before the expiry was
    // configured.
    for i in 0..2 {
        cluster.host(i).set_clock(100 * 60);
    }
    cluster.host_mut(1).start();
    wait_doctor(cluster.host(1), "leave the swarm and join again");
    cluster.wait_status(0, 1, "Down");
    let during = identities(&cluster.wait_running(0, "hello", 1));
    assert_eq!(during, before, "a task was restarted");

    rejoin(&cluster, 1);
    cluster.wait_ready(0, 2);
}

#[test]
fn joining_requires_a_correct_clock_and_a_reachable_address() {
    let cluster = Cluster::with_hosts(2, |_, host| host.with_clock());
    cluster.init(0, &[]);
    let (addr, token) = (cluster.cluster_addr(0), cluster.token(0, Role::Manager));
    for hours in [-3, 3] {
        cluster.host(1).set_clock(hours * 3600);
        let said = cluster.try_join(1, &token, &addr).refusal("a wrong clock");
        assert!(said.contains("lock"), "{said}");
        // The error shows the times of both clocks, such as `2026-03-01T12:00:00Z`.
        let is_time = |word: &&str| word.len() > 19 && word.contains('T') && word.contains('Z');
        let times = said.split_whitespace().filter(is_time).count();
        assert!(times >= 2, "{said}");
        assert_eq!(swarm_state(cluster.host(1)), "inactive");
        assert_eq!(cluster.nodes(0).len(), 1, "a node was added");
    }
    cluster.host(1).set_clock(0);

    let advertise = ["--advertise-addr", "10.200.7.77", "--token", &token, &addr];
    let join = [&["swarm", "join"], &advertise[..]].concat();
    let said = cluster.host(1).try_shoal(&join).refusal("a wrong address");
    let own = cluster.addr(1).to_string();
    let words =
        format!("this machine has no address 10.200.7.77 (--advertise-addr); it has {own} on");
    assert!(said.contains(&words), "{said}");
    // `--data-path-addr` permits an advertised address that is not local. The join still fails,
    // because the leader cannot reach that address.
    let join = [&join[..], &["--data-path-addr", &own]].concat();
    let said = cluster.host(1).try_shoal(&join).refusal("a wrong address");
    assert!(
        said.contains("cannot reach this manager at 10.200.7.77:2377"),
        "{said}"
    );
    assert!(said.contains("--advertise-addr"), "{said}");
    assert_eq!(swarm_state(cluster.host(1)), "inactive");
    wait_for(
        "no trace of the node",
        || cluster.nodes(0).len(),
        |count| *count == 1,
    );

    cluster.join(1, Role::Manager, 0);
    cluster.wait_ready(0, 2);
}
