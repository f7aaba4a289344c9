//! The data root on ext4, XFS, btrfs and overlayfs, with both storage drivers.

use std::{fs, os::unix::fs::MetadataExt, process::Command};

use cluster_tests::{
    Host,
    line::{contains_all, load_busybox, shoal},
};

const DOCKERFILE: &str = "\
FROM busybox:1
RUN mkdir -p /app/old /data && touch /app/old/file /gone && echo seed >/data/seed && chown -R 33:33 /data
RUN --mount=type=cache,target=/cache touch /cache/file && rm -r /gone /app/old && mkdir /app/old && echo one >/app/same
";

/// Runs `shoal` with the words of `line`, followed by a shell script.
#[track_caller]
pub(crate) fn script(host: &Host, line: &str, script: &str) -> String {
    let mut words: Vec<&str> = line.split_whitespace().collect();
    words.extend(["sh", "-ec", script]);
    host.shoal(&words)
}

/// Uses every operation that reads or writes layers. The results must not depend on how the layers are stored.
pub(crate) fn use_layers(host: &Host) {
    load_busybox(host);
    let context = host.path("context");
    fs::create_dir(&context).unwrap();
    fs::write(format!("{context}/Dockerfile"), DOCKERFILE).unwrap();
    shoal(host, &format!("build --network none --tag app {context}"));

    // The last change keeps the file's size and modification time.
    let changes = "test ! -e /gone; test ! -e /app/old/file; stat -c %u /data/seed; echo run >>/app/runs; rm -f /etc/group
        touch /data/new; chown 7:8 /app/runs; touch -r /app/same /data/new; echo two >/app/same; touch -r /data/new /app/same";
    assert_eq!(
        script(
            host,
            "run --name one --network none -v data:/data app",
            changes
        ),
        "33\n"
    );
    let volume = format!("{}/volumes/data/_data", host.data_root());
    let owner = |name: &str| fs::metadata(format!("{volume}/{name}")).unwrap().uid();
    assert_eq!((owner("seed"), owner("new")), (33, 0));
    assert_eq!(
        shoal(host, "diff one"),
        "C /app\nA /app/runs\nC /app/same\nC /etc\nD /etc/group\n"
    );
    assert_eq!(
        shoal(host, "inspect --size --format {{.SizeRw}} one"),
        "8\n"
    );

    shoal(host, &format!("cp {context}/Dockerfile one:/app/copied"));
    shoal(host, "start --attach one");
    shoal(host, "commit one committed");
    let read = "test ! -e /etc/group; cat /app/runs /app/same; stat -c %u:%g /app/runs /app/copied; ls /image/app/old /image/data";
    let run = "run --rm --network none --mount type=image,source=app,target=/image committed";
    let expected = "run\nrun\ntwo\n7:8\n0:0\n/image/app/old:\n\n/image/data:\nseed\n";
    assert_eq!(script(host, run, read), expected);

    let archive = host.path("export.tar");
    shoal(host, &format!("export --output {archive} one"));
    let listed = list(&archive);
    contains_all(&listed, &[" 7/8 ", "app/copied"]);
    assert!(!listed.contains("etc/group"), "{listed}");
    shoal(host, "rm one");
}

/// Lists an archive with numeric owners.
pub(crate) fn list(archive: &str) -> String {
    let listed = Command::new("tar")
        .args(["--numeric-owner", "-tvf", archive])
        .output();
    String::from_utf8(listed.unwrap().stdout).unwrap()
}

fn start_on(kind: &str, options: &str, flags: &[&str]) -> Host {
    let host = Host::new().unwrap().with_file_system(kind, options);
    let mut host = host.unwrap().with_args(flags);
    host.start();
    host
}

fn driver(host: &Host) -> String {
    shoal(host, "info --format {{.Driver}}").trim().to_owned()
}

#[track_caller]
fn check(kind: &str, flags: &[&str], expected_driver: &str) {
    let host = start_on(kind, "", flags);
    assert_eq!(driver(&host), expected_driver);
    use_layers(&host);
}

#[test]
fn the_data_root_works_on_ext4() {
    check("ext4", &[], "overlay2");
}

#[test]
fn the_data_root_works_on_xfs() {
    check("xfs", &[], "overlay2");
}

#[test]
fn the_data_root_works_on_btrfs() {
    check("btrfs", &[], "overlay2");
}

#[test]
fn the_daemon_uses_vfs_if_its_data_directory_is_on_overlayfs() {
    let mut host = start_on("overlay", "", &[]);
    assert_eq!(driver(&host), "vfs");
    use_layers(&host);

    // A copied data root must keep using vfs, because overlayfs would show files that these layers
    // delete.
    host.stop_daemon();
    let mut moved = Host::new().unwrap();
    let copied = Command::new("cp")
        .args(["-a", &host.data_root(), &moved.data_root()])
        .status();
    assert!(copied.unwrap().success());
    drop(host);
    moved.start();
    assert_eq!(driver(&moved), "vfs");
    script(&moved, "run --rm --network none app", "test ! -e /gone");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn user_namespace_remapping_works_on_xfs_and_btrfs() {
    for kind in ["xfs", "btrfs"] {
        for driver in ["overlay2", "vfs"] {
            check(
                kind,
                &["--userns-remap=default", "--storage-driver", driver],
                driver,
            );
        }
    }
}

#[test]
fn the_vfs_driver_uses_reflinks_to_save_disk_space() {
    let host = start_on("xfs", "noexec", &["--storage-driver=vfs"]);
    load_busybox(&host);
    script(
        &host,
        "run --name large --network none busybox:1",
        "head -c 16777216 /dev/zero >/large",
    );
    shoal(&host, "commit large large");
    let free = || {
        let status = nix::sys::statvfs::statvfs(host.data_root().as_str()).unwrap();
        status.blocks_free() * status.fragment_size()
    };
    let before = free();
    assert_eq!(
        script(&host, "run --network none large", "wc -c </large"),
        "16777216\n"
    );
    assert!(before.saturating_sub(free()) < 8 << 20);
}

#[test]
fn containers_keep_their_files_when_the_storage_driver_changes() {
    let mut host = Host::new().unwrap();
    let file = host.path("daemon.json");
    host = host.with_args(&["--config-file", &file]);
    let mut expected = String::new();
    for name in ["overlay2", "vfs", "overlay2"] {
        fs::write(&file, format!(r#"{{"storage-driver": "{name}"}}"#)).unwrap();
        host.start();
        assert_eq!(driver(&host), name);
        if expected.is_empty() {
            load_busybox(&host);
            let each_run =
                "test -e /runs || rm /etc/group; test ! -e /etc/group; echo run >>/runs; cat /runs";
            script(
                &host,
                "create --name one --network none busybox:1",
                each_run,
            );
        }
        expected.push_str("run\n");
        assert_eq!(shoal(&host, "start --attach one"), expected);
        assert_eq!(shoal(&host, "diff one"), "C /etc\nD /etc/group\nA /runs\n");
        host.kill_daemon();
    }
}
