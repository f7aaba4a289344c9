//! Every server of a cluster is replaced, while its database takes writes.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    net::SocketAddr,
    process::Stdio,
};

use cluster_tests::{
    Connections, Inserts, Load, Servers, busybox_tar, debian_tar, line::contains_all, wait_for,
};

use crate::volumes::databases::POSTGRES;

const PROJECT: &str = "name: shop
x-environments:
  production: {host: 'ssh://root@node1'}
volumes: {data: {}}
services:
  db:
    image: postgres:15
    command: sh /start.sh
    environment:
      PGDATA: /data
      PATH: /usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin:/sbin:/bin
    volumes: ['data:/data', './start.sh:/start.sh:ro']
    ports: ['0.0.0.0:5432:5432']
    stop_signal: SIGINT
    restart: always
  web:
    build: .
    command: busybox httpd -f -h /www
    x-routes: ['http://shop.localhost:80']
    stop_signal: SIGKILL
    restart: always
  cache:
    image: busybox:1
    command: sleep 10000
    volumes: [/anonymous]
    stop_signal: SIGKILL
    restart: always
";

#[track_caller]
fn sh(servers: &Servers, script: &str) -> String {
    servers
        .try_sh(&format!("cd shop; {script}"))
        .success(script)
}

/// Deploys three releases, so that only a recorded deployment has the image of the first.
fn deploy(servers: &Servers) {
    let project = servers.home().join("shop");
    fs::create_dir(&project).unwrap();
    fs::write(project.join("compose.yaml"), PROJECT).unwrap();
    fs::write(project.join("start.sh"), POSTGRES).unwrap();
    fs::write(
        project.join("Dockerfile"),
        "FROM busybox:1\nCOPY index.html /www/\n",
    )
    .unwrap();

    sh(
        servers,
        "shoal node add --no-check --no-packages root@node1 root@node2 root@node3",
    );
    sh(servers, "shoal backup off");
    for (name, tar) in [
        ("busybox:1", busybox_tar(servers.home())),
        ("postgres:15", debian_tar("postgres")),
    ] {
        sh(
            servers,
            &format!("shoal import {} {name}", tar.unwrap().display()),
        );
    }
    for release in 1..=3 {
        sh(
            servers,
            &format!(
                "echo task: release{release} >index.html; shoal deploy --yes --quiet --no-check"
            ),
        );
    }
    sh(servers, "shoal exec shop_cache.1 touch /anonymous/file");
}

/// Kills a retirement when it has printed `step`.
fn interrupt(servers: &Servers, node: &str, step: &str) {
    let mut command = servers.command("shoal");
    command
        .args(["node", "retire", "--yes", node])
        .stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();

    let lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let has_started = lines
        .map_while(Result::ok)
        .inspect(|line| eprintln!("{line}"))
        .any(|line| line.starts_with(step));
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(has_started, "{step}");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn all_servers_are_replaced_without_a_lost_row() {
    let servers = &Servers::new(6);
    let address =
        |index: usize, port: u16| SocketAddr::from((servers.server(index).address(), port));
    deploy(servers);
    let inserts = Inserts::start(
        servers.laptop(),
        (0..6).map(|index| address(index, 5432)).collect(),
    );
    inserts.wait_for_progress("the start");

    // A colleague's context and the environment name only the first server. The job lists two.
    sh(
        servers,
        "shoal --config ../colleague context create prod --docker host=ssh://root@node1",
    );
    let access = sh(servers, "shoal ci enable --stack shop");
    let clients = format!(
        "shoal --config ../colleague --context prod node ls
        shoal --config ../checkout project --env production ps
        SHOAL_HOST=tcp://{},tcp://{} {} shoal project ps",
        address(0, 2376),
        address(3, 2376),
        access.lines().last().unwrap()
    );
    sh(servers, &clients);

    for (index, step) in ["promote", "drain", "check"].into_iter().enumerate() {
        let (old, new) = (servers.server(index), servers.server(index + 3));
        sh(
            servers,
            &format!(
                "shoal node add --no-check --no-packages root@{}",
                new.name()
            ),
        );
        servers
            .laptop()
            .wait_routed(new.address(), &["http://shop.localhost/"]);
        let load = Load::routed(
            servers.laptop(),
            address(index + 3, 80),
            "shop.localhost",
            "GET /",
            Connections::New,
        );

        interrupt(servers, old.name(), step);
        let output = sh(servers, &format!("shoal node retire --yes {}", old.name()));
        contains_all(&output, &["The server may be deleted"]);
        sh(servers, &clients);
        wait_for(
            "the server to leave",
            || old.try_sh("shoal status").stdout,
            |text| text.contains("was retired"),
        );
        old.wipe();

        inserts.wait_for_progress(old.name());
        assert_eq!(load.finish().failures, [""; 0]);
        let roles = sh(
            servers,
            "shoal node inspect --format '{{.Spec.Role}}' $(shoal node ls --quiet)",
        );
        assert_eq!(roles.lines().collect::<Vec<_>>(), ["manager"; 3]);
    }

    sh(servers, &clients);
    let hosts = sh(servers, "shoal context inspect");
    assert!(
        (1..=6).all(|number| hosts.contains(&format!("@node{number}")) == (number > 3)),
        "{hosts}"
    );
    sh(
        servers,
        "shoal exec shop_cache.1 ls /anonymous/file; shoal deploy --yes --quiet --no-check --rollback 1",
    );
    contains_all(
        &sh(servers, "shoal exec shop_web.1 cat /www/index.html"),
        &["release1"],
    );
    wait_for(
        "no problems",
        || servers.try_sh("shoal status").stdout,
        |text| text.contains("No problems"),
    );
}
