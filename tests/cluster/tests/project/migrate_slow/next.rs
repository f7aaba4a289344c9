//! The deployment that follows a migration, with the command that the migration prints.

use cluster_tests::Servers;

use super::{Docker, FILES, MIGRATE, compare::Contents, inserts, sh};

/// Starts the project with files and variables that no checkout has.
const START: &str = r"cd /srv/api; export PIN=1234
    touch -d @1000000000 src/index.php; git init -q; git --git-dir=.git add src
    echo live >src/.htaccess; touch -d @1100000000 src/.htaccess
    printf 'DB_PASSWORD=hunter2\nDOMAIN=example.com\nAPP_KEY=outdated\n' >prod.env
    printf 'COLOUR=red\nEMPTY=\nCOMPOSE_PROJECT_NAME=api\n' >.env; echo TOKEN=t0ken >web.env; echo r00t >root.txt; chmod 600 root.txt
    APP_KEY='k3y $x' PG_VERSION=15 DB_PORT=5432 NAP=999999 DOCKER_BUILDKIT=0 docker-compose --project-directory . \
        -f ops/compose.yaml -f prod.yaml --env-file prod.env --profile cache up --detach
    docker exec api-web-1 sh -c 'echo 1 >/anonymous/a; echo 2 >/declared/a'
    docker exec memory sh -c 'echo 3 >/cache/a'";

pub(super) fn next_command(output: &str) -> &str {
    output
        .lines()
        .find_map(|line| line.split_once("to keep the data: "))
        .unwrap()
        .1
}

#[test]
fn the_printed_command_keeps_data_variables_and_tasks() {
    let servers = &Servers::new(1);
    let (docker, server) = (Docker::start(servers), servers.server(0));
    server.sh(r#"mkdir -p /etc/docker; echo '{"log-opts": {"max-size": "10m"}}' >/etc/docker/daemon.json"#);
    docker.restart();
    server.sh(START);
    sh(
        servers,
        &format!("shoal node add root@node1; cp -r {FILES}/shop .; cp -r {FILES}/api checkout"),
    );
    sh(servers, "echo live >checkout/src/.htaccess");
    let before =
        ["api-db-1", "api-web-1", "memory"].map(|name| Contents::in_docker(server, name).variables);
    let load = inserts(servers, 5432);

    let output = sh(servers, MIGRATE);
    eprintln!("{output}");
    let printed = next_command(&output);
    let deploy = &format!("{printed} --yes --verbose 2>&1");
    let names = ["api_db", "api_web", "api_cache"];
    let tasks = || names.map(|name| sh(servers, &format!("shoal service ps --quiet {name}")));
    let first = tasks();

    let partial = &format!(
        "cd checkout; {} --yes",
        printed.replace(" -f prod.yaml", "")
    );
    let is_refused = || {
        for (flags, remedy) in [
            ("", "--unset MODE"),
            ("--unset MODE", "--accept detach:api_cache"),
        ] {
            let refusal = servers
                .try_sh(&format!("{partial} {flags}"))
                .refusal(partial);
            assert!(refusal.contains(remedy), "{refusal}");
        }
    };
    is_refused();
    eprintln!("{}", sh(servers, &format!("cd checkout; {deploy}")));
    eprintln!("{}", server.sh(&format!("cd /srv/api; {deploy}")));
    assert_eq!(tasks(), first);
    is_refused();

    let web = |script: &str| sh(servers, &format!("shoal exec api_web.1 sh -ec '{script}'"));
    web("echo 4 >/src/upload");
    let refuses = |change: &str, reason: &str| {
        let script = &format!("cd checkout; {change}; {printed} --yes");
        let refusal = servers.try_sh(script).refusal(script);
        assert!(refusal.contains(reason), "{refusal}");
    };
    refuses("mv conf/site.conf conf/other.conf", "lose migrated files");
    sh(servers, "cd checkout; mv conf/other.conf conf/site.conf");

    let edit =
        "echo new | tee src/index.php conf/site.conf; echo 'RUN echo new >/built' >>web/Dockerfile";
    eprintln!(
        "{}",
        sh(servers, &format!("cd checkout; {edit}; {deploy} --safe"))
    );
    assert_eq!(
        web("cat /src/* /etc/site/* /built /anonymous/a /declared/a /inline"),
        "new\n4\nnew\nnew\n1\n2\ntext"
    );
    assert_eq!(
        names.map(|name| Contents::in_cluster(servers, &format!("{name}.1")).variables),
        before
    );
    let last = tasks();
    assert_eq!((&last[0], &last[2]), (&first[0], &first[2]));

    // The server's version is older than the containers, but Git lacks it.
    refuses("echo stale >src/.htaccess", ".htaccess");
    assert_eq!(web("cat /src/.htaccess"), "live\n");

    let rollback = "cd checkout; shoal deploy -p api --rollback --yes";
    let refusal = servers.try_sh(rollback).refusal(rollback);
    assert!(refusal.contains("migrated files in /src"), "{refusal}");
    load.wait_for_progress("the deployments");
}
