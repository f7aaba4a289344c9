//! Following with Gitea, a private registry and a database that another project owns.

use std::{fs, thread::sleep, time::Duration};

use cluster_tests::{
    Cluster, Host, Registry, debian_tar,
    line::{contains_all, shoal, try_shoal},
    wait_for, wait_up_to,
};

use super::{
    checkouts::{QUICK, SYNC, fails_with, start},
    follow::status,
    gitea::{Gitea, PROGRAMS, Server},
};

const TIMEOUT: Duration = Duration::from_mins(4);

#[track_caller]
pub(super) fn wait_live(host: &Host, commit: &str) {
    wait_up_to(
        TIMEOUT,
        commit,
        || status(host),
        |now| now["Head"] == commit && now["Phase"] == "current",
    );
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_right_release_goes_live_without_a_manual_step() {
    let mut cluster = Cluster::with_hosts(3, |_, host| {
        Ok(host.with_args(&["--insecure-registry", "0.0.0.0/0"]))
    });
    cluster.keep_default_bridges();
    cluster.form(3);
    let (address, host) = (cluster.addr(0), cluster.host(0));
    let (registry, limit) = (Registry::start(host, true), host.path("limit"));
    let _front = Server::start(
        host.in_network("python3")
            .args([&format!("{PROGRAMS}/rate_limit.py"), &limit]),
    );
    let gitea = Gitea::start(host.network(), &address.to_string(), "");
    let (git, web) = (&gitea.git, "http://team:password1@127.0.0.1:3000");
    let release = |tag: u32, migration: &str| {
        git.write(
            "Dockerfile",
            &format!("FROM {address}:5001/base:{tag}\nRUN cat /proc/uptime >/built"),
        );
        git.write("compose.yaml", &format!(
            "name: shop\nx-rehearse: {{monitor: 1s}}\nvolumes: {{data: }}\nservices:
  web: {{image: '{address}:5001/web:{tag}', {QUICK}}}
  api: {{build: ., {QUICK}, volumes: ['data:/data'], pre_start: [{{command: [sh, -ec, '{migration}']}}]}}"
        ));
        gitea.push("Release")
    };
    for tag in ["1", "2", "3", "4", "5"] {
        registry.push("base", tag);
        registry.push("web", &tag.replace('2', "1"));
    }

    release(1, "echo 1 >/data/rows");
    let first = git.shell(host, &format!("shoal login -u diver -p 'open sesame' {address}:5001; shoal deploy --safe --with-registry-auth; shoal project follow --yes --interval 2s"));
    let key = first
        .stdout
        .lines()
        .find_map(|line| line.strip_prefix("Deploy key: "))
        .expect(&first.stderr);
    let command = first.stderr.lines().last().unwrap();
    git.shell(host, &format!("curl -f {web}/api/v1/repos/team/shop/keys --json '{{\"title\": \"shoal\", \"read_only\": true, \"key\": \"{key}\"}}'; {command}")).success("follow");

    // The image arrives a minute after its commit.
    let commit = release(2, "true");
    sleep(Duration::from_mins(1));
    contains_all(&try_shoal(host, "status").stdout, &["it gets no updates"]);
    registry.push("web", "2");
    wait_live(host, &commit);

    fs::write(&limit, "").unwrap();
    let commit = release(3, "true");
    wait_up_to(
        TIMEOUT,
        "the rate limit",
        || status(host),
        |now| now["Reason"].to_string().contains("toomanyrequests"),
    );
    fs::remove_file(&limit).unwrap();
    wait_live(host, &commit);

    // The commit is reverted during its rehearsal.
    let wait_for_job = |host: &Host, is_copy: bool| {
        let names = || shoal(host, "service ls --format {{.Name}}");
        wait_up_to(TIMEOUT, "the migration", names, |all| {
            all.lines()
                .any(|name| name.contains("pre-start") && name.contains("TRY") == is_copy)
        });
    };
    release(3, "rm /data/rows; sleep 600");
    wait_for_job(host, true);
    wait_live(host, &release(3, "true"));

    // The leader changes before a build, and then during a migration that cannot run twice.
    for (tag, migration) in [
        (4, "true"),
        (5, "mkdir /data/once; sleep 8; echo 2 >>/data/rows"),
    ] {
        let leader = cluster.leader(0);
        let other = (leader + 1) % 3;
        let early = (tag == 5).then(|| release(tag, migration));
        if early.is_some() {
            wait_for_job(cluster.host(other), false);
        }
        cluster.host_mut(leader).kill_daemon();
        cluster.wait_new_leader(other, leader);
        cluster.host_mut(leader).start();
        wait_live(
            cluster.host(other),
            &early.unwrap_or_else(|| release(tag, migration)),
        );
    }

    let host = cluster.host(0);
    assert_eq!(
        shoal(host, "project -p shop exec api cat /data/rows"),
        "1\n2\n"
    );
    for service in ["web", "api"] {
        contains_all(
            &shoal(host, &format!("project -p shop exec {service} env")),
            &["VERSION=5"],
        );
    }

    // A restarted daemon has removed its default bridge, which the leak check expects.
    cluster.create_default_bridges();
}

const INFRA: &str = r"
networks: {default: {name: shared}}
volumes: {data: }
x-shoal-mounts: {./hba.conf: files}
services:
  db:
    image: databases
    restart: always
    environment: {PATH: '/opt/postgresql-15/bin:/bin', PGDATA: /data/rows, PASSWORD: $PASSWORD}
    volumes: ['data:/data', './hba.conf:/hba.conf:ro']
    stop_grace_period: 0s
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, retries: 100}
    command: [sh, -ec, 'test $$PASSWORD = secret; chown postgres /data; cd /opt/postgresql-15/bin; su postgres -c ''./initdb -N; exec ./postgres -h 0.0.0.0 -c hba_file=/hba.conf'' ']
";

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_rehearsal_migrates_a_copy_of_another_projects_database() {
    let (host, git) = start();
    let ok = |script: &str| git.shell(&host, script).success(script);
    git.write("infra/compose.yaml", INFRA);
    git.write("infra/hba.conf", "host all all all trust\n");
    ok(&format!(
        "shoal import '{}' databases; cd infra; shoal project env set PASSWORD=secret; shoal deploy --safe",
        debian_tar("databases").unwrap().display()
    ));

    let release = |sql: &str| {
        git.write("shop/compose.yaml", &format!(
            "x-rehearse: {{include: infra, exclude: vpn, environment: {{MAIL: 'off'}}, monitor: 1s, service: web, check: test $$MAIL = off}}
networks: {{default: {{name: shared, external: true}}}}
services:
  vpn: {{image: databases, {QUICK}, cap_add: [NET_ADMIN], labels: {{sql: '{sql}'}}}}
  web: {{image: databases, {QUICK}, environment: [MAIL], pre_start: [{{command: [/opt/postgresql-15/bin/psql, -h, infra_db, -U, postgres, -c, '{sql}']}}]}}"
        ));
        git.push(sql);
    };
    let tables = || ok(r"shoal exec infra_db psql -h 127.0.0.1 -U postgres -c '\d'");
    ok("shoal project -p shop env set MAIL=on");
    release("create table users as select null::text as email");
    git.follow(
        &host,
        "shop",
        "#main:shop",
        &[
            "--allow=image=databases",
            "--allow=network=shared",
            "--allow=cap=NET_ADMIN",
        ],
    )
    .success("follow");
    let database = host.task_pids("infra_db");

    release("create table half (); commit; alter table users alter email set not null");
    fails_with(&try_shoal(&host, SYNC), &["fork=infra"]);
    fails_with(
        &try_shoal(&host, "project -p shop follow --yes --allow fork=infra"),
        &["migration failed", "contains null values"],
    );
    assert!(!tables().contains("half"));

    release("create table orders ()");
    contains_all(
        &shoal(&host, SYNC),
        &["Also copied: infra", "Check on the copy: passed"],
    );
    contains_all(&tables(), &["orders"]);
    contains_all(&ok("shoal exec shop_web env"), &["MAIL=on"]);
    assert_eq!(host.task_pids("infra_db"), database);
    wait_for(
        "the removal of the copies",
        || shoal(&host, "volume ls -q"),
        |all| !all.contains("TRY"),
    );
}
