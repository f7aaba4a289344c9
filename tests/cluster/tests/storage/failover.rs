//! A user promotes a replica.

use cluster_tests::{
    Cluster,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

use super::journal::{Journal, directory, is_replicated, lines, wait_volume};

#[test]
fn a_volume_can_be_manually_failed_over_to_a_replica_after_node_loss() {
    let mut cluster = Cluster::formed(1, 1);
    let [manager, worker] = [0, 1].map(Cluster::hostname);
    shoal(
        cluster.host(0),
        &format!("node update --availability pause {manager}"),
    );
    let journal = Journal::start(&cluster, &[]);
    let first = journal.wait("a write", |entry| entry.host == 1);
    refused(
        &try_shoal(cluster.host(0), "volume failover -y data"),
        "has no replica",
    );
    refused(
        &try_shoal(cluster.host(0), "volume failover -y other"),
        "not found",
    );

    shoal(
        cluster.host(0),
        &format!("node update --availability active {manager}"),
    );
    wait_volume(&cluster, 0, "the replica", is_replicated);
    refused(
        &try_shoal(cluster.host(0), "volume failover -y data"),
        "shoal volume move data",
    );

    cluster.host_mut(1).cut_power();
    let tasks = || shoal(cluster.host(0), "service ps --no-trunc db");
    wait_for("the waiting task", tasks, |tasks| {
        tasks.contains("shoal volume failover data")
    });
    let plan = shoal(cluster.host(0), "volume failover --dry-run data");
    contains_all(
        &plan,
        &[&format!("from {worker} to {manager}"), "are lost", "is off"],
    );
    refused(
        &try_shoal(cluster.host(0), "volume failover data"),
        "Nothing was changed",
    );
    refused(
        &try_shoal(
            cluster.host(0),
            &format!("volume failover -y data {worker}"),
        ),
        "has no replica",
    );

    shoal(cluster.host(0), "volume failover -y data");
    assert!(lines(&cluster, 0, "data").contains(&first.line));
    journal.wait("a write on the new home", |entry| entry.host == 0);

    cluster.host_mut(1).boot();
    wait_volume(&cluster, 0, "the former home's replica", is_replicated);
    contains_all(
        &shoal(cluster.host(0), "volume snapshot ls data"),
        &["diverged-"],
    );

    shoal(cluster.host(0), "volume failover --force -y data");
    journal.wait("a write on the first home", |entry| entry.host == 1);
    journal.assert_one_writer();
}

#[test]
fn a_failover_names_the_anonymous_data_that_its_task_waits_for() {
    let mut cluster = Cluster::formed(1, 1);
    let manager = Cluster::hostname(0);
    (0..2).for_each(|host| load_busybox(cluster.host(host)));
    let file = cluster.host(0).path("compose.yaml");
    let project = "
name: shop
services:
  web:
    image: busybox:1
    command: sh -c 'echo secret >/config/key; exec sleep 1d'
    stop_signal: SIGKILL
    restart: always
    volumes: ['data:/data', /config]
    deploy: {update_config: {monitor: 200ms}}
volumes: {data: {x-protect: {every: 1s}}}
";
    std::fs::write(&file, project).unwrap();
    let run = |cluster: &Cluster, line: &str| shoal(cluster.host(0), line);
    run(
        &cluster,
        &format!("node update --availability pause {manager}"),
    );
    run(&cluster, &format!("deploy --yes --no-check -f {file}"));
    run(
        &cluster,
        &format!("node update --availability active {manager}"),
    );
    let forecast = || {
        try_shoal(
            cluster.host(0),
            "volume failover --force --dry-run shop_data",
        )
    };
    wait_for("the replica", forecast, |plan| {
        plan.stdout.contains("The volume shop_web.anonymous-")
    });

    cluster.host_mut(1).cut_power();
    let tasks = || run(&cluster, "service ps --no-trunc shop_web");
    wait_for("the waiting task", tasks, |tasks| tasks.contains("is down"));
    let plan = run(&cluster, "volume failover -y shop_data");
    let mut words = plan.split(' ');
    let anonymous = words.find(|word| word.contains(".anonymous-")).unwrap();
    wait_for("the wait for the anonymous volume", tasks, |tasks| {
        tasks.contains(&format!("shoal volume release {anonymous}"))
    });

    run(&cluster, &format!("volume release {anonymous}"));
    cluster.wait_running(0, "shop_web", 1);
}

#[test]
fn removing_a_volume_removes_its_replica() {
    let cluster = Cluster::formed(1, 1);
    let home = Journal::start(&cluster, &[]).wait("a write", |_| true).host;
    wait_volume(&cluster, 0, "the replica", is_replicated);
    let replica = directory(&cluster, 1 - home, ".replicas/data");

    shoal(cluster.host(0), "service rm db");
    let containers = || shoal(cluster.host(home), "ps -aq");
    wait_for("the end of the task", containers, |ids| {
        ids.trim().is_empty()
    });
    assert!(replica.exists());

    shoal(cluster.host(home), "volume rm data");
    let volumes = || shoal(cluster.host(0), "volume ls --cluster -q");
    wait_for("the end of the record", volumes, |names| {
        names.trim().is_empty()
    });
    assert!(!replica.exists());
}
