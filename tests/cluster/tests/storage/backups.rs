//! `shoal backup` on one node, with a directory as the target.

use std::{fs, os::unix::fs::PermissionsExt as _};

use cluster_tests::{
    Host,
    line::{contains_all, create, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

/// Returns a host whose service `db` has written a file to the volume `data`.
pub(super) fn host_with_data(mount_options: &str) -> Host {
    let host = Host::local();
    load_busybox(&host);
    fs::create_dir(host.path("target")).unwrap();
    fs::create_dir(host.path("uploads")).unwrap();

    let options = format!(
        "--name db --mount src=data,dst=/data{mount_options} --mount type=bind,src={},dst=/uploads",
        host.path("uploads")
    );
    create(&host, &options, "echo row >/data/rows; sleep 3600 & wait");
    host
}

pub(super) fn init_line(host: &Host, file: &str) -> String {
    format!(
        "backup init {} --recovery-file {}",
        host.path("target"),
        host.path(file)
    )
}

#[test]
fn the_cli_can_manage_the_backups_of_a_volume() {
    let host = &host_with_data("");
    let output = try_shoal(host, &init_line(host, "key"));
    contains_all(&output.stderr, &["uploads of service db is a host path"]);
    contains_all(&output.success("init"), &["daily", "under 1s", "_cluster"]);
    let mode = fs::metadata(host.path("key")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);

    let saved = shoal(host, "backup run data");
    let id = saved.trim().rsplit(' ').next().unwrap();
    assert_eq!(saved, format!("data: saved 4B as backup {id}\n"));
    assert_eq!(
        shoal(host, "backup verify data"),
        format!("data: backup {id} was restored\n")
    );
    let listed = shoal(host, "backup ls data --format {{.ID}}={{.Verified}}");
    contains_all(&listed, &[&format!("{id}=yes")]);

    shoal(host, "backup off");
    refused(&try_shoal(host, "backup run"), "backups are off");
    refused(
        &try_shoal(host, "backup rm --all data"),
        "No backups were removed",
    );
    refused(&try_shoal(host, "backup ls ..data"), "invalid name");
    contains_all(&shoal(host, "backup rm --all --force data"), &[id]);
    assert_eq!(shoal(host, "backup ls --quiet data"), "");

    let file: serde_json::Value =
        serde_json::from_slice(&fs::read(host.path("key")).unwrap()).unwrap();
    let overview = host.api("GET", "/swarm/backups", None).to_string();
    assert!(!overview.contains(id), "{overview}");
    assert!(!(overview + &host.log()).contains(file["key"].as_str().unwrap()));
}

#[test]
fn invalid_backup_settings_are_refused_without_changing_any_files() {
    let host = &Host::local();
    fs::create_dir_all(host.path("project/keys")).unwrap();
    fs::write(host.path("project/Dockerfile"), "FROM scratch").unwrap();
    let line = init_line(host, "key");

    for (line, message) in [
        (init_line(host, "project/keys/key"), "build context"),
        (init_line(host, "project/Dockerfile"), "not a recovery file"),
        (format!("{line} --keep 7"), "keep must be"),
        (format!("{line} --ssh-key id"), "only to sftp"),
        (line.replace("init /", "init "), "invalid backup target"),
        ("backup run".to_owned(), "no backup target"),
    ] {
        refused(&try_shoal(host, &line), message);
    }

    for path in ["key", "project/keys/key", "target"] {
        assert!(!host.dir().join(path).exists(), "{path}");
    }
    assert_eq!(
        fs::read(host.path("project/Dockerfile")).unwrap(),
        b"FROM scratch"
    );
}

#[test]
fn data_without_backups_is_a_problem_until_they_are_declined() {
    let mut host = Host::new().unwrap().with_args(&["--local"]);
    host.start();
    load_busybox(&host);
    contains_all(&shoal(&host, "status"), &["No problems"]);

    let options = "--name db --mount source=data,target=/data --stop-grace-period 0s";
    shoal(
        &host,
        &format!("service create -d {options} busybox:1 sleep 1000"),
    );
    let status = || try_shoal(&host, "status");
    let listed = wait_for("the problem", status, |own| !own.status.success());
    contains_all(
        &listed.stdout,
        &["1 volume and no backups", "shoal backup init"],
    );

    contains_all(&shoal(&host, "backup off"), &["declined"]);
    wait_for("its end", status, |own| own.status.success());
}
