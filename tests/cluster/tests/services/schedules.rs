//! Jobs that run on a schedule.

use cluster_tests::{
    Host,
    line::{contains_all, docker, load_busybox, refused, shoal, try_shoal},
    wait_for,
};
use serde_json::Value;

/// 03:00 on the next February 29, so that no run is due during a test.
const RARELY: &str = "0 3 29 2 *";

/// Creates the job `name`, which runs `script` at the times of `schedule`.
fn create(host: &Host, name: &str, schedule: &str, flags: &str, script: &str) -> String {
    let mut words = vec!["service", "create", "--mode", "replicated-job"];
    words.extend(["--name", name, "--schedule", schedule]);
    words.extend(flags.split_whitespace());
    words.extend(["busybox:1", "sh", "-c", script]);
    host.shoal(&words)
}

fn status(host: &Host, name: &str) -> Value {
    host.api("GET", &format!("/services/{name}"), None)["JobStatus"]["Schedule"].clone()
}

#[test]
fn deploying_a_scheduled_job_does_not_run_it() {
    let host = Host::local();
    load_busybox(&host);
    let flags = "--schedule-zone Asia/Tokyo --env CODE=0";
    let created = create(&host, "backup", RARELY, flags, "echo saved; exit $CODE");
    contains_all(&created, &["next run: ", "-02-28 18:00:00 +0000 UTC"]);
    contains_all(&shoal(&host, "service run backup"), &["run 1 succeeded"]);
    contains_all(&shoal(&host, "service logs backup"), &["saved"]);

    // The docker CLI preserves the schedule, and a failed task is not restarted by default.
    docker(&host, "service update --detach --env-add CODE=3 backup");
    let failed = try_shoal(&host, "service run backup");
    refused(&failed, "run 2 failed: task: non-zero exit (3)");
    assert_eq!(host.tasks("backup").len(), 2);
    let shown = shoal(&host, "service inspect --pretty backup");
    contains_all(&shown, &["Next run:", "\tsucceeded", "\tfailed"]);

    let before = host.api("GET", "/services/backup", None);
    for (flag, message) in [
        ("--schedule @often", "expected five fields"),
        ("--schedule-zone Asia/Atlantis", "unknown time zone"),
        ("--schedule-zone UTC+2", "unknown time zone"),
        ("--schedule-overlap allow", "expected skip or replace"),
        ("--schedule-late 0s", "expected a duration"),
        ("--label-rm shoal.schedule", "set shoal.schedule too"),
    ] {
        refused(
            &try_shoal(&host, &format!("service update {flag} backup")),
            message,
        );
    }
    assert_eq!(host.api("GET", "/services/backup", None), before);
    let service = try_shoal(&host, "service create --schedule @daily busybox:1");
    refused(&service, "only jobs have schedules");
    let typo = try_shoal(
        &host,
        "service update --label-add shoal.schedule.zoen=UTC backup",
    );
    contains_all(&typo.stderr, &["did you mean shoal.schedule.zone?"]);
}

#[test]
fn a_scheduled_job_cannot_start_while_its_previous_run_is_still_active() {
    let host = Host::local();
    load_busybox(&host);
    create(
        &host,
        "slow",
        RARELY,
        "--stop-grace-period 100ms",
        "sleep 600",
    );
    assert_eq!(shoal(&host, "service run --detach slow"), "1\n");
    refused(
        &try_shoal(&host, "service run slow"),
        "run 1 of service slow is still active",
    );
    let state = || Value::from(host.tasks("slow"))[0]["Status"]["State"].clone();
    wait_for("the task to start", state, |state| state == "running");

    shoal(&host, "service update --schedule-timeout 1s slow");
    wait_for("the task to stop", state, |state| state == "shutdown");
    assert_eq!(status(&host, "slow")["Runs"][0]["State"], "timed out");
}

#[test]
fn a_job_stays_on_its_schedule_after_a_daemon_crash() {
    let mut host = Host::local();
    load_busybox(&host);
    create(&host, "tick", "@every 1s", "", "true");
    // Waits for a successful run after run `after`, and returns its number and scheduled time.
    let next_success = |host: &Host, after: u64| {
        let find = || {
            let status = status(host, "tick");
            let mut runs = status["Runs"].as_array()?.iter();
            let run = runs.rfind(|run| run["State"] == "succeeded")?;
            Some((
                run["Number"].as_u64()?,
                run["ScheduledAt"].as_str()?.to_owned(),
            ))
        };
        let is_new = |run: &Option<(u64, String)>| run.as_ref().is_some_and(|run| run.0 > after);
        wait_for("a successful run", find, is_new).unwrap()
    };
    let (number, first) = next_success(&host, 0);
    host.kill_daemon();
    host.start();
    let (_, later) = next_success(&host, number + 1);
    assert!(later > first, "{later} follows {first}");
}
