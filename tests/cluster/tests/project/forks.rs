//! `shoal project fork`.

use std::fs;

use cluster_tests::{
    Host,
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
    volumes: ['data:/named', 'fixed:/fixed', 'media:/media', './data:/data', /anonymous, './key.txt:/shipped:ro']
    x-routes: ['http://shop.test:80']
    depends_on: {seed: {condition: service_completed_successfully}}
    deploy: {update_config: {monitor: 200ms}, rollback_config: {monitor: 200ms}}
  seed:
    image: busybox:1
    command: sh -c 'echo seeded >>/named/log'
    volumes: ['data:/named']
volumes: {data: , media: , fixed: {name: fixed}}
x-shoal-mounts: {./key.txt: files, ./data: data}
secrets: {key: {file: key.txt}}
";
pub(super) const ROWS: &str = "/named/row /fixed/row /data/row /anonymous/row";

pub(super) fn deploy_shop(host: &Host) {
    fs::write(host.path("compose.yaml"), COMPOSE).unwrap();
    fs::write(host.path("key.txt"), "key ").unwrap();
    run(host, "project env set PW=password");
    run(host, "deploy --yes --no-check");
    run(host, &format!("project exec db touch {ROWS} /media/row"));
}

fn cpu_weight(host: &Host, service: &str) -> u64 {
    let files = "/sys/fs/cgroup/cpu.weight /sys/fs/cgroup/cpu/cpu.shares";
    let output = try_shoal(host, &format!("exec {service} cat {files}"));
    output.stdout.trim().parse().expect(&output.stderr)
}

#[test]
fn a_fork_has_the_data_of_its_source_until_it_is_removed() {
    let host = &Host::local();
    load_busybox(host);
    deploy_shop(host);
    let volumes = shoal(host, "volume ls --quiet");
    contains_all(&run(host, "project fork copy --plan"), &["copy shop_data"]);
    refused(
        &try_shoal(host, "project -p shop fork copy --expires 31d"),
        "within 30d",
    );

    contains_all(
        &run(host, "project fork copy --empty media"),
        &["Copied shop with 4 volumes", "dropped from shop_db: routes"],
    );
    let exec = |line: &str| run(host, &format!("project -p copy exec db {line}"));
    assert_eq!(
        exec(&format!("cat {ROWS} /run/secrets/key /shipped /named/log")),
        "key key seeded\n"
    );
    assert_eq!(exec("ls /media"), "");
    contains_all(&exec("env"), &["PW=password"]);
    exec(&format!("rm {ROWS}"));

    let [source, fork] = ["shop_db", "copy_db"].map(|service| cpu_weight(host, service));
    assert!(
        fork < source,
        "the fork has {fork}, and its source {source}"
    );

    contains_all(&shoal(host, "stack ls"), &["FORK OF"]);
    contains_all(&run(host, "project -p copy ps"), &["is a fork of shop"]);
    contains_all(&run(host, "project -p copy history"), &["fork of shop"]);
    contains_all(
        &try_shoal(host, "status").stdout,
        &["Forks are not checked: copy"],
    );
    for line in ["restore --yes", "rename --yes free", "fork second"] {
        refused(
            &try_shoal(host, &format!("project -p copy {line}")),
            "a fork",
        );
    }

    shoal(host, "stack rm copy");
    assert_eq!(shoal(host, "volume ls --quiet"), volumes);
    run(host, &format!("project exec db cat {ROWS}"));
}
