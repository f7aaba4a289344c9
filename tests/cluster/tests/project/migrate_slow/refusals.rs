//! Services that would not work in the cluster, for which Docker must not be stopped.

use cluster_tests::{Server, Servers, wait_for};

use super::{Docker, MIGRATE, sh};

/// Starts a project with one service, which also has these `keys`.
fn start(server: &Server, project: &str, keys: &str) {
    server.write(
        &format!("/srv/{project}/compose.yaml"),
        &format!("services: {{app: {{command: sleep 1000000, stop_signal: SIGKILL, {keys}}}}}"),
    );
    server.sh(&format!("cd /srv/{project}; docker-compose up --detach"));
}

#[test]
fn a_service_that_could_not_start_stops_nothing() {
    let servers = &Servers::new(2);
    let (docker, old) = (Docker::start(servers), servers.server(0));
    sh(servers, "shoal node add root@node2");
    old.write(
        "/etc/docker/daemon.json",
        r#"{"runtimes": {"other": {"path": "runc"}}}"#,
    );
    docker.restart();
    old.sh(
        r#"mknod /srv/meter c 1 5; mkdir /run/only-here /srv/foreign; cd /srv/foreign
        docker save pg:15 | tar -x
        sed -i 's/"architecture":"[a-z0-9]*"/"architecture":"s390x"/; s/pg:15/foreign:1/' *.json
        tar -c . | docker load"#,
    );

    for (project, keys, flag, reason) in [
        (
            "platform",
            "image: 'foreign:1', volumes: [/data]",
            "--plan",
            "linux/s390x",
        ),
        (
            "device",
            "image: 'pg:15', devices: ['/srv/meter:/dev/meter']",
            "--plan",
            "the device /srv/meter",
        ),
        (
            "runtime",
            "image: 'pg:15', runtime: other",
            "--plan",
            "the runtime other",
        ),
        (
            "memory",
            "image: 'pg:15', mem_reservation: 100000g",
            "--plan",
            "of memory",
        ),
        (
            "path",
            "image: 'pg:15', volumes: ['/run/only-here:/a']",
            "",
            "cannot start on node2",
        ),
    ] {
        start(old, project, keys);
        let state = format!("docker inspect --format '{{{{json .State}}}}' {project}-app-1");
        let (before, command) = (old.sh(&state), format!("{MIGRATE} {flag} {project}"));

        let refusal = servers.try_sh(&command).refusal(&command);
        eprintln!("{refusal}");
        assert!(refusal.contains(reason), "{project}");
        assert_eq!(old.sh(&state), before);
        assert_eq!(sh(servers, "shoal service ls --quiet"), "");
    }
}

#[test]
fn lost_files_and_settings_must_be_accepted() {
    let servers = &Servers::new(3);
    let (_docker, old) = (Docker::start(servers), servers.server(0));
    sh(servers, "shoal node add root@node2 root@node3");
    for server in [old, servers.server(2)] {
        server.sh("mknod /meter c 1 5");
    }
    start(
        old,
        "wiki",
        "image: 'pg:15', devices: ['/meter:/dev/meter'], healthcheck: {test: exit 1, interval: 1s, retries: 1}",
    );
    old.sh("docker exec wiki-app-1 sh -c 'echo page >/pages.db'");
    wait_for(
        "a failed check",
        || old.sh("docker ps"),
        |list| list.contains("unhealthy"),
    );

    let flags = [
        "--accept detach:wiki_app",
        "--accept setting:wiki_app:healthcheck",
    ];
    let refusal = servers.try_sh(MIGRATE).refusal(MIGRATE);
    assert!(flags.iter().all(|flag| refusal.contains(flag)), "{refusal}");

    sh(servers, &format!("{MIGRATE} {}", flags.join(" ")));
    assert_eq!(
        sh(servers, "shoal service ps --format '{{.Node}}' wiki_app"),
        "node3\n"
    );
}
