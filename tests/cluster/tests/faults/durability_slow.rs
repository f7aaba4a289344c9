//! Durability tests that need a block device or take long.

use std::{fs, process::Command};

use cluster_tests::{
    Host, busybox_tar,
    line::{contains_all, load_busybox, shoal, try_shoal},
    wait_for,
};

#[track_caller]
fn run(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).output().unwrap();
    assert!(output.status.success(), "{program}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn files_copied_into_a_container_survive_a_power_failure() {
    let host = Host::new().unwrap();
    let (device, snapshot) = (host.path("disk.img"), host.path("snapshot.img"));
    fs::File::create(&device)
        .unwrap()
        .set_len(300 << 20)
        .unwrap();
    run("mkfs.ext4", &["-q", &device]);
    fs::create_dir(host.path("disk")).unwrap();
    run(
        "mount",
        &["-o", "loop,commit=300", &device, &host.path("disk")],
    );
    let host = host.into_local();
    let tar = busybox_tar(host.dir()).unwrap();
    shoal(&host, &format!("import {} app", tar.display()));
    // A copy of the device holds what a power cut would leave.
    let after_power_cut = |path: &str| {
        run("cp", &["--sparse=always", &device, &snapshot]);
        // Replays the journal; the exit status says whether that changed anything.
        Command::new("e2fsck")
            .args(["-y", "-E", "journal_only", &snapshot])
            .output()
            .unwrap();
        run("debugfs", &["-R", &format!("cat /data/{path}"), &snapshot])
    };

    let id = shoal(&host, "create -v settings:/etc app true");
    let group = after_power_cut("volumes/settings/_data/group");
    assert_eq!(group, "root:x:0:\nwww:x:33:\n");

    let (id, file) = (id.trim(), host.path("file"));
    fs::write(&file, "copied").unwrap();
    shoal(&host, &format!("cp {file} {id}:/"));
    assert_eq!(
        after_power_cut(&format!("containers/containers/{id}/upper/file")),
        "copied"
    );
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_failed_container_removal_is_retried_automatically() {
    let host = Host::local();
    load_busybox(&host);
    let id = shoal(&host, "run --detach busybox:1 true");
    shoal(&host, &format!("wait {id}"));
    let state = format!("{}/containers/containers/{}", host.data_root(), id.trim());
    run("chattr", &["+i", &state]);
    let removal = try_shoal(&host, &format!("rm {id}"));
    run("chattr", &["-i", &state]);
    contains_all(&removal.refusal("rm"), &["Operation not permitted"]);
    wait_for(
        "the removal",
        || shoal(&host, "ps --all --quiet"),
        String::is_empty,
    );
}
