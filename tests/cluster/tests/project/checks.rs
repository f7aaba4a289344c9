//! A project must be seen to do after a change what it did before.

mod defaults;
mod memory;
mod operations;

use std::{fs, thread, time::Duration};

use cluster_tests::{
    Host, Output,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

use super::{previews::Job, variables::run};

/// The front page redirects to a login page with the status `CODE`. The store works in `PLACE`.
const COMPOSE: &str = r"
name: shop
volumes: {data: , uploads: , other: }
x-fast: &fast
  restart: always
  stop_grace_period: 0s
  deploy: {update_config: {monitor: 200ms}}
services:
  db:
    <<: *fast
    image: store:1
    environment: {PLACE: rows}
    command: [sh, -c, 'mkdir -p $$PLACE; cd $$PLACE; exec httpd -f -p 5432']
    volumes: ['data:/store']
  web:
    <<: *fast
    image: site:1
    environment: {CODE: '200', API_KEY: first-key}
    depends_on: [db]
    volumes: ['uploads:/uploads']
    x-routes: ['http://shop.test:80']
";
const SITE: &str = r#"
COPY --chmod=755 <<'END' /www/cgi-bin/index.cgi
#!/bin/sh
if [ -z "$QUERY_STRING" ]; then printf 'Status: 302\r\nLocation: /?login\r\n\r\n'; exit; fi
echo >>/tmp/requests
printf 'Status: %s\r\n\r\n' "$(cat /tmp/code 2>/dev/null || echo $CODE)"
END
CMD ["httpd", "-f", "-h", "/www"]"#;

const BROKEN: (&str, &str) = ("'200', API_KEY: first", "'500', API_KEY: second");
const LOST_PAGE: &str = "http://shop.test answers 500 instead of 200";
const LOST_DATA: &str =
    "no longer opens its data at /store/rows in shop_data, and uses /store/new instead";

fn build(host: &Host, tag: &str, steps: &str) {
    fs::create_dir_all(host.path("image")).unwrap();
    fs::write(
        host.path("image/Dockerfile"),
        format!("FROM busybox:1\n{steps}\n"),
    )
    .unwrap();
    shoal(host, &format!("build -q -t {tag} {}", host.path("image")));
}

fn deploy(host: &Host, edits: &[(&str, &str)], flags: &str) -> Output {
    let text = edits.iter().fold(COMPOSE.to_owned(), |text, (old, new)| {
        assert!(text.contains(old), "{old}");
        text.replace(old, new)
    });
    fs::write(host.path("compose.yaml"), text).unwrap();
    try_shoal(
        host,
        &format!("deploy -f {} --no-check {flags}", host.path("compose.yaml")),
    )
}

fn build_images(host: &Host) {
    load_busybox(host);
    build(host, "store:1", "WORKDIR /store\nVOLUME /store");
    build(host, "site:1", SITE);
}

fn with_images(host: Host) -> Host {
    build_images(&host);
    host
}

/// Waits until both servers work, and stores that. A first deployment has no known ports to await.
fn await_facts(host: &Host) {
    let request = serde_json::json!({"Pages": true, "Learn": true});
    let check = || host.api("POST", "/swarm/stacks/shop/checks", Some(&request))["Services"].take();
    wait_for("the facts", check, |all| {
        all[0]["Ports"][0] == 5432 && all[1]["Pages"]["http://shop.test"] == 200
    });
}

#[track_caller]
fn await_check(host: &Host, text: &str) -> Output {
    wait_for(
        text,
        || try_shoal(host, "project -p shop check"),
        |output| output.stdout.contains(text),
    )
}

fn shop() -> Host {
    let host = with_images(Host::local());
    deploy(&host, &[], "--safe").success("deploy");
    await_facts(&host);
    run(&host, "project exec web touch /uploads/photo");
    host
}

#[track_caller]
fn await_status(host: &Host, text: &str) {
    let status = || try_shoal(host, "status --format {{.Kind}}:{{.Message}}").stdout;
    wait_for(text, status, |all| {
        all.contains(text) && all.is_empty() == text.is_empty()
    });
}

#[test]
fn a_broken_page_is_undone_or_stays_a_problem_until_its_repair() {
    let host = &shop();
    let undone = deploy(host, &[BROKEN], "--safe");
    refused(&undone, LOST_PAGE);
    refused(&undone, "back at their previous versions");
    contains_all(
        &run(host, "project check"),
        &[
            "http://shop.test answers 200",
            "has its data open in /store/rows",
            "listens on port 5432",
        ],
    );

    // This release breaks only after its checks.
    let rotated = [("first-key", "second-key")];
    deploy(host, &rotated, "--yes").success("deploy");
    host.shoal(&["exec", "shop_web", "sh", "-c", "echo 500 >/tmp/code"]);
    // A check records the loss only once the new task has had its time to start.
    let check = || try_shoal(host, "project -p shop check").stderr;
    wait_for("the loss", check, |text| {
        text.contains(LOST_PAGE) && !text.contains("has just started")
    });
    await_status(host, LOST_PAGE);
    refused(&deploy(host, &rotated, "--yes"), LOST_PAGE);

    // The return to the earlier key needs no consent.
    run(host, "deploy --rollback --safe --no-check");
    await_status(host, "");
}

#[test]
fn status_finds_what_any_command_has_broken_and_a_working_page_is_left_alone() {
    let mut host = shop();
    shoal(&host, "service update --env-add CODE=500 shop_web");
    await_status(&host, LOST_PAGE);

    host.kill_daemon();
    host.start();
    await_status(&host, LOST_PAGE);
    host.shoal(&["exec", "shop_web", "sh", "-c", "echo 200 >/tmp/code"]);
    await_status(&host, "");

    let is_idle = || {
        let requests = || shoal(&host, "exec shop_web cat /tmp/requests");
        let before = requests();
        thread::sleep(Duration::from_secs(4));
        before == requests()
    };
    wait_for("the last request", is_idle, |is_idle| *is_idle);
    assert!(is_idle());

    let service = host.json(&["service", "inspect", "shop_web"]);
    let mut labels = service[0]["Spec"]["Labels"].as_object().unwrap().keys();
    let route = labels.find(|key| key.starts_with("shoal.route")).unwrap();
    shoal(
        &host,
        &format!("service update --label-rm {route} shop_web"),
    );
    await_status(&host, "no longer has the route http://shop.test");
    refused(
        &try_shoal(&host, "project -p shop check --accept lost:shop_web:80"),
        "has not lost that",
    );
    run(
        &host,
        "project check --accept lost:shop_web:http://shop.test",
    );
    await_status(&host, "");
}

fn assert_data_is_checked(host: &Host, base: &[(&str, &str)]) {
    let with = |edit| [base, &[edit]].concat();
    refused(
        &deploy(host, &with(("PLACE: rows", "PLACE: new")), "--safe"),
        LOST_DATA,
    );

    let user = with(("image: site:1", "image: site:1\n    user: www"));
    refused(
        &deploy(host, &user, "--safe"),
        "can no longer write to /uploads",
    );
    deploy(host, &user, "--safe --accept lost:shop_web:/uploads").success("deploy");
    run(host, "project check");
}

#[test]
fn a_service_must_open_its_data_and_keep_its_access_unless_its_checks_are_off() {
    let host = &shop();
    assert_data_is_checked(host, &[]);

    let output = deploy(
        host,
        &[(
            "{PLACE: rows}",
            "{PLACE: new}\n    labels: {shoal.checks: 'false'}",
        )],
        "--safe",
    );
    assert!(
        output.status.success() && output.stderr.contains("Not checked: shop_db"),
        "{output:?}"
    );
}

/// For a rootless node, whose tests need more of the machine.
pub(crate) fn assert_facts_are_seen(host: Host) {
    let host = &with_images(host);
    let port = ("x-routes: ['http://shop.test:80']", "ports: ['8080:80']");
    deploy(host, &[port], "--safe").success("deploy");

    contains_all(&run(host, "project check"), &["port 8080 answers 200"]);
    assert_data_is_checked(host, &[port]);
}

#[test]
fn the_configurations_of_both_images_decide_about_hazards() {
    let host = &with_images(Host::local());
    let postgres = |version| format!("WORKDIR /var/lib/postgresql/data\nENV PG_VERSION={version}");
    let mount = [(":/store", ":/var/lib/postgresql/data")];
    build(host, "store:1", &postgres("17.1-1.pgdg120+1"));
    deploy(host, &mount, "--safe").success("deploy");

    for (steps, reason) in [
        (postgres("18.0-1.pgdg120+1"), "18.0 instead of 17.1"),
        (postgres("17.2-1.pgdg13+1"), "REINDEX"),
        ("VOLUME /data".to_owned(), "keeps its data at /data"),
    ] {
        build(host, "store:1", &steps);
        let output = deploy(host, &mount, "--safe --plan");
        refused(&output, "the plan has hazards");
        contains_all(&output.stdout, &[reason]);
    }

    build(host, "store:1", &postgres("17.2-1.pgdg120+1"));
    deploy(host, &mount, "--safe --plan").success("deploy");
}

#[test]
fn a_web_image_is_rolled_back_beside_uploads_but_not_beside_a_database_file() {
    let host = &shop();
    build(host, "site:2", &format!("{SITE}\nENV NEW=1"));
    deploy(host, &[("site:1", "site:2")], "--safe").success("deploy");
    run(host, "deploy --rollback --safe --plan");

    run(host, "project exec web touch /uploads/app.sqlite3");
    refused(
        &deploy(host, &[], "--rollback --safe --plan"),
        "--accept downgrade:shop_web",
    );
}

#[test]
fn a_first_import_is_not_killed_and_its_failure_fails_the_deployment() {
    let host = &with_images(Host::local());
    let health = (
        "image: store:1",
        "image: store:1\n    healthcheck: {test: 'netstat -ltn | grep :5432', interval: 200ms, retries: 2}",
    );
    let failing = (
        "exec httpd",
        "test -e log || { echo >log; echo no such role; exit 3; }; exec httpd",
    );
    let output = deploy(host, &[health, failing], "--yes");
    refused(&output, "only partly initialized");
    refused(&output, "| no such role");
    await_check(host, "port 5432");
    for command in ["check", "history --dismiss"] {
        refused(
            &try_shoal(host, &format!("project -p shop {command}")),
            "only partly initialized",
        );
    }
    refused(
        &deploy(host, &[health], "--yes"),
        "shoal volume rm shop_data",
    );

    shoal(host, "service rm shop_db");
    wait_for(
        "the removal",
        || try_shoal(host, "volume rm shop_data"),
        |output| output.status.success(),
    );
    let slow = (
        "exec httpd",
        "test -e log || for i in 1 2 3 4; do echo $$i >>log; sleep 1; done; exec httpd",
    );
    deploy(host, &[health, slow], "--safe").success("deploy");
    assert_eq!(shoal(host, "exec shop_db cat rows/log"), "1\n2\n3\n4\n");
}

#[test]
fn a_failed_first_import_into_a_host_directory_fails_each_deployment() {
    let host = &with_images(Host::local());
    let mount = ("'data:/store'", "'./rows:/store'");
    let failing = (
        "exec httpd",
        "test -e log || { echo >log; exit 3; }; exec httpd",
    );

    refused(&deploy(host, &[mount, failing], "--yes"), "shop_db");
    refused(
        &deploy(host, &[mount], "--yes"),
        &format!("delete the files in {}", host.path("rows")),
    );
}

#[test]
fn an_application_that_waits_for_its_database_still_restarts() {
    let host = &with_images(Host::local());
    let script = "command: [sh, -c, 'test -e /uploads/config && exec httpd -f -h /www; echo >/uploads/config; exit 1']";
    deploy(
        host,
        &[("image: site:1", &format!("image: site:1\n    {script}"))],
        "--safe",
    )
    .success("deploy");
    await_check(host, "answers 200").success("check");
}

#[test]
fn a_rehearsal_follows_redirects_and_compares_the_copy_with_production() {
    let host = &shop();
    let settings = ("name: shop", "name: shop\nx-rehearse: {monitor: 1s}");
    for (edit, reason) in [
        (BROKEN, LOST_PAGE),
        (("PLACE: rows", "PLACE: new"), "no longer opens its data"),
    ] {
        let output = deploy(host, &[settings, edit], "--rehearse=only");
        refused(&output, reason);
        refused(&output, "New version on the copy: failed");
    }

    // Only production has this file.
    deploy(
        host,
        &[("'200'", "'404'")],
        "--safe --accept lost:shop_web:http://shop.test",
    )
    .success("deploy");
    host.shoal(&["exec", "shop_web", "sh", "-c", "echo 200 >/tmp/code"]);
    let output = deploy(host, &[settings], "--rehearse=only");
    refused(&output, "inconclusive");
    refused(&output, "answers 404 instead of 200, as in production");
}

#[test]
fn status_is_not_green_before_the_tasks_of_a_rebooted_node_run() {
    let mut host = shop();
    let before = shoal(&host, "ps -q");
    host.cut_power();
    host.boot();

    let status = wait_for(
        "the services",
        || try_shoal(&host, "status"),
        |output| output.status.success(),
    );
    let after = shoal(&host, "ps -q");
    assert_eq!(after.lines().count(), before.lines().count(), "{status:?}");
}

#[test]
fn a_deploy_token_gets_the_same_checks_only_for_its_project() {
    let host = &shop();
    let job = Job(shoal(
        host,
        "ci enable --stack shop --allow image=site --allow image=store",
    ));
    deploy(host, &[("PLACE: rows", "PLACE: new")], "--plan");

    refused(
        &job.run(
            host,
            &format!("deploy --safe -f {}", host.path("compose.yaml")),
        ),
        LOST_DATA,
    );
    contains_all(&job.ok(host, "project -p shop check"), &["/store/rows"]);
    job.run(host, "project -p other check").refusal("check");
}

#[test]
fn compose_does_not_delete_the_volumes_of_a_stopped_project() {
    let host = &shop();
    run(host, "project stop");
    wait_for("no container", || shoal(host, "ps -aq"), String::is_empty);

    let mut compose = host.in_network(
        cluster_tests::cache()
            .unwrap()
            .join("python/bin/docker-compose"),
    );
    compose.env("DOCKER_HOST", host.socket()).args([
        "-f",
        &host.path("compose.yaml"),
        "down",
        "--volumes",
    ]);
    contains_all(
        &String::from_utf8_lossy(&compose.output().unwrap().stderr),
        &["in use"],
    );

    run(host, "project start");
    run(host, "project exec web cat /uploads/photo");
}
