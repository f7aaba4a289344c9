//! Tokens rehearse their own stack, and start previews with the data of staging.

use std::fs;

use cluster_tests::{
    Host,
    line::{contains_all, load_busybox, refused, shoal},
    wait_for,
};
use serde_json::json;

use super::previews::{Job, deploy};
use crate::access::deploy_tokens::{Holder, manager, spec};

const REHEARSED: &str = "
x-rehearse: {check: grep -q shipped /page/index.html}
services:
  web:
    build: {dockerfile_inline: \"FROM busybox:1\\nLABEL release=one\"}
    command: httpd -f -p 80 -h /page
    restart: always
    stop_grace_period: 0s
    environment: [KEY]
    volumes: ['data:/data', './index.html:/page/index.html:ro']
    x-routes: ['http://shop.test:80']
    healthcheck: {test: 'true', interval: 100ms}
    deploy: {update_config: {monitor: 100ms}}
volumes: {data: }
";

const PREVIEWED: &str = r#"
name: shop
x-environments:
  staging: {stack: staging, shared: [uploads]}
  preview:
    stack: pr-*
    data: staging
    shared: [uploads]
    variables: {DOMAIN: "${COMPOSE_PROJECT_NAME}.test"}
services:
  web:
    image: busybox:1
    command: httpd -f -p 80 -h /data
    restart: always
    stop_grace_period: 0s
    environment: ["URL=db://${DB_USER:?}:${DB_PASSWORD:?}@db", "SALT=${SALT:?}", "MODE=${MODE}"]
    secrets: [key]
    volumes: ['data:/data', './uploads:/uploads']
    x-routes: ['http://${DOMAIN:-shop.test}:80']
    deploy: {update_config: {monitor: 100ms}}
volumes: {data: }
secrets: {key: {file: '${MODE:-production}.key'}}
"#;

/// Adds a service to `shop` that has a volume, a host path, a network, a secret and a config from
/// outside the stack.
fn add_administrators_service(host: &Host) {
    let path = host.path("private");
    fs::write(&path, "private").unwrap();
    shoal(host, &format!("secret create vault {path}"));
    shoal(host, &format!("config create vault {path}"));
    shoal(host, "network create -d overlay vault");
    shoal(
        host,
        &format!(
            "service create -d --name shop_backup --label com.docker.stack.namespace=shop --stop-grace-period 0s \
         --secret vault --config vault --network vault --mount src=vault,dst=/a --mount type=bind,src={path},dst=/b \
         --health-cmd true --health-interval 100ms busybox:1 sleep 1000"
        ),
    );
    host.wait_running("shop_backup", 1);
}

#[test]
fn a_deploy_token_rehearses_beside_the_services_of_an_administrator() {
    let host = &Host::local();
    load_busybox(host);
    let job = Job(shoal(host, "ci enable --stack shop --allow image=busybox"));
    let first = deploy(host, "shop", REHEARSED) + " --no-check";
    fs::write(host.path("project-shop/index.html"), "shipped").unwrap();
    shoal(host, "project -p shop env set --generate KEY");
    job.ok(host, &first);
    add_administrators_service(host);

    fs::write(host.path("project-shop/index.html"), "shipped again").unwrap();
    let second = deploy(host, "shop", &REHEARSED.replace("=one", "=two")) + " --no-check";
    contains_all(
        &job.ok(host, &second),
        &["New version on the copy: ready", "Deployed shop"],
    );

    contains_all(
        &job.ok(host, "project -p shop history"),
        &["rehearsal passed"],
    );
    contains_all(&shoal(host, "audit"), &["/fork ", "shop-TRY-"]);
    refused(&job.run(host, "project -p shop fork debug"), "admin role");
    refused(
        &job.run(host, "project -p shop exec -T web true"),
        "--allow exec",
    );
}

#[test]
fn a_token_gains_no_access_in_its_rehearsal() {
    const FORK: &str = "shop-TRY-0001";
    let host = &manager();
    load_busybox(host);
    add_administrators_service(host);
    let [own, other] = ["own", "other"].map(|name| Holder::new(host, name, &["image=busybox"]));
    let (header, path) = (
        format!("X-Shoal-Stack: {FORK}"),
        format!("/swarm/stacks/{FORK}/fork"),
    );
    let post = |path: &str, body| own.post_with(&["-H", &header], path, &body);
    let request =
        |extra: &[&str]| json!({"Source": "shop", "Purpose": "rehearsal", "Extra": extra});
    let mounting = |volume: &str| json!({"ContainerSpec": {"Mounts": [{"Type": "volume", "Source": volume, "Target": "/m"}]}});

    // Only its node knows that this volume is not the stack's.
    shoal(host, "volume create shop_imported");
    let reader = spec(
        "shop_reader",
        &json!({"TaskTemplate": mounting("shop_imported")}),
    );
    contains_all(&own.post("/services/create", &reader), &[" 201"]);
    wait_for(
        "the volume's report",
        || post(&format!("{path}?dryRun=1"), request(&["shop_imported"])),
        |text| text.contains("does not belong to shop"),
    );
    shoal(host, "service rm shop_reader");

    contains_all(
        &post(&path, request(&[&host.path("private")])),
        &["--allow bind=", " 403"],
    );
    contains_all(&post(&path, request(&[])), &[" 200"]);
    let status = wait_for(
        "the copy",
        || host.api("GET", &path, None),
        |status| status["Ready"] == true,
    );

    // A rehearsal expires two minutes after its last renewal.
    let renew = || post(&format!("{path}/renewal"), json!({}));
    renew();

    let create = |task| {
        let changes = json!({"Labels": {"com.docker.stack.namespace": FORK}, "TaskTemplate": task});
        post("/services/create", spec(&format!("{FORK}_new"), &changes))
    };
    let volumes = status["Volumes"].as_array().unwrap();
    assert_eq!(volumes.len(), 2, "{status}");
    for volume in volumes {
        contains_all(
            &create(mounting(volume["Name"].as_str().unwrap())),
            &["outside data", " 403"],
        );
    }
    let joined = create(json!({"Networks": [{"Target": format!("{FORK}__vault")}]}));
    contains_all(&joined, &["--allow network=vault", " 403"]);
    for list in ["/secrets", "/configs"] {
        assert_eq!(
            own.post_with(&["-XGET", "-H", &header], list, &json!({}))
                .replace('\n', ""),
            "[] 200"
        );
    }

    host.wait_running(&format!("{FORK}_backup"), 1);
    renew();
    for (action, needed) in [("exec", "--allow exec"), ("forward", "outside data")] {
        let response = post(
            &format!("/containers/{FORK}_backup.1/{action}"),
            json!({"Cmd": ["true"]}),
        );
        contains_all(&response, &[needed, " 403"]);
    }
    let removal = format!("stack rm -vy {FORK}");
    refused(&other.shoal(&removal), "access denied");
    own.shoal(&removal).success(&removal);
}

#[test]
fn a_preview_starts_with_the_data_and_the_passwords_of_staging() {
    let host = &Host::local();
    let job = Job::enable(host, "--stack pr-* --stack-expires 7d --allow fork=staging");
    let other = Job::enable(host, "--stack pr-* --name other");
    let file = host.path("compose.yaml");
    for (name, text) in [
        ("compose.yaml", PREVIEWED),
        (
            ".env.staging",
            "DB_USER=app\nDB_PASSWORD=original\nMODE=staging",
        ),
        (".env.preview", "DB_PASSWORD=other\nMODE=preview"),
        ("staging.key", "original"),
        ("preview.key", "other"),
    ] {
        fs::write(host.path(name), text).unwrap();
    }
    shoal(
        host,
        &format!("project -f {file} --env staging env set SALT=stored DOMAIN=staging.test"),
    );
    shoal(
        host,
        &format!("deploy -y --no-check -f {file} --env staging"),
    );
    shoal(
        host,
        "project -p staging exec -T web cp /run/secrets/key /data/row",
    );

    shoal(host, "project -p staging exec -T web touch /uploads/photo");

    let preview = format!("deploy --safe --no-check -f {file} --env preview -p pr-1");
    refused(&other.run(host, &preview), "--allow fork=staging");
    contains_all(
        &job.ok(host, &format!("{preview} --plan")),
        &["copy staging_data", "without outside access"],
    );
    assert!(!shoal(host, "stack ls").contains("pr-1"));

    contains_all(
        &job.ok(host, &preview),
        &["Copied staging", "expires 7 days"],
    );
    let exec = |line: &str| job.ok(host, &format!("project -p pr-1 exec -T web {line}"));
    exec("touch /data/own");
    contains_all(&job.ok(host, &preview), &["No changes"]);
    fs::write(&file, PREVIEWED.replace("MODE=", "STAGE=")).unwrap();
    contains_all(&job.ok(host, &preview), &["outside access"]);

    contains_all(
        &exec("env"),
        &["URL=db://app:original@db", "SALT=stored", "STAGE=preview"],
    );
    assert_eq!(
        exec("cat /run/secrets/key /data/own /uploads/photo"),
        "original"
    );
    assert_eq!(
        shoal(host, "project -p staging exec -T web ls /data").trim(),
        "row"
    );
    let mut curl = host.in_network("curl");
    curl.args([
        "-s",
        "--noproxy",
        "*",
        "-H",
        "Host: pr-1.test",
        "http://127.0.0.1/row",
    ]);
    wait_for(
        "the preview's route",
        || curl.output().unwrap().stdout,
        |page| page == b"original",
    );

    // Another project has a pull request with the same number.
    for (own, theirs, hazard) in [
        ("name: shop", "name: blog", "lost:pr-1:shop"),
        ("stack: staging", "stack: blog-staging", "lost:pr-1:staging"),
    ] {
        fs::write(&file, PREVIEWED.replace(own, theirs)).unwrap();
        refused(&job.run(host, &preview), hazard);
    }

    assert_eq!(other.ok(host, "service ls -q"), "");
    for line in [
        "service logs pr-1_web",
        "project -p pr-1 exec -T web true",
        "stack rm -vy pr-1",
    ] {
        refused(&other.run(host, line), "--allow fork=staging");
    }
    job.ok(host, "stack rm -vy pr-1");
}

#[test]
fn a_token_skips_the_rehearsed_rollback_to_a_version_that_it_may_not_deploy() {
    let host = &Host::local();
    load_busybox(host);
    let job = Job(shoal(host, "ci enable --stack shop --allow image=busybox"));
    let version = |mount: &str| {
        let compose = format!(
            "services: {{web: {{image: 'busybox:1', command: sleep 1000, healthcheck: {{test: 'true'}}, volumes: [{mount}]}}}}"
        );
        deploy(host, "shop", &compose) + " --no-check"
    };
    let path = host.path("private");
    fs::write(&path, "private").unwrap();
    shoal(host, &version(&format!("'{path}:/private'")));

    let output = job.ok(
        host,
        &format!("{} --rehearse=only --accept detach:{path}", version("")),
    );
    contains_all(&output, &["Rollback on the copy: not tried"]);
}
