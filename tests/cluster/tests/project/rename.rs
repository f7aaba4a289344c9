//! `shoal project rename`.

use std::fs;

use cluster_tests::{
    Host, Webhook,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
};

use super::variables::run;

const COMPOSE: &str = r"
name: shop
services:
  db:
    image: busybox:1
    command: httpd -f
    restart: always
    stop_grace_period: 0s
    environment: [PW]
    secrets: [key]
    volumes: ['data:/named', './data:/data', /anonymous, './key.txt:/shipped:ro']
    x-routes: ['http://shop.test:80']
    deploy: {update_config: {monitor: 200ms}}
volumes: {data: }
x-shoal-mounts: {./key.txt: files, ./data: data}
secrets: {key: {file: key.txt}}
";

#[test]
fn a_renamed_project_keeps_its_data_and_a_way_back() {
    let host = &Host::local();
    load_busybox(host);
    let (file, rows) = (
        host.path("compose.yaml"),
        "/named/row /data/row /anonymous/row",
    );
    fs::write(&file, COMPOSE).unwrap();
    fs::write(host.path("key.txt"), "the key").unwrap();
    run(host, "project env set PW=password");
    run(host, "deploy --yes --no-check");
    run(host, &format!("project exec db touch {rows}"));
    let deploy = |name: &str| try_shoal(host, &format!("deploy --yes -f {file} -p {name}"));
    refused(&deploy("store"), "shoal project -p shop rename store");

    let hook = Webhook::start(host.network()).unwrap();
    let url = format!("http://127.0.0.1:{}/hook", hook.port());
    shoal(
        host,
        &format!("alert add chat {url} --stack shop --deployments"),
    );
    shoal(host, "backup exclude stack:shop shop_data");
    shoal(host, "backup include service:shop_db");
    run(host, "project rename --yes typo");
    hook.wait("/hook", r#""stack":"typo""#);
    contains_all(&shoal(host, "alert ls"), &["typo"]);
    run(host, "project rename --yes --undo typo");
    contains_all(&shoal(host, "alert ls"), &["shop"]);
    contains_all(
        &run(host, "project rename --plan --undo typo"),
        &["lacks everything that typo has written"],
    );
    refused(
        &try_shoal(host, &format!("project -f {file} rename --plan typo")),
        "-p typo rename --undo shop",
    );
    run(host, "project rename --yes store");
    contains_all(
        &host.api("GET", "/swarm/backups", None).to_string(),
        &["stack:store", "volume:store_data", "service:store_db"],
    );
    refused(&deploy("shop"), "is now called store");
    run(host, "project rm --volumes --yes");

    contains_all(&run(host, "deploy -p store --plan"), &["No changes"]);
    assert_eq!(
        run(
            host,
            &format!("project -p store exec db cat {rows} /run/secrets/key /shipped")
        ),
        "the key".repeat(2)
    );
    contains_all(&run(host, "project -p store exec db env"), &["PW=password"]);
}
