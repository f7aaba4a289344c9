//! Replicas that meet damaged images, releases, reboots and restored managers.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    process::Command,
};

use cluster_tests::{
    Cluster, DEADLINE,
    line::{shoal, try_shoal},
    wait_for, wait_up_to,
};

use super::journal::{Journal, directory, is_replicated, lines, uptime, wait_volume};

#[test]
fn a_replica_is_replaced_if_it_cannot_be_mounted() {
    let (mut cluster, journal, home, replica) = start(&[]);
    let first = journal.entries().remove(0);

    for (host, path) in [(replica, ".replicas/data"), (home, "data")] {
        cluster.host_mut(host).cut_power();
        let path = directory(&cluster, host, path);
        for target in ["_data", "fs"] {
            Command::new("umount")
                .arg(path.join(target))
                .output()
                .unwrap();
        }

        // Another mount namespace may keep the old file mounted, and would rewrite its superblock.
        let script = "cp --sparse=always image copy && mv copy image";
        let copied = Command::new("sh")
            .args(["-c", script])
            .current_dir(&path)
            .status();
        assert!(copied.unwrap().success());
        let image = File::options()
            .write(true)
            .open(path.join("image"))
            .unwrap();
        image.write_all_at(&[0; 4096], 64 << 10).unwrap();
        image.sync_all().unwrap();
        cluster.host_mut(host).boot();

        if host == home {
            wait_output(&cluster, "status", "volume failover --force data");
            shoal(cluster.host(0), "volume failover --force -y data");
        }
        let snapshot = wait_snapshot(&cluster, "damaged-");
        let remove = format!("volume snapshot rm data {snapshot}");
        wait_output(&cluster, "status", &remove);
        shoal(cluster.host(0), &remove);

        wait_received(&cluster, host, &first.line);
        wait_volume(&cluster, 0, "the new replica", is_replicated);
    }

    journal.wait("a write on the new home", |entry| entry.host == replica);
    assert!(lines(&cluster, replica, "data").contains(&first.line));
}

#[test]
fn releasing_a_volume_does_not_delete_its_replicated_data() {
    let (mut cluster, journal, home, replica) = start(&[]);
    let first = journal.entries().remove(0);
    cluster.host_mut(home).cut_power();
    wait_output(&cluster, "service ps --no-trunc db", "volume failover");

    for line in [
        "node update --availability active node1",
        "service update --detach --no-resolve-image --constraint-add node.hostname==node1 \
         --mount-add src=data,dst=/data,volume-label=shoal.protect.copies=1 db",
        "volume release data",
    ] {
        shoal(cluster.host(0), line);
    }
    wait_volume(&cluster, 0, "the end of replication", |volume| {
        volume["Replicas"][0].is_null()
    });

    let (manager, snapshot) = (cluster.host(0), wait_snapshot(&cluster, "diverged-"));
    shoal(
        manager,
        &format!("volume restore data --from {snapshot} --as old"),
    );
    assert!(lines(&cluster, replica, "old").contains(&first.line));

    shoal(manager, &format!("volume snapshot rm data {snapshot}"));
    assert!(!directory(&cluster, replica, ".replicas/data").exists());
    cluster.host_mut(home).boot();
}

#[test]
fn tasks_do_not_start_on_outdated_data_after_a_failover() {
    let (mut cluster, journal, home, replica) = start(&["copies=1"]);
    let manager = cluster.host_mut(0);
    let (state, backup) = (
        format!("{}/swarm", manager.data_root()),
        manager.path("backup"),
    );
    manager.stop_daemon();
    assert!(
        Command::new("cp")
            .args(["-a", &state, &backup])
            .status()
            .unwrap()
            .success()
    );
    manager.start();
    cluster.wait_ready(0, 3);

    cluster.host_mut(home).cut_power();
    wait_output(&cluster, "service ps --no-trunc db", "volume failover");
    shoal(cluster.host(0), "volume failover -y data");
    let newer = journal.wait("a write on the new home", |entry| entry.host == replica);
    cluster.host_mut(replica).stop_daemon();
    cluster.host_mut(0).stop_daemon();

    cluster.host_mut(home).boot();
    let has_restarted = || {
        cluster
            .host(home)
            .log()
            .contains("restarting the saved tasks")
    };
    wait_up_to(2 * DEADLINE, "the saved tasks", has_restarted, |has| *has);
    let restarted = uptime();
    journal.wait("time for a start", |entry| entry.at > restarted + 500);

    fs::remove_dir_all(&state).unwrap();
    fs::rename(&backup, &state).unwrap();
    // Until the command, a sole manager cannot know that it was restored.
    cluster.host(home).freeze();
    cluster.host_mut(0).start();
    cluster.init(0, &["--force-new-cluster"]);
    cluster.host(home).resume();
    let node = Cluster::hostname(replica);
    wait_output(
        &cluster,
        "status",
        &format!("may have failed over to {node}"),
    );
    wait_output(&cluster, "service ps --no-trunc db", " may have ");

    cluster.host_mut(replica).start();
    let select = format!("volume home data {node}");
    wait_output(&cluster, "status", &select);
    shoal(cluster.host(0), &select);
    journal.wait("a write of a new task", |entry| {
        entry.task_started > newer.task_started
    });

    assert!(lines(&cluster, replica, "data").contains(&newer.line));
    assert!(
        journal
            .entries()
            .iter()
            .all(|entry| entry.host == replica || entry.at < newer.at)
    );
}

#[test]
fn moving_a_volume_preserves_data_from_before_its_release() {
    let (mut cluster, journal, home, replica) = start(&[]);
    let first = journal.entries().remove(0);
    cluster.host_mut(home).cut_power();
    wait_output(&cluster, "service ps --no-trunc db", "volume failover");

    let manager = cluster.host(0);
    shoal(manager, "volume release data");
    journal.wait("a write to an empty volume", |entry| entry.host == replica);
    shoal(manager, "node update --availability active node1");
    let snapshot = wait_snapshot(&cluster, "diverged-");

    shoal(manager, "volume move data node1");
    let last = journal.wait("a write after the move", |entry| entry.host == 0);
    wait_received(&cluster, replica, &last.line);
    shoal(
        manager,
        &format!("volume restore data --from {snapshot} --as old"),
    );
    assert!(lines(&cluster, replica, "old").contains(&first.line));
    cluster.host_mut(home).boot();
}

/// Returns a cluster whose two workers are the home and the replica, in that order.
fn start(options: &[&str]) -> (Cluster, Journal, usize, usize) {
    let cluster = Cluster::formed(1, 2);
    shoal(cluster.host(0), "node update --availability pause node1");
    let journal = Journal::start(&cluster, options);
    let first = journal.wait("a write", |_| true);

    if !options.is_empty() {
        // The newest service decides the volume's protection.
        shoal(
            cluster.host(0),
            "service create --detach --no-resolve-image --name other --stop-grace-period 0s \
             --mount src=data,dst=/data,volume-label=shoal.protect=true busybox sleep 1000",
        );
    }

    let replica = 3 - first.host;
    wait_volume(&cluster, 0, "the replica", is_replicated);
    wait_received(&cluster, replica, &journal.entries()[0].line);
    (cluster, journal, first.host, replica)
}

/// Waits until a complete round on `host` has `line`.
fn wait_received(cluster: &Cluster, host: usize, line: &str) {
    let rounds = directory(cluster, host, ".replicas/data/fs/rounds");
    let has_line = || {
        fs::read_dir(&rounds)
            .into_iter()
            .flatten()
            .flatten()
            .any(|round| {
                let log = round.path().with_extension("received").join("log");
                fs::read_to_string(log).is_ok_and(|log| log.contains(line))
            })
    };
    wait_for("a round", has_line, |has| *has);
}

#[track_caller]
fn wait_output(cluster: &Cluster, command: &str, text: &str) -> String {
    let look = || try_shoal(cluster.host(0), command).stdout;
    wait_for(text, look, |output| output.contains(text))
}

#[track_caller]
fn wait_snapshot(cluster: &Cluster, prefix: &str) -> String {
    let listed = wait_output(cluster, "volume snapshot ls data", prefix);
    let mut words = listed.split_whitespace();
    words
        .find(|word| word.starts_with(prefix))
        .unwrap()
        .to_owned()
}
