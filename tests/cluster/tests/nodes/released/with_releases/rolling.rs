//! Three managers and a worker go from release 0.6.0 to this build, one at a time and under load.

use std::{fs, net::SocketAddr, path::Path, time::Duration};

use cluster_tests::{
    Cluster, Host, Ledger, Load, NodeLine, binary,
    line::{contains_all, refused, shoal, try_shoal},
    start_time, wait_for,
};
use serde_json::json;

use super::release;

const WORKER: usize = 3;
/// With this many projects, the conversion lasts much longer than a kill takes.
const STOPPED: usize = 300;
const CONVERTED: &str = "converted a project";

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    DeadWorker,
    KilledLeader,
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

/// Creates services as `project stop` of that release leaves them.
fn create_stopped_projects(host: &Host) {
    for number in 0..STOPPED {
        let spec = json!({
            "Name": format!("idle{number}_web"),
            "Labels": {
                "com.docker.stack.namespace": format!("idle{number}"),
                "shoal-stack.stopped": r#"{"replicas":1}"#,
            },
            "Mode": {"Replicated": {"Replicas": 0}},
            "TaskTemplate": {"ContainerSpec": {"Image": "shoal/hello"}},
        });
        host.api("POST", "/services/create", Some(&spec));
    }
}

fn identities(cluster: &Cluster, via: usize) -> Vec<impl PartialEq + std::fmt::Debug + use<>> {
    let services = [("hello", 8), ("db", 1), ("shop_web", 1), ("after_web", 1)].into_iter();
    let tasks = services.flat_map(|(name, count)| cluster.wait_running(via, name, count));
    tasks
        .map(|task| (task.id, task.pid, start_time(task.pid)))
        .collect()
}

fn restart(host: &mut Host, program: &Path) {
    host.stop_daemon();
    host.set_binary(program);
    host.start();
}

fn wait_for_managers(cluster: &Cluster, via: usize, ready: usize) {
    cluster.wait_ready(via, ready);
    let answers = |node: &NodeLine| ["Leader", "Reachable"].contains(&node.manager.as_str());
    let managers = || cluster.nodes(via).into_iter().filter(answers).count();
    wait_for("three managers", managers, |count| *count == 3);
}

/// Upgrades the last manager, and kills the leader when that has converted its first project.
fn kill_during_conversion(cluster: &mut Cluster, last: usize) {
    cluster.host_mut(last).stop_daemon();
    let leader = cluster.wait_new_leader(usize::from(last == 0), last);
    let others: Vec<_> = (0..3).filter(|i| *i != leader).collect();
    let pid = cluster.host(leader).daemon_pid();
    let log = cluster.host(leader).log_path();

    // `wait_for` pauses for up to 250 ms, in which a fast disk finishes the whole conversion.
    let killer = std::thread::spawn(move || {
        for _ in 0..12_000 {
            if fs::read_to_string(&log).unwrap().contains(CONVERTED) {
                return cluster_tests::send(pid, nix::sys::signal::Signal::SIGKILL);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        panic!("the conversion has not started");
    });
    let host = cluster.host_mut(last);
    host.set_binary(&binary());
    host.start();
    killer.join().unwrap();

    let converted = cluster.host(leader).log().matches(CONVERTED).count();
    assert!(converted < STOPPED, "the kill missed the conversion");
    cluster.host_mut(leader).kill_daemon();
    cluster.wait_new_leader(others[0], leader);
    cluster.host_mut(leader).start();
}

fn upgrade(fault: Fault) {
    let programs = tempfile::tempdir().unwrap();
    let released = release("0.6.0", programs.path());
    let mut cluster = Cluster::with_hosts(4, |_, mut host| {
        host.set_binary(&released);
        Ok(host)
    });
    Ledger::import_image(cluster.hosts());
    cluster.form(3);
    if fault == Fault::DeadWorker {
        cluster.host_mut(WORKER).kill_daemon();
        cluster.wait_status(0, WORKER, "Down");
    }
    let ready = if fault == Fault::DeadWorker { 3 } else { 4 };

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
    if fault == Fault::KilledLeader {
        create_stopped_projects(host);
    }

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
    let workers = (fault != Fault::DeadWorker).then_some(WORKER);
    for i in workers.into_iter().chain((0..3).filter(|i| *i != leader)) {
        restart(cluster.host_mut(i), &binary());
        wait_for_managers(&cluster, leader, ready);
    }

    // While the managers run different releases, deployments work, and holds wait.
    let host = cluster.host(usize::from(leader == 0));
    let file = write_project(host, 1);
    // The built-in image differs between releases, and only the old one is on every manager.
    let image = "service inspect shop_web --format {{.Spec.TaskTemplate.ContainerSpec.Image}}";
    let text = fs::read_to_string(&file).unwrap();
    let image = format!("'{}'", shoal(host, image).trim());
    fs::write(&file, text.replace("shoal/hello", &image)).unwrap();
    shoal(host, &format!("deploy --yes --no-check -p mixed -f {file}"));
    for line in ["project -p mixed stop", "project -p paused start"] {
        refused(&try_shoal(host, line), "upgrade all managers");
    }

    if fault == Fault::KilledLeader {
        kill_during_conversion(&mut cluster, leader);
    } else {
        restart(cluster.host_mut(leader), &binary());
    }
    wait_for_managers(&cluster, 0, ready);
    let host = cluster.host(1);
    let labelled = || try_shoal(host, "service ls -q --filter label=shoal-stack.stopped");
    wait_for("the conversion", labelled, |own| {
        own.status.success() && own.stdout.is_empty()
    });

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
    let idle = shoal(host, "service ls --filter name=idle --format {{.Replicas}}");
    assert!(idle.lines().all(|replicas| replicas == "0/0"), "{idle}");

    // That client would see a service with replicas, and report a success.
    let mut old = host.in_network(released);
    old.args(["--host", &host.socket(), "project", "-p", "paused", "start"]);
    let errors = String::from_utf8(old.output().unwrap().stderr).unwrap();
    contains_all(&errors, &["install Shoal"]);

    shoal(host, "project -p paused start");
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
fn an_upgrade_interrupts_nothing() {
    upgrade(Fault::None);
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn an_upgrade_interrupts_nothing_although_a_worker_is_down() {
    upgrade(Fault::DeadWorker);
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn an_upgrade_interrupts_nothing_although_the_leader_dies_during_the_conversion() {
    upgrade(Fault::KilledLeader);
}
