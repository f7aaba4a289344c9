//! The real store is linearizable: clients read and conditionally write objects through every
//! manager during faults, and a checker looks for one order that explains all answers.

mod api;
mod clients;
mod history;
mod long_slow;
mod planted;
mod schedule;

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use cluster_tests::{Cluster, DEADLINE, wait_for};

use self::{clients::Clients, schedule::Schedule};

/// With five, a minority can have a leader and a follower that forwards requests to it.
const MANAGERS: usize = 5;

fn sockets(cluster: &Cluster) -> Vec<PathBuf> {
    cluster.hosts().iter().map(api::socket).collect()
}

/// Runs rounds of faults until `length` has passed, and at least one.
fn check_under_faults(seed: u64, length: Duration) {
    let mut cluster = Cluster::with_hosts(MANAGERS, |_, host| {
        host.with_short_log().with_volatile_disk(1)
    });
    cluster.form(MANAGERS);
    let clients = Clients::start("object", &sockets(&cluster), seed);
    let mut schedule = Schedule::new(&mut cluster, seed);

    let began = Instant::now();
    clients.wait_for_writes(20);
    loop {
        schedule.run_round();
        clients.wait_for_writes(20);
        if began.elapsed() >= length {
            break;
        }
    }

    let history = clients.finish();
    eprintln!("seed {seed}: {history}; faults: {:?}", schedule.counts());
    let violations = history.violations();
    assert!(violations.is_empty(), "{}", violations.join("\n\n"));
}

#[test]
fn the_store_is_linearizable_under_each_kind_of_fault() {
    check_under_faults(1, Duration::ZERO);
}

/// The leader still holds its office when the first reads arrive, and its follower keeps forwarding
/// to it afterwards.
#[test]
fn a_leader_without_a_quorum_marks_its_reads_as_stale() {
    let cluster = Cluster::formed(MANAGERS, 0);
    let leader = cluster.leader(0);
    let minority = [leader, (leader + 1) % MANAGERS];
    cluster.isolate(&minority);

    std::thread::scope(|scope| {
        for host in minority.map(|i| cluster.host(i)) {
            scope.spawn(move || {
                let read = || api::send(&api::socket(host), "/configs", None, DEADLINE).ok();
                let answer = wait_for("an answer", read, |answer| {
                    answer.as_ref().is_some_and(|answer| answer.status == 200)
                });
                assert!(answer.unwrap().is_stale, "no majority has confirmed it");
            });
        }
    });
}
