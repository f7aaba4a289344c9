//! A command that waits for an accepted change while its manager is unavailable.

use std::{
    fs::{self, File},
    process::Child,
};

use cluster_tests::{Host, binary, send, wait_for};
use nix::sys::signal::Signal;

/// Creates a service, and waits for it for at least 20 seconds. The command's output
/// goes to the host's file `name`.
fn spawn_create(host: &Host, name: &str) -> Child {
    let output = File::create(host.path(name)).expect("create the output file");
    host.in_network(binary())
        .args(["--host", &host.socket(), "service", "create"])
        .args(["--name", name, "--update-monitor", "20s", "shoal/hello"])
        .stdout(output.try_clone().expect("duplicate the output file"))
        .stderr(output)
        .spawn()
        .expect("start shoal")
}

fn wait_for_output(host: &Host, name: &str, text: &str) {
    let read = || fs::read_to_string(host.path(name)).expect("read the output file");
    wait_for(text, read, |output| output.contains(text));
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn waiting_for_a_service_survives_a_daemon_restart_and_can_be_interrupted() {
    let mut host = Host::local();
    let names = ["completed", "interrupted"];
    let [mut completed, mut interrupted] = names.map(|name| spawn_create(&host, name));
    for name in names {
        wait_for_output(&host, name, "to verify that tasks are stable");
    }

    host.kill_daemon();
    for name in names {
        wait_for_output(&host, name, "Retrying after an error");
    }

    send(interrupted.id(), Signal::SIGINT);
    assert_eq!(
        interrupted.wait().expect("wait for shoal").code(),
        Some(130)
    );

    host.start();
    wait_for_output(&host, "completed", "converged");
    assert!(completed.wait().expect("wait for shoal").success());
}
