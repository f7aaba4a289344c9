//! `shoal project history`.

use std::{fs, process::Command};

use cluster_tests::{
    Host,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
};
use serde_json::{Value, json};

const COMPOSE: &str = r"
services:
  web:
    image: busybox:1
    command: sleep 1000
    environment: {DB_PASSWORD: hunter-VERSION}
    pre_start: [{command: sh -c 'echo migration VERSION with $$DB_PASSWORD; test VERSION != 2'}]
    stop_grace_period: 0s
    deploy: {update_config: {monitor: 200ms}}
";

#[test]
fn the_history_has_commits_failures_rollbacks_and_migration_output() {
    let host = Host::local();
    load_busybox(&host);
    fs::create_dir(host.path("app")).unwrap();
    let file = host.path("app/compose.yaml");
    let write = |version: &str| fs::write(&file, COMPOSE.replace("VERSION", version)).unwrap();
    let deploy = format!("deploy --yes -f {file}");
    let git = |args: &[&str]| {
        let mut git = Command::new("git");
        git.current_dir(host.path("app")).args([
            "-c",
            "user.name=Developer",
            "-c",
            "user.email=developer@example.com",
        ]);
        assert!(
            git.env("GIT_AUTHOR_NAME", "Developer")
                .args(args)
                .output()
                .unwrap()
                .status
                .success()
        );
    };

    write("1");
    git(&["init"]);
    git(&["add", "."]);
    git(&["commit", "-m", "Add \x1b[2J{{.Notes}}"]);
    contains_all(&shoal(&host, &deploy), &["  | migration 1"]);
    shoal(&host, &deploy);
    write("2");
    refused(&try_shoal(&host, &deploy), "The deployment failed");
    write("3");
    git(&["commit", "-am", "Fix the migration"]);
    shoal(&host, &deploy);
    shoal(
        &host,
        &format!("{deploy} --rollback --accept secret:DB_PASSWORD"),
    );

    let text = shoal(&host, "project -p app history --format json");
    assert!(!text.contains("hunter"), "{text}");
    let summary = |line: &str| {
        let entry: Value = serde_json::from_str(line).unwrap();
        let keys = ["Number", "Result", "Live", "Dirty", "Subject"];
        json!(keys.map(|key| &entry[key]))
    };
    let first = "Add \u{fffd}[2J{{.Notes}}";
    assert_eq!(
        text.lines().map(summary).collect::<Value>(),
        json!([
            ["3", "deployed", true, false, first],
            ["2", "deployed", false, false, "Fix the migration"],
            ["1.1", "undone", false, true, first],
            ["1", "deployed", false, false, first],
        ])
    );
    contains_all(
        &shoal(&host, "project -p app history 1.1"),
        &[
            "Developer",
            "Update service",
            "Error:",
            "Output of app_web-pre-start-1:\n  migration 2 with ${DB_PASSWORD}",
        ],
    );
    refused(
        &try_shoal(&host, "project -p app history 9"),
        "has no deployment",
    );
    assert!(!shoal(&host, "audit").contains("renew"));

    let list = || try_shoal(&host, "project -p app history");
    assert_eq!(list().stderr, "");
    shoal(&host, "service update --detach --env-add A=1 app_web");
    contains_all(&list().stderr, &["since the live deployment: web"]);
    shoal(&host, "stack rm app");
    refused(&list(), "is not deployed");
}
