//! Volumes on the nodes: the transfer between them, epochs, and the protection of data.

use std::{fs, path::PathBuf};

use cluster_tests::{Cluster, TaskLine, busybox_tar, inside, wait_for};

const MIB: usize = 1 << 20;

/// Creates the service `db` on the first worker. It appends to the file `log` in its volume, also when it starts and stops.
fn create_service(cluster: &Cluster) -> TaskLine {
    cluster.import("busybox", busybox_tar);
    let manager = cluster.host(0);
    let script = "trap 'echo stopped >> /data/log; exit' TERM; echo started >> /data/log; \
                  while true; do echo row >> /data/log; sleep 0.05; done";
    let pause = |availability| {
        for i in (0..cluster.len()).filter(|i| *i != 1) {
            let node = Cluster::hostname(i);
            manager.shoal(&["node", "update", "--availability", availability, &node]);
        }
    };
    pause("pause");
    let create = [
        "service",
        "create",
        "--detach",
        "--name",
        "db",
        "--label",
        "shoal.volumes=follow",
    ];
    let options = [
        "--restart-delay",
        "200ms",
        "--mount",
        "source=data,target=/data",
    ];
    manager.shoal(&[&create[..], &options, &["busybox", "sh", "-c", script]].concat());
    let task = wait_started(cluster, 1, 1);
    pause("active");
    task
}

fn data(cluster: &Cluster, i: usize) -> PathBuf {
    PathBuf::from(cluster.host(i).data_root()).join("volumes/data/_data")
}

fn log(cluster: &Cluster, i: usize) -> String {
    fs::read_to_string(data(cluster, i).join("log")).unwrap_or_default()
}

/// Waits until the task runs on host `i`, and the volume there has recorded `starts` starts.
#[track_caller]
fn wait_started(cluster: &Cluster, i: usize, starts: usize) -> TaskLine {
    let has_started = |log: &String| log.matches("started").count() == starts;
    wait_for("the task's start", || log(cluster, i), has_started);
    let is_there =
        |tasks: &Vec<TaskLine>| tasks.len() == 1 && tasks[0].node == Cluster::hostname(i);
    wait_for("the task", || cluster.running(0, "db"), is_there).remove(0)
}

#[test]
fn moving_a_volume_to_another_node_and_back_loses_no_data() {
    let cluster = Cluster::formed(1, 2);
    let task = create_service(&cluster);
    let table: Vec<u8> = (0..=250).cycle().take(3 * MIB).collect();
    fs::write(data(&cluster, 1).join("table"), &table).unwrap();
    let prepare = "cd /data; chown 70:71 . table; chmod 640 table; ln table link";
    inside(&task, &["sh", "-c", prepare]);

    cluster.host(0).shoal(&["volume", "move", "data", "node3"]);
    let task = wait_started(&cluster, 2, 2);
    let retained = log(&cluster, 1);
    assert!(retained.ends_with("stopped\n"), "{retained}");
    assert!(log(&cluster, 2).starts_with(&retained));
    assert_eq!(fs::read(data(&cluster, 2).join("link")).unwrap(), table);
    let stat = inside(&task, &["stat", "-c", "%u:%g %a %h", "/data/table"]);
    assert_eq!(stat.trim(), "70:71 640 2");

    // The source's copy survives a prune, and the move back replaces it.
    cluster
        .host(1)
        .shoal(&["volume", "prune", "--all", "--force"]);
    assert_eq!(log(&cluster, 1), retained);
    cluster.host(0).shoal(&["volume", "move", "data", "node2"]);
    wait_started(&cluster, 1, 3);
    assert!(log(&cluster, 1).starts_with(&log(&cluster, 2)));
}

#[test]
fn a_volume_moves_back_if_its_task_fails_on_the_new_node() {
    let cluster = Cluster::formed(1, 1);
    create_service(&cluster);
    let manager = cluster.host(0);
    let script = "echo started >> /data/log; [ $NODE = node2 ] && exec sleep 1000";
    let update = "service update --detach --stop-grace-period 0s --env-add NODE={{.Node.Hostname}} db --args";
    let args = format!("sh -c '{script}'");
    manager.shoal(&update.split(' ').chain([&*args]).collect::<Vec<_>>());
    wait_started(&cluster, 1, 2);

    let moved = manager.try_shoal(&["volume", "move", "data", "node1"]);
    let error = moved.refusal("volume move");
    assert!(
        error.contains("on node1, db failed to start: task: non-zero exit (1)"),
        "{error}"
    );
    assert!(
        error.contains("is back on node2 with all writes, and its tasks run"),
        "{error}"
    );
    assert_eq!(cluster.running(0, "db")[0].node, "node2");
    assert!(log(&cluster, 1).matches("started").count() >= 6);
}

#[test]
fn a_volume_is_not_moved_until_the_destination_has_the_image() {
    let cluster = Cluster::formed(1, 2);
    create_service(&cluster);
    let (manager, target) = (cluster.host(0), cluster.host(2));
    // Only the source node has this image tag, and nothing listens on the registry's port.
    let image = "localhost:1/private";
    cluster.host(1).shoal(&["tag", "busybox", image]);
    manager.shoal(&[
        "service",
        "update",
        "--no-resolve-image",
        "--detach",
        "--image",
        image,
        "db",
    ]);
    let task = wait_started(&cluster, 1, 2);

    let refused = manager.try_shoal(&["volume", "move", "data", "node3"]);
    let error = refused.refusal("volume move");
    assert!(error.contains("node3: failed to fetch image"), "{error}");

    // The drain starts before the failed move is due for a retry.
    manager.shoal(&["node", "update", "--availability", "pause", "node1"]);
    manager.shoal(&["node", "update", "--availability", "drain", "node2"]);
    let failures = || manager.log().matches("failed to fetch an image").count();
    wait_for("the drain's first attempt", failures, |count| *count >= 2);
    assert_eq!(cluster.running(0, "db"), [task]);
    target.shoal(&["tag", "busybox", image]);
    wait_started(&cluster, 2, 3);
}

#[test]
fn a_volume_can_move_only_to_a_node_with_enough_space() {
    let cluster = Cluster::with_hosts(2, |i, host| {
        if i == 0 {
            host.with_disk(192)
        } else {
            Ok(host)
        }
    });
    cluster.form(1);
    let task = create_service(&cluster);
    let manager = cluster.host(0);
    let refusal = || {
        manager
            .try_shoal(&["volume", "move", "data", "node1"])
            .refusal("volume move")
    };

    // The disk cannot be smaller, because unpacking an image leaves 128 MiB free.
    fs::write(manager.dir().join("disk/filler"), vec![0; 152 * MIB]).unwrap();
    fs::write(data(&cluster, 1).join("table"), vec![1; 40 * MIB]).unwrap();
    let error = refusal();
    assert!(
        error.contains("node node1: not enough free disk space"),
        "{error}"
    );
    let staged = PathBuf::from(manager.data_root()).join("volumes/.incoming/data");
    wait_for(
        "the staged copy's removal",
        || staged.exists(),
        |exists| !exists,
    );

    fs::remove_file(data(&cluster, 1).join("table")).unwrap();
    manager.shoal(&["volume", "create", "data"]);
    fs::write(data(&cluster, 0).join("log"), "other data").unwrap();
    let error = refusal();
    assert!(error.contains("another volume named data"), "{error}");
    assert_eq!(log(&cluster, 0), "other data");
    assert_eq!(cluster.running(0, "db"), [task]);
}

#[test]
fn a_node_rejects_a_task_if_its_volume_disappeared_unexpectedly() {
    let cluster = Cluster::formed(1, 1);
    create_service(&cluster);
    let (manager, worker) = (cluster.host(0), cluster.host(1));
    let scale = |replicas| manager.shoal(&["service", "scale", "--detach", replicas]);
    let stop = || {
        scale("db=0");
        wait_for(
            "no container",
            || worker.shoal(&["ps", "--all", "--quiet"]),
            |ids| ids.trim().is_empty(),
        );
    };
    stop();
    worker.shoal(&["volume", "prune", "--all", "--force"]);
    assert!(log(&cluster, 1).ends_with("stopped\n"));

    let volume = data(&cluster, 1).parent().unwrap().to_owned();
    let aside = volume.with_file_name(".aside");
    fs::rename(&volume, &aside).unwrap();
    scale("db=1");
    let tasks = || manager.shoal(&["service", "ps", "--no-trunc", "db"]);
    wait_for("the rejection", tasks, |tasks| {
        tasks.contains("volume data is missing")
    });
    assert!(!volume.exists());
    fs::rename(&aside, &volume).unwrap();
    wait_started(&cluster, 1, 2);

    stop();
    let remove = || worker.try_shoal(&["volume", "rm", "data"]);
    assert!(
        remove()
            .refusal("volume rm")
            .contains("shoal volume release data")
    );
    manager.shoal(&["volume", "release", "data"]);
    wait_for("the removal", remove, |output| output.status.success());
    manager.shoal(&["node", "update", "--availability", "pause", "node1"]);
    scale("db=1");
    wait_started(&cluster, 1, 1);
}
