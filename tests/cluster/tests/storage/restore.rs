//! Restores from snapshots and backups, and the conversion of a directory.

use std::{fs, path::PathBuf};

use cluster_tests::{Cluster, busybox_tar, wait_for};

const PLAIN: &str = "source=data,target=/data";
const PROTECTED: &str = "source=data,target=/data,volume-label=shoal.protect.copies=1";

#[track_caller]
pub(super) fn shoal(cluster: &Cluster, line: &str) -> String {
    cluster.host(0).shoal(&line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
pub(super) fn assert_refused(cluster: &Cluster, line: &str, message: &str) {
    let output = cluster
        .host(0)
        .try_shoal(&line.split(' ').collect::<Vec<_>>());
    let error = output.refusal(line);
    assert!(error.contains(message), "{line}: {error}");
}

/// Creates the service `db` on the last node. It logs its starts and stops in the volume `data`, and
/// does not stop while the file `hold` exists.
pub(super) fn create_service(cluster: &Cluster) {
    cluster.import("busybox", busybox_tar);
    let set_others = |availability: &str| {
        for node in (0..cluster.len() - 1).map(Cluster::hostname) {
            shoal(
                cluster,
                &format!("node update --availability {availability} {node}"),
            );
        }
    };
    let script = "cd /data; trap 'echo stop >> log; while [ -e hold ]; do sleep 0.1; done; exit' TERM; \
                  echo start >> log; while true; do sleep 0.1; done";
    let create = "service create --detach --name db --label shoal.volumes=follow \
                  --restart-delay 200ms --stop-grace-period 5m --mount";
    let args: Vec<&str> = create
        .split(' ')
        .chain([PLAIN, "busybox", "sh", "-c", script])
        .collect();

    set_others("pause");
    cluster.host(0).shoal(&args);
    wait_log(cluster, cluster.len() - 1, "data", "start");
    cluster.wait_running(0, "db", 1);
    set_others("active");
}

/// Takes a backup of `data` into a directory, and returns that directory.
pub(super) fn back_up(cluster: &Cluster) -> String {
    let [target, file] = ["backups", "recovery"].map(|name| cluster.host(0).path(name));
    fs::create_dir(&target).unwrap();
    shoal(
        cluster,
        &format!("backup init {target} --recovery-file {file}"),
    );
    shoal(cluster, "backup run data");
    target
}

/// Returns the path of a volume's file in the daemon's mount namespace.
pub(super) fn file(cluster: &Cluster, i: usize, volume: &str, name: &str) -> PathBuf {
    let (pid, root) = (cluster.host(i).daemon_pid(), cluster.host(i).data_root());
    format!("/proc/{pid}/root{root}/volumes/{volume}/_data/{name}").into()
}

#[track_caller]
pub(super) fn wait_log(cluster: &Cluster, i: usize, volume: &str, expected: &str) {
    let read = || fs::read_to_string(file(cluster, i, volume, "log")).unwrap_or_default();
    wait_for(expected, read, |log| log.lines().eq(expected.split(' ')));
}

#[test]
fn enabling_protection_on_an_existing_volume_allows_snapshots() {
    let cluster = Cluster::formed(1, 0);
    create_service(&cluster);
    assert_refused(&cluster, "volume snapshot create data", "x-protect");

    shoal(
        &cluster,
        &format!("service update --detach --mount-add {PROTECTED} db"),
    );
    wait_log(&cluster, 0, "data", "start stop start");
    shoal(&cluster, "volume snapshot create data good");
    fs::write(file(&cluster, 0, "data", "log"), "mistake\n").unwrap();

    let output = shoal(&cluster, "volume restore data --from good");
    wait_log(&cluster, 0, "data", "start stop start start");
    let kept = output.split_whitespace().last().unwrap();
    shoal(
        &cluster,
        &format!("volume restore data --from {kept} --as copy"),
    );
    wait_log(&cluster, 0, "copy", "mistake stop");

    for (line, message) in [
        ("snapshot create data good", "already has"),
        ("snapshot create data ../up", "invalid snapshot name"),
        ("snapshot create data diverged-1", "reserved"),
        ("snapshot create other", "not found"),
        ("snapshot rm data other", "no snapshot named"),
        ("restore data --from other", "no snapshot or backup"),
        ("restore data --from yesterday", "from before"),
        ("restore data --from someday", "a time looks like"),
        ("restore other --from latest", "no volume named other"),
        ("restore data --from 24h", "from before"),
        ("restore data --from latest", "no backup"),
        ("restore data --from good --as copy", "already exists"),
        ("restore data --from good --as ../up", "invalid volume name"),
    ] {
        assert_refused(&cluster, &format!("volume {line}"), message);
    }

    shoal(
        &cluster,
        "volume restore data --from good --as copy --replace",
    );
    wait_log(&cluster, 0, "copy", "start stop start");
    shoal(&cluster, "volume snapshot rm data good");
    assert_eq!(shoal(&cluster, "volume snapshot ls -q data").trim(), kept);
}

#[test]
fn restoring_a_directory_from_a_backup_can_be_undone() {
    let cluster = Cluster::formed(1, 0);
    create_service(&cluster);
    back_up(&cluster);
    let ids = shoal(&cluster, "backup ls -q data");
    fs::write(file(&cluster, 0, "data", "log"), "later\n").unwrap();

    let id = ids.lines().next().unwrap();
    let output = shoal(&cluster, &format!("volume restore data --from {id}"));
    wait_log(&cluster, 0, "data", "start start");

    let kept = output.split_whitespace().last().unwrap();
    shoal(&cluster, &format!("volume restore data --from {kept}"));
    wait_log(&cluster, 0, "data", "later stop start");
}
