//! When a node dies under load, only the requests in flight on that node fail.

use std::net::SocketAddr;

use cluster_tests::{Answers, Cluster, Connections, Load, Role, wait_for};

const REPLICAS: usize = 6;
const NODES: usize = 5;
const PORT: u16 = 8080;

/// Starts clients for these nodes' published ports, with and without keep-alive. Each uses one
/// connection at a time.
fn clients(cluster: &Cluster, via: [usize; 2]) -> Vec<Load> {
    let clients: Vec<Load> = via
        .into_iter()
        .flat_map(|i| [Connections::New, Connections::New, Connections::Kept].map(|how| (i, how)))
        .map(|(i, how)| {
            let to = SocketAddr::from((cluster.addr(i), PORT));
            Load::patient(cluster.client(), to, how)
        })
        .collect();
    answer_more(&clients);
    clients
}

/// Waits until every client has had enough new responses to have reached all replicas.
#[track_caller]
fn answer_more(clients: &[Load]) {
    let before: Vec<u64> = clients.iter().map(Load::answered).collect();
    wait_for(
        "answers to every client",
        || clients.iter().map(Load::answered).collect::<Vec<_>>(),
        |now| {
            now.iter()
                .zip(&before)
                .all(|(now, before)| *now >= before + 60)
        },
    );
}

/// Kills a node, and waits until its tasks are replaced and every client makes progress.
fn kill(cluster: &mut Cluster, via: usize, i: usize, clients: &[Load]) {
    let name = Cluster::hostname(i);
    let tasks = cluster.running(via, "web");
    assert!(tasks.iter().any(|task| task.node == name), "{tasks:#?}");
    cluster.host_mut(i).cut_power();
    wait_for(
        "six tasks on the other nodes",
        || cluster.running(via, "web"),
        |tasks| tasks.len() == REPLICAS && tasks.iter().all(|task| task.node != name),
    );
    answer_more(clients);
}

/// Each client has one connection at a time, so it can lose at most one request to the dead node.
/// Requests on new connections must succeed, however long failure detection takes.
#[track_caller]
fn assert_at_most_one_loss_each(clients: Vec<Load>) {
    let all: Vec<Answers> = clients.into_iter().map(Load::finish).collect();
    for answers in &all {
        assert!(answers.failures.len() <= 1, "{all:#?}");
        assert_eq!(answers.cut_off(), answers.failures.len(), "{all:#?}");
    }
}

#[track_caller]
fn none_lost(clients: Vec<Load>) {
    let all: Vec<Answers> = clients.into_iter().map(Load::finish).collect();
    assert!(
        all.iter().all(|answers| answers.failures.is_empty()),
        "{all:#?}"
    );
}

#[test]
fn new_connections_promptly_avoid_an_unreachable_node() {
    let cluster = Cluster::new(3);
    // With this period, the managers never mark the node down during the test.
    cluster.init(0, &["--dispatcher-heartbeat", "10m"]);
    (1..3).for_each(|i| drop(cluster.join(i, Role::Worker, 0)));
    cluster.wait_ready(0, 3);
    let web = ["--name", "web", "--replicas", "3", "--publish", "8080:80"];
    let create = ["service", "create", "--detach"];
    cluster
        .host(0)
        .shoal(&[&create[..], &web, &["shoal/hello"]].concat());
    let tasks = cluster.wait_running(0, "web", 3);
    let cut_off = Cluster::hostname(2);
    let answers_of_it = || {
        let answer = || {
            cluster
                .client()
                .get(&cluster.url(0, PORT))
                .unwrap_or_default()
        };
        let by_it = |answer: &String| answer.contains(&format!("node: {cut_off}"));
        wait_for("a response from that node", answer, by_it);
    };
    answers_of_it();

    let asking = clients(&cluster, [0, 1]);
    cluster.isolate(&[2]);
    answer_more(&asking);
    assert_at_most_one_loss_each(asking);
    assert_eq!(cluster.node(0, 2).status, "Ready");
    let doctor = || cluster.host(0).try_shoal(&["doctor"]).stdout;
    let named = format!("node {} does not answer", cluster.node(0, 2).id);
    wait_for("the finding", doctor, |text| text.contains(&named));

    cluster.heal();
    answers_of_it();
    assert_eq!(cluster.running(0, "web"), tasks, "a task was restarted");
}

mod power_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn only_in_flight_requests_fail_when_a_node_is_lost() {
        let mut cluster = Cluster::formed(3, 2);
        let web = ["--name", "web", "--replicas", "6", "--publish", "8080:80"];
        let image = ["--restart-delay", "0s", "shoal/hello"];
        let create = ["service", "create", "--detach"];
        cluster.host(0).shoal(&[&create[..], &web, &image].concat());
        let tasks = cluster.wait_running(0, "web", REPLICAS);
        for i in 0..NODES {
            let name = Cluster::hostname(i);
            assert!(tasks.iter().any(|task| task.node == name), "{tasks:#?}");
            let answers = || cluster.client().get(&cluster.url(i, PORT));
            let _ = wait_for("an answer", answers, Result::is_ok);
        }

        let via = [0, 3];
        let asking = clients(&cluster, via);
        kill(&mut cluster, 0, 4, &asking);
        assert_at_most_one_loss_each(asking);

        let leader = cluster.leader(0);
        let manager = (leader + 1) % 3;
        let asking = clients(&cluster, [manager, 3]);
        kill(&mut cluster, manager, leader, &asking);
        assert_at_most_one_loss_each(asking);

        // Each node balances independently, but none may use a task that another node is stopping.
        let asking = clients(&cluster, [manager, 3]);
        let update = ["service", "update", "--quiet", "--update-monitor", "200ms"];
        for how in [
            ["--update-order", "stop-first", "--update-parallelism", "3"],
            ["--update-order", "start-first", "--update-parallelism", "0"],
        ] {
            let before = cluster.running(manager, "web");
            let update = [&update[..], &how, &["--force", "web"]].concat();
            cluster.host(manager).shoal(&update);
            let after = cluster.wait_running(manager, "web", REPLICAS);
            let ids: Vec<_> = before.iter().map(|task| &task.id).collect();
            assert!(after.iter().all(|task| !ids.contains(&&task.id)));
            answer_more(&asking);
        }
        none_lost(asking);
    }
}
