//! The life of a repository with both releases of restic, and the expiry of snapshots.

use std::{fs, time::Duration};

use cluster_tests::{
    Host, cache,
    line::{contains_all, create, load_busybox, refused, shoal, try_shoal},
    wait_for, wait_up_to,
};
use serde_json::json;

use super::restic::{IDLE, data, init_directory, sh, start_service};

const TIMEOUT: Duration = Duration::from_mins(3);
const DAY: i64 = 86_400;

/// Each of these files needs a capability to be saved or restored.
const CREATE_FILES: &str = r#"
mkdir private; echo text >private/file; ln private/file hard; ln -s absent soft; mknod null c 1 3
chown -hR 70:71 .; chmod 700 . private; chmod 6750 rows
python3 -c 'import os
for name in "user.a", "trusted.b": os.setxattr("rows", name, b"value")
os.setxattr("rows", "security.capability", bytes([1, 0, 0, 2, 0, 4] + [0] * 14))'"#;
const DESCRIBE_FILES: &str = r#"
find . -exec stat -c '%N %A %u:%g %h %t:%T %Y' {} + | sort; cksum rows hard
python3 -c 'import os
print(sorted((name, os.getxattr("rows", name)) for name in os.listxattr("rows")))'"#;

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_installed_restic_maintains_a_repository_on_schedule() {
    maintain_a_repository(Host::new().unwrap());
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_current_restic_maintains_a_repository_on_schedule() {
    let installed = std::env::var("PATH").unwrap();
    let search = format!("{}/backups/bin:{installed}", cache().unwrap().display());
    maintain_a_repository(Host::new().unwrap().with_daemon_variable("PATH", &search));
}

fn maintain_a_repository(host: Host) {
    let host = &host.with_clock().unwrap().into_local();
    start_service(host, "", IDLE);
    sh(&data(host), CREATE_FILES);
    sh(
        &data(host),
        r#"ln -s "$(printf 'caf\351')" latin; chown -h 7:8 latin"#,
    );
    sh(&data(host), "head -c 3M /dev/urandom >large");
    let repository = init_directory(host).join("volumes/data");

    // An interrupted `init` leaves a key without a config.
    sh(
        host.dir(),
        "cd target; mkdir -p volumes/data; cp -r probe/keys volumes/data",
    );
    refused(&try_shoal(host, "backup run data"), "rename that directory");
    fs::rename(&repository, host.path("aside")).unwrap();
    let file = host.path("recovery");
    host.shoal(&[
        "backup",
        "init",
        "--recovery-file",
        &file,
        "--keep",
        "1 daily",
    ]);
    shoal(host, "backup run data");

    // A requested backup expires after a week, when the first prune is also due.
    let large_packs = || sh(&repository, "find data -size +2M || true");
    assert_ne!(large_packs(), "");
    // The size stays, because the backup before a loss would not expire.
    sh(&data(host), "truncate --reference large zeros; rm large");
    let expected = sh(&data(host), DESCRIBE_FILES);
    host.set_clock(8 * DAY);
    wait_up_to(TIMEOUT, "the prune", large_packs, String::is_empty);
    assert_eq!(shoal(host, "backup ls -q data").lines().count(), 1);

    fs::remove_file(data(host).join("rows")).unwrap();
    shoal(host, "volume restore data --from latest");
    assert_eq!(sh(&data(host), DESCRIBE_FILES), expected);
    assert!(!host.log().contains("failed to maintain"));

    sh(&repository, "find data -size +100k -delete");
    host.set_clock(10 * DAY);
    let status = || try_shoal(host, "status").stdout;
    wait_up_to(TIMEOUT, "the check", status, |text| {
        text.contains("has a damaged repository")
    });
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn old_snapshots_are_not_restored_by_accident() {
    let mut host = Host::new().unwrap().with_clock().unwrap().into_local();
    load_busybox(&host);
    let options = "--name db --mount src=data,dst=/data,volume-label=shoal.protect.copies=1";
    create(&host, options, IDLE);
    shoal(&host, "volume snapshot create data mine");
    let by_time = "volume restore data --dry-run --from 2200-01-01";
    contains_all(&shoal(&host, by_time), &["snapshot mine"]);

    let request = json!({"BeforeMigration": true});
    for _ in 0..4 {
        host.api("POST", "/swarm/volumes/data/snapshots", Some(&request));
    }
    let list = |host: &Host| try_shoal(host, "volume snapshot ls -q data").stdout;
    assert_eq!(list(&host).matches("before-migration").count(), 3);

    // The daemon looks for expired snapshots at its start, and then every ten minutes.
    host.kill_daemon();
    host.set_clock(2 * DAY);
    host.start();
    wait_for("the expiry", || list(&host), |names| names == "mine\n");

    shoal(&host, "service scale db=0");
    host.wait_running("db", 0);
    shoal(&host, "volume release data");
    let node = shoal(&host, "node ls -q");
    shoal(&host, &format!("volume home data {}", node.trim()));
    refused(&try_shoal(&host, by_time), "from before");
    shoal(&host, "volume restore data --dry-run --from mine");
}
