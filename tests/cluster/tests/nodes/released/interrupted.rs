//! The operations that release 0.6.0 has left unfinished. `testdata/interrupted/make.py` describes
//! the data root.

use std::{fs, path::Path};

use cluster_tests::{
    Host,
    line::{contains_all, refused, shoal, try_shoal},
    wait_for,
};

use super::unpack;

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/interrupted");

fn activity(host: &Host, name: &str) -> String {
    let found = host.api("GET", &format!("/swarm/deployments?stack={name}"), None);
    found["Activity"]["Name"].as_str().unwrap().to_owned()
}

#[track_caller]
fn assert_runs(host: &Host, name: &str, row: &str) {
    host.wait_running(&format!("{name}_web"), 1);
    let pid = host.wait_running(&format!("{name}_db"), 1)[0];
    assert_eq!(
        fs::read_to_string(format!("/proc/{pid}/root/rows/f")).unwrap(),
        row
    );
    assert_eq!(activity(host, name), "idle");
}

/// Ends each rename with the command that `status` names.
fn finish_renames(host: &Host) {
    let cuts = [("rename", 7), ("undo", 3), ("cancel", 3)].into_iter();
    let names = cuts.flat_map(|(kind, last)| (1..=last).map(move |cut| format!("{kind}{cut}")));
    let status = try_shoal(host, "status").stdout;

    for old in names {
        let (new, is_undo) = (format!("{old}new"), !old.starts_with("rename"));
        let undo = if is_undo { "--undo " } else { "" };
        let command = format!("project -p {old} rename {undo}{new}");
        contains_all(&status, &[&command]);
        refused(
            &try_shoal(host, &format!("project -p {old} rm -v --yes")),
            "only complete copy",
        );

        let files = format!("project -f {FILES}/compose.yaml");
        shoal(
            host,
            &format!("{} --yes", command.replacen("project", &files, 1)),
        );
        let (live, other) = if is_undo { (&old, &new) } else { (&new, &old) };
        assert_runs(host, live, &old);
        assert_eq!(activity(host, other), "renamed");

        let port = host.json(&["service", "inspect", &format!("{live}_web")]);
        let url = format!(
            "http://127.0.0.1:{}/",
            port[0]["Endpoint"]["Ports"][0]["PublishedPort"]
        );
        wait_for(&url, || host.get(&url), Result::is_ok).unwrap();
    }
}

#[test]
fn every_interrupted_operation_of_release_0_6_0_can_be_finished() {
    let host = Host::new().unwrap();
    let data = Path::new(&host.data_root()).to_owned();
    unpack(&Path::new(FILES).join("data.tar.zst"), &data);
    // The instance ID names kernel objects, and would collide with another run of this test.
    fs::remove_file(data.join("instance")).unwrap();
    let host = &host.into_local();

    let volumes = || shoal(host, "volume ls -q");
    wait_for("the removal", volumes, |names| {
        !names.contains("removed_rows")
    });
    finish_renames(host);

    assert_eq!(activity(host, "restored"), "partly restored");
    assert_eq!(host.task_pids("restored_db"), [0; 0]);
    let status = try_shoal(host, "status").stdout;
    let (_, point) = status.split_once("restored restore --point ").unwrap();
    let point = point.split_whitespace().next().unwrap();
    shoal(
        host,
        &format!("project -p restored restore --yes --point {point}"),
    );
    assert_runs(host, "restored", "point");

    assert_eq!(activity(host, "stopped"), "stopped");
    assert_eq!(host.task_pids("stopped_agent"), [0; 0]);
    shoal(host, "project -p stopped start");
    assert_runs(host, "stopped", "stopped");
    let agent = host.wait_running("stopped_agent", 1)[0];
    assert!(Path::new(&format!("/proc/{agent}/root/rows/f")).exists());
    contains_all(
        &shoal(host, "service inspect stopped_job"),
        &["NextRun", "stopped_rows"],
    );

    contains_all(&shoal(host, "project ls"), &["maintenance"]);
    let expiring = host.api("GET", "/swarm/stacks", None).to_string();
    contains_all(&expiring, &["preview"]);
    assert!(!shoal(host, "service ls --format {{.Name}}").contains("removed"));
}
