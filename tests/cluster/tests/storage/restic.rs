//! What a node's restic writes, and how its failures are reported.

use std::{
    fs,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::Command,
};

use cluster_tests::{
    Cluster, Host, S3, binary,
    line::{contains_all, create, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

pub(super) const IDLE: &str = "while true; do sleep 0.2; done";

#[test]
fn a_backup_captures_two_volumes_at_the_same_instant() {
    let host = Host::local();
    let writer = "while true; do echo >>/data/count; echo >>/logs/count; usleep 1000; done";
    start_service(&host, "--mount source=logs,target=/logs", writer);
    sh(
        &data(&host),
        "ln rows hard; ln -s /absent soft; mkfifo pipe; mkdir empty; truncate -s 3M sparse; \
         touch -- '-a b' \"$(printf '\\377')\"; chown 70:71 . rows; chmod 4750 rows; chmod 700 .",
    );
    init_directory(&host);

    shoal(&host, "backup run data logs");

    let [restored, logs] = ["data", "logs"].map(|volume| restore_alone(&host, volume));
    let describe =
        "find . ! -name count -printf '%p %y %m %U:%G %n %l %T@\\n' | sort; cksum rows sparse";
    assert_eq!(sh(&restored, describe), sh(&data(&host), describe));
    let count = |directory: &Path| fs::metadata(directory.join("count")).unwrap().len();
    let (first, second) = (count(&restored), count(&logs));
    assert!(
        second > 0 && (second..=second + 1).contains(&first),
        "{first} and {second}"
    );

    let now = count(&data(&host));
    wait_for(
        "the writer to continue",
        || count(&data(&host)),
        |later| *later > now,
    );
    wait_for_cleanup(&host);
}

#[test]
fn a_backup_rereads_files_that_look_unchanged() {
    let host = Host::local();
    let mount = "--mount src=kept,dst=/kept,volume-label=shoal.protect.copies=1";
    start_service(&host, mount, &format!("echo rows >/kept/rows; {IDLE}"));
    init_directory(&host);

    shoal(&host, "backup run kept");
    shoal(&host, "backup run kept");

    // restic skips only the files that it finds in a parent snapshot.
    let script = format!(
        "RESTIC_PASSWORD={} restic --no-cache --no-lock -r target/volumes/kept snapshots --json",
        recovery_key(&host)
    );
    let snapshots = sh(host.dir(), &script);
    assert!(snapshots.matches("\"tree\"").count() >= 2, "{snapshots}");
    assert!(!snapshots.contains("\"parent\""), "{snapshots}");
}

#[test]
fn a_damaged_backup_never_replaces_the_volume() {
    let host = Host::local();
    start_service(&host, "", IDLE);
    let target = init_directory(&host);
    shoal(&host, "backup run data");
    fs::write(data(&host).join("rows"), "newer").unwrap();

    damage(&target, "volumes/data/data -size +100k");

    refused(&try_shoal(&host, "backup verify data"), "is damaged");
    refused(
        &try_shoal(&host, "volume restore data --from latest"),
        "is damaged",
    );
    assert_eq!(fs::read(data(&host).join("rows")).unwrap(), b"newer");
    wait_for_cleanup(&host);

    // These are the manual's steps for starting a new repository.
    fs::rename(target.join("volumes/data"), target.join("damaged")).unwrap();
    init_directory(&host);
    shoal(&host, "backup run data");
}

#[test]
fn initializing_backups_requires_a_recent_version_of_restic() {
    let host = Host::new().unwrap();
    sh(
        host.dir(),
        "mkdir target bin; ln -s /usr/bin/* bin; rm bin/restic",
    );
    let (search, target) = (host.path("bin") + ":/usr/sbin", host.path("target"));
    let host = host.with_daemon_variable("PATH", &search).into_local();
    let init = || try_shoal(&host, &init_line(&host, &target)).refusal("backup init");

    contains_all(&init(), &["restic", "install"]);

    sh(
        host.dir(),
        "printf '#!/bin/sh\\necho restic 0.12.1 compiled' >bin/restic; chmod +x bin/restic",
    );
    contains_all(&init(), &["install restic 0.14 or later"]);
    assert_eq!(sh(host.dir(), "ls target"), "");
}

#[test]
fn initializing_backups_again_does_not_mark_an_empty_mount_point() {
    let host = Host::local();
    init_directory(&host);
    sh(host.dir(), "mv target share; mkdir target");

    refused(
        &try_shoal(&host, &init_line(&host, &host.path("target"))),
        "marker file",
    );
    assert_eq!(sh(host.dir(), "ls target"), "");
}

#[test]
fn a_restic_that_is_too_old_is_a_problem_of_its_node() {
    let host = Host::new().unwrap();
    let search = host.path("bin") + ":/usr/bin:/usr/sbin";
    let host = host.with_daemon_variable("PATH", &search).into_local();
    init_directory(&host);

    sh(
        host.dir(),
        "mkdir bin; printf '#!/bin/sh\\necho restic 0.12.1' >bin/restic; chmod +x bin/restic",
    );
    let status = || try_shoal(&host, "status").stdout;
    wait_for("the problem", status, |text| {
        text.contains("cannot take or restore")
    });
}

#[test]
fn a_repository_in_a_bucket_gets_cheap_keys_that_restic_accepts() {
    let cluster = Cluster::formed(1, 0);
    let (host, s3) = (
        cluster.host(0),
        S3::start(cluster.client(), cluster.client_addr()),
    );
    start_service(host, "", "sleep 1000");
    let mut init = host.in_network(binary());
    init.arg("--host").arg(host.socket()).envs(S3::CREDENTIALS);
    let line = init_line(host, &format!("{}/prefix", s3.target()));
    let output = init.args(line.split_whitespace()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    shoal(host, "backup run data");

    assert_cheap_keys(&s3.bucket().join("prefix/volumes/data"));
    let mut check = s3.restic("prefix/volumes/data", &recovery_key(host));
    let output = check.args(["check", "--read-data"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Asserts that Shoal has written both keys of a repository. Those of restic make each run slow.
#[track_caller]
pub(super) fn assert_cheap_keys(repository: &Path) {
    assert_eq!(
        sh(repository, "grep -ho '.N.:[0-9]*' keys/*"),
        "\"N\":16\n".repeat(2)
    );
}

/// Starts the service `db`, and writes the file `rows` into its volume `data`.
pub(super) fn start_service(host: &Host, options: &str, script: &str) {
    load_busybox(host);
    let common = "--name db --label shoal.volumes=follow --mount source=data,target=/data";
    create(host, &format!("{common} {options}"), script);
    sh(&data(host), "head -c 300000 /dev/urandom >rows");
}

pub(super) fn data(host: &Host) -> PathBuf {
    Path::new(&host.data_root()).join("volumes/data/_data")
}

pub(super) fn init_line(host: &Host, target: &str) -> String {
    format!(
        "backup init {target} --recovery-file {}",
        host.path("recovery")
    )
}

#[track_caller]
pub(super) fn init_directory(host: &Host) -> PathBuf {
    let target = host.path("target");
    fs::create_dir_all(&target).unwrap();
    shoal(host, &init_line(host, &target));
    target.into()
}

pub(super) fn recovery_key(host: &Host) -> String {
    let file = fs::read(host.path("recovery")).unwrap();
    let file: serde_json::Value = serde_json::from_slice(&file).unwrap();
    file["key"].as_str().unwrap().to_owned()
}

/// Restores a volume's newest backup from the directory `target`, without Shoal.
#[track_caller]
pub(super) fn restore_alone(host: &Host, volume: &str) -> PathBuf {
    let script = format!(
        "rm -rf out/{volume}; RESTIC_PASSWORD={} restic --no-cache --no-lock \
         -r target/volumes/{volume} restore latest --target out/{volume}",
        recovery_key(host)
    );
    sh(host.dir(), &script);
    host.path(&format!("out/{volume}/data")).into()
}

/// Overwrites some bytes of the first file that `find` selects.
pub(super) fn damage(target: &Path, selection: &str) {
    let path = sh(target, &format!("find {selection} -type f -print -quit"));
    let file = fs::File::options()
        .write(true)
        .open(target.join(path.trim()));
    file.unwrap().write_all_at(b"damaged!", 100).unwrap();
}

#[track_caller]
pub(super) fn wait_for_cleanup(host: &Host) {
    let left = || sh(Path::new(&host.data_root()), "ls -A volumes/.making");
    wait_for("temporary data to be deleted", left, String::is_empty);
}

#[track_caller]
pub(crate) fn sh(directory: &Path, script: &str) -> String {
    let output = Command::new("sh")
        .arg("-ec")
        .arg(script)
        .current_dir(directory)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
