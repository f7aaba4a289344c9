//! The leader's side of a project's life cycle.

use std::fs;

use cluster_tests::{
    Host,
    line::{contains_all, docker, load_busybox, refused, shoal, try_docker, try_shoal},
    wait_for,
};
use serde_json::{Value, json};

use super::variables::run;

const COMPOSE: &str = r"
name: shop
services:
  db:
    image: postgres:15
    entrypoint: [sh, -c, 'httpd -f; exec postgres']
    restart: always
    stop_grace_period: 0s
    volumes: ['data:/var/lib/postgresql/data']
    deploy: {update_config: {monitor: 200ms}}
volumes: {data: }
";

fn deploy(host: &Host) {
    load_busybox(host);
    shoal(host, "tag busybox:1 postgres:15");
    fs::write(host.path("compose.yaml"), COMPOSE).unwrap();
    run(host, "deploy --yes --no-check");
}

fn activity(host: &Host) -> Value {
    host.api("GET", "/swarm/deployments?stack=shop", None)["Activity"]["Name"].clone()
}

fn await_status(host: &Host, text: &str) {
    wait_for(
        text,
        || try_shoal(host, "status").stdout,
        |status| status.contains(text),
    );
}

#[test]
fn an_unfinished_rename_is_a_problem_and_keeps_the_only_copy() {
    let host = &Host::local();
    deploy(host);
    run(host, "project exec db touch /var/lib/postgresql/data/row");
    // A client was killed after it had stopped the old name, and the new services are gone.
    let spec = json!({"Name": "shop", "Action": "rename"});
    let lease = host.api("POST", "/swarm/leases/create", Some(&spec));
    let lease = lease["ID"].as_str().unwrap();
    let hold = json!({"cause": "renaming", "from": "shop", "to": "store", "phase": "copying"});
    let mut curl = host.in_network("curl");
    curl.args(["-fsS", "--unix-socket", &host.path("shoal.sock")])
        .args([
            "-H",
            &format!("X-Shoal-Lease: {lease}"),
            "--json",
            &hold.to_string(),
        ])
        .arg("http://shoal/services/shop_db/hold");
    assert!(curl.status().unwrap().success());
    let release = format!("/swarm/leases/{lease}/release");
    host.api("POST", &release, Some(&json!({"Outcome": "unfinished"})));

    let remedy = "project -p shop rename --undo store";
    await_status(host, remedy);
    refused(
        &try_shoal(host, "project -p shop rm --volumes --yes"),
        "only complete copy",
    );
    shoal(host, &format!("{remedy} --yes"));
    run(host, "project exec db cat /var/lib/postgresql/data/row");

    run(host, "project rename --yes store");
    shoal(host, "project -p store rm --volumes --yes");
    assert_eq!(activity(host), "renamed");
    await_status(host, "No problems");
    run(host, "project rm --volumes --yes");
}

#[test]
fn an_undo_stops_a_service_of_the_old_name_that_was_scaled_up() {
    let host = &Host::local();
    deploy(host);
    run(host, "project rename --yes store");
    shoal(host, "service scale shop_db=1");

    shoal(host, "project -p store rename --yes --undo shop");
    assert_eq!(host.task_pids("shop_db"), [0; 0]);
    host.wait_running("store_db", 1);
}

#[test]
fn a_held_service_that_is_scaled_to_zero_starts_with_its_project() {
    let host = &Host::local();
    deploy(host);
    run(host, "project stop");
    shoal(host, "service scale shop_db=0");
    run(host, "project start");
    host.wait_running("shop_db", 1);

    run(host, "project rename --yes store");
    shoal(host, "service scale shop_db=1");
    let stop = "service scale shop_db=0";
    refused(&try_docker(host, stop), &format!("shoal {stop}"));
    shoal(host, stop);
    wait_for("its end", || host.task_pids("shop_db"), Vec::is_empty);
    run(host, "project rename --yes --undo store");
    host.wait_running("shop_db", 1);
}

#[test]
fn stack_deploy_starts_no_part_of_a_stopped_or_renamed_project() {
    let host = &Host::local();
    deploy(host);
    let file = host.path("other.yaml");
    fs::write(&file, "services: {web: {image: shoal/hello}}").unwrap();
    let command = format!("stack deploy -c {file} shop");

    run(host, "project stop");
    refused(&try_shoal(host, &command), "shoal project -p shop start");
    assert_eq!(activity(host), "stopped");

    run(host, "project start");
    run(host, "project rename --yes store");
    for result in [try_shoal(host, &command), try_docker(host, &command)] {
        refused(&result, "is now called store");
    }
    let names = shoal(host, "service ls --format {{.Name}}");
    assert_eq!(names, "shop_db\nstore_db\n");
}

#[test]
fn a_second_database_server_is_a_problem_until_the_suggested_command_runs() {
    let host = &Host::local();
    deploy(host);
    shoal(
        host,
        "service update -d --replicas 2 --label-add shoal.writers=many shop_db",
    );
    host.wait_running("shop_db", 2);
    shoal(host, "service update -d --label-rm shoal.writers shop_db");

    await_status(host, "shoal service scale shop_db=1");
    shoal(host, "service scale -d shop_db=1");
    await_status(host, "No problems");
}

#[test]
fn a_stop_changes_no_spec_and_only_scaling_or_a_start_ends_it() {
    let host = &Host::local();
    deploy(host);
    let inspect = || host.json(&["service", "inspect", "shop_db"])[0].clone();
    let before = inspect();
    run(host, "project stop");
    let after = inspect();
    assert_eq!(
        (&after["Spec"], &after["PreviousSpec"]),
        (&before["Spec"], &before["PreviousSpec"])
    );
    assert_eq!(shoal(host, "service ls --format {{.Replicas}}"), "0/0\n");

    contains_all(
        &shoal(host, "service inspect --pretty shop_db"),
        &["Stopped:"],
    );

    // Docker's client would wait for tasks forever.
    let update = "service update --env-add A=1 shop_db";
    refused(&try_docker(host, update), "shoal project -p shop start");
    contains_all(&shoal(host, update), &["stays stopped"]);
    assert_eq!(
        (activity(host), shoal(host, "ps -q")),
        ("stopped".into(), String::new())
    );

    docker(host, "service scale -d shop_db=1");
    host.wait_running("shop_db", 1);
    assert_eq!(activity(host), "idle");
}

#[test]
fn a_token_stops_its_project_but_cannot_hide_settings_in_a_label() {
    let host = &Host::new()
        .unwrap()
        .with_args(&["--api-addr", "127.0.0.1:2376"])
        .into_local();
    deploy(host);
    let token = shoal(host, "token create ci --role deploy --stack shop");
    let errors = |line: &str| {
        let output = host
            .in_network(cluster_tests::binary())
            .args(line.split(' '))
            .env("SHOAL_HOST", "tcp://127.0.0.1:2376")
            .env("SHOAL_TOKEN", token.trim())
            .env("DOCKER_CONFIG", host.path("remote-config"))
            .output();
        String::from_utf8(output.unwrap().stderr).unwrap()
    };

    // The leader would convert such a label of the previous release into a mount.
    let hidden = json!({"mounts": [{"Type": "bind", "Source": "/etc", "Target": "/m"}]});
    let update = format!("service update -d --label-add shoal-stack.stopped={hidden} shop_db");
    contains_all(&errors(&update), &["no longer supported"]);

    for (command, expected) in [("stop", "stopped"), ("start", "idle")] {
        let errors = errors(&format!("project -p shop {command}"));
        assert_eq!(activity(host), expected, "{errors}");
    }
}

#[test]
fn a_deployment_changes_the_mode_of_a_service_and_keeps_its_volume() {
    let host = &Host::local();
    load_busybox(host);
    let deploy = |mode: &str, script: &str, mounts: &str| {
        let text = format!(
            "name: shop
volumes: {{data: }}
services:
  app:
    image: busybox:1
    command: [sh, -c, 'echo run >>/data/log; {script}']
    stop_grace_period: 0s
    volumes: ['data:/data', {mounts}]
    deploy: {{{mode}}}"
        );
        fs::write(host.path("compose.yaml"), text).unwrap();
        // A global service gets a volume on every node.
        let flags = "--yes --no-check --accept detach:shop_data";
        try_shoal(
            host,
            &format!("deploy -f {} {flags}", host.path("compose.yaml")),
        )
    };
    let runs = || {
        shoal(host, "run --rm -v shop_data:/data busybox:1 cat /data/log")
            .lines()
            .count()
    };
    let (quick, nightly) = (
        "update_config: {monitor: 200ms}",
        "labels: {shoal.schedule: '0 4 1 1 *'}",
    );

    for (mode, script, tasks, total) in [
        (quick.to_owned(), "sleep 1000", 1, 1),
        (format!("mode: global, {quick}"), "sleep 1000", 1, 2),
        (format!("mode: replicated-job, {nightly}"), "true", 0, 2),
        ("mode: replicated-job".to_owned(), "true", 0, 3),
        (quick.to_owned(), "sleep 1000", 1, 4),
    ] {
        deploy(&mode, script, "").success(&mode);
        wait_for(
            &mode,
            || (host.task_pids("shop_app").len(), runs()),
            |now| *now == (tasks, total),
        );
    }

    let plan = shoal(
        host,
        &format!(
            "deploy -f {} --rollback 2 --plan --accept detach:shop_data",
            host.path("compose.yaml")
        ),
    );
    assert!(plan.contains("deploy.mode: replicated -> global"), "{plan}");

    // A failed change is undone, and a replica's own data prevents one.
    let failing = format!("mode: global, restart_policy: {{condition: none}}, {quick}");
    refused(&deploy(&failing, "exit 3", ""), "shop_app");
    host.wait_running("shop_app", 1);
    deploy(quick, "touch /own/row; sleep 1000", "/own").success("deploy");
    refused(
        &deploy("mode: global", "sleep 1000", "/own"),
        "belongs to its replicas",
    );
}
