//! This build opens the data of every release, and replaces the previous one in a running cluster.
//!
//! `testdata/released` holds a small data root of each release, as `kill -9` left it. From 0.5.0
//! on, each continues the one before it. `make.py` there describes the other fixtures.

mod backups;
mod floor;
mod interrupted;
mod projects;
pub(crate) mod with_releases;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use cluster_tests::{Host, line::shoal, release_other_mounts, wait_for};
use nix::sched::{CloneFlags, unshare};
use serde_json::Value;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/released");

/// Returns the directory of each release's fixtures.
fn releases() -> Vec<PathBuf> {
    let entries = fs::read_dir(FIXTURES).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths.filter(|path| path.is_dir()).collect()
}

fn version(release: &Path) -> &str {
    release.file_name().unwrap().to_str().unwrap()
}

fn unpack(archive: &Path, into: &Path) {
    fs::create_dir_all(into).unwrap();
    let mut tar = Command::new("tar");
    tar.args(["--zstd", "--xattrs", "--numeric-owner", "-xf"])
        .arg(archive)
        .arg("-C")
        .arg(into);
    assert!(tar.status().unwrap().success(), "{}", archive.display());
}

/// Starts a host on a fixture whose stored data names files in `/srv`. The calling thread and its
/// processes get their own `/srv`.
fn open_with_files(fixture: &Path) -> Host {
    let mount = |args: &[&str]| {
        let mounted = Command::new("mount").args(args).status();
        assert!(mounted.unwrap().success(), "mount {args:?}");
    };
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    mount(&["--make-rslave", "/"]);
    release_other_mounts().unwrap();
    mount(&["-t", "tmpfs", "tmpfs", "/srv"]);

    let host = Host::new().unwrap();
    unpack(fixture, host.dir());
    let mut copy = Command::new("cp");
    let copied = copy.args(["-a", &host.path("srv/."), "/srv"]).status();
    assert!(copied.unwrap().success());
    fs::rename(host.path("data"), host.data_root()).unwrap();
    // The instance ID names kernel objects, and would collide with another test.
    fs::remove_file(format!("{}/instance", host.data_root())).unwrap();

    // Unlike `into_local`, this keeps the backups on.
    let mut host = host.with_args(&["--local"]);
    host.start();
    host
}

/// Collects the fields of `old` that are missing or different in `new`. Added fields are ignored.
fn differences(path: &str, old: &Value, new: &Value, found: &mut Vec<String>) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            for (key, value) in old {
                let new = new.get(key).unwrap_or(&Value::Null);
                differences(&format!("{path}.{key}"), value, new, found);
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (nth, (old, new)) in old.iter().zip(new).enumerate() {
                differences(&format!("{path}[{nth}]"), old, new, found);
            }
        }
        _ if old != new => found.push(format!("{path}: {old} is now {new}")),
        _ => {}
    }
}

#[test]
fn the_daemon_can_use_data_roots_written_by_earlier_releases() {
    for release in releases() {
        let host = Host::new().unwrap();
        let data = PathBuf::from(host.data_root());
        unpack(&release.join("data.tar.zst"), &data);
        // The instance ID names kernel objects, and would collide with another test that uses the
        // same data.
        fs::remove_file(data.join("instance")).unwrap();
        let host = host.into_local();

        // The stored tasks count as running until the node has reported that they are gone.
        let has_secret = |pid: &u32| fs::exists(format!("/proc/{pid}/root/run/secrets/key"));
        let pids = wait_for(
            "two new tasks of web",
            || host.task_pids("web"),
            |pids| pids.len() == 2 && pids.iter().all(|pid| has_secret(pid).unwrap_or(false)),
        );
        let objects = fs::read(release.join("objects.json")).unwrap();
        let objects: Value = serde_json::from_slice(&objects).unwrap();
        let mut found = Vec::new();
        let kinds = objects.as_object().unwrap().iter();
        let every = kinds
            .flat_map(|(kind, old)| old.as_array().unwrap().iter().map(move |old| (kind, old)));
        for (kind, old) in every {
            let name = old["Name"]
                .as_str()
                .or_else(|| old["Spec"]["Name"].as_str());
            let new = host.json(&[kind, "inspect", name.unwrap()]);
            for (part, old) in old.as_object().unwrap() {
                // The swarm updates these fields, and the data root has moved to another host.
                let passing = ["Version", "UpdatedAt", "Containers", "Mountpoint", "Peers"];
                if !passing.contains(&part.as_str()) {
                    differences(&format!("{kind}.{part}"), old, &new[0][part], &mut found);
                }
            }
        }
        assert!(found.is_empty(), "{}: {found:#?}", release.display());
        // Containers and tasks report the same network ID as `network ls` and `network inspect`.
        let bridge = host.json(&["network", "inspect", "bridge"])[0]["Id"].clone();
        host.shoal(&["run", "--detach", "--name", "mine", "shoal/hello"]);
        let mine = host.json(&["inspect", "mine"]);
        assert_eq!(
            mine[0]["NetworkSettings"]["Networks"]["bridge"]["NetworkID"],
            bridge
        );
        let format = "{{.ID}}";
        let listed = ["network", "ls", "--no-trunc", "--filter", "name=bridge"];
        let listed = host.shoal(&[&listed[..], &["--format", format]].concat());
        assert_eq!(listed.trim(), bridge);
        host.shoal(&["network", "disconnect", bridge.as_str().unwrap(), "mine"]);
        let inside = |path: &str| fs::read_to_string(format!("/proc/{}/root{path}", pids[0]));
        assert_eq!(inside("/run/secrets/key").unwrap(), "top secret");
        assert_eq!(inside("/etc/web.conf").unwrap(), "listen 80\n");
        assert_eq!(inside("/data/rows").unwrap(), "row\n");
        wait_for(
            "the published port",
            || host.get("http://127.0.0.1:8080/"),
            Result::is_ok,
        )
        .unwrap();
        // 0.1.0 had no standalone containers and no builds.
        if !release.ends_with("0.1.0") {
            containers_and_built_images_are_intact(&host);
        }
        let version = version(&release);
        if version >= "0.4.0" {
            variables_and_snapshots_are_intact(&host);
        }
        if version >= "0.3.0" {
            project_rolls_back_with_its_data(&host);
        }
        if version >= "0.5.0" {
            renamed_volume_and_history_are_intact(&host);
        }
        if version >= "0.6.0" {
            stopped_project_starts_with_its_data(&host, "paused");
        }
        if version >= "0.7.0" {
            stopped_project_starts_with_its_data(&host, "held");
        }
    }
}

fn stopped_project_starts_with_its_data(host: &Host, name: &str) {
    let replicas = format!("service ls --filter name={name}_db --format {{{{.Replicas}}}}");
    assert_eq!(shoal(host, &replicas), "0/0\n");
    shoal(host, &format!("project -p {name} start"));

    let pid = host.wait_running(&format!("{name}_db"), 1)[0];
    let row = fs::read_to_string(format!("/proc/{pid}/root/rows/f"));
    assert_eq!(row.unwrap(), "row\n");
}

/// The project's second deployment renamed the volume `old` with `--carry-data`.
fn renamed_volume_and_history_are_intact(host: &Host) {
    let read = |path: &str| {
        let pid = host.wait_running("notes_db", 1)[0];
        fs::read_to_string(format!("/proc/{pid}/{path}")).unwrap()
    };
    assert_eq!(read("root/notes/f"), "note\n");
    let deployments = host.api("GET", "/swarm/deployments?stack=notes", None);
    assert!(
        deployments["Data"].to_string().contains("notes_new"),
        "{deployments}"
    );

    shoal(host, "deploy --project-name notes --rollback --yes");
    assert!(read("environ").contains("V=old\0"));
    assert_eq!(read("root/notes/f"), "note\n");
}

fn containers_and_built_images_are_intact(host: &Host) {
    let restarted = || host.get("http://127.0.0.1:8081/");
    wait_for("the container to restart", restarted, Result::is_ok).unwrap();
    let format = "{{.State.Status}} {{.HostConfig.Memory}} {{.Config.Labels.team}}";
    let inspect = |name| host.shoal(&["inspect", "--format", format, name]);
    assert_eq!(inspect("always"), "running 67108864 shop\n");
    assert_eq!(inspect("stopped"), "exited 0 shop\n");
    assert!(shoal(host, "cp stopped:/copied -").contains("copied in"));
    // The second build stored its layer as a patch of the first build's layer.
    shoal(host, "create --name built local/site:2");
    let site = shoal(host, "cp built:/site -");
    assert!(site.contains("unchanged page") && site.contains("second version"));
}

fn variables_and_snapshots_are_intact(host: &Host) {
    let pid = host.wait_running("vault_db", 1)[0];
    let read = |path: &str| fs::read_to_string(format!("/proc/{pid}/{path}")).unwrap();
    assert!(read("environ").contains("WORD=stored\0"));
    assert_eq!(read("root/safe/f"), "live\n");

    shoal(
        host,
        "volume restore vault_safe --from 20261231-050537.041 --as old",
    );
    let restored = fs::read_to_string(format!("{}/volumes/old/_data/f", host.data_root()));
    assert_eq!(restored.unwrap(), "snapshot\n");
}

/// Release 0.3.0 stored the project's two deployments as configs.
fn project_rolls_back_with_its_data(host: &Host) {
    host.wait_running("app_db", 1);
    shoal(host, "deploy --project-name app --rollback --yes");

    let pid = host.wait_running("app_db", 1)[0];
    let read = |path: &str| fs::read_to_string(format!("/proc/{pid}/{path}")).unwrap();
    assert!(read("environ").contains("V=1\0"));
    assert_eq!(read("root/rows/rows"), "row\n");
    let configs = shoal(host, "config ls --format {{.Name}}");
    assert_eq!(configs, "web.conf\n");
}
