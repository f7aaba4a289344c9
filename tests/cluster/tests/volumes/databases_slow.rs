//! PostgreSQL under write load loses no row through updates, drains, network cuts and crashes during moves.

use cluster_tests::{Cluster, line::shoal, wait_for};

use crate::volumes::databases::{Database, a_scheduled_dump_is_restored};

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn postgresql_survives_twenty_rounds_of_cluster_disruptions() {
    let mut database = Database::start();
    for round in 0..20 {
        match round % 5 {
            0 | 3 => database.update(round),
            1 => database.drain(),
            2 => cut_off_the_home(&database),
            _ => cut_off_the_target_of_a_move(&database),
        }
    }
    a_scheduled_dump_is_restored(&mut database);
}

fn cut_off_the_home(database: &Database) {
    let (cluster, home) = (&database.cluster, database.home());
    let (via, starts) = ((home + 1) % 3, database.starts());
    cluster.isolate(&[home]);
    cluster.wait_status(via, home, "Down");
    let list = [
        "service",
        "ps",
        "--no-trunc",
        "--format",
        "{{.Error}}",
        "db",
    ];
    let errors = || cluster.host(via).try_shoal(&list).stdout;
    wait_for("a task that waits for the volume", errors, |errors| {
        errors.contains("db-data")
    });

    cluster.heal();
    wait_until_settled(database);
    database.check("a cut of the home");
    assert_eq!(database.starts(), starts);
    assert_eq!(database.home(), home);
}

fn cut_off_the_target_of_a_move(database: &Database) {
    let (cluster, source) = (&database.cluster, database.home());
    let target = (source + 1) % 3;
    start_move(database, "db-data", target);
    cluster.isolate(&[target]);
    cluster.wait_status(source, target, "Down");
    cluster.heal();
    wait_until_settled(database);
    database.check("a cut of a move's target");
}

#[derive(Debug, Clone, Copy)]
enum Victim {
    Source,
    Target,
    Leader,
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn postgresql_survives_a_node_crash_at_any_stage_of_moving_its_volume() {
    let mut database = Database::start();
    let host = database.cluster.host(0);
    // A large file and a stop delay make each phase of a move long enough to observe.
    let ballast = "head -c 64M /dev/urandom >$PGDATA/ballast && chown postgres $PGDATA/ballast";
    host.shoal(&["exec", "db.1", "sh", "-c", ballast]);
    let update = "service update --detach --env-add STOP_DELAY=1 db";
    database.restarted_by("an update", || drop(shoal(host, update)));
    // This service's task ignores the stop signal, so moving its volume keeps two nodes busy.
    shoal(
        host,
        "service create --detach --name blocker --volume-policy follow --stop-grace-period 3s \
         --mount source=blocker,target=/data postgres:15 sleep infinity",
    );
    for phase in ["queued", "copying", "stopping", "syncing"] {
        for victim in [Victim::Source, Victim::Target, Victim::Leader] {
            let was_killed = (0..5).any(|_| kill_during_move(&mut database, phase, victim));
            assert!(was_killed, "five moves passed the phase {phase} unobserved");
        }
    }
    // No crash has left anything behind that prevents later moves.
    database.drain();
    database.drain();
}

/// Starts a move and kills a daemon in `phase`. Returns `false` if the move ended before that phase was observed.
fn kill_during_move(database: &mut Database, phase: &str, victim: Victim) -> bool {
    let (source, leader) = (database.home(), database.cluster.leader(0));
    let target = (0..3).find(|i| ![source, leader].contains(i)).unwrap();
    if phase == "queued" {
        database.cluster.wait_running(0, "blocker", 1);
        start_move(database, "blocker", (database.home_of("blocker") + 1) % 3);
    }
    start_move(database, "db-data", target);
    let status = || database.column(leader, "db-data", "Status");
    let status = wait_for(phase, status, |status| {
        status.contains(phase) || status == "ready"
    });
    let is_in_phase = status.contains(phase);
    if is_in_phase {
        let killed = match victim {
            Victim::Source => source,
            Victim::Target => target,
            Victim::Leader => leader,
        };
        database.cluster.host_mut(killed).kill_daemon();
        if killed == leader {
            database.cluster.wait_new_leader(target, leader);
        }
        database.cluster.host_mut(killed).start();
    }
    wait_until_settled(database);
    database.check(&format!("a kill of the {victim:?} in the phase {phase}"));
    is_in_phase
}

fn start_move(database: &Database, volume: &str, target: usize) {
    let line = format!(
        "volume move --detach {volume} {}",
        Cluster::hostname(target)
    );
    shoal(database.cluster.host(0), &line);
}

/// Waits until all nodes are ready, no volume moves, and the database runs on its volume's home.
fn wait_until_settled(database: &Database) {
    let cluster = &database.cluster;
    cluster.wait_ready(0, 3);
    let list = ["volume", "ls", "--cluster", "--format", "{{.Status}}"];
    let statuses = || cluster.host(0).try_shoal(&list);
    wait_for("the moves to end", statuses, |output| {
        output.status.success()
            && output.stderr.is_empty()
            && output.stdout.lines().all(|status| status == "ready")
    });
    let tasks = cluster.wait_running(0, "db", 1);
    assert_eq!(tasks[0].node, Cluster::hostname(database.home()));
}
