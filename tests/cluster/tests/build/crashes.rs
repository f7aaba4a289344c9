//! Killing the daemon during a build, push, pull or prune corrupts no image and leaks no disk
//! space.

use std::{fs, process::Stdio, thread, time::Instant};

use cluster_tests::{
    Host, REGISTRY, Registry,
    line::{docker, try_docker},
    wait_for,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{
    build::{build, directory, host},
    faults::container_crashes::rounds,
};

const DOCKERFILE: &str = "FROM busybox:1
COPY src /src
RUN --mount=type=cache,target=/c --mount=source=src,target=/b cd /b && cp * /c && busybox md5sum * >/sums
WORKDIR /src
CMD busybox md5sum -c /sums
";

/// How many layers, blobs, unfinished files and caches the store has.
fn stored(host: &Host) -> [usize; 4] {
    ["layers", "blobs/sha256", "tmp", "caches"].map(|folder| {
        let entries = fs::read_dir(format!("{}/image/{folder}", host.data_root()));
        entries.map_or(0, Iterator::count)
    })
}

#[test]
fn the_image_store_stays_consistent_when_the_daemon_is_killed() {
    // Two kills for each command.
    kill_during_commands(10);
}

fn kill_during_commands(kills: u64) {
    let mut host = host();
    let _registry = Registry::start(&host, false);
    docker(&host, "run --rm busybox:1 true");
    let clean = stored(&host);
    assert!(clean[0] > 0);
    let large = "x".repeat(400_000);
    let context = directory(
        &host,
        "app",
        &[("Dockerfile", DOCKERFILE), ("src/large", &large)],
    );
    let name = format!("{REGISTRY}/app:1");
    let began = Instant::now();
    build(&host, &format!("-t {name} {context}"));
    let mut lines = [
        format!("build -t {name} {context}"),
        format!("push {name}"),
        format!("rmi {name}"),
        "system prune --force".to_owned(),
        format!("pull {name}"),
    ]
    .map(|line| (line, began.elapsed() / 2));
    let mut random = StdRng::seed_from_u64(1);
    for (round, turn) in (0..kills).zip((0..lines.len()).cycle()) {
        fs::write(format!("{context}/src/round"), round.to_string()).unwrap();
        let (line, span) = &mut lines[turn];
        let mut client = host.in_network(cluster_tests::binary());
        client
            .args(["--host", &host.socket()])
            .args(line.split(' '));
        client.stdout(Stdio::null()).stderr(Stdio::null());
        let mut running = client.spawn().unwrap();
        thread::sleep(span.mul_f64(random.random()));
        host.kill_daemon();
        let is_done = running.wait().unwrap().success();
        // Adapt the delay before the kill to the command's duration on this machine.
        *span = span.mul_f64(if is_done { 0.6 } else { 1.2 });
        host.start();
        let is_there = try_docker(&host, &format!("image inspect {name}"))
            .status
            .success();
        if is_there {
            docker(&host, &format!("run --rm {name}"));
        }
        assert!(
            !is_done || is_there != matches!(turn, 2 | 3),
            "{line} ({round})"
        );
        if !is_done && (is_there || turn != 2) {
            assert!(client.status().unwrap().success(), "{line} again ({round})");
        }
    }
    try_docker(&host, &format!("rmi {name}"));
    docker(&host, "image prune --force");
    docker(&host, "builder prune --all --force");
    wait_for(
        "the store to have no leaks",
        || stored(&host),
        |now| *now == clean,
    );
    assert_eq!(docker(&host, "ps --all --quiet"), "");
}

mod repeated_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn the_image_store_stays_consistent_after_many_kills() {
        kill_during_commands(rounds());
    }
}
