//! Validation before a stack is deployed, and connectivity while a stack is removed.

use std::fs;

use cluster_tests::{
    Host,
    line::{docker, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

#[test]
fn an_invalid_stack_file_is_refused_even_in_a_dry_run() {
    let host = Host::local();
    let file = host.path("s.yml");
    let deploy = format!("stack deploy --resolve-image never -c {file} s");
    shoal(
        &host,
        "network create --driver overlay --subnet 10.77.0.0/24 taken",
    );
    let long = "x".repeat(70);
    for (service, rest, message) in [
        (
            "networks: [a.b]",
            "networks: {a.b: }",
            "s.yml:3: networks.a.b: ",
        ),
        (
            "networks: [n]",
            "networks: {n: {name: taken}}",
            "s.yml:3: networks.n: ",
        ),
        (
            "networks: [n]",
            "networks: {n: {driver: macvlan}}",
            "macvlan",
        ),
        (
            "",
            "networks: {default: {ipam: {config: [subnet: 10.77.0.0/25]}}}",
            "overlap",
        ),
        (
            "",
            "secrets: {k_: {environment: PATH}}",
            "s.yml:3: secrets.k_: ",
        ),
        (
            "ports: ['80:80']",
            "  b: {image: b, ports: ['80:81']}",
            "s.yml:3: services.b.ports: ",
        ),
        (&format!("hostname: {long}"), "", "services.a.hostname: "),
    ] {
        let text = format!("services:\n  a: {{image: a, {service}}}\n{rest}\n");
        fs::write(&file, text).unwrap();
        refused(&try_shoal(&host, &format!("{deploy} --plan")), message);
        refused(&try_shoal(&host, &deploy), message);
        for kind in ["network", "service"] {
            let list = format!("{kind} ls -q --filter label=com.docker.stack.namespace");
            assert_eq!(shoal(&host, &list), "", "{message}");
        }
    }

    // A port may move between services of the stack, and the plan names a changed secret.
    let write = |a: u16, b: u16, secret: &str| {
        fs::write(host.path("secret"), secret).unwrap();
        let service = |port| format!("{{image: a, scale: 0, secrets: [k], ports: ['{port}:80']}}");
        let (a, b) = (service(a), service(b));
        let text = format!("services: {{a: {a}, b: {b}}}\nsecrets: {{k: {{file: secret}}}}");
        fs::write(&file, text).unwrap();
    };
    write(81, 82, "one");
    shoal(&host, &deploy);
    write(83, 81, "one");
    shoal(&host, &format!("{deploy} --plan"));
    write(81, 82, "two");
    let plan = shoal(&host, &format!("{deploy} --plan"));
    assert!(plan.starts_with("Replace secret s_k\n"), "{plan}");
}

const STOPPING: &str = r#"
services:
  db:
    image: busybox:1
    environment: {DB: a, DB2: b}
    extra_hosts: {h: 10.9.9.1, h2: 10.9.9.2}
    ports: [53:53/udp, 53:53/tcp]
    volumes: [".:/out"]
    stop_grace_period: 60s
    command: sh -c 'trap "touch /out/stopping" TERM; mkdir /www; echo saved >/www/index.html; httpd -h /www; touch /out/db; until [ -e /out/bye ]; do sleep 0.1; done'
  app:
    image: busybox:1
    volumes: [".:/out"]
    stop_grace_period: 60s
    command: sh -c 'trap "" TERM; touch /out/app; until [ -e /out/stopping ]; do sleep 0.1; done; wget -qO- http://db/ >/out/new 2>&1; mv /out/new /out/bye'
"#;

#[test]
fn service_discovery_keeps_working_during_stack_removal() {
    let host = Host::local();
    load_busybox(&host);
    let file = host.path("s.yml");
    fs::write(&file, STOPPING).unwrap();
    let deploy = format!("stack deploy --detach=true --resolve-image never -c {file} s");
    let lists = |host: &Host| {
        let spec = host.json(&["service", "inspect", "s_db"])[0]["Spec"].take();
        let container = &spec["TaskTemplate"]["ContainerSpec"];
        [
            &container["Env"],
            &container["Hosts"],
            &spec["EndpointSpec"]["Ports"],
        ]
        .map(ToString::to_string)
    };
    shoal(&host, &deploy);
    let before = lists(&host);
    docker(&host, &deploy);
    assert_eq!(lists(&host), before);

    let read = |name| fs::read_to_string(host.path(name)).ok();
    for name in ["db", "app"] {
        wait_for(name, || read(name), Option::is_some);
        host.wait_running(&format!("s_{name}"), 1);
    }
    shoal(&host, "stack rm s");
    let said = wait_for("the last request", || read("bye"), Option::is_some);
    assert_eq!(said.as_deref(), Some("saved\n"));
}
