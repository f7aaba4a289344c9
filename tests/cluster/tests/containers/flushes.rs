//! The number of flushes in a container's lifecycle. Each one waits for the disk, so a new one
//! slows down every container, and a missing one loses a change in a power cut.

use std::{fs, process::Command};

use cluster_tests::{
    Host,
    line::{load_busybox, shoal},
    send, wait_for,
};
use nix::sys::signal::Signal;

const FLUSHES: [&str; 5] = ["fsync", "fdatasync", "syncfs", "sync", "sync_file_range"];

/// Returns how often the daemon and the supervisor flush during the commands `lines`.
fn count_flushes(host: &Host, lines: &[&str]) -> usize {
    let (log, pids) = (
        host.path("flushes"),
        [host.daemon_pid(), host.supervisor_pid()],
    );
    let mut tracer = Command::new("strace");
    tracer.args(["-f", "-qq", "-o", &log, "-e", "signal=none", "-e"]);
    tracer.arg(format!("trace={}", FLUSHES.join(",")));
    tracer.args(pids.map(|pid| format!("--attach={pid}")));
    let mut tracer = tracer.spawn().unwrap();

    let is_traced = |pid: &u32| {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
        let mut statuses =
            threads.flat_map(|entry| fs::read_to_string(entry.path().join("status")));
        statuses.all(|status| !status.contains("TracerPid:\t0\n"))
    };
    wait_for("strace", || pids.iter().all(is_traced), |is_done| *is_done);
    for line in lines {
        shoal(host, line);
    }
    send(tracer.id(), Signal::SIGINT);
    tracer.wait().unwrap();

    let calls = fs::read_to_string(log).unwrap();
    eprintln!("{lines:?}:\n{calls}");
    let count = |name| calls.matches(&format!(" {name}(")).count();
    FLUSHES.into_iter().map(count).sum()
}

#[test]
fn a_container_lifecycle_flushes_five_times_and_with_rm_never() {
    let mut host = Host::new().unwrap();
    host.start();
    load_busybox(&host);
    // The first container also creates the default bridge.
    shoal(&host, "run --rm busybox:1 true");

    assert_eq!(count_flushes(&host, &["run --rm busybox:1 true"]), 0);
    assert_eq!(
        count_flushes(&host, &["create --name box busybox:1 true"]),
        2
    );
    assert_eq!(count_flushes(&host, &["start box", "wait box"]), 2);
    assert_eq!(count_flushes(&host, &["rm box"]), 1);
}
