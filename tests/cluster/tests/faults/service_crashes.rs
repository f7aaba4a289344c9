//! Services keep running and converge when the daemon or the supervisor is killed.

use std::{fs, net::SocketAddr, thread, time::Duration};

use cluster_tests::{Host, Load, wait_for};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

fn sigkill(pid: u32) {
    kill(Pid::from_raw(i32::try_from(pid).unwrap()), Signal::SIGKILL).unwrap();
}

fn published() -> SocketAddr {
    "127.0.0.1:8080".parse().unwrap()
}

fn create_hello(host: &Host, replicas: &str) {
    host.shoal(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "hello",
        "--replicas",
        replicas,
        "--publish",
        "8080:80",
        "--restart-delay",
        "0s",
        "--update-monitor",
        "500ms",
        "shoal/hello",
    ]);
}

#[test]
fn killing_the_daemon_loses_no_requests_or_logs() {
    let mut host = Host::local();
    create_hello(&host, "3");
    let pids = host.wait_running("hello", 3);
    let load = Load::start(&host, published());
    wait_for("some answers", || load.answered(), |n| *n > 50);

    host.kill_daemon();
    let without = load.answered();
    wait_for(
        "answers without a daemon",
        || load.answered(),
        |n| *n > without + 100,
    );
    host.start();
    let with = load.answered();
    wait_for(
        "answers with the new daemon",
        || load.answered(),
        |n| *n > with + 50,
    );
    let answers = load.finish();
    assert!(answers.failures.is_empty(), "{answers:?}");
    assert_eq!(
        host.wait_running("hello", 3),
        pids,
        "a container was restarted"
    );

    // Every request was logged, including those served while the daemon was down.
    let logged = wait_for(
        "all log lines",
        || {
            let log = host.shoal(&["service", "logs", "--raw", "hello"]);
            log.lines()
                .filter(|line| line.starts_with("GET / 200"))
                .count() as u64
        },
        |lines| *lines >= answers.answered,
    );
    assert_eq!(logged, answers.answered);

    host.shoal(&["service", "scale", "hello=4"]);
    host.wait_running("hello", 4);
}

#[test]
fn a_restarted_daemon_keeps_its_tasks() {
    let mut host = Host::local();
    create_hello(&host, "2");
    let pids = host.wait_running("hello", 2);
    host.stop_daemon();
    for pid in &pids {
        assert!(
            std::path::Path::new(&format!("/proc/{pid}")).exists(),
            "tasks outlive the daemon"
        );
    }
    // One task exits while the daemon is down.
    sigkill(pids[0]);
    host.start();
    let after = wait_for(
        "the killed task to be replaced",
        || host.task_pids("hello"),
        |now| now.len() == 2 && !now.contains(&pids[0]),
    );
    assert!(after.contains(&pids[1]));
}

#[test]
fn containers_survive_a_killed_supervisor() {
    let host = Host::local();
    create_hello(&host, "3");
    let pids = host.wait_running("hello", 3);
    let load = Load::start(&host, published());
    let old = host.supervisor_pid();
    sigkill(old);
    wait_for("answers", || load.answered(), |n| *n > 100);
    let answers = load.finish();
    assert!(answers.failures.is_empty(), "{answers:?}");
    assert_eq!(host.wait_running("hello", 3), pids);
    let lines = || {
        host.shoal(&["service", "logs", "--raw", "hello"])
            .lines()
            .filter(|l| l.starts_with("GET / 200"))
            .count() as u64
    };
    wait_for("all log lines", lines, |lines| *lines >= answers.answered);

    // The new supervisor detects exits and creates containers.
    sigkill(pids[0]);
    let after = wait_for(
        "a replacement",
        || host.task_pids("hello"),
        |now| now.len() == 3 && !now.contains(&pids[0]),
    );
    assert!(after.contains(&pids[1]) && after.contains(&pids[2]));
    assert_ne!(host.supervisor_pid(), old);
}

#[test]
fn a_service_starts_all_replicas_even_if_the_daemon_keeps_crashing() {
    let mut host = Host::local();
    let before = host.inventory();
    host.shoal(&[
        "service",
        "create",
        "--detach",
        "--name",
        "many",
        "--replicas",
        "50",
        "--restart-delay",
        "0s",
        "shoal/hello",
    ]);
    for pause in [150, 300, 450] {
        thread::sleep(Duration::from_millis(pause));
        host.kill_daemon();
        host.start();
    }
    let pids = host.wait_running("many", 50);
    assert_eq!(
        host.inventory()
            .processes
            .iter()
            .filter(|p| p.ends_with("hello"))
            .count(),
        50,
        "{pids:?}"
    );
    host.shoal(&["service", "rm", "many"]);
    host.wait_clean(&before);
}

#[test]
fn a_service_starts_all_fifty_replicas_despite_a_supervisor_crash() {
    let host = Host::local();
    let before = host.inventory();
    host.shoal(&[
        "service",
        "create",
        "--detach",
        "--name",
        "many",
        "--replicas",
        "50",
        "--restart-delay",
        "0s",
        "shoal/hello",
    ]);
    thread::sleep(Duration::from_millis(200));
    sigkill(host.supervisor_pid());
    host.wait_running("many", 50);
    host.shoal(&["service", "rm", "many"]);
    host.wait_clean(&before);
}

#[test]
fn the_purge_command_removes_all_shoal_state_from_the_host() {
    let mut host = Host::new().unwrap();
    let before = host.inventory();
    host.start();
    host.shoal(&["swarm", "init", "--advertise-addr", "127.0.0.1"]);
    create_hello(&host, "2");
    host.wait_running("hello", 2);
    let refused = host.try_shoal(&["swarm", "leave"]);
    assert!(
        !refused.status.success() && refused.stderr.contains("--force"),
        "{refused:?}"
    );
    host.shoal(&["swarm", "leave", "--force"]);
    assert!(!host.try_shoal(&["service", "ls"]).status.success());
    host.shoal(&["swarm", "init", "--advertise-addr", "127.0.0.1"]);
    assert_eq!(host.shoal(&["service", "ls", "-q"]), "");
    create_hello(&host, "1");
    host.wait_running("hello", 1);
    let cgroups = host.parent_cgroups();
    assert!(!cgroups.is_empty());
    host.purge().unwrap();
    assert!(cgroups.iter().all(|path| !path.exists()), "{cgroups:?}");
    let changes = host.inventory().changes_since(&before);
    assert!(changes.is_empty(), "{changes:#?}");
    assert!(!fs::exists(host.data_root()).unwrap() && !host.dir().join("run").exists());
}
