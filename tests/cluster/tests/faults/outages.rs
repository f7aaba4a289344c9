//! What happens to tasks while a node has no manager, and when it returns.

use std::{net::SocketAddr, time::Duration};

use cluster_tests::{
    Cluster, Connections, Load, Role,
    line::{shoal, try_shoal},
    send, wait_for, wait_up_to,
};
use nix::sys::signal::Signal;

const CREATE: &str = "service create -d --stop-grace-period 0s --label shoal.compose=true";
const ON_WORKER: &str = "--constraint node.role==worker";

#[test]
fn the_problems_account_for_a_change_as_soon_as_it_is_committed() {
    let mut cluster = Cluster::formed(1, 1);
    cluster.host_mut(1).cut_power();
    cluster.wait_status(0, 1, "Down");

    let host = cluster.host(0);
    for (availability, is_listed) in [("drain", false), ("active", true)].repeat(3) {
        shoal(
            host,
            &format!("node update --availability {availability} node2"),
        );
        let kinds = try_shoal(host, "status --format {{.Kind}}").stdout;
        assert_eq!(kinds.contains("node_down"), is_listed, "{kinds}");
    }
}

#[test]
fn the_task_of_a_project_skips_its_restart_delay_after_a_reboot() {
    let mut cluster = Cluster::formed(1, 0);
    shoal(
        cluster.host(0),
        &format!("{CREATE} --name web --restart-delay 1h shoal/hello"),
    );
    let old = cluster.wait_running(0, "web", 1).remove(0);

    cluster.host_mut(0).cut_power();
    cluster.host_mut(0).boot();
    wait_for(
        "a new task",
        || cluster.running(0, "web"),
        |tasks| tasks.iter().any(|task| task.id != old.id),
    );
}

#[test]
fn a_node_that_is_cut_off_keeps_and_restarts_its_own_tasks() {
    let cluster = Cluster::formed(1, 1);
    let (manager, worker) = (cluster.host(0), cluster.host(1));
    std::fs::write(manager.path("key"), "secret").unwrap();
    shoal(
        manager,
        &format!("secret create key {}", manager.path("key")),
    );

    let services = [
        (
            "db",
            "--volume-policy follow --mount source=db,target=/data",
        ),
        ("writer", "--restart-delay 0s"),
        (
            "web",
            "--secret key --mount source=web,target=/data --route http://web.test:80",
        ),
    ];
    let [db, writer, web] = services.map(|(name, options)| {
        shoal(
            manager,
            &format!("{CREATE} --name {name} {ON_WORKER} {options} shoal/hello"),
        );
        let task = cluster.wait_running(0, name, 1).remove(0);
        if name == "writer" {
            // This replaces no task. The worker learns of it before it starts the next service.
            shoal(manager, "service update -d --writers one writer");
        }
        task
    });
    let serves = || {
        worker
            .network()
            .wait_routed(cluster.addr(1), &["http://web.test/"])
    };
    serves();

    cluster.isolate(&[1]);
    send(writer.pid, Signal::SIGKILL);
    send(web.pid, Signal::SIGKILL);
    cluster.wait_status(0, 1, "Down");
    assert_eq!(
        shoal(manager, "service ls --format {{.Replicas}}"),
        "0/1\n".repeat(3)
    );

    wait_for(
        "the restart",
        || worker.log(),
        |log| log.contains("restarting the task"),
    );
    serves();
    assert_eq!(shoal(worker, "ps -q -f name=writer"), "");

    cluster.heal();
    wait_for(
        "the same task",
        || cluster.tasks(0, "db"),
        |tasks| matches!(&tasks[..], [task] if *task == db),
    );
    for (name, old, is_kept) in [("web", web, true), ("writer", writer, false)] {
        let tasks = wait_for(
            "a new process",
            || cluster.running(0, name),
            |tasks| matches!(&tasks[..], [task] if task.pid != old.pid),
        );
        assert_eq!(tasks[0].id == old.id, is_kept, "{name}");
    }
}

mod returns_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn a_task_that_a_reboot_has_ended_is_replaced_without_a_failure() {
        let mut cluster = Cluster::formed(1, 1);
        shoal(
            cluster.host(0),
            &format!("{CREATE} --name db {ON_WORKER} shoal/hello"),
        );
        let old = cluster.wait_running(0, "db", 1).remove(0);

        cluster.host_mut(1).cut_power();
        cluster.wait_status(0, 1, "Down");
        cluster.host_mut(1).boot();
        cluster.wait_ready(0, 2);

        assert_ne!(cluster.wait_running(0, "db", 1)[0].id, old.id);
        let tasks = cluster.tasks(0, "db");
        assert!(
            tasks.iter().all(|task| task.state != "failed"),
            "{tasks:#?}"
        );
    }

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn replicas_spread_to_a_new_node_without_losing_a_request() {
        let cluster = Cluster::new(2);
        cluster.init(0, &[]);
        let options = "--replicas 4 --update-order start-first --route http://web.test:80";
        shoal(
            cluster.host(0),
            &format!("{CREATE} --name web {options} shoal/hello"),
        );
        cluster.wait_running(0, "web", 4);
        cluster.join(1, Role::Worker, 0);

        let loads = [(0, Connections::Kept), (1, Connections::New)].map(|(i, connections)| {
            cluster
                .client()
                .wait_routed(cluster.addr(i), &["http://web.test/"]);
            let router = SocketAddr::from((cluster.addr(i), 80));
            Load::routed(cluster.client(), router, "web.test", "POST /", connections)
        });
        let nodes = || {
            let running = cluster
                .tasks(0, "web")
                .into_iter()
                .filter(|task| task.state == "running");
            let mut nodes: Vec<String> = running.map(|task| task.node).collect();
            nodes.sort();
            nodes
        };
        wait_up_to(
            Duration::from_mins(3),
            "two replicas on each node",
            nodes,
            |nodes| *nodes == ["node1", "node1", "node2", "node2"],
        );

        for answers in loads.map(Load::finish) {
            assert!(
                answers.answered > 0 && answers.failures.is_empty(),
                "{answers:#?}"
            );
        }
    }
}
