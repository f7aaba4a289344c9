//! The images of protected volumes on their node.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::Command,
};

use cluster_tests::{
    Cluster, Host, busybox_tar,
    line::{refused, shoal, try_shoal},
    wait_for,
};

/// Creates the service `db`, which mounts each protected volume at `/NAME` and runs `script`.
pub(super) fn create_service(cluster: &Cluster, volumes: &[&str], script: &str) {
    let mount = |name: &&str| {
        format!("--mount=source={name},target=/{name},volume-label=shoal.protect.copies=1")
    };
    let mounts: Vec<String> = volumes.iter().map(mount).collect();
    let script = format!("{script}; exec sleep 1000");

    let create = "service create --detach --name db --restart-delay 200ms --stop-signal KILL";
    let mut args: Vec<&str> = create.split(' ').collect();
    args.extend(mounts.iter().map(String::as_str));
    args.extend(["busybox", "sh", "-c", &script]);

    cluster.import("busybox", busybox_tar);
    cluster.host(0).shoal(&args);
    cluster.wait_running(0, "db", 1);
}

/// Creates a service that durably logs each of its starts in the volume `data`.
pub(super) fn create_logger(cluster: &Cluster) {
    let script = "echo start >> /data/log; dd if=/dev/null of=/data/log conv=notrunc,fsync; cp /data/log /data/flushed";
    create_service(cluster, &["data"], script);
    wait_starts(cluster.host(0), 1);
}

#[track_caller]
pub(super) fn wait_starts(host: &Host, count: usize) {
    let log = || read(host, "data/_data/flushed");
    wait_for("the task's start", log, |log| log.lines().count() == count);
}

pub(super) fn path(host: &Host, relative: &str) -> PathBuf {
    Path::new(&host.data_root()).join("volumes").join(relative)
}

pub(super) fn read(host: &Host, relative: &str) -> String {
    fs::read_to_string(path(host, relative)).unwrap_or_default()
}

pub(super) fn loop_devices(host: &Host) -> usize {
    fs::read_dir("/sys/block")
        .unwrap()
        .flatten()
        .filter_map(|device| fs::read_to_string(device.path().join("loop/backing_file")).ok())
        .filter(|file| file.starts_with(&host.data_root()))
        .count()
}

#[test]
fn fstrim_does_not_free_the_disk_space_reserved_for_a_volume() {
    let mut cluster = Cluster::formed(1, 0);
    create_logger(&cluster);
    cluster.host_mut(0).kill_daemon();
    cluster.host_mut(0).start();
    let host = cluster.host(0);
    assert_eq!(loop_devices(host), 1);

    let image = || fs::metadata(path(host, "data/image")).unwrap();
    let filled = Command::new("fallocate")
        .arg("-l1200M")
        .arg(path(host, "data/_data/large"))
        .status();
    assert!(filled.unwrap().success());
    wait_for(
        "the image to grow",
        || image().len(),
        |size| *size > 2 << 30,
    );

    Command::new("fstrim")
        .arg(path(host, "data/_data"))
        .output()
        .unwrap();
    assert!(image().blocks() * 512 >= image().len());

    shoal(host, "service rm db");
    wait_for(
        "the removal",
        || try_shoal(host, "volume rm data"),
        |output| output.status.success(),
    );
    wait_for(
        "the device to detach",
        || loop_devices(host),
        |count| *count == 0,
    );
    assert!(!path(host, "data").exists());
}

#[test]
fn a_volume_that_contains_a_btrfs_subvolume_cannot_be_snapshotted() {
    let cluster = Cluster::formed(1, 0);
    create_logger(&cluster);
    let host = cluster.host(0);
    let nested = path(host, "data/_data/nested");
    let created = Command::new("btrfs")
        .args(["subvolume", "create"])
        .arg(&nested)
        .output();
    assert!(created.unwrap().status.success());

    refused(
        &try_shoal(host, "volume snapshot create data one"),
        "contains a btrfs subvolume",
    );
    assert_eq!(shoal(host, "volume snapshot ls -q data"), "");

    fs::remove_dir(nested).unwrap();
    shoal(host, "volume snapshot create data one");
    assert_eq!(read(host, "data/fs/snapshots/one/log"), "start\n");
}

#[test]
fn all_volumes_of_a_service_are_snapshotted_at_the_same_instant() {
    let cluster = Cluster::formed(1, 0);
    let script = "while true; do echo >> /first/log; echo >> /second/log; usleep 200; done";
    create_service(&cluster, &["first", "second"], script);
    let host = cluster.host(0);

    let mut previous = 0;
    for name in ["one", "two", "three"] {
        wait_for(
            "more writes",
            || read(host, "second/_data/log").len(),
            |rows| *rows > previous,
        );
        // A busy disk makes the node abandon an attempt.
        let create = || try_shoal(host, &format!("volume snapshot create first {name}"));
        wait_for("the snapshots", create, |output| output.status.success());

        let [first, second] = ["first", "second"]
            .map(|volume| read(host, &format!("{volume}/fs/snapshots/{name}/log")).len());
        assert!(
            second > previous && (second..=second + 1).contains(&first),
            "{first}, {second}"
        );
        previous = first;
    }
}

#[test]
fn a_disk_image_volume_can_be_exported_and_imported() {
    let cluster = Cluster::formed(1, 0);
    create_service(&cluster, &["data"], "true");
    let host = cluster.host(0);
    let (file, archive) = (path(host, "data/_data/file"), host.path("data.tar"));
    fs::write(&file, "rows").unwrap();
    shoal(host, &format!("volume export --output {archive} data"));
    shoal(host, "service scale db=0");

    let import = || try_shoal(host, &format!("volume import --input {archive} data"));
    refused(&import(), "not empty");
    fs::remove_file(file).unwrap();
    wait_for("the import", import, |output| output.status.success());

    shoal(host, "volume snapshot create data one");
    assert_eq!(read(host, "data/fs/snapshots/one/file"), "rows");
    assert_eq!(
        shoal(
            host,
            "run --rm --network none -v data:/data busybox cat /data/file"
        ),
        "rows"
    );
}
