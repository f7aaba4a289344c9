//! Node and network failures: acknowledged writes persist, healthy tasks keep running, lost tasks
//! are replaced, and returning nodes are reconciled.

use std::{
    collections::BTreeSet,
    io::Read,
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

use cluster_tests::{Cluster, Role, TaskLine, is_alive, start_time, wait_for};

/// An outage that is too short to affect any service.
const HICCUP: Duration = Duration::from_secs(5);

pub(crate) fn create(cluster: &Cluster, via: usize, name: &str, flags: &[&str]) {
    let head = [
        "service",
        "create",
        "--detach",
        "--name",
        name,
        "--restart-delay",
        "0s",
    ];
    cluster
        .host(via)
        .shoal(&[&head, flags, &["shoal/hello"]].concat());
}

/// Returns each task's ID, PID and start time, which together reveal a restart.
pub(crate) fn identities(tasks: &[TaskLine]) -> BTreeSet<(String, u32, Option<u64>)> {
    let identity = |task: &TaskLine| (task.id.clone(), task.pid, start_time(task.pid));
    tasks.iter().map(identity).collect()
}

/// Counts the `shoal/hello` processes on a host.
fn containers(cluster: &Cluster, i: usize) -> usize {
    let processes = cluster.host(i).inventory().processes;
    processes
        .iter()
        .filter(|name| name.ends_with(" hello"))
        .count()
}

/// Creates services through each host in turn until `count` are acknowledged, and returns their
/// names.
pub(crate) fn write(
    cluster: &Cluster,
    via: &[usize],
    prefix: &str,
    count: usize,
) -> BTreeSet<String> {
    let mut acknowledged = BTreeSet::new();
    let end = Instant::now() + cluster_tests::DEADLINE;
    for n in 0.. {
        if acknowledged.len() == count {
            break;
        }
        assert!(
            Instant::now() < end,
            "only {} of {count} writes",
            acknowledged.len()
        );
        let name = format!("{prefix}-{n}");
        let args = [
            "service",
            "create",
            "--detach",
            "--replicas",
            "0",
            "--name",
            &name,
        ];
        let output = cluster
            .host(via[n % via.len()])
            .try_shoal(&[&args[..], &["shoal/hello"]].concat());
        if output.status.success() {
            acknowledged.insert(name);
        }
    }
    acknowledged
}

pub(crate) fn services(cluster: &Cluster, via: usize) -> BTreeSet<String> {
    let output = cluster
        .host(via)
        .try_shoal(&["service", "ls", "--format", "{{.Name}}"]);
    output.stdout.lines().map(str::to_owned).collect()
}

#[test]
fn acknowledged_writes_survive_the_loss_of_the_leader() {
    let mut cluster = Cluster::formed(3, 0);
    let mut acknowledged = write(&cluster, &[0, 1, 2], "before", 30);

    // Kill the leader during writes through the other managers.
    let first = cluster.leader(0);
    let others: Vec<usize> = (0..3).filter(|i| *i != first).collect();
    thread::scope(|scope| {
        let writer = scope.spawn(|| write(&cluster, &others, "during", 60));
        let pid = cluster.host(first).daemon_pid();
        wait_for(
            "some writes",
            || services(&cluster, others[0]).len(),
            |count| *count > 35,
        );
        cluster_tests::send(pid, nix::sys::signal::Signal::SIGKILL);
        acknowledged.extend(writer.join().unwrap());
    });
    let new = cluster.wait_new_leader(others[0], first);
    let told = "{{.Actor.Attributes.name}} leads: {{index .Actor.Attributes \"leader.new\"}}";
    let events = ["events", "--since", "10m", "--until", "0s"];
    let events = [&events[..], &["--filter", "type=node", "--format", told]].concat();
    wait_for(
        "events of both leaders",
        || cluster.host(others[0]).docker(&events),
        |lines| {
            let said =
                |i, leads| lines.contains(&format!("{} leads: {leads}\n", Cluster::hostname(i)));
            said(first, false) && said(new, true)
        },
    );
    for via in &others {
        let seen = services(&cluster, *via);
        assert!(
            seen.is_superset(&acknowledged),
            "{:?}",
            acknowledged.difference(&seen)
        );
    }
    cluster.host_mut(first).kill_daemon();
    cluster.host_mut(first).start();
    wait_for(
        "the old leader to have caught up",
        || services(&cluster, first),
        |seen| seen.is_superset(&acknowledged),
    );

    // An isolated leader must not acknowledge writes.
    let second = cluster.leader(others[0]);
    let rest: Vec<usize> = (0..3).filter(|i| *i != second).collect();
    cluster.isolate(&[second]);
    let alone = [
        "service",
        "create",
        "--detach",
        "--name",
        "alone",
        "shoal/hello",
    ];
    let refused = cluster.host(second).try_shoal(&alone);
    cluster.wait_new_leader(rest[0], second);
    acknowledged.extend(write(&cluster, &rest, "apart", 10));
    cluster.heal();
    let seen = wait_for(
        "all three to agree",
        || [0, 1, 2].map(|via| services(&cluster, via)),
        |seen| seen[0] == seen[1] && seen[1] == seen[2] && seen[0].is_superset(&acknowledged),
    );
    assert!(
        !refused.status.success() || seen[0].contains("alone"),
        "a write was acknowledged and lost"
    );
    assert!(
        !refused.status.success(),
        "a minority acknowledged a write: {refused:?}"
    );
}

/// Makes a change that needs a round trip to every node.
pub(crate) fn reach_all(cluster: &Cluster, via: usize, name: &str) {
    // Packet loss can cause an election at any time, so each write is repeated until it has taken effect.
    let repeat = |args: &[&str], should_exist: bool| {
        let attempt = || {
            cluster.host(via).try_shoal(args);
            services(cluster, via)
        };
        wait_for("a write to take effect", attempt, |names| {
            !names.is_empty() && names.contains(name) == should_exist
        });
    };
    let head = ["service", "create", "--detach", "--name", name];
    let tail = ["--restart-delay", "0s", "--mode", "global", "shoal/hello"];
    repeat(&[head, tail].concat(), true);
    cluster.wait_running(via, name, cluster.len());
    repeat(&["service", "rm", name], false);
}

/// Waits until these managers have the same services, and all of the `acknowledged` ones.
pub(crate) fn wait_agreed(cluster: &Cluster, managers: &[usize], acknowledged: &BTreeSet<String>) {
    wait_for(
        "all managers to agree",
        || managers.iter().map(|via| services(cluster, *via)).collect(),
        |seen: &Vec<BTreeSet<String>>| {
            seen.iter()
                .all(|services| *services == seen[0] && services.is_superset(acknowledged))
        },
    );
}

/// Binds the cluster port as soon as it is free, and exits within about two minutes.
const TAKE_PORT: &str = "
import socket, time
port = socket.socket()
port.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
print(flush=True)
end = time.monotonic() + 60
while time.monotonic() < end:
    try:
        port.bind(('0.0.0.0', 2377))
        port.listen()
        break
    except OSError:
        pass
time.sleep(60)
";

mod faults_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn a_cluster_of_five_managers_accepts_writes_after_two_managers_crash() {
        let mut cluster = Cluster::formed(5, 0);
        let mut acknowledged = write(&cluster, &[0, 1, 2, 3, 4], "before", 5);

        // The leader demotes itself.
        let first = cluster.leader(0);
        let name = Cluster::hostname(first);
        cluster.host(first).shoal(&["node", "demote", &name]);
        let other = (first + 1) % 5;
        cluster.wait_new_leader(other, first);
        wait_for(
            "the old leader to be a worker",
            || cluster.node(other, first).manager,
            String::is_empty,
        );
        wait_for(
            "the old leader to see its demotion",
            || cluster.host(first).try_shoal(&["node", "ls"]).stderr,
            |said| said.contains("This node is not a swarm manager."),
        );
        let four: Vec<usize> = (0..5).filter(|i| *i != first).collect();
        acknowledged.extend(write(&cluster, &four, "demoted", 5));
        cluster.host(other).shoal(&["node", "promote", &name]);
        wait_for(
            "the old leader to be a manager again",
            || cluster.node(other, first).manager,
            |manager| manager == "Reachable",
        );

        let second = cluster.leader(other);
        let third = (0..5).find(|i| ![first, second].contains(i)).unwrap();
        for dead in [second, third] {
            cluster.host_mut(dead).kill_daemon();
        }
        let living: Vec<usize> = (0..5).filter(|i| ![second, third].contains(i)).collect();
        acknowledged.extend(write(&cluster, &living, "three", 5));
        assert!(living.contains(&cluster.wait_new_leader(living[0], second)));
        for dead in [second, third] {
            cluster.host_mut(dead).start();
        }
        wait_agreed(&cluster, &[0, 1, 2, 3, 4], &acknowledged);
        cluster.wait_ready(0, 5);
    }

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn tasks_are_rescheduled_only_from_dead_or_drained_nodes() {
        let mut cluster = Cluster::new(5);
        cluster.form(3);
        create(&cluster, 0, "hello", &["--replicas", "10"]);
        let tasks = cluster.wait_running(0, "hello", 10);
        for i in 0..5 {
            assert_eq!(containers(&cluster, i), 2, "spread: {tasks:#?}");
        }

        // Briefly freeze one worker and isolate another.
        cluster.host(4).freeze();
        cluster.isolate(&[3]);
        thread::sleep(HICCUP);
        cluster.host(4).resume();
        cluster.heal();
        // A global service proves that every node is connected again.
        create(&cluster, 0, "everywhere", &["--mode", "global"]);
        cluster.wait_running(0, "everywhere", 5);
        cluster.host(0).shoal(&["service", "rm", "everywhere"]);
        let all = |count: &usize| *count == 10;
        wait_for(
            "the global service's tasks to stop",
            || (0..5).map(|i| containers(&cluster, i)).sum(),
            all,
        );
        let after = identities(&cluster.wait_running(0, "hello", 10));
        let lost: Vec<&TaskLine> = tasks
            .iter()
            .filter(|task| !after.contains(&(task.id.clone(), task.pid, start_time(task.pid))))
            .collect();
        assert!(
            lost.is_empty(),
            "node4 was isolated and node5 was frozen; lost: {lost:#?}"
        );

        // A worker loses power, and only its tasks move. A node whose daemon was stopped gracefully
        // keeps its tasks.
        cluster.host_mut(3).stop_daemon();
        cluster.host_mut(4).cut_power();
        cluster.wait_status(0, 4, "Down");
        assert_eq!(cluster.node(0, 3).status, "Disconnected");
        let moved = wait_for(
            "ten tasks on four nodes",
            || cluster.running(0, "hello"),
            |tasks| tasks.len() == 10 && tasks.iter().all(|task| task.node != "node5"),
        );
        let stayed: Vec<TaskLine> = tasks
            .into_iter()
            .filter(|task| task.node != "node5")
            .collect();
        assert!(identities(&moved).is_superset(&identities(&stayed)));
        cluster.host_mut(3).start();

        // The worker returns, and does not restart the tasks that were replaced.
        cluster.host_mut(4).boot();
        cluster.wait_ready(0, 5);
        let after = cluster.wait_running(0, "hello", 10);
        assert_eq!(identities(&after), identities(&moved));
        wait_for(
            "no duplicates",
            || (0..5).map(|i| containers(&cluster, i)).sum::<usize>(),
            |count| *count == 10,
        );

        // An isolated node keeps its tasks running, and stops them when it reconnects.
        cluster.isolate(&[3]);
        cluster.wait_status(0, 3, "Down");
        wait_for(
            "ten tasks on the others",
            || cluster.running(0, "hello"),
            |tasks| tasks.len() == 10 && tasks.iter().all(|task| task.node != "node4"),
        );
        assert!(
            containers(&cluster, 3) > 0,
            "the isolated node stopped its tasks"
        );
        cluster.heal();
        cluster.wait_ready(0, 5);
        wait_for(
            "its tasks to end",
            || containers(&cluster, 3),
            |count| *count == 0,
        );

        // A drain moves all tasks away, and they do not move back afterwards.
        cluster
            .host(1)
            .shoal(&["node", "update", "--availability", "drain", "node2"]);
        wait_for(
            "node2 to be empty",
            || containers(&cluster, 1),
            |count| *count == 0,
        );
        let drained = cluster.wait_running(0, "hello", 10);
        assert!(
            drained.iter().all(|task| task.node != "node2"),
            "{drained:#?}"
        );
        cluster
            .host(0)
            .shoal(&["node", "update", "--availability", "active", "node2"]);
        cluster
            .host(0)
            .shoal(&["service", "scale", "--detach", "hello=12"]);
        let scaled = cluster.wait_running(0, "hello", 12);
        assert!(
            scaled.iter().any(|task| task.node == "node2"),
            "{scaled:#?}"
        );
        assert!(identities(&scaled).is_superset(&identities(&drained)));
    }

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn tasks_are_not_restarted_after_a_clock_change_or_a_full_disk() {
        let cluster = Cluster::with_hosts(3, |_, host| host.with_disk(256)?.with_clock());
        cluster.form(3);
        create(&cluster, 0, "hello", &["--replicas", "3"]);
        let tasks = cluster.wait_running(0, "hello", 3);
        let leader = cluster.leader(0);
        let other = (leader + 1) % 3;
        for (host, minutes) in [
            (leader, 24 * 60),
            (leader, 0),
            (leader, -30),
            (other, 24 * 60),
            (other, -30),
            (other, 0),
            (leader, 0),
        ] {
            cluster.host(host).set_clock(minutes * 60);
            // A global service proves that every node still works.
            let name = format!("clock-{host}-{minutes}");
            create(&cluster, other, &name, &["--mode", "global"]);
            cluster.wait_running(leader, &name, 3);
            cluster.host(other).shoal(&["service", "rm", &name]);
        }
        // Set the clock to before the certificates were issued. Any resulting failure must be
        // explained.
        cluster.host(leader).set_clock(-24 * 3600);
        let early = [
            "service",
            "create",
            "--detach",
            "--name",
            "early",
            "--replicas",
            "0",
        ];
        let early = cluster
            .host(other)
            .try_shoal(&[&early[..], &["shoal/hello"]].concat());
        assert!(
            early.status.success() || early.stderr.contains("Synchronise the clocks"),
            "{early:?}"
        );
        cluster.host(leader).set_clock(0);
        cluster.wait_ready(leader, 3);
        assert_eq!(
            identities(&cluster.wait_running(0, "hello", 3)),
            identities(&tasks)
        );

        let acknowledged = write(&cluster, &[0, 1, 2], "before", 10);
        cluster.host(leader).fill_disk();
        let rest: Vec<usize> = (0..3).filter(|i| *i != leader).collect();
        let more = write(&cluster, &rest, "full", 20);
        cluster.host(leader).free_disk();
        wait_for(
            "all managers to have every service",
            || [0, 1, 2].map(|via| services(&cluster, via)),
            |seen| {
                seen.iter()
                    .all(|seen| seen.is_superset(&acknowledged) && seen.is_superset(&more))
            },
        );
        assert_eq!(
            identities(&cluster.wait_running(0, "hello", 3)),
            identities(&tasks)
        );
    }

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn the_old_cluster_state_is_kept_if_forcing_a_new_cluster_fails() {
        let cluster = Cluster::formed(1, 1);
        let before = write(&cluster, &[0], "before", 3);
        let mut python = cluster.host(0).in_network("python3");
        let mut thief = python
            .args(["-c", TAKE_PORT])
            .stdout(Stdio::piped())
            .spawn()
            .expect("start python3");
        let said = thief.stdout.as_mut().expect("stdout is piped");
        said.read_exact(&mut [0]).expect("read from the script");
        let addr = cluster.addr(0).to_string();
        let force = ["swarm", "init", "--force-new-cluster", "--advertise-addr"];
        let forced = cluster.host(0).try_shoal(&[&force[..], &[&addr]].concat());
        let refusal = forced.refusal("a port that is taken");
        assert!(refusal.contains("Address already in use"), "{refusal}");
        let tries = || {
            let log = cluster.host(0).log();
            log.matches("failed to update this node's role or certificate")
                .count()
        };
        let before_it = tries();
        wait_for("the node to try to be a manager again", tries, |count| {
            *count > before_it
        });
        thief.kill().expect("kill the script");
        thief.wait().expect("wait for the script");
        wait_for(
            "the earlier services",
            || services(&cluster, 0),
            |seen| seen.is_superset(&before),
        );
    }

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn a_permanently_lost_manager_can_be_replaced() {
        let mut cluster = Cluster::new(4);
        cluster.init(0, &[]);
        cluster.join(1, Role::Manager, 0);
        cluster.join(2, Role::Manager, 0);
        cluster.wait_ready(0, 3);
        let before = write(&cluster, &[0, 1, 2], "before", 5);
        cluster.host_mut(2).cut_power();
        cluster.wait_status(0, 2, "Down");
        cluster.host(0).shoal(&["node", "demote", "node3"]);
        cluster.host(0).shoal(&["node", "rm", "node3"]);
        cluster.join(3, Role::Manager, 1);
        wait_for(
            "the new manager",
            || cluster.nodes(3),
            |nodes| nodes.len() == 3 && nodes.iter().all(|node| !node.manager.is_empty()),
        );
        // The new manager votes, so the quorum survives the loss of another old one.
        let leader = cluster.leader(3);
        let gone = usize::from(leader != 0);
        cluster.host_mut(gone).kill_daemon();
        let after = write(&cluster, &[3, 1 - gone], "after", 5);
        let seen = services(&cluster, 3);
        assert!(
            seen.is_superset(&before) && seen.is_superset(&after),
            "{seen:?}"
        );
        cluster.host_mut(gone).start();
    }

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn forcing_a_new_cluster_restores_the_quorum_without_restarting_containers() {
        let mut cluster = Cluster::new(4);
        cluster.form(3);
        create(&cluster, 0, "hello", &["--replicas", "8"]);
        let tasks = cluster.wait_running(0, "hello", 8);
        let kept: Vec<TaskLine> = tasks
            .into_iter()
            .filter(|task| ["node1", "node4"].contains(&task.node.as_str()))
            .collect();
        assert_eq!(kept.len(), 4);
        for i in [1, 2] {
            cluster.host_mut(i).cut_power();
        }
        // Without a quorum, writes fail with an explanation, and tasks keep running.
        wait_for(
            "the loss to be noticed",
            || {
                let scale = ["service", "scale", "--detach", "hello=9"];
                cluster
                    .host(0)
                    .try_shoal(&scale)
                    .refusal("a change without a quorum")
            },
            |said| {
                said.contains("The swarm does not have a leader: 2 of its 3 managers do not answer")
            },
        );
        // Later writes fail at once, with the managers' names and addresses and a remedy. Committed
        // state can still be read.
        let remove = || {
            let asked = Instant::now();
            let output = cluster.host(0).try_shoal(&["service", "rm", "hello"]);
            (output.refusal("another change"), asked.elapsed())
        };
        let (said, _) = wait_for("an immediate refusal", remove, |(_, took)| {
            *took < Duration::from_secs(1)
        });
        for words in ["node2 at ", &cluster.cluster_addr(2), "docs/recover.md"] {
            assert!(said.contains(words), "{words:?} is not in {said}");
        }
        let listed = cluster.host(0).try_shoal(&["node", "ls"]);
        assert!(
            listed.status.success() && listed.stderr.contains("may be out of date"),
            "{listed:?}"
        );
        assert_eq!(
            listed.stdout.matches("Unreachable").count(),
            2,
            "{listed:?}"
        );
        assert!(services(&cluster, 0).contains("hello"));
        assert!(kept.iter().all(|task| is_alive(task.pid)));

        cluster.init(0, &["--force-new-cluster"]);
        wait_for(
            "the new cluster to have a leader",
            || cluster.host(0).try_shoal(&["node", "ls"]).status.success(),
            |answered| *answered,
        );
        assert_eq!(cluster.leader(0), 0);
        cluster.wait_ready(0, 2);
        let all = wait_for(
            "eight tasks on two nodes",
            || cluster.running(0, "hello"),
            |tasks| tasks.len() == 8,
        );
        assert!(identities(&all).is_superset(&identities(&kept)), "{all:#?}");

        // Nodes can join the new cluster.
        for i in ["node2", "node3"] {
            cluster.host(0).shoal(&["node", "rm", "--force", i]);
        }
        cluster.host_mut(1).boot();
        cluster.host(1).shoal(&["swarm", "leave", "--force"]);
        cluster.join(1, Role::Manager, 0);
        cluster.wait_ready(0, 3);
    }
}
