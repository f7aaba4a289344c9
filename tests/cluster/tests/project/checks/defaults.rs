//! The protections that apply without any flag or setting.

use std::{
    fs,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use cluster_tests::{
    Host,
    line::{contains_all, refused, shoal, try_shoal},
};
use serde_json::json;

use super::{
    BROKEN, LOST_PAGE, SITE, await_facts, await_status, build, deploy, run, shop, with_images,
};

const OTHER_KEY: (&str, &str) = ("first-key", "second-key");

fn try_project(host: &Host, line: &str) -> cluster_tests::Output {
    let file = host.path("compose.yaml");
    try_shoal(host, &format!("project -f {file} {line}"))
}

fn write_in_web(host: &Host, script: &str) {
    host.shoal(&["project", "-p", "shop", "exec", "web", "sh", "-c", script]);
}

#[test]
fn yes_refuses_hazards_and_undoes_a_broken_page() {
    let host = &shop();
    let renamed = ("uploads:/uploads", "other:/uploads");
    for flags in ["--yes", "--safe", "--yes --safe", "--plan --yes", ""] {
        refused(
            &deploy(host, &[renamed], flags),
            "--accept detach:shop_uploads",
        );
    }
    deploy(host, &[renamed], "--plan").success("deploy --plan");

    refused(&deploy(host, &[BROKEN], "--yes"), LOST_PAGE);
    refused(
        &try_project(host, "env set --service web CODE=500"),
        LOST_PAGE,
    );
    contains_all(&run(host, "project check"), &["answers 200"]);
    run(host, "project exec web cat /uploads/photo");
}

#[test]
fn no_command_discards_a_database_outside_volumes_until_that_is_accepted() {
    let host = &shop();
    let accept = "--accept detach:shop_web:/www/shop.sqlite";
    let create = "echo row >/www/shop.sqlite";
    write_in_web(host, create);

    // No check has seen the database yet.
    refused(&try_shoal(host, "service rm shop_web"), "/www/shop.sqlite");
    refused(&try_shoal(host, "stack rm shop"), accept);
    refused(&deploy(host, &[OTHER_KEY], "--yes"), accept);
    for line in [
        "restart",
        "stop",
        "scale web=0",
        "scale web=2",
        "rm --yes",
        "env set --service web A=1",
        "rename --yes store",
        "check",
    ] {
        refused(&try_project(host, line), accept);
    }
    await_status(host, "database_unmounted:");
    for line in [
        "service update -d --force shop_web",
        "service update -d --env-add A=1 shop_web",
        "service scale -d shop_web=0",
        "config rm shop_deployment-1",
        "volume restore shop_uploads --from latest",
        &format!(
            "node update --availability drain {}",
            shoal(host, "node ls -q")
        ),
    ] {
        refused(&try_shoal(host, line), "detach:shop_web:/www/shop.sqlite");
    }
    // These leave the task alone.
    run(host, "project restart db");
    shoal(host, "service update -d --label-add team=shop shop_web");
    run(host, "project exec web cat /www/shop.sqlite");

    deploy(host, &[OTHER_KEY], &format!("--yes {accept}")).success("deploy");
    write_in_web(host, create);
    run(host, "project check");
    await_status(host, "");
    run(host, "project restart web");
    shoal(host, "service update -d --force shop_web");
}

#[test]
fn a_removal_discards_a_database_outside_volumes_once_that_is_accepted() {
    let host = &shop();
    write_in_web(host, "echo row >/www/shop.sqlite");
    refused(&try_project(host, "check"), "outside all volumes");

    run(
        host,
        "project rm --yes --accept detach:shop_web:/www/shop.sqlite",
    );
    assert_eq!(shoal(host, "service ls -q"), "");
}

#[test]
fn a_stop_keeps_the_writes_to_a_mounted_file_that_was_replaced() {
    let host = &with_images(Host::local());
    let file = host.path("rows.txt");
    fs::write(&file, "old").unwrap();
    let mount = format!("{file}:/rows.txt");
    deploy(host, &[("uploads:/uploads", &mount)], "--yes").success("deploy");

    fs::write(host.path("edited"), "edited").unwrap();
    fs::rename(host.path("edited"), &file).unwrap();
    write_in_web(host, "echo row >>/rows.txt");

    let accept = format!("--accept detach:{file}");
    for line in ["stop", "restart"] {
        let output = try_project(host, line);
        contains_all(&output.stdout, &["shoal cp"]);
        refused(&output, &accept);
    }
    run(host, &format!("project stop {accept}"));
}

#[test]
fn secrets_are_neither_left_empty_nor_copied_into_an_image_unasked() {
    let host = &with_images(Host::local());
    let unset = ("first-key", "'${SHOP_KEY}'");
    refused(&deploy(host, &[unset], "--yes"), "--accept secret:SHOP_KEY");
    deploy(host, &[("first-key", "'${SHOP_KEY:-}'")], "--plan --yes").success("deploy");

    fs::create_dir(host.path("app")).unwrap();
    let write =
        |name: &str, text: &str| fs::write(host.path(&format!("app/{name}")), text).unwrap();
    let try_deploy = |flags: &str| {
        let file = host.path("app/compose.yaml");
        try_shoal(host, &format!("deploy -f {file} --yes {flags}"))
    };
    write(
        "compose.yaml",
        "services: {web: {build: ., command: 'true', restart: 'no'}}",
    );
    write("Dockerfile", "FROM busybox:1\nCOPY . /app");
    write(".env", "DB_PASSWORD=hunter2");
    refused(&try_deploy(""), "--accept secret:.env");

    write(".dockerignore", ".env");
    try_deploy("--plan").success("deploy");
    write(".dockerignore", "");
    try_deploy("--accept secret:.env").success("deploy");
    write("main.py", "");
    try_deploy("--plan --yes").success("deploy");

    // That plan has built the new file into the tag, which a restart must not deploy.
    let image = || {
        shoal(
            host,
            "service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Image}} app_web",
        )
    };
    let deployed = image();
    let forced = try_shoal(host, "service update -d --force app_web");
    contains_all(&forced.stderr, &["keeps its deployed build"]);
    assert_eq!(image(), deployed);

    // A deployment returns to the project's own build.
    try_deploy("").success("deploy");
    let deployed = image();
    shoal(host, "service update -d --image busybox:1 app_web");
    try_deploy("").success("deploy");
    assert_eq!(image(), deployed);
}

#[test]
fn an_emptied_secret_and_the_secrets_of_another_environment_need_consent_once() {
    let host = &with_images(Host::local());
    let write = |name: &str, text: &str| fs::write(host.path(name), text).unwrap();
    let edits = [
        ("name: shop", "name: shop\nsecrets: {key: {file: key.txt}}"),
        ("depends_on: [db]", "secrets: [key]\n    env_file: .env"),
    ];
    write(".env", "DB_PASSWORD=production");
    write("staging.env", "DB_PASSWORD=staging");
    write("key.txt", "first");

    let staging = format!("--yes --env-file {}", host.path("staging.env"));
    refused(&deploy(host, &edits, &staging), "--accept secret:env_file");
    deploy(host, &edits, "--yes").success("deploy");

    write("key.txt", "\n");
    refused(&deploy(host, &edits, "--yes"), "--accept secret:shop_key");
    write("key.txt", "");
    refused(&deploy(host, &edits, "--yes"), "--accept secret:shop_key");
    deploy(host, &edits, "--yes --accept secret:shop_key").success("deploy");
    deploy(host, &edits, "--yes").success("deploy");
}

#[test]
fn earlier_data_under_a_later_build_of_the_same_tag_is_no_downgrade() {
    let host = &with_images(Host::local());
    let points = ("name: shop", "name: shop\nx-restore-points: all");
    deploy(host, &[points], "--yes").success("deploy");
    write_in_web(host, "echo first >/uploads/row");
    build(host, "site:1", &format!("{SITE}\nENV RELEASE=2"));
    deploy(host, &[points], "--yes").success("deploy");
    write_in_web(host, "echo second >/uploads/row");

    run(host, "project restore --yes --data-only");
    write_in_web(host, "grep first /uploads/row && test $RELEASE = 2");
}

#[test]
fn a_restore_returns_no_rotated_key_through_any_client() {
    let host = &with_images(Host::local());
    let points = ("name: shop", "name: shop\nx-restore-points: all");
    deploy(host, &[points], "--yes").success("deploy");
    write_in_web(host, "echo first >/uploads/row");
    build(host, "site:2", &format!("{SITE}\nENV RELEASE=2"));
    deploy(host, &[points, OTHER_KEY, ("site:1", "site:2")], "--yes").success("deploy");
    write_in_web(host, "echo second >/uploads/row");
    let state = || {
        let script = "echo $API_KEY $(cat /uploads/row)";
        host.shoal(&["project", "-p", "shop", "exec", "web", "sh", "-c", script])
    };

    refused(
        &try_project(host, "restore --yes"),
        "--accept secret:API_KEY",
    );
    let path = "/swarm/stacks/shop/restore";
    let plan = host.api("POST", &format!("{path}?dryRun=1"), Some(&json!({})));
    assert_eq!(plan["Hazards"][0]["ID"], "secret:API_KEY", "{plan}");
    let (socket, url) = (host.socket(), format!("http://manager{path}"));
    let mut curl = host.in_network("curl");
    curl.args(["-s", "-w", "%{http_code}", "--json", "{}", &url])
        .args(["--unix-socket", socket.trim_start_matches("unix://")]);
    let answer = String::from_utf8(curl.output().unwrap().stdout).unwrap();
    contains_all(&answer, &["secret:API_KEY", "409"]);
    assert_eq!(state(), "second-key second\n");

    run(host, "project restore --yes --data-only");
    assert_eq!(state(), "second-key first\n");
    run(host, "project restore --yes --undo");
    assert_eq!(state(), "second-key second\n");

    let point = plan["Point"]["ID"].as_str().unwrap();
    run(
        host,
        &format!("project restore --yes --point {point} --accept secret:API_KEY"),
    );
    assert_eq!(state(), "first-key first\n");
}

/// Tells the visitor to leave, even if an assertion fails.
struct Visit<'a>(&'a AtomicBool);

impl Drop for Visit<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

#[test]
fn a_release_that_fails_the_pages_of_real_visitors_is_undone() {
    let host = &with_images(Host::local());
    let cart = r#"[ "$QUERY_STRING" = cart ] && [ $API_KEY != first-key ] && CODE=500"#;
    build(host, "site:1", &SITE.replace("echo >>/tmp/requests", cart));
    let monitor = ("200ms", "1s");
    deploy(host, &[monitor], "--yes").success("deploy");
    await_facts(host);

    let is_visiting = AtomicBool::new(true);
    thread::scope(|scope| {
        let _visit = Visit(&is_visiting);
        scope.spawn(|| {
            while is_visiting.load(Ordering::Relaxed) {
                let request = [
                    "--no-fail",
                    "--rate",
                    "20/s",
                    "http://shop.test/?cart#[1-20]",
                ];
                host.network().curl_via([127, 0, 0, 1], &request);
            }
        });

        let failed = deploy(host, &[monitor, OTHER_KEY], "--yes");
        refused(&failed, "real requests with a status of 500");
        refused(&failed, "back at their previous versions");
        assert!(!failed.stdout.contains("Deployed"), "{failed:?}");

        let flags = "--yes --accept lost:shop_web:requests";
        deploy(host, &[monitor, OTHER_KEY], flags).success("deploy");
    });
}

#[test]
fn scaling_does_not_repeat_a_completed_migration() {
    let host = &with_images(Host::local());
    let migration = (
        "  web:\n",
        "  migrate: {image: 'busybox:1', command: 'true', restart: 'no'}\n  web:\n",
    );
    let awaited = (
        "[db]",
        "{migrate: {condition: service_completed_successfully}}",
    );
    deploy(host, &[migration, awaited], "--yes").success("deploy");

    refused(
        &try_project(host, "scale migrate=0 web=0"),
        "project restart migrate",
    );
    host.wait_running("shop_web", 1);
}

#[test]
fn stack_deploy_opens_a_port_only_on_its_address() {
    let host = &Host::local();
    let file = host.path("stack.yaml");
    let text = "services: {web: {image: shoal/hello, ports: ['127.0.0.1:8080:80', '8081:80']}}";
    fs::write(&file, text).unwrap();
    shoal(host, &format!("stack deploy --detach=false -c {file} shop"));

    let get = |url: &str| cluster_tests::wait_for(url, || host.get(url), Result::is_ok);
    get("http://127.0.0.1:8080/").unwrap();
    get("http://127.0.0.2:8081/").unwrap();
    host.get("http://127.0.0.2:8080/").unwrap_err();
}
