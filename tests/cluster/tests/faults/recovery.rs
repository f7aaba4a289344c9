//! Recovery without silent loss: restored managers, split volumes, removed nodes and reboots.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use cluster_tests::{
    Cluster, Host, busybox_tar, inside,
    line::{contains_all, refused, shoal, try_shoal},
    wait_for,
};

const MOUNT: &str =
    "--mount source=app_data,target=/data,volume-label=com.docker.stack.namespace=app";

fn two_nodes() -> Cluster {
    let cluster = Cluster::formed(1, 1);
    cluster.import("busybox", busybox_tar);
    cluster
}

/// Creates the service `web`, which runs `script` and then waits for its stop signal.
fn create_web(host: &Host, options: &str, script: &str) {
    let line =
        format!("service create --detach --name web --restart-delay 100ms {options} busybox sh -c");
    let script = format!("trap exit TERM; {script}; sleep 999 & wait");
    let words: Vec<&str> = line.split(' ').chain([script.as_str()]).collect();
    host.shoal(&words);
}

fn data(host: &Host, volume: &str) -> PathBuf {
    Path::new(&host.data_root())
        .join("volumes")
        .join(volume)
        .join("_data")
}

#[track_caller]
fn wait_status(host: &Host, text: &str) {
    wait_for(
        text,
        || try_shoal(host, "status").stdout,
        |status| status.contains(text),
    );
}

fn run(program: &str, args: &[&str]) {
    assert!(Command::new(program).args(args).status().unwrap().success());
}

#[test]
fn merging_two_copies_of_a_volume_keeps_every_file() {
    let cluster = two_nodes();
    let manager = cluster.host(0);
    let script =
        "cd /data; trap 'touch last-$NODE; exit' TERM; echo $NODE >index; touch from-$NODE";
    create_web(
        manager,
        &format!("--replicas 2 --env NODE={{{{.Node.Hostname}}}} {MOUNT}"),
        script,
    );
    for (i, host) in cluster.hosts().iter().enumerate() {
        let file = data(host, "app_data").join(format!("from-{}", Cluster::hostname(i)));
        wait_for("the first write", || file.exists(), |exists| *exists);
    }
    wait_status(manager, "is split");
    let export = format!("volume export --output {} app_data", manager.path("tar"));
    refused(&try_shoal(manager, &export), "shoal volume merge app_data");

    let markers = [0, 1].map(|i| data(cluster.host(i), "app_data").join("PG_VERSION"));
    for marker in &markers {
        fs::write(marker, "15").unwrap();
    }
    refused(
        &try_shoal(manager, "volume merge app_data"),
        "separate databases",
    );
    fs::remove_file(&markers[0]).unwrap();

    contains_all(
        &shoal(manager, "volume merge --dry-run app_data"),
        &["conflict: index"],
    );
    assert_eq!(
        shoal(manager, "volume ls --cluster --format {{.Status}}"),
        "split\n"
    );

    let output = shoal(manager, "volume merge app_data");
    contains_all(&output, &["conflict: index"]);
    let source = usize::from(output.contains("app_data on node1"));
    let node = Cluster::hostname(source);
    for task in cluster.wait_running(0, "web", 2) {
        contains_all(
            &inside(&task, &["ls", "/data"]),
            &["from-node1", "from-node2", &format!("last-{node}")],
        );
    }

    shoal(cluster.host(source), "volume prune --all --force");
    let kept = data(
        cluster.host(source),
        output.split_whitespace().last().unwrap(),
    );
    assert_eq!(fs::read_to_string(kept.join("index")).unwrap().trim(), node);
    wait_status(manager, "No problems");
    contains_all(
        &shoal(manager, "volume merge app_data"),
        &["nothing to merge"],
    );
    shoal(manager, &export);
}

#[test]
fn restoring_a_manager_backup_reverts_later_service_updates() {
    let mut cluster = two_nodes();
    create_web(
        cluster.host(0),
        &format!("--constraint node.role==worker --env VERSION=1 {MOUNT}"),
        "true",
    );
    cluster.wait_running(0, "web", 1);
    let wait_version = |host: &Host, version: &str| {
        wait_for(
            version,
            || try_shoal(host, "exec web.1 env").stdout,
            |env| env.contains(version),
        );
    };

    let manager = cluster.host_mut(0);
    let (state, backup) = (
        format!("{}/swarm", manager.data_root()),
        manager.path("backup"),
    );
    manager.stop_daemon();
    run("cp", &["-a", &state, &backup]);
    manager.start();
    cluster.wait_ready(0, 2);

    let manager = cluster.host_mut(0);
    shoal(manager, "service update --detach --env-add VERSION=2 web");
    wait_version(manager, "VERSION=2");
    manager.stop_daemon();
    fs::remove_dir_all(&state).unwrap();
    fs::rename(&backup, &state).unwrap();
    manager.start();
    wait_status(manager, "ignores the managers");

    cluster.init(0, &["--force-new-cluster"]);
    wait_version(cluster.host(0), "VERSION=1");
    wait_status(cluster.host(0), "No problems");

    // A node that has not reported to the new cluster may have a newer copy of the volume.
    cluster.host_mut(1).stop_daemon();
    cluster.init(0, &["--force-new-cluster"]);
    wait_status(cluster.host(0), "may be outdated");
    cluster.host_mut(1).start();
    wait_status(cluster.host(0), "No problems");
}

#[test]
fn a_worker_keeps_its_volumes_after_leaving_the_swarm() {
    let mut cluster = two_nodes();
    let options = format!("--replicas 2 --constraint node.role==worker {MOUNT}");
    create_web(
        cluster.host(0),
        &options,
        "[ -e /data/rows ] || { touch /data/rows; echo first; }",
    );
    let logs = |host: &Host| try_shoal(host, "service logs --raw web").stdout;
    wait_for(
        "the log",
        || logs(cluster.host(0)),
        |logs| logs.contains("first"),
    );
    cluster.wait_running(0, "web", 2);

    cluster.host_mut(1).cut_power();
    cluster.host_mut(1).boot();
    let (manager, worker) = (cluster.host(0), cluster.host(1));
    wait_for(
        "the earlier log",
        || logs(manager),
        |logs| logs.contains("first"),
    );

    let archive = manager.path("tar");
    // An export fails if a replica starts during it, as both do after the reboot.
    let export = format!("volume export --output {archive} app_data");
    let export = || try_shoal(manager, &export);
    wait_for("the export", export, |output| output.status.success());
    assert_eq!(
        fs::metadata(&archive).unwrap().permissions().mode() & 0o777,
        0o600
    );

    let left = try_shoal(worker, "swarm leave");
    contains_all(&left.stderr, &["WARNING", "app_data"]);
    left.success("swarm leave");
    refused(&try_shoal(manager, "node rm node2"), "app_data");
    shoal(manager, "node rm --force node2");
    shoal(worker, "volume prune --all --force");
    assert!(data(worker, "app_data").join("rows").exists());

    let import = |rest| try_shoal(manager, &format!("volume import --input {archive} {rest}"));
    import("app_data").success("import");
    import("--stack app app_restored").success("import");
    refused(&import("--stack app restored"), "must start with app_");
    let owned = shoal(
        manager,
        "volume ls --quiet --filter label=com.docker.stack.namespace=app",
    );
    assert_eq!(owned, "app_data\napp_restored\n");
}

#[test]
fn the_daemon_starts_despite_an_undeletable_file() {
    let mut host = Host::local();
    shoal(&host, "volume create data");
    let file = data(&host, "data").join("rows");
    fs::write(&file, "").unwrap();
    let link = host.path("rows");
    fs::hard_link(&file, &link).unwrap();
    run("chattr", &["+a", &link]);
    refused(&try_shoal(&host, "volume rm data"), "not permitted");

    host.stop_daemon();
    host.start();
    shoal(&host, "volume create data");
    shoal(&host, "volume rm data");
    run("chattr", &["-a", &link]);
}

#[test]
fn exporting_a_volume_fails_if_a_path_is_too_long() {
    let host = Host::local();
    shoal(&host, "volume create deep");
    let data = shoal(&host, "volume inspect --format {{.Mountpoint}} deep");
    let nest = |levels| {
        let path = format!("{}/", "d".repeat(255)).repeat(levels);
        run("env", &["-C", data.trim(), "mkdir", "-p", &path]);
    };
    let export = format!("volume export --output {} deep", host.path("deep.tar"));

    nest(16);
    shoal(&host, &export);

    nest(17);
    let output = try_shoal(&host, &export);
    assert!(!output.status.success());
    contains_all(&output.stderr, &["\"ddd", "longer than 4095 bytes"]);
    shoal(&host, "volume rm deep");
}
