//! After an automatic failover, the former home acknowledges nothing and keeps its last writes.

use std::{collections::BTreeSet, fs, os::unix::fs::PermissionsExt};

use cluster_tests::{
    Cluster, binary, inside,
    line::{shoal, try_shoal},
    wait_for,
};

use super::journal::{Entry, Journal, is_replicated, lines, uptime, wait_volume};

#[derive(Debug, Clone, Copy)]
enum Fault {
    Isolated,
    CannotSend,
    CannotReceive,
    Frozen,
    Killed,
}

const FAULTS: [Fault; 5] = [
    Fault::Isolated,
    Fault::Frozen,
    Fault::CannotSend,
    Fault::CannotReceive,
    Fault::Killed,
];

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn repeated_failovers_never_give_a_volume_two_concurrent_writers() {
    let count = std::env::var("SHOAL_FAILOVERS").map_or(20, |count| count.parse().unwrap());
    let (mut cluster, journal) = start();
    let mut opened = BTreeSet::new();

    for fault in FAULTS.into_iter().cycle().take(count) {
        let old = wait_armed(&cluster, &journal);
        let began = uptime();
        inject(&mut cluster, old.host, fault);
        let new = journal.wait("a write on a new home", |entry| entry.host != old.host);

        match fault {
            Fault::Frozen => cluster.host(old.host).resume(),
            Fault::Killed => cluster.host_mut(old.host).start(),
            _ => cluster.heal(),
        }
        let diverged = open_diverged(&cluster, new.host, &mut opened);
        journal.assert_one_writer();

        let mut written = journal.entries();
        written.retain(|entry| entry.task_started == old.task_started);
        let last = written.last().unwrap();
        assert!(
            !lines(&cluster, new.host, "data").contains(&last.line),
            "{fault:?}"
        );
        for entry in &written {
            assert!(diverged.contains(&entry.line), "{fault:?} lost {entry:?}");
        }

        let (fenced, resumed) = ((last.at - began) / 100, (new.at - began) / 100);
        eprintln!("{fault:?}: fenced after {fenced} s, writing again after {resumed} s");
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn stopping_a_daemon_cleanly_does_not_trigger_volume_failover() {
    let (mut cluster, journal) = start();
    let old = wait_armed(&cluster, &journal);

    cluster.host_mut(old.host).stop_daemon();
    let stopped = uptime();
    let later = journal.wait("the time of a failover", |entry| entry.at > stopped + 4000);
    assert_eq!(later.task_started, old.task_started);

    cluster.host_mut(old.host).start();
    wait_armed(&cluster, &journal);
    cluster.isolate(&[old.host]);
    journal.wait("a write on a new home", |entry| entry.host != old.host);
    cluster.heal();
    wait_armed(&cluster, &journal);
    journal.assert_one_writer();
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_volume_with_automatic_failover_needs_quorum_to_stay_writable() {
    let (cluster, journal) = start();
    let old = wait_armed(&cluster, &journal);

    cluster.isolate(&[0]);
    cluster.isolate(&[1]);
    let last = || journal.entries().last().unwrap().at;
    wait_for("the fence", last, |last| uptime() > last + 1500);
    cluster.heal();

    let new = wait_armed(&cluster, &journal);
    assert_eq!(new.host, old.host);
    let (written, kept) = (journal.entries(), lines(&cluster, new.host, "data"));
    assert!(written.iter().all(|entry| kept.contains(&entry.line)));
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_rebooted_node_does_not_restart_tasks_that_moved_elsewhere() {
    let (mut cluster, journal) = start();
    let old = wait_armed(&cluster, &journal);

    cluster.host_mut(old.host).cut_power();
    cluster.isolate(&[old.host]);
    cluster.host_mut(old.host).boot();
    let booted = uptime();

    // Other saved tasks start after a minute.
    journal.wait("the end of the wait for a manager", |entry| {
        entry.at > booted + 7000
    });
    assert!(
        cluster
            .host(old.host)
            .log()
            .contains("restarting the saved tasks")
    );
    cluster.heal();
    wait_armed(&cluster, &journal);

    let is_stale = |entry: &Entry| entry.host == old.host && entry.at > booted;
    assert!(!journal.entries().iter().any(is_stale));
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn failover_after_a_clean_shutdown_keeps_all_volume_data() {
    shut_down_home(true);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_manual_failover_after_a_shutdown_loses_no_write() {
    shut_down_home(false);
}

fn shut_down_home(is_automatic: bool) {
    // Each daemon has its own /run, so that the test can imitate systemd's shutdown.
    let programs = tempfile::tempdir().unwrap();
    let wrapper = format!(
        r#"[ "$1" = daemon ] || exec {0} "$@"
        export PATH={1}:$PATH
        exec unshare --mount sh -ec 'mount -t tmpfs tmpfs /run; exec "$@"' sh {0} "$@""#,
        binary().display(),
        programs.path().display()
    );
    for (name, script) in [("systemctl", "echo stopping"), ("shoal", wrapper.as_str())] {
        let path = programs.path().join(name);
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    let mut cluster = Cluster::with_hosts(3, |_, mut host| {
        host.set_binary(&programs.path().join("shoal"));
        Ok(host)
    });
    cluster.form(3);
    let failover = if is_automatic {
        "failover=auto"
    } else {
        "failover=manual"
    };
    let journal = Journal::start(&cluster, &[failover, "every=30s"]);
    wait_volume(&cluster, 0, "the replica", |volume| {
        is_replicated(volume) && (volume["FailoverArmed"] == true) == is_automatic
    });
    let old = journal.wait("a write", |_| true);

    let host = cluster.host_mut(old.host);
    fs::create_dir_all(format!(
        "/proc/{}/root/run/systemd/system",
        host.daemon_pid()
    ))
    .unwrap();
    host.stop_daemon();
    host.cut_power();
    if !is_automatic {
        let via = (old.host + 1) % 3;
        wait_volume(&cluster, via, "the loss of the home", |volume| {
            volume["Status"] == "unavailable"
        });
        shoal(cluster.host(via), "volume failover -y data");
    }
    let new = journal.wait("a write on a new home", |entry| entry.host != old.host);

    let written = journal.entries();
    let kept = inside(
        &cluster.wait_running(new.host, "db", 1)[0],
        &["cat", "/data/log"],
    );
    assert!(written.iter().all(|entry| kept.contains(&entry.line)));
    cluster.host_mut(old.host).boot();
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_task_keeps_running_when_automatic_failover_becomes_unavailable() {
    let (cluster, journal) = start();
    let old = wait_armed(&cluster, &journal);

    shoal(cluster.host(0), "node demote node3");
    wait_volume(&cluster, 0, "manual failover", |volume| {
        is_replicated(volume) && volume["FailoverArmed"] != true
    });

    let ended = uptime();
    let later = journal.wait("the end of the last lease", |entry| entry.at > ended + 2500);
    assert_eq!(later.task_started, old.task_started);
}

fn start() -> (Cluster, Journal) {
    let cluster = Cluster::formed(3, 0);
    let journal = Journal::start(&cluster, &["failover=auto"]);
    (cluster, journal)
}

/// Waits until the volume can fail over, and returns a write of its home.
#[track_caller]
fn wait_armed(cluster: &Cluster, journal: &Journal) -> Entry {
    cluster.wait_ready(0, cluster.len());
    wait_volume(cluster, 0, "automatic failover", |volume| {
        is_replicated(volume) && volume["FailoverArmed"] == true
    });
    journal.wait("a write", |_| true)
}

fn inject(cluster: &mut Cluster, home: usize, fault: Fault) {
    let others: Vec<usize> = (0..cluster.len()).filter(|i| *i != home).collect();
    match fault {
        Fault::Isolated => cluster.isolate(&[home]),
        Fault::CannotSend => cluster.cut_one_way(&[home], &others),
        Fault::CannotReceive => cluster.cut_one_way(&others, &[home]),
        Fault::Frozen => cluster.host(home).freeze(),
        Fault::Killed => cluster.host_mut(home).kill_daemon(),
    }
}

/// Restores the next diverged snapshot as a new volume, and returns its lines.
fn open_diverged(cluster: &Cluster, via: usize, opened: &mut BTreeSet<String>) -> BTreeSet<String> {
    let manager = cluster.host(via);
    let next = || {
        let listed = try_shoal(manager, "volume snapshot ls data").stdout;
        let mut words = listed.split_whitespace().map(str::to_owned);
        words.find(|word| word.starts_with("diverged-") && !opened.contains(word))
    };
    let snapshot = wait_for("a diverged snapshot", next, Option::is_some).unwrap();

    let copy = format!("copy{}", opened.len());
    shoal(
        manager,
        &format!("volume restore data --from {snapshot} --as {copy}"),
    );
    opened.insert(snapshot);

    let mut copies = (0..cluster.len()).map(|host| (host, lines(cluster, host, &copy)));
    let (host, lines) = copies.find(|(_, lines)| !lines.is_empty()).unwrap();
    shoal(cluster.host(host), &format!("volume rm {copy}"));
    lines
}
