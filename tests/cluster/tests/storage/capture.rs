//! An application writes a file on one node and its row on another, in both orders.

use std::{fs, path::Path};

use cluster_tests::{
    Cluster, Host,
    line::{load_busybox, shoal},
    wait_for,
};

use super::journal::directory;

pub(super) const POINTS: &str = "/swarm/stacks/app/points?all=1";
pub(super) const PLAIN: &str = "{}";
pub(super) const PROTECTED: &str = "{x-protect: {copies: 1}}";
/// Each service, which has a volume of the same name, and its host. Host 0 is the leader.
const SIDES: [(&str, usize); 2] = [("files", 1), ("rows", 2)];

/// Deploys the application with these definitions of its volumes.
pub(super) fn deploy(files: &str, rows: &str) -> Cluster {
    let cluster = Cluster::formed(1, 2);
    cluster.hosts().iter().for_each(load_busybox);
    let service = |own, peer, node| {
        format!(
            "{own}:
    image: busybox:1
    command: sh /script start {own} {peer}
    restart: always
    stop_grace_period: 0s
    configs: [script]
    volumes: ['{own}:/data']
    deploy: {{placement: {{constraints: [node.hostname=={node}]}}, update_config: {{monitor: 300ms}}}}"
        )
    };
    let project = format!(
        "name: app
services:
  {}
  {}
configs: {{script: {{file: script}}}}
volumes: {{files: {files}, rows: {rows}}}",
        service("files", "rows", "node2"),
        service("rows", "files", "node3"),
    );

    let (host, path) = (cluster.host(0), cluster.host(0).path("compose.yaml"));
    fs::write(host.path("script"), include_str!("capture.sh")).unwrap();
    fs::write(&path, project).unwrap();
    shoal(host, &format!("deploy --yes --quiet --file {path}"));
    cluster
}

/// Returns the highest number that a side has stored first, and the highest that it has received.
fn numbers(data: &Path) -> [usize; 2] {
    ["first", "second"].map(|name| {
        // A missing file lowers the count, and a row may be repeated after a lost connection.
        fs::read_dir(data.join(name)).map_or_else(
            |_| {
                let rows = fs::read_to_string(data.join(name)).unwrap_or_default();
                rows.lines()
                    .filter_map(|row| row.parse().ok())
                    .max()
                    .unwrap_or(0)
            },
            Iterator::count,
        )
    })
}

/// Waits until both sides write, takes a point, and checks it.
pub(super) fn take_point(cluster: &Cluster) {
    let live = || numbers(&directory(cluster, 1, "app_files/_data"));
    let before = live();
    wait_for("writes in both orders", live, |now| {
        now[0] > before[0] + 1 && now[1] > before[1] + 1
    });

    let point = cluster.host(0).api("POST", POINTS, None);
    let saved = check_point(cluster, point["ID"].as_str().unwrap());
    assert!(
        saved[0] > before[0] && saved[1] > before[1],
        "{point} is outdated"
    );
}

/// Asserts that at most one write of each order is half done. Returns the numbers of the files.
pub(super) fn check_point(cluster: &Cluster, id: &str) -> [usize; 2] {
    let [files, rows] = SIDES.map(|(name, host)| {
        let places = [
            format!(".restores/app_{name}/{id}/_data"),
            format!("app_{name}/fs/snapshots/{id}"),
        ];
        let mut paths = places.iter().map(|place| directory(cluster, host, place));
        numbers(&paths.find(|path| path.exists()).expect("the snapshot"))
    });

    for (first, second) in [(files[0], rows[1]), (rows[0], files[1])] {
        assert!(
            (second..=second + 1).contains(&first),
            "{id}: files {files:?}, rows {rows:?}"
        );
    }
    files
}

/// Whether a container of the host is paused. This needs no daemon, and observes short pauses.
pub(super) fn is_paused(host: &Host) -> bool {
    let parents = host.parent_cgroups();
    let mut groups = parents.iter().flat_map(fs::read_dir).flatten().flatten();
    groups.any(|group| {
        fs::read(group.path().join("cgroup.freeze")).is_ok_and(|state| state == b"1\n")
    })
}

#[test]
fn files_and_rows_on_two_nodes_agree_in_a_restore_point() {
    let cluster = deploy(PLAIN, PROTECTED);
    for _ in 0..3 {
        take_point(&cluster);
    }

    shoal(cluster.host(0), "project -p app rm --volumes --yes");
    let snapshots = directory(&cluster, 1, ".restores/app_files");
    wait_for(
        "the snapshots' removal",
        || snapshots.exists(),
        |exists| !exists,
    );
}
