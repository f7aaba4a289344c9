//! Joining a swarm, changing roles and leaving.

use std::thread;

use cluster_tests::{Cluster, Role, is_alive, wait_for};

/// Docker's error for a manager-only request on a worker.
const NOT_A_MANAGER: &str = "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. \
     Please run this command on a manager node or promote the current node to a manager.";

/// Demotes host `i`, without waiting for the change to take effect.
fn demote(cluster: &Cluster, via: usize, i: usize) -> cluster_tests::Output {
    cluster
        .host(via)
        .try_shoal(&["node", "demote", &Cluster::hostname(i)])
}

fn wait_manager_status(cluster: &Cluster, via: usize, i: usize, statuses: &[&str]) {
    wait_for(
        &format!("node{} to be one of {statuses:?}", i + 1),
        || cluster.nodes(via),
        |nodes| {
            nodes.iter().any(|node| {
                node.hostname == Cluster::hostname(i) && statuses.contains(&node.manager.as_str())
            })
        },
    );
}

/// `node add` relies on this state to recognise a join that an interrupted run has started.
#[test]
fn a_node_is_pending_while_its_join_request_waits_for_a_manager() {
    let cluster = Cluster::new(2);
    cluster.init(0, &[]);
    let (token, remote) = (cluster.token(0, Role::Worker), cluster.cluster_addr(0));
    let info = ["info", "--format", "{{json .Swarm}}"];

    cluster.host(0).freeze();
    thread::scope(|scope| {
        scope.spawn(|| cluster.try_join(1, &token, &remote));
        let state = wait_for(
            "the start of the join",
            || cluster.host(1).shoal(&info),
            |state| state.contains("\"pending\""),
        );
        cluster.host(0).resume();
        assert!(state.contains("to complete the join"), "{state}");
    });

    cluster.wait_ready(0, 2);
}

#[test]
fn several_managers_can_join_a_swarm_concurrently() {
    let cluster = Cluster::new(4);
    cluster.init(0, &[]);
    let (token, remote) = (cluster.token(0, Role::Manager), cluster.cluster_addr(0));
    thread::scope(|scope| {
        for i in 1..4 {
            let (cluster, token, remote) = (&cluster, &token, &remote);
            scope.spawn(move || cluster.try_join(i, token, remote).success("joining"));
        }
    });
    for i in 1..4 {
        wait_manager_status(&cluster, 0, i, &["Reachable", "Leader"]);
    }

    let host = cluster.host(0);
    host.shoal(&["node", "demote", "node4"]);
    host.shoal(&["node", "rm", "--force", "node4"]);
    let format = "{{.Swarm.ControlAvailable}} {{.Swarm.Error}}";
    wait_for(
        "the node to know that it was removed",
        || cluster.host(3).shoal(&["info", "--format", format]),
        |said| said.starts_with("false") && said.contains("join it again"),
    );
}

#[test]
fn the_cli_manages_the_whole_lifecycle_of_a_swarm_node() {
    let cluster = Cluster::new(5);
    let printed = cluster.init(0, &[]);
    let id = cluster.node_id(0);
    let token = cluster.token(0, Role::Worker);
    for words in [
        format!("Swarm initialized: current node ({id}) is now a manager."),
        format!(
            "shoal swarm join --token {token} {}",
            cluster.cluster_addr(0)
        ),
        "run 'shoal swarm join-token manager'".to_owned(),
    ] {
        assert!(printed.contains(&words), "{words:?} is not in {printed}");
    }
    assert!(token.starts_with("SWMTKN-1-"), "{token}");
    for (i, role) in [
        (1, Role::Manager),
        (2, Role::Manager),
        (3, Role::Worker),
        (4, Role::Worker),
    ] {
        let printed = cluster.join(i, role, 0);
        let words = format!("This node joined a swarm as a {}.", role.word());
        assert_eq!(printed.trim(), words);
    }
    let nodes = cluster.wait_ready(0, 5);
    for (i, node) in (0..5).map(|i| (i, cluster.node(0, i))) {
        assert_eq!(node.id, cluster.node_id(i), "{nodes:#?}");
        assert_eq!(node.availability, "Active");
    }
    for i in [1, 2] {
        wait_manager_status(&cluster, 0, i, &["Reachable"]);
    }
    for i in [3, 4] {
        assert_eq!(cluster.node(0, i).manager, "");
    }

    // Every manager lists the same nodes and accepts writes.
    for via in [1, 2] {
        wait_for(
            "the same list",
            || (cluster.nodes(via), cluster.nodes(0)),
            |(seen, listed)| seen == listed,
        );
        let name = format!("from-{via}");
        let create = [
            "service",
            "create",
            "--detach",
            "--name",
            &name,
            "shoal/hello",
        ];
        cluster.host(via).shoal(&create);
    }
    cluster.wait_running(0, "from-1", 1);
    cluster.wait_running(1, "from-2", 1);
    let docker = cluster
        .host(2)
        .docker(&["service", "ls", "--format", "{{.Name}}"]);
    assert_eq!(docker.lines().collect::<Vec<_>>(), ["from-1", "from-2"]);

    // A worker refuses manager commands.
    for args in [
        &["node", "ls"][..],
        &["service", "ls"],
        &["swarm", "join-token", "worker"],
    ] {
        let said = cluster.host(3).try_shoal(args).refusal("a manager's call");
        assert!(said.contains(NOT_A_MANAGER), "{said}");
    }

    // Promote and demote a node.
    cluster.host(0).shoal(&["node", "promote", "node4"]);
    wait_manager_status(&cluster, 0, 3, &["Reachable"]);
    wait_for(
        "node4 to answer as a manager",
        || cluster.nodes(3).len(),
        |count| *count == 5,
    );
    demote(&cluster, 1, 3).success("demoting node4");
    wait_manager_status(&cluster, 0, 3, &[""]);
    wait_for(
        "node4 to be a worker",
        || cluster.host(3).try_shoal(&["node", "ls"]).stderr,
        |said| said.contains(NOT_A_MANAGER),
    );

    // A worker can leave directly, but a manager must be demoted first.
    let refused = cluster.host(0).try_shoal(&["node", "rm", "node5"]);
    let said = refused.refusal("removing a node that is up");
    assert!(said.contains("is not down and can't be removed"), "{said}");
    cluster.host(4).shoal(&["swarm", "leave"]);
    cluster.host(0).shoal(&["node", "rm", "node5"]);
    let said = cluster
        .host(2)
        .try_shoal(&["swarm", "leave"])
        .refusal("leaving as a manager");
    assert!(said.contains("--force"), "{said}");
    demote(&cluster, 0, 2).success("demoting node3");
    cluster.host(2).shoal(&["swarm", "leave"]);
    cluster.host(0).shoal(&["node", "rm", "node3"]);
    // Demote a manager, and remove it by force immediately.
    demote(&cluster, 0, 1).success("demoting node2");
    cluster.host(0).shoal(&["node", "rm", "--force", "node2"]);
    assert_eq!(cluster.nodes(0).len(), 2);
    // A removed node can join again as a new node.
    cluster.join(4, Role::Worker, 0);
    cluster.wait_ready(0, 3);
    // The harness checks for leaks when the cluster is dropped.
    for i in [4, 3, 1, 0] {
        cluster.host(i).shoal(&["swarm", "leave", "--force"]);
    }
}

#[test]
fn a_demotion_that_would_lose_the_quorum_is_refused() {
    let mut cluster = Cluster::formed(3, 0);
    cluster.host_mut(2).kill_daemon();
    wait_manager_status(&cluster, 0, 2, &["Unreachable"]);
    let said = demote(&cluster, 0, 1).refusal("demoting one of two living managers");
    let numbers = "would leave 2 managers of which 1 is reachable; 2 are needed for a quorum";
    assert!(said.contains(numbers), "{said}");
    assert_eq!(
        cluster.host(0).json(&["node", "inspect", "node2"])[0]["Spec"]["Role"],
        "manager"
    );

    // The dead manager can be demoted, and then the second one, but not the last.
    demote(&cluster, 0, 2).success("demoting the dead manager");
    wait_manager_status(&cluster, 0, 2, &[""]);
    demote(&cluster, 0, 1).success("demoting one of two managers");
    wait_manager_status(&cluster, 0, 1, &[""]);
    let said = demote(&cluster, 0, 0).refusal("demoting the last manager");
    assert!(said.contains("last manager of the swarm"), "{said}");
    cluster.host_mut(2).start();
    cluster.wait_ready(0, 3);
}

/// Returns the host's swarm state from `info`.
fn state(cluster: &Cluster, i: usize) -> String {
    let format = "{{.Swarm.LocalNodeState}}";
    let state = cluster.host(i).shoal(&["info", "--format", format]);
    state.trim().to_owned()
}

#[test]
fn a_refused_swarm_join_reports_the_cause() {
    let cluster = Cluster::new(3);
    cluster.init(0, &[]);
    // Another swarm.
    cluster.init(2, &[]);
    let addr = cluster.cluster_addr(0);
    let token = cluster.token(0, Role::Worker);
    let (head, secret) = token.rsplit_once('-').unwrap();
    // A well-formed but wrong secret.
    let flipped: String = secret
        .chars()
        .map(|c| if c == '1' { '2' } else { '1' })
        .collect();
    let refusals = [
        (
            format!("{head}-{flipped}"),
            addr.as_str(),
            "A valid join token is necessary to join this cluster",
        ),
        (
            cluster.token(2, Role::Worker),
            &addr,
            "remote CA does not match fingerprint",
        ),
        ("SWMTKN-1-abc".to_owned(), &addr, "invalid join token"),
    ];
    for (token, remote, words) in &refusals {
        let said = cluster.try_join(1, token, remote).refusal(words);
        assert!(said.contains(words), "{words:?} is not in {said}");
        assert_eq!(state(&cluster, 1), "inactive", "after {words:?}");
    }
    assert_eq!(cluster.nodes(0).len(), 1, "a node was added");

    // Rotating one join token leaves the other unchanged.
    let manager = cluster.token(0, Role::Manager);
    let rotated = cluster
        .host(0)
        .shoal(&["swarm", "join-token", "--quiet", "--rotate", "worker"]);
    assert_ne!(rotated.trim(), token);
    assert_eq!(cluster.token(0, Role::Manager), manager);
    let said = cluster
        .try_join(1, &token, &addr)
        .refusal("a rotated token");
    assert!(said.contains("A valid join token is necessary"), "{said}");
    cluster
        .try_join(1, rotated.trim(), &addr)
        .success("the new token");
    cluster.wait_ready(0, 2);

    let again = cluster
        .try_join(1, rotated.trim(), &addr)
        .refusal("joining twice");
    assert!(
        again.contains("This node is already part of a swarm."),
        "{again}"
    );
    let init = cluster
        .host(1)
        .try_shoal(&["swarm", "init"])
        .refusal("a swarm within a swarm");
    assert!(
        init.contains("This node is already part of a swarm."),
        "{init}"
    );
}

#[test]
fn a_removed_node_can_rejoin_only_as_a_new_node() {
    let mut cluster = Cluster::formed(1, 1);
    let create = [
        "service",
        "create",
        "--detach",
        "--name",
        "hello",
        "--constraint",
    ];
    let workers = ["node.role==worker", "shoal/hello"];
    cluster.host(0).shoal(&[&create[..], &workers].concat());
    let running = cluster.wait_running(0, "hello", 1);
    let old = cluster.node_id(1);
    // Remove the node once while it is offline and once while it is connected. Although its
    // certificate is still valid, it is refused and stops its tasks.
    cluster.host_mut(1).kill_daemon();
    cluster.host(0).shoal(&["node", "rm", "--force", "node2"]);
    assert!(is_alive(running[0].pid));
    cluster.host_mut(1).start();
    wait_refused(&cluster, &old);
    wait_for(
        "its container to end",
        || is_alive(running[0].pid),
        |alive| !alive,
    );
    assert_eq!(cluster.nodes(0).len(), 1);
    cluster.host(1).shoal(&["swarm", "leave", "--force"]);
    cluster.join(1, Role::Worker, 0);
    cluster.wait_ready(0, 2);
    let new = cluster.node_id(1);
    assert_ne!(new, old);
    // The pending task has an eligible node again.
    let tasks = cluster.wait_running(0, "hello", 1);
    assert_eq!(tasks[0].node, "node2");

    cluster.host(0).shoal(&["node", "rm", "--force", "node2"]);
    wait_refused(&cluster, &new);
    wait_for(
        "its container to end",
        || is_alive(tasks[0].pid),
        |alive| !alive,
    );
    let listed = || cluster.host(1).shoal(&["ps", "--quiet"]);
    wait_for("an empty list", listed, String::is_empty);
    cluster.host_mut(1).stop_daemon();
    cluster.host_mut(1).start();
    wait_refused(&cluster, &new);
    assert_eq!(cluster.nodes(0).len(), 1);
}

/// Waits until node2 reports a refused session since its last restart.
#[track_caller]
fn wait_refused(cluster: &Cluster, id: &str) {
    let why = format!(
        "the manager refused this node: node {id} is not a member of this swarm; leave the \
         swarm and join it again"
    );
    wait_for(
        "node2 to be refused",
        || cluster.host(1).try_shoal(&["doctor"]).stdout,
        |said| said.contains(&why),
    );
}

mod absent_manager_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn an_offline_leader_can_be_demoted_to_a_worker() {
        let mut cluster = Cluster::formed(3, 0);
        let web = ["--name", "web", "--replicas", "3", "--publish", "8080:80"];
        let create = ["service", "create", "--detach"];
        let create = [&create[..], &web, &["shoal/hello"]].concat();
        cluster.host(0).shoal(&create);
        // A short heartbeat period marks the node down sooner.
        let soon = ["swarm", "update", "--dispatcher-heartbeat", "1s"];
        cluster.host(0).shoal(&soon);
        cluster.wait_running(0, "web", 3);
        let old = cluster.leader(0);
        let url = cluster.url(old, 8080);
        let answers = || cluster.client().get(&url);
        wait_for("an answer", answers, Result::is_ok).unwrap();
        cluster.host_mut(old).kill_daemon();
        let other = (old + 1) % 3;
        cluster.wait_status(other, old, "Down");
        for _ in 0..20 {
            cluster.client().get(&url).unwrap();
        }
        assert!(demote(&cluster, other, old).status.success());
        cluster.host_mut(old).start();
        wait_for(
            "the old leader to be a worker",
            || cluster.node(other, old),
            |node| node.manager.is_empty() && node.status == "Ready",
        );
        wait_for(
            "the old leader to see its demotion",
            || cluster.host(old).try_shoal(&["node", "ls"]).stderr,
            |said| said.contains(NOT_A_MANAGER),
        );
    }

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn a_manager_that_misses_its_demotion_can_be_promoted_again() {
        let cluster = Cluster::formed(3, 0);
        let leader = cluster.leader(0);
        let absent = (leader + 1) % 3;
        // The dates of certificates and revocations have a resolution of one second.
        thread::sleep(std::time::Duration::from_secs(1));
        cluster.isolate(&[absent]);
        wait_manager_status(&cluster, leader, absent, &["Unreachable"]);
        demote(&cluster, leader, absent).success("demoting the absent manager");
        wait_manager_status(&cluster, leader, absent, &[""]);
        let promote = ["node", "promote", &Cluster::hostname(absent)];
        cluster.host(leader).shoal(&promote);

        cluster.heal();

        wait_manager_status(&cluster, leader, absent, &["Reachable"]);
    }

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn a_pending_join_completes_when_the_manager_returns() {
        let mut cluster = Cluster::new(2);
        cluster.init(0, &[]);
        let (addr, token) = (cluster.cluster_addr(0), cluster.token(0, Role::Worker));
        cluster.host_mut(0).stop_daemon();
        for leaves in [true, false] {
            let said = cluster.try_join(1, &token, &addr).refusal("no manager");
            assert!(
                said.contains(&addr) && said.contains("in the background"),
                "{said}"
            );
            let info = cluster
                .host(1)
                .shoal(&["info", "--format", "{{json .Swarm}}"]);
            assert!(
                info.contains("\"pending\"") && info.contains(&addr),
                "{info}"
            );
            if leaves {
                cluster.host(1).shoal(&["swarm", "leave"]);
                assert_eq!(state(&cluster, 1), "inactive");
            }
        }
        cluster.host_mut(1).stop_daemon();
        cluster.host_mut(1).start();
        assert_eq!(state(&cluster, 1), "pending");
        cluster.host_mut(0).start();
        cluster.wait_ready(0, 2);
        assert_eq!(state(&cluster, 1), "active");
    }
}
