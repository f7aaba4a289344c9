//! The leader's side of a project's life cycle. The tests write the labels as a client would.

use std::fs;

use cluster_tests::{
    Host,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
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
    let mark = json!({"other": "store", "phase": "replaced", "replicas": 1});
    shoal(
        host,
        &format!("service update -d --replicas 0 --label-add shoal-stack.rename={mark} shop_db"),
    );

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
fn a_token_stops_a_service_but_stores_no_privilege_in_a_label() {
    let host = &Host::new()
        .unwrap()
        .with_args(&["--api-addr", "127.0.0.1:2376"])
        .into_local();
    deploy(host);
    let token = shoal(host, "token create ci --role deploy --stack shop");
    let label = |name: &str, value: Value| {
        let line = format!(
            "service update -d --replicas 0 --constraint-add node.id==project-stopped --label-add shoal-stack.{name}={value} shop_db"
        );
        let output = host
            .in_network(cluster_tests::binary())
            .args(line.split(' '))
            .env("SHOAL_HOST", "tcp://127.0.0.1:2376")
            .env("SHOAL_TOKEN", token.trim())
            .env("DOCKER_CONFIG", host.path("remote-config"))
            .output();
        String::from_utf8(output.unwrap().stderr).unwrap()
    };
    let mount =
        |kind, source| json!({"mounts": [{"Type": kind, "Source": source, "Target": "/m"}]});

    for (name, value) in [
        ("rename", json!({"other": "blog"})),
        ("stopped", mount("bind", host.path("private"))),
        (
            "stopped",
            json!({"ports": [{"TargetPort": 80, "PublishedPort": 8080}]}),
        ),
        (
            "stopped",
            json!({"labels": {"com.docker.stack.namespace": "blog"}}),
        ),
    ] {
        contains_all(&label(name, value), &["access denied"]);
    }

    let mut own = mount("volume", "shop_more".to_owned());
    own["mounts"][0]["VolumeOptions"] = json!({"Labels": {"com.docker.stack.namespace": "shop"}});
    let errors = label("stopped", own);
    assert_eq!(activity(host), "stopped", "{errors}");
}
