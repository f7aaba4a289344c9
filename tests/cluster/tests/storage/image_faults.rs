//! Images after power cuts, on full disks and in moves.

use std::{fs, process::Command};

use cluster_tests::{
    Cluster, Role,
    line::{shoal, try_shoal},
    wait_for,
};

use super::images::{create_logger, loop_devices, path, read, wait_starts};

#[test]
fn a_volume_whose_disk_image_is_missing_is_never_mounted_as_empty() {
    let mut cluster = Cluster::with_hosts(1, |_, host| host.with_volatile_disk(4));
    cluster.form(1);
    create_logger(&cluster);
    let host = cluster.host_mut(0);
    shoal(host, "volume snapshot create data one");

    host.cut_power();
    let (image, aside) = (path(host, "data/image"), host.path("disk/aside"));
    fs::rename(&image, &aside).unwrap();
    host.boot();

    let message = "cannot use the image of volume data";
    let tasks = || try_shoal(host, "service ps --no-trunc db").stdout;
    wait_for("the task's error", tasks, |text| text.contains(message));
    let error =
        try_shoal(host, "run --rm --network none -v data:/data busybox true").refusal("run");
    assert!(error.contains(message), "{error}");
    try_shoal(
        host,
        &format!("volume export --output {} data", host.path("data.tar")),
    )
    .refusal("export");
    assert!(!path(host, "data/_data").exists());

    fs::rename(aside, image).unwrap();
    wait_starts(host, 2);
    assert_eq!(read(host, "data/fs/snapshots/one/log"), "start\n");
}

#[test]
fn the_status_command_warns_when_a_volume_lacks_space_to_grow() {
    let cluster = Cluster::with_hosts(1, |_, host| host.with_volatile_disk(3));
    cluster.form(1);
    create_logger(&cluster);
    let host = cluster.host(0);

    let filled = Command::new("fallocate")
        .arg("-l1700M")
        .arg(path(host, "data/_data/large"))
        .status();
    assert!(filled.unwrap().success());

    let status = || try_shoal(host, "status").stdout;
    wait_for("the problem", status, |text| {
        text.contains("not enough disk space")
    });
    shoal(host, "volume snapshot create data one");
}

#[test]
fn a_volume_backed_by_a_disk_image_can_move_between_nodes() {
    let cluster = Cluster::new(2);
    cluster.init(0, &[]);
    create_logger(&cluster);
    cluster.join(1, Role::Worker, 0);
    cluster.wait_ready(0, 2);
    shoal(cluster.host(0), "volume snapshot create data first");

    for (target, starts) in [(1, 2), (0, 3)] {
        let (node, host) = (Cluster::hostname(target), cluster.host(target));
        shoal(cluster.host(0), &format!("volume move data {node}"));
        wait_starts(host, starts);

        shoal(
            cluster.host(0),
            &format!("volume snapshot create data {node}"),
        );
        assert_eq!(
            read(host, &format!("data/fs/snapshots/{node}/log"))
                .lines()
                .count(),
            starts
        );
        wait_for("one image", || loop_devices(host), |count| *count == 1);
    }
    assert_eq!(
        read(cluster.host(0), "data/fs/snapshots/first/log"),
        "start\n"
    );
}

#[test]
fn a_restored_volume_is_writable_when_user_namespaces_are_enabled() {
    let cluster = Cluster::with_hosts(1, |_, host| Ok(host.with_args(&["--userns-remap=default"])));
    cluster.form(1);
    create_logger(&cluster);
    let host = cluster.host(0);
    shoal(host, "volume snapshot create data one");
    fs::remove_file(path(host, "data/_data/log")).unwrap();

    shoal(host, "volume restore data --from one");
    wait_starts(host, 2);
}

#[test]
fn nested_btrfs_subvolumes_are_recovered_when_a_restore_is_undone() {
    let cluster = Cluster::formed(1, 0);
    create_logger(&cluster);
    let host = cluster.host(0);
    shoal(host, "volume snapshot create data one");
    let nested = path(host, "data/_data/nested");
    let created = Command::new("btrfs")
        .args(["subvolume", "create"])
        .arg(&nested)
        .output();
    assert!(created.unwrap().status.success());
    fs::write(nested.join("file"), "rows").unwrap();

    let output = shoal(host, "volume restore data --from one");
    wait_starts(host, 2);
    assert!(!nested.exists());

    let kept = output.split_whitespace().last().unwrap();
    shoal(host, &format!("volume restore data --from {kept}"));
    assert_eq!(read(host, "data/_data/nested/file"), "rows");
}

#[test]
fn a_snapshot_that_a_user_has_taken_keeps_its_server() {
    let cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    shoal(host, "node update --availability pause node2");
    create_logger(&cluster);
    shoal(host, "node update --availability active node2");
    shoal(host, "volume snapshot create data one");

    let plan = try_shoal(host, "node retire --plan node1");
    assert!(
        plan.stdout
            .contains("the snapshot one of volume data cannot move"),
        "{plan:?}"
    );
}
