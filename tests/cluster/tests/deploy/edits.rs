//! Edits that could damage a project. `edits_slow` makes them with real databases.

use std::fs;

use cluster_tests::{
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

use super::Project;
use crate::access::deploy_tokens::{Holder, manager};

const FAST: &str =
    "restart: always, stop_grace_period: 0s, deploy: {update_config: {monitor: 200ms}}";

fn database(name: &str, mount: &str) -> String {
    format!(
        "services:\n  {name}: {{image: 'busybox:1', command: sleep 1000, {FAST}, volumes: ['{mount}']}}\nvolumes: {{old: , new: }}\n"
    )
}

#[test]
fn data_is_detached_only_if_that_is_accepted_and_a_rollback_returns_to_it() {
    let project = Project::new(&database("db", "old:/data"));
    let host = &project.0;
    project.deploy("--safe");
    shoal(host, "exec app_db.1 touch /data/orders");

    project.write("compose.yaml", &database("db", "new:/data"));
    refused(
        &project.try_deploy("--safe --yes"),
        "add: --accept detach:app_old",
    );
    refused(
        &project.try_deploy("--safe --accept detach:app_new"),
        "Nothing was changed",
    );
    contains_all(
        &project.deploy("--yes --accept detach:app_old"),
        &[":\n  Hazards:\n", "  Data:\n", "  Downtime:\n"],
    );

    // The new volume has no files, so leaving it is no hazard.
    project.deploy("--rollback --safe");
    assert_eq!(shoal(host, "exec app_db.1 ls /data"), "orders\n");

    shoal(host, "project -p app rm --volumes --yes");
    assert_eq!(shoal(host, "config ls --quiet"), "");
}

#[test]
fn a_second_replica_is_a_hazard_once_an_anonymous_volume_has_data() {
    let file = database("db", "/data");
    let project = Project::new(&file);
    let (host, scale) = (&project.0, "project -p app scale --safe");
    project.deploy("--safe");
    shoal(host, &format!("{scale} db=2"));
    shoal(host, &format!("{scale} db=1"));

    shoal(host, "exec app_db.1 touch /data/orders");
    let doubled = file.replace("deploy: {", "deploy: {replicas: 2, ");
    project.write("compose.yaml", &doubled);
    let accept = "--accept detach:app_db.anonymous-";
    refused(&project.try_deploy("--safe"), accept);
    refused(&try_shoal(host, &format!("{scale} db=2")), accept);

    shoal(host, &format!("{scale} db=0"));
    refused(&try_shoal(host, &format!("{scale} db=2")), accept);

    let other = database("other", "old:/other");
    project.write("compose.yaml", &other);
    project.deploy_accepting("--yes --prune");
    project.write("compose.yaml", &doubled);
    refused(&project.try_deploy("--safe"), accept);

    // Replicas may be meant to have their own data.
    let hazard = "would not see its data in an anonymous volume at /data";
    contains_all(&project.deploy_accepting("--yes"), &[hazard]);
    for count in [3, 0, 2] {
        shoal(host, &format!("{scale} db={count}"));
    }
}

#[test]
fn a_second_replica_is_no_hazard_for_files_that_each_one_creates_itself() {
    let project = Project::new(&database("web", "/app/node_modules', '/run/app"));
    project.deploy("--safe");
    shoal(
        &project.0,
        "exec app_web.1 touch /app/node_modules/index.js /run/app/pid",
    );
    shoal(&project.0, "project -p app scale --safe web=2");
}

#[test]
fn a_token_keeps_the_data_through_renames_and_a_removal_of_the_project() {
    let host = manager();
    load_busybox(&host);
    let (holder, file) = (
        Holder::new(&host, "ci", &["image=busybox"]),
        host.path("compose.yaml"),
    );
    let deploy = |name: &str, mount: &str, flags: &str| {
        fs::write(&file, database(name, mount)).unwrap();
        holder
            .shoal(&format!("deploy -p shop -f {file} {flags}"))
            .success(flags);
        assert_eq!(
            shoal(&host, "service ls --format {{.Name}}"),
            format!("shop_{name}\n")
        );
        shoal(&host, &format!("exec shop_{name}.1 ls /data"))
    };
    deploy("db", "/data", "--safe");
    shoal(&host, "exec shop_db.1 touch /data/orders");

    assert_eq!(deploy("store", "/data", "--safe"), "orders\n");
    assert_eq!(deploy("db", "/data", "--safe --rollback"), "orders\n");
    assert_eq!(deploy("db", "old:/data", "--safe --carry-data"), "orders\n");
    assert_eq!(
        deploy("store", "new:/data", "--safe --carry-data"),
        "orders\n"
    );
    refused(
        &try_shoal(&host, &format!("stack deploy -c {file} shop")),
        "shop_new would start empty",
    );
    shoal(&host, "project -p shop rm --yes");
    assert_eq!(deploy("store", "new:/data", "--safe"), "orders\n");

    let alias = serde_json::json!({"Name": "shop", "Details": {"Data": [{"Source": "other_data", "Alias": "shop_new"}]}});
    contains_all(
        &holder.post("/swarm/leases/create", &alias),
        &["outside the stack"],
    );
    fs::write(
        &file,
        database("other", "/other").replace("1000", "999").replace(
            "deploy: {",
            "deploy: {labels: {shoal-stack.anonymous-volumes: other_db.anonymous-abcdef.}, ",
        ),
    )
    .unwrap();
    refused(
        &holder.shoal(&format!("deploy -p shop -f {file} --yes")),
        "outside the stack",
    );
}

#[test]
fn neither_a_restart_nor_an_undo_leaves_a_service_with_the_wrong_image() {
    // The build has no version, so only the failure of the old image shows that the data has changed.
    let compose = |rest: &str| {
        let service = "build: ., command: sh /run.sh, restart: always, stop_grace_period: 0s, volumes: ['data:/data']";
        let check = "healthcheck: {test: 'test -e /up', interval: 200ms, retries: 500}, deploy: {update_config: {monitor: 200ms}}";
        format!("volumes: {{data: }}\nservices:\n  db: {{{service}, {check}}}\n{rest}")
    };
    let project = Project::new(&compose(""));
    let format = || shoal(&project.0, "project -p app exec db cat /up");
    let set_version = |version: u32| {
        project.write("run.sh", &format!("test $(cat /data/format || echo 0) -le {version} || exit 1\necho {version} | tee /data/format >/up\nexec sleep 1000"));
    };
    set_version(1);
    project.deploy("--safe");

    set_version(2);
    project.deploy("--plan");
    shoal(&project.0, "project -p app restart");
    assert_eq!(format(), "1\n");

    project.write(
        "compose.yaml",
        &compose("  web: {image: 'busybox:1', pre_start: [{command: /missing}], depends_on: [db]}"),
    );
    refused(&project.try_deploy("--safe"), "app_db keeps its new image");
    assert_eq!(format(), "2\n");
    project.deploy("--safe db");
}

#[test]
fn an_interrupted_rename_still_waits_for_the_old_task_and_gets_its_data() {
    let compose = |name: &str| {
        format!(
            "services:\n  {name}: {{image: 'busybox:1', command: sh /out/run.sh, restart: always, stop_grace_period: 5m, \
         volumes: [/data, '.:/out'], deploy: {{update_config: {{monitor: 200ms}}}}}}"
        )
    };
    let project = Project::new(&compose("old"));
    project.write("run.sh", "stop() { echo stopping >/out/log; until test -e /out/go; do sleep 0.1; done; sleep 3; echo stop >>/data/log; exit; }\n\
        trap stop TERM; echo start >>/data/log; sleep 1000 & wait");
    project.deploy("--safe");

    project.write("compose.yaml", &compose("new"));
    let mut client = super::failures::spawn(&project, &project.0.socket());
    wait_for("the removal", || project.log(), |log| !log.is_empty());
    cluster_tests::send(client.id(), nix::sys::signal::Signal::SIGTERM);
    client.wait().unwrap();

    project.write("go", "");
    project.deploy("--safe");
    wait_for(
        "the starts in order",
        || shoal(&project.0, "exec app_new.1 cat /data/log"),
        |log| log == "start\nstop\nstart\n",
    );
}

#[test]
fn an_earlier_secret_returns_only_if_it_is_accepted() {
    let project = Project::new(&format!(
        "secrets: {{key: {{file: key}}}}\nservices:\n  web: {{image: 'busybox:1', command: sleep 1000, {FAST}, secrets: [key], environment: [WORD]}}"
    ));
    let set = |value: &str| {
        try_shoal(
            &project.0,
            &format!("project -p app env set --safe WORD={value}"),
        )
    };
    for value in ["leaked", "rotated"] {
        set(value).success("env set");
        project.write("key", value);
        project.deploy("--safe");
    }

    refused(&set("leaked"), "--accept secret:WORD");
    project.write("key", "leaked");
    refused(&project.try_deploy("--safe"), "--accept secret:key");
    refused(
        &project.try_deploy("--safe --rollback 1"),
        "--accept secret:WORD --accept secret:key",
    );
    contains_all(
        &project.deploy("--safe --rollback 1 --keep-variables"),
        &["No changes"],
    );
}

#[test]
fn an_old_env_file_and_a_second_project_name_are_hazards() {
    let project = Project::new(
        &database("db", "./data:/data").replace("image:", "environment: [API_KEY], image:"),
    );
    let set = |arguments: &str| {
        try_shoal(
            &project.0,
            &format!("project -p app env set --safe {arguments}"),
        )
    };
    project.write(".env", "API_KEY=first");
    project.deploy("--safe");
    refused(&project.try_deploy("--safe -p copy"), "--accept writers:");

    set("API_KEY=second").success("env set");
    refused(
        &set(&format!("--from-file {}", project.0.path("app/.env"))),
        "--accept secret:API_KEY",
    );
}

#[test]
fn an_undone_rename_adds_no_record_and_an_empty_database_can_get_a_name() {
    let redis = |name, mount| database(name, mount).replace("busybox:1", "redis:7");
    let project = Project::new(&redis("db", "/data"));
    shoal(&project.0, "tag busybox:1 redis:7");
    project.deploy("--safe");

    project.write(
        "compose.yaml",
        &redis("new", "/data").replace("image:", "user: missing, image:"),
    );
    refused(
        &project.try_deploy("--safe"),
        "back at their previous versions",
    );
    project.write("compose.yaml", &redis("db", "/data"));
    contains_all(&project.deploy("--safe"), &["No changes", "(deployment 1)"]);

    project.write("compose.yaml", &redis("db", "new:/data"));
    contains_all(
        &project.deploy("--safe --carry-data"),
        &["Volume app_new has the data of app_db.anonymous"],
    );
}

#[test]
fn a_copied_project_is_recognised_although_its_domain_is_stored() {
    const SITE: &str = "name: app
services:
  web:
    image: shoal/hello
    x-routes: ['http://${DOMAIN}:80']
    hostname: ${NAME}
    deploy: {update_config: {monitor: 1ms}}
";
    let project = Project::new(SITE);
    let host = &project.0;
    shoal(
        host,
        "project -p app env set --plain DOMAIN=shop.example.com NAME=shop",
    );
    project.deploy("--safe --no-check");

    std::fs::create_dir(host.path("copy")).unwrap();
    std::fs::write(host.path("copy/compose.yaml"), SITE).unwrap();
    let plan_with = |domain: &str| {
        std::fs::write(host.path("copy/.env"), format!("DOMAIN={domain}\nNAME=dev")).unwrap();
        let file = host.path("copy/compose.yaml");
        try_shoal(host, &format!("deploy --safe --plan --no-check -f {file}"))
    };

    refused(&plan_with("blog.example.com"), "lost:app:shop.example.com");
    for domain in [
        "localhost",
        "shop.test",
        "127.0.0.1",
        "dev.shop.example.com",
    ] {
        plan_with(domain).success(domain);
    }
}

#[test]
fn a_volume_of_another_project_is_not_taken_over_by_its_name() {
    let compose = |volume: &str| {
        format!(
            "services: {{web: {{image: shoal/hello, volumes: ['{volume}:/{volume}'], \
             deploy: {{update_config: {{monitor: 1ms}}}}}}}}\nvolumes: {{{volume}: }}"
        )
    };
    let project = Project::new(&compose("data"));
    let host = &project.0;
    project.deploy("--safe -p app_old");
    shoal(host, "project -p app_old rm --yes");

    project.write("compose.yaml", &compose("old_data"));
    refused(
        &project.try_deploy("--safe"),
        "--accept writers:app_old_data",
    );

    project.write("compose.yaml", &compose("data"));
    project.deploy("--safe -p app_old");
}

#[test]
fn the_commands_for_an_environment_spare_another_project_with_its_name() {
    const SITE: &str =
        "services: {web: {image: shoal/hello, deploy: {update_config: {monitor: 1ms}}}}";
    let project = Project::new(SITE);
    let host = &project.0;
    project.deploy("--safe -p app-staging");

    project.write(
        "compose.yaml",
        &format!("x-environments: {{staging: {{stack: app-staging}}}}\n{SITE}"),
    );
    let file = host.path("app/compose.yaml");
    let remove = format!("project -f {file} --env staging rm --volumes --yes");
    refused(&try_shoal(host, &remove), "may be another project");
    for command in ["env set A=b", "stop", "scale web=0", "restart"] {
        let line = format!("project -f {file} --env staging {command}");
        refused(&try_shoal(host, &line), "--project-name app-staging");
    }
    shoal(
        host,
        &format!("project -f {file} --project-name app-staging restart"),
    );

    project.deploy("--safe --env staging");
    shoal(host, &remove);
    assert_eq!(shoal(host, "service ls -q"), "");
}

#[test]
fn a_corrected_first_step_has_no_hazard_about_its_own_volume() {
    let compose = |step: &str| {
        database("db", "new:/data").replace(
            "command:",
            &format!("pre_start: [{{command: '{step}'}}], command:"),
        )
    };
    let project = Project::new(&compose("false"));
    refused(&project.try_deploy("--safe"), "The deployment failed");

    project.write("compose.yaml", &compose("true"));
    project.deploy("--safe");
}
