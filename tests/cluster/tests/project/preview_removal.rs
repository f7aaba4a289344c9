//! Removals that involve several nodes or stacks, and deployments that wait for each other.

use std::{fs, thread};

use cluster_tests::{
    Cluster, Host,
    line::{contains_all, refused, shoal, try_shoal},
    wait_for,
};

use super::previews::{Job, PROJECT, deploy};

fn replicas(host: &Host) -> usize {
    fs::read_dir(format!("{}/volumes/.replicas", host.data_root())).map_or(0, Iterator::count)
}

#[test]
fn a_node_deletes_its_volumes_when_it_returns() {
    let mut cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    let job = Job::enable(host, "--stack pr-* --stack-expires 1d");
    let line = deploy(
        host,
        "pr-1",
        &PROJECT.replace("data: {}", "data: {x-protect: {every: 2s}}"),
    );
    shoal(host, "node update --availability pause node1");
    job.ok(host, &line);
    shoal(host, "node update --availability active node1");
    job.ok(host, "project -p pr-1 exec -T web touch /data/old");
    wait_for("a replica", || replicas(host), |count| *count == 1);
    shoal(host, "volume snapshot create pr-1_data kept");

    cluster.host_mut(1).kill_daemon();
    let host = cluster.host(0);
    contains_all(
        &job.run(host, "stack rm -vy pr-1").stderr,
        &["node2 is down"],
    );
    refused(&job.run(host, &line), "down (node2)");

    cluster.host_mut(0).kill_daemon();
    cluster.host_mut(0).start();
    cluster.host_mut(1).start();
    cluster.wait_ready(0, 2);
    let host = cluster.host(0);
    wait_for(
        "the removal",
        || shoal(host, "stack ls"),
        |list| !list.contains("pr-1"),
    );
    for node in cluster.hosts() {
        assert_eq!(
            (shoal(node, "volume ls -q").trim(), replicas(node)),
            ("", 0)
        );
    }

    job.ok(host, &line);
    assert_eq!(job.ok(host, "project -p pr-1 exec -T web ls /data"), "");
}

#[test]
fn shared_and_external_volumes_survive_a_removal() {
    let host = &Host::local();
    let job = Job::enable(host, "--stack shop");
    let text = PROJECT.replace(
        "/cache",
        "'shared:/shared', 'old:/old', 'imported:/imported'",
    );
    let text = format!(
        "{text}  shared: {{}}\n  imported: {{}}\n  old: {{name: shop_old, external: true}}\n"
    );
    shoal(
        host,
        "volume create --label com.docker.stack.namespace=shop shop_old",
    );
    shoal(host, "volume create shop_imported");
    shoal(host, &deploy(host, "shop", &text));
    shoal(
        host,
        &deploy(host, "shop_eu", &PROJECT.replace("/cache", "")),
    );
    shoal(
        host,
        "service create -d --replicas 0 --mount src=shop_shared,dst=/v shoal/hello",
    );

    for _ in 0..2 {
        contains_all(
            &job.ok(host, "stack rm -vy shop"),
            &["Kept volume shop_old", "Kept volume shop_shared"],
        );
        assert_eq!(
            shoal(host, "volume ls -q").trim(),
            "shop_eu_data\nshop_old\nshop_shared"
        );
    }
}

#[test]
fn a_jump_of_the_clock_expires_no_stack() {
    let host = &Host::new().unwrap().with_clock().unwrap().into_local();
    let text = "services: {web: {image: shoal/hello, deploy: {update_config: {monitor: 100ms}}}}";
    shoal(
        host,
        &format!("{} --expires 1h", deploy(host, "long", text)),
    );
    shoal(
        host,
        &format!("{} --expires 7s", deploy(host, "short", text)),
    );

    host.set_clock(86_400);

    wait_for(
        "the expiry",
        || shoal(host, "stack ls"),
        |list| !list.contains("short"),
    );
    host.wait_running("long_web", 1);
}

#[test]
fn simultaneous_deployments_run_one_after_the_other() {
    let host = &Host::local();
    let job = Job::enable(host, "--stack shop");
    let line = deploy(host, "shop", &PROJECT.replace("100ms", "6s"));
    let waiting = format!("{line} --lock-wait");

    let printed = thread::scope(|scope| {
        let jobs = [(); 3].map(|()| scope.spawn(|| job.ok(host, &waiting)));
        wait_for(
            "the first deployment",
            || shoal(host, "stack ls"),
            |list| list.contains("shop"),
        );
        refused(
            &try_shoal(host, &format!("{line} --lock-wait 1s")),
            "still deploying",
        );
        jobs.map(|running| running.join().unwrap()).concat()
    });

    assert_eq!(printed.matches("No changes").count(), 2, "{printed}");
    contains_all(&job.ok(host, "status"), &["No problems"]);
}
