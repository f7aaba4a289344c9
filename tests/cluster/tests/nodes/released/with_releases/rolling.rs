//! Three managers go from the previous release to this build, one at a time and under load.

use std::{fs, net::SocketAddr, path::Path};

use cluster_tests::{
    Cluster, Host, Ledger, Load, NodeLine, binary,
    line::{contains_all, shoal},
    start_time, wait_for,
};

use super::{previous_release, restart, run_client};

const WORKER: usize = 3;

#[derive(Clone, Copy, PartialEq)]
enum Worker {
    None,
    Ready,
    Down,
}

fn write_project(host: &Host, version: u32) -> String {
    let file = host.path("compose.yaml");
    let quick = "{update_config: {monitor: 100ms}, placement: {constraints: [node.role==manager]}}";
    let web = format!("{{image: shoal/hello, environment: [V={version}], deploy: {quick}}}");
    fs::write(&file, format!("services: {{web: {web}}}")).unwrap();
    file
}

/// Deploys `shop` twice, and leaves a stopped and a renamed project.
fn create_projects(host: &Host) {
    for (name, version) in [("shop", 1), ("shop", 2), ("paused", 1), ("before", 1)] {
        let file = write_project(host, version);
        shoal(
            host,
            &format!("deploy --yes --no-check -p {name} -f {file}"),
        );
    }
    shoal(host, "project -p paused stop");
    let file = host.path("compose.yaml");
    shoal(
        host,
        &format!("project -p before -f {file} rename --yes after"),
    );
}

fn identities(cluster: &Cluster, via: usize) -> Vec<impl PartialEq + std::fmt::Debug + use<>> {
    let services = [("hello", 8), ("db", 1), ("shop_web", 1), ("after_web", 1)].into_iter();
    let tasks = services.flat_map(|(name, count)| cluster.wait_running(via, name, count));
    tasks
        .map(|task| (task.id, task.pid, start_time(task.pid)))
        .collect()
}

fn wait_for_managers(cluster: &Cluster, via: usize, ready: usize) {
    cluster.wait_ready(via, ready);
    let answers = |node: &NodeLine| ["Leader", "Reachable"].contains(&node.manager.as_str());
    let managers = || cluster.nodes(via).into_iter().filter(answers).count();
    wait_for("three managers", managers, |count| *count == 3);
}

fn upgrade(worker: Worker) {
    let programs = tempfile::tempdir().unwrap();
    let released = previous_release(programs.path());
    let nodes = 3 + usize::from(worker != Worker::None);
    let mut cluster = Cluster::with_hosts(nodes, |_, mut host| {
        host.set_binary(&released);
        Ok(host)
    });
    Ledger::import_image(cluster.hosts());
    cluster.form(3);
    if worker == Worker::Down {
        cluster.host_mut(WORKER).kill_daemon();
        cluster.wait_status(0, WORKER, "Down");
    }
    let ready = 3 + usize::from(worker == Worker::Ready);

    // A daemon that starts slowly on a busy machine must not be marked down, or its tasks would be
    // replaced.
    let host = cluster.host(0);
    shoal(host, "swarm update --dispatcher-heartbeat 20s");
    shoal(
        host,
        "service create -d --name hello --replicas 8 -p 8080:80 shoal/hello",
    );
    Ledger::create_service(host, &[]);
    create_projects(host);

    let ledger = Ledger::start(cluster.client(), &[cluster.addr(1)]);
    ledger.wait_for_progress("the start");
    let before = identities(&cluster, 0);
    let loads = [0, 2].map(|i| {
        let url = cluster.url(i, 8080);
        wait_for(&url, || cluster.client().get(&url), Result::is_ok).unwrap();
        Load::start(cluster.client(), SocketAddr::from((cluster.addr(i), 8080)))
    });
    let answered = || loads.iter().map(Load::answered).min();
    wait_for("some answers", answered, |count| *count > Some(50));

    cluster.is_upgraded();
    let leader = cluster.leader(0);
    let workers = (worker == Worker::Ready).then_some(WORKER);
    for i in workers.into_iter().chain((0..3).filter(|i| *i != leader)) {
        restart(cluster.host_mut(i), &binary());
        wait_for_managers(&cluster, leader, ready);
    }

    // Projects work while the managers run different releases.
    let host = cluster.host(usize::from(leader == 0));
    let file = write_project(host, 1);
    // The built-in image differs between releases, and only the old one is on every manager.
    let image = "service inspect shop_web --format {{.Spec.TaskTemplate.ContainerSpec.Image}}";
    let text = fs::read_to_string(&file).unwrap();
    let image = format!("'{}'", shoal(host, image).trim());
    fs::write(&file, text.replace("shoal/hello", &image)).unwrap();
    shoal(host, &format!("deploy --yes --no-check -p mixed -f {file}"));
    shoal(host, "project -p mixed stop");

    restart(cluster.host_mut(leader), &binary());
    wait_for_managers(&cluster, 0, ready);
    let host = cluster.host(1);

    let sofar = answered();
    wait_for("more answers", answered, |count| {
        *count > sofar.map(|n| n + 50)
    });
    for load in loads {
        let answers = load.finish();
        assert!(answers.failures.is_empty(), "{answers:?}");
    }
    assert_eq!(ledger.check(host, "the upgrade").rows, 0);
    assert_eq!(identities(&cluster, 1), before);
    check_projects(&cluster, &released);
}

fn check_projects(cluster: &Cluster, released: &Path) {
    let host = cluster.host(1);
    run_client(host, released, "project -p paused start");
    cluster.wait_running(1, "paused_web", 1);
    shoal(host, "project -p before rename --yes --undo after");
    cluster.wait_running(1, "before_web", 1);
    shoal(host, "deploy --yes --no-check -p shop --rollback");
    contains_all(
        &shoal(
            host,
            "service inspect shop_web --format {{.Spec.TaskTemplate.ContainerSpec.Env}}",
        ),
        &["V=1"],
    );
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn an_upgrade_of_three_nodes_interrupts_nothing() {
    upgrade(Worker::None);
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn an_upgrade_with_a_worker_interrupts_nothing() {
    upgrade(Worker::Ready);
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn an_upgrade_interrupts_nothing_although_a_worker_is_down() {
    upgrade(Worker::Down);
}
