//! Images that are in no registry: they are pinned, copied, and kept for a rollback.

use std::fs;

use cluster_tests::{
    Cluster, Host, busybox_tar,
    line::{contains_all, docker, refused, shoal, try_docker, try_shoal},
    wait_for,
};

/// Flags that make updates and rollbacks quick.
const QUICK: &str = "--detach --stop-grace-period 0s --update-parallelism 0 --rollback-parallelism 0 \
                     --update-monitor 100ms --rollback-monitor 100ms";

/// Creates the image `name` with the variable `VERSION`, and returns its ID.
fn build(host: &Host, name: &str, version: u8) -> String {
    let tar = busybox_tar(host.dir()).unwrap();
    let change = format!("ENV VERSION={version}");
    let id = host.shoal(&["import", "--change", &change, tar.to_str().unwrap(), name]);
    id.trim().to_owned()
}

fn has(host: &Host, id: &str) -> bool {
    let inspected = host.try_shoal(&["image", "inspect", id]);
    inspected.status.success()
}

fn image_of_web(host: &Host) -> String {
    let line = "service inspect web --format {{.Spec.TaskTemplate.ContainerSpec.Image}}";
    shoal(host, line).trim().to_owned()
}

/// Waits until `web` has `count` running tasks, all of this version.
#[track_caller]
fn wait_version(host: &Host, count: usize, version: u8) {
    let version_of = |pid: u32| {
        let variables = fs::read_to_string(format!("/proc/{pid}/environ")).ok()?;
        let mut variables = variables.split('\0');
        variables.find_map(|text| text.strip_prefix("VERSION=")?.parse().ok())
    };
    wait_for(
        &format!("{count} tasks of version {version}"),
        || -> Vec<Option<u8>> { host.task_pids("web").into_iter().map(version_of).collect() },
        |versions| *versions == vec![Some(version); count],
    );
}

#[test]
fn a_built_image_runs_on_every_node_without_a_registry() {
    let cluster = Cluster::formed(1, 1);
    let (manager, worker) = (cluster.host(0), cluster.host(1));
    let unrelated = build(worker, "app:1", 9);
    let first = build(manager, "app:1", 1);
    let create = format!("service create {QUICK} --name web --mode global app:1 sleep 1000");
    docker(manager, &create);
    assert_eq!(image_of_web(manager), format!("app:1@{first}"));
    wait_version(manager, 2, 1);

    build(manager, "app:1", 2);
    let updated = try_shoal(manager, "service update --detach --image app:1 web");
    contains_all(&updated.stderr, &["Using image app:1 from the cluster"]);
    wait_version(manager, 2, 2);
    for host in [manager, worker] {
        shoal(host, "image prune --all --force");
        assert!(has(host, &first));
    }
    assert!(!has(worker, &unrelated));
    shoal(manager, "service rollback --detach web");
    wait_version(manager, 2, 1);

    // Only `--force` and `--image` look at the tag again.
    build(manager, "app:1", 3);
    docker(manager, "service update --detach --label-add a=b web");
    assert_eq!(image_of_web(manager), format!("app:1@{first}"));
    let forced = try_docker(manager, "service update --detach --force web");
    contains_all(&forced.stderr, &["The image app:1 was rebuilt"]);
    wait_version(manager, 2, 3);

    shoal(manager, "service rm web");
    for host in [manager, worker] {
        let is_kept = || {
            shoal(host, "image prune --all --force");
            has(host, &first)
        };
        wait_for("the image to be pruned", is_kept, |is_kept| !is_kept);
    }
}

#[test]
fn pruning_keeps_the_image_that_a_service_needs_for_a_rollback() {
    let host = Host::local();
    let first = build(&host, "app:1", 1);
    build(&host, "app:2", 2);
    let create = format!("service create {QUICK} --no-resolve-image --name web app:1 sleep 1000");
    shoal(&host, &create);
    assert_eq!(image_of_web(&host), "app:1");
    shoal(
        &host,
        "service update -d --no-resolve-image --image app:2 web",
    );
    wait_version(&host, 1, 2);
    shoal(&host, "image prune --all --force");
    assert!(has(&host, &first));
}

#[test]
fn a_manager_fetches_an_image_from_a_worker() {
    let cluster = Cluster::formed(1, 1);
    let (manager, worker) = (cluster.host(0), cluster.host(1));
    let id = build(worker, "team/app", 1);
    for (host, arguments, message) in [
        (manager, "node2 other:1", "node node2 has no image other:1"),
        (manager, "node9 team/app", "node9 not found"),
        (manager, &format!("node2 team/app@{id}"), "use a tag"),
        (worker, "node2 team/app", "not a swarm manager"),
    ] {
        let line = format!("image share --from {arguments}");
        refused(&try_shoal(host, &line), message);
    }
    let shared = shoal(manager, "image share --from node2 team/app");
    assert_eq!(shared, "team/app:latest\n");
    let create = format!("service create {QUICK} --name web --mode global team/app sleep 1000");
    shoal(manager, &create);
    assert_eq!(image_of_web(manager), format!("team/app:latest@{id}"));
    wait_version(manager, 2, 1);
}

#[test]
fn a_service_waits_until_its_image_is_copied_between_nodes() {
    let mut cluster = Cluster::formed(1, 1);
    let manager = cluster.host(0);
    let id = build(manager, "app:1", 1);
    shoal(
        manager,
        "service create --name web --replicas 0 --stop-grace-period 0s app:1 sleep 1000",
    );
    assert!(has(cluster.host(1), &id));

    // The only copy is now on a worker that does not answer.
    cluster.host_mut(1).kill_daemon();
    let manager = cluster.host(0);
    shoal(manager, &format!("image rm --force {id}"));
    let update = "service update --detach --replicas 1 --constraint-add node.role==manager web";
    shoal(manager, update);
    let errors = || shoal(manager, "service ps --no-trunc --format {{.Error}} web");
    wait_for("the task to name the holder", errors, |errors| {
        errors.contains("waiting for the image: no answer from node2")
    });
    cluster.host_mut(1).start();
    wait_version(cluster.host(0), 1, 1);
    assert_eq!(cluster.tasks(0, "web").len(), 1);
}

#[test]
fn a_deployment_warns_if_no_other_node_can_store_the_image() {
    let cluster = Cluster::with_hosts(2, |i, host| match i {
        0 => Ok(host),
        _ => host.with_disk(160),
    });
    cluster.form(1);
    // A node refuses an image that would leave less than 128 MiB of its disk free.
    fs::write(cluster.host(1).path("disk/filler"), vec![0; 40 << 20]).unwrap();
    let manager = cluster.host(0);
    build(manager, "app:1", 1);
    let created = try_shoal(manager, "service create --name web --replicas 0 app:1");
    assert!(created.status.success(), "{created:?}");
    contains_all(&created.stderr, &["no second copy", "node2"]);
}

mod lost_node_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn an_image_remains_available_without_the_node_that_built_it() {
        let mut cluster = Cluster::formed(3, 1);
        // The builder is not the leader, so its requests are forwarded.
        let leader = cluster.leader(0);
        let builder = (leader + 1) % 3;
        let host = cluster.host(builder);
        let first = build(host, "app:1", 1);
        let create = format!("service create {QUICK} --name web --replicas 0 app:1 sleep 1000");
        shoal(host, &create);
        let second = build(host, "app:1", 2);
        shoal(host, "service update --detach --image app:1 web");
        let has_both = |host: &Host| has(host, &first) && has(host, &second);
        let holders = || -> Vec<bool> { cluster.hosts().iter().map(has_both).collect() };
        wait_for("a copy on each manager", holders, |holders| {
            *holders == [true, true, true, false]
        });

        cluster.host_mut(builder).cut_power();
        let (manager, worker) = (cluster.host(leader), cluster.host(3));
        wait_for("the worker's copy", || has_both(worker), |has| *has);
        shoal(manager, "service rollback --detach web");
        // This manager lacks the tag, so it uses the image ID that the service has pinned.
        shoal(manager, "service update -d --replicas 3 --image app:1 web");
        assert_eq!(image_of_web(manager), format!("app:1@{first}"));
        wait_version(manager, 3, 1);

        let create = "service create --detach --replicas 0";
        shoal(manager, &format!("{create} app:1@{second}"));
        let ambiguous = try_shoal(manager, &format!("{create} app:1"));
        contains_all(&ambiguous.stderr, &["services use different images"]);
    }
}
