//! Many restore points under load, and failures in each phase of a capture.

use std::{
    fs,
    process::{Child, Stdio},
    thread,
    time::Duration,
};

use cluster_tests::{Cluster, Host, send, wait_for};
use nix::sys::signal::Signal;
use serde_json::Value;

use super::{
    capture::{PLAIN, POINTS, PROTECTED, check_point, deploy, is_paused, take_point},
    journal::directory,
};

const LEADER: usize = 0;
/// This host's directory takes long enough to copy that its phases can be observed.
const FILES: usize = 1;
const ROWS: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Phase {
    Preparing,
    Pausing,
    Capturing,
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn files_and_rows_agree_in_fifty_restore_points() {
    // The application adds files while a plain volume is copied, so each copy takes longer than the
    // last. Starting again keeps the volume small on a slow machine.
    for (volume, clusters) in [(PLAIN, 5), (PROTECTED, 1)] {
        for _ in 0..clusters {
            let cluster = deploy(volume, volume);
            for _ in 0..50 / clusters {
                take_point(&cluster);
            }
        }
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_crash_during_a_capture_leaves_no_other_node_paused() {
    let mut cluster = deploy(PLAIN, PROTECTED);
    take_point(&cluster);
    fs::write(
        directory(&cluster, FILES, "app_files/_data/ballast"),
        vec![1; 64 << 20],
    )
    .unwrap();

    for phase in [Phase::Preparing, Phase::Pausing, Phase::Capturing] {
        for victim in [LEADER, FILES, ROWS] {
            eprintln!("killing host {victim} in the phase {phase:?}");
            let request = stall(&cluster, phase);
            cluster.host_mut(victim).kill_daemon();
            cluster.hosts().iter().for_each(Host::resume);
            for other in [FILES, ROWS].into_iter().filter(|host| *host != victim) {
                wait_resumed(cluster.host(other));
            }

            cluster.host_mut(victim).start();
            check_aftermath(&cluster, request);
        }
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_paused_node_resumes_while_the_leader_or_another_node_hangs() {
    let cluster = deploy(PROTECTED, PROTECTED);
    // A probe is nearly always in progress, and its timeout is shorter than the pause.
    let update = "service update app_files --health-interval 10ms --health-timeout 7s --health-retries 1 --health-cmd";
    let words: Vec<_> = update.split(' ').chain(["sleep 1"]).collect();
    cluster.host(LEADER).shoal(&words);
    let task = || cluster.wait_running(LEADER, "app_files", 1).remove(0).id;
    let first = task();
    take_point(&cluster);

    for victim in [LEADER, ROWS] {
        let request = stall(&cluster, Phase::Pausing);
        cluster.host(victim).freeze();
        wait_resumed(cluster.host(FILES));

        cluster.hosts().iter().for_each(Host::resume);
        check_aftermath(&cluster, request);
        assert_eq!(task(), first);
    }
}

/// Requests a point, and stops a process so that the capture stays in `phase`.
fn stall(cluster: &Cluster, phase: Phase) -> Child {
    let (leader, files) = (cluster.host(LEADER), cluster.host(FILES));
    if phase == Phase::Pausing {
        send(cluster.host(ROWS).supervisor_pid(), Signal::SIGSTOP);
    }
    let is_reached = || match phase {
        Phase::Preparing => reads_ballast(files) && !is_paused(files),
        Phase::Pausing => is_paused(files),
        Phase::Capturing => is_paused(files) && reads_ballast(files),
    };

    for _ in 0..10 {
        let mut curl = leader.in_network("curl");
        curl.args([
            "-s",
            "-m",
            "180",
            "-X",
            "POST",
            "--unix-socket",
            &leader.path("shoal.sock"),
        ]);
        curl.arg(format!("http://shoal{POINTS}"))
            .stdout(Stdio::piped());
        let mut request = curl.spawn().unwrap();

        while request.try_wait().unwrap().is_none() {
            if is_reached() {
                if phase != Phase::Pausing {
                    send(files.daemon_pid(), Signal::SIGSTOP);
                }
                return request;
            }
            thread::sleep(Duration::from_millis(2));
        }
        request.wait().unwrap();
    }
    panic!("ten captures passed the phase {phase:?} unobserved");
}

fn reads_ballast(host: &Host) -> bool {
    let mut open = fs::read_dir(format!("/proc/{}/fd", host.daemon_pid()))
        .unwrap()
        .flatten();
    open.any(|fd| fs::read_link(fd.path()).is_ok_and(|path| path.ends_with("ballast")))
}

#[track_caller]
fn wait_resumed(host: &Host) {
    wait_for(
        "the containers to resume",
        || is_paused(host),
        |paused| !paused,
    );
}

/// The interrupted request has failed or is correct, the next one works, and no copy has leaked.
fn check_aftermath(cluster: &Cluster, request: Child) {
    let answer = request.wait_with_output().unwrap().stdout;
    let answer: Value = serde_json::from_slice(&answer).unwrap_or_default();
    if let Some(id) = answer["ID"].as_str() {
        check_point(cluster, id);
    }

    cluster.wait_ready(LEADER, 3);
    take_point(cluster);
    let copies = || {
        fs::read_dir(directory(cluster, FILES, ".making"))
            .unwrap()
            .count()
    };
    wait_for("the removal of temporary copies", copies, |count| {
        *count == 0
    });
}
