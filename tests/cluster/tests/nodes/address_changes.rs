//! Nodes whose address changes while their containers run.

use std::{collections::BTreeSet, net::Ipv4Addr};

use cluster_tests::{Cluster, Role, TaskLine, addresses, busybox_tar, fetch, start_time, wait_for};

const PORT: u16 = 8080;
const NODES: usize = 4;
const MANAGERS: usize = 3;

fn identities(tasks: &[TaskLine]) -> BTreeSet<(String, u32, Option<u64>)> {
    let identity = |task: &TaskLine| (task.id.clone(), task.pid, start_time(task.pid));
    tasks.iter().map(identity).collect()
}

/// Checks connectivity between all nodes by task address, service name and published port.
fn everything_is_reached(cluster: &Cluster, probes: &[TaskLine], nodes: &[Ipv4Addr]) {
    for probe in probes {
        let each = wait_for(
            &format!("the address of every task on {}", probe.node),
            || addresses(probe, "tasks.web"),
            |each| each.len() == NODES,
        );
        for to in each.iter().map(String::as_str).chain(["web"; NODES]) {
            wait_for(
                &format!("{to} from {}", probe.node),
                || fetch(probe, &format!("http://{to}/"), ""),
                |answer| answer.contains("task: web."),
            );
        }
    }
    for addr in nodes {
        for _ in 0..2 * NODES {
            let url = format!("http://{addr}:{PORT}/");
            wait_for(&url, || cluster.client().get(&url), Result::is_ok).unwrap();
        }
    }
    for host in cluster.hosts() {
        let healthy = |output: &cluster_tests::Output| output.status.success();
        wait_for("a healthy node", || host.try_shoal(&["doctor"]), healthy);
    }
}

/// Changes these nodes' addresses, and waits until all nodes have reconnected.
fn renumber(cluster: &Cluster, these: &[usize], nodes: &mut [Ipv4Addr]) {
    for i in these {
        nodes[*i] = cluster.renumber(*i, 100 + i);
    }
    for via in 0..MANAGERS {
        for i in these {
            let addr = nodes[*i].to_string();
            let name = Cluster::hostname(*i);
            wait_for(
                &format!("node{} at {addr}", i + 1),
                || cluster.host(via).try_shoal(&["node", "inspect", &name]),
                |node| node.stdout.contains(&format!("\"Addr\": \"{addr}\"")),
            );
        }
        cluster.wait_ready(via, NODES);
        wait_for(
            "every manager to be reachable",
            || cluster.nodes(via),
            |all| {
                let votes = all.iter().filter(|node| !node.manager.is_empty());
                votes.clone().count() == MANAGERS
                    && votes.clone().all(|node| node.manager != "Unreachable")
            },
        );
    }
}

#[test]
fn the_join_token_command_warns_when_the_advertised_address_is_stale() {
    let cluster = Cluster::with_hosts(1, |_, host| Ok(host));
    let (host, old) = (cluster.host(0), cluster.addr(0).to_string());
    host.shoal(&["swarm", "init", "--advertise-addr", &old]);
    let join_token = || host.try_shoal(&["swarm", "join-token", "worker"]);

    let new = cluster.renumber(0, 100);
    let warned = join_token();
    assert!(warned.status.success());
    assert!(
        warned.stderr.contains("--force-new-cluster"),
        "{}",
        warned.stderr
    );

    host.shoal(&[
        "swarm",
        "init",
        "--force-new-cluster",
        "--advertise-addr",
        "eth0",
    ]);
    assert!(join_token().stdout.contains(&format!("{new}:2377")));

    let new = format!("{}:2377", cluster.renumber(0, 101));
    wait_for(&new, join_token, |output| output.stdout.contains(&new));

    // With `--data-path-addr`, the advertised address need not be local, because the node may be
    // behind NAT.
    let init =
        format!("swarm init --force-new-cluster --advertise-addr {old} --data-path-addr eth0");
    cluster_tests::line::shoal(host, &init);
    let output = join_token();
    assert!(output.stdout.contains(&old) && output.stderr.is_empty());
}

mod cluster_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn tasks_keep_running_and_stay_reachable_when_node_addresses_change() {
        let cluster = Cluster::with_hosts(NODES, |_, host| Ok(host.with_short_log()));
        let by_interface = ["--advertise-addr", "eth0"];
        let init = [&["swarm", "init"], &by_interface[..]].concat();
        cluster.host(0).shoal(&init);
        for (i, role) in [(1, Role::Manager), (2, Role::Manager), (3, Role::Worker)] {
            let (token, remote) = (cluster.token(0, role), cluster.cluster_addr(0));
            let join = [&["swarm", "join", "--token", &token], &by_interface[..]].concat();
            cluster
                .host(i)
                .shoal(&[&join, &[remote.as_str()][..]].concat());
        }
        cluster.wait_ready(0, NODES);
        cluster.import("busybox", busybox_tar);
        let overlay = ["network", "create", "--driver", "overlay", "back"];
        cluster.host(0).shoal(&overlay);
        let create = [
            "service",
            "create",
            "--detach",
            "--network",
            "back",
            "--name",
        ];
        let web = [
            "web",
            "--replicas",
            "4",
            "--publish",
            "8080:80",
            "shoal/hello",
        ];
        let probe = [
            "probe",
            "--mode",
            "global",
            // As PID 1, `sleep` ignores SIGTERM.
            "--stop-grace-period",
            "0s",
            "busybox",
            "/bin/sleep",
            "100000",
        ];
        for what in [&web[..], &probe] {
            cluster.host(0).shoal(&[&create[..], what].concat());
        }
        let before = identities(&cluster.wait_running(0, "web", NODES));
        let probes = cluster.wait_running(0, "probe", NODES);
        let mut nodes: Vec<Ipv4Addr> = (0..NODES).map(|i| cluster.addr(i)).collect();
        everything_is_reached(&cluster, &probes, &nodes);

        // Change a follower and a worker first, and then the leader.
        let follows = if cluster.leader(0) == 1 { 2 } else { 1 };
        renumber(&cluster, &[follows, 3], &mut nodes);
        everything_is_reached(&cluster, &probes, &nodes);
        renumber(&cluster, &[cluster.leader(0)], &mut nodes);
        everything_is_reached(&cluster, &probes, &nodes);
        let after = identities(&cluster.wait_running(2, "web", NODES));
        assert_eq!(after, before, "a task was restarted");
    }
}
