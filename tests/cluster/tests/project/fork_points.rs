//! Forks of an earlier moment, and forks with an address.

use std::{fs, net::Ipv4Addr};

use cluster_tests::{
    Cluster, Host,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

use super::{
    forks::{ROWS, deploy_shop},
    previews::{Job, deploy},
    variables::run,
};

pub(super) fn init_backups(host: &Host) {
    // The recovery file may not be in a project's directory.
    let outside = tempfile::tempdir().unwrap();
    let (target, key) = (host.path("backups"), outside.path().join("recovery"));
    let key = key.display();
    fs::create_dir(&target).unwrap();
    shoal(host, &format!("backup init {target} --recovery-file {key}"));
}

#[test]
fn a_fork_of_a_backup_has_its_data_and_its_variables() {
    let host = &Host::local();
    load_busybox(host);
    deploy_shop(host);
    refused(
        &try_shoal(host, "project -p shop fork old --at 0s"),
        "no restore point",
    );
    init_backups(host);
    shoal(host, "backup run");

    run(host, &format!("project exec db rm {ROWS}"));
    run(host, "project exec db touch /named/later");
    run(host, "project env set --yes PW=rotated");
    let volumes = shoal(host, "volume ls --quiet");
    refused(
        &try_shoal(host, "project -p shop fork old --at 1h"),
        "no restore point from before",
    );

    contains_all(
        &run(host, "project fork old --at 0s"),
        &["The data is from point", "Copied shop"],
    );
    let exec = |line: &str| run(host, &format!("project -p old exec db {line}"));
    assert_eq!(
        exec(&format!("cat {ROWS} /shipped /named/log")),
        "key seeded\n"
    );
    assert!(!exec("ls /named").contains("later"));
    contains_all(&exec("env"), &["PW=password"]);
    contains_all(&run(host, "project exec db env"), &["PW=rotated"]);

    // A deployment into the fork still finds the restored host directory.
    run(host, "deploy -p old --yes --no-check");
    exec(&format!("cat {ROWS}"));
    shoal(host, "stack rm old");
    assert_eq!(shoal(host, "volume ls --quiet"), volumes);

    run(host, "project rm --volumes --yes");
    shoal(host, "project -p shop fork old --at 0s");
    exec(&format!("cat {ROWS}"));
}

const LEDGER: &str = "
x-restore-points: all
volumes: {rows: , files: }
services:
  db:
    image: busybox:1
    command: sleep 999VERSION
    restart: always
    stop_grace_period: 0s
    volumes: ['rows:/rows', 'files:/files']
    deploy: {update_config: {monitor: 200ms}}
";

#[test]
fn a_token_forks_the_point_of_a_deployment_after_its_volumes_have_moved() {
    let cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    cluster.hosts().iter().for_each(load_busybox);
    let release = |version| {
        shoal(
            host,
            &deploy(host, "shop", &LEDGER.replace("VERSION", version)),
        )
    };
    shoal(host, "node update --availability pause node2");
    release("1");
    shoal(host, "node update --availability active node2");
    shoal(
        host,
        "project -p shop exec -T db touch /rows/kept /files/kept",
    );
    release("2");
    shoal(host, "project -p shop exec -T db rm /rows/kept /files/kept");
    shoal(host, "volume move shop_rows node2");
    let homes = || shoal(host, "volume ls --cluster --format {{.Home}}");
    wait_for("the move", homes, |homes| homes.lines().eq(["node2"; 2]));

    let fork = "project -p shop fork shop-old --at 0s";
    let other = Job::enable(host, "--stack shop-* --name other");
    refused(&other.run(host, fork), "--allow fork=shop");
    let job = Job::enable(host, "--stack shop-* --allow fork=shop");
    job.ok(host, fork);

    let read = "project -p shop-old exec -T db cat /rows/kept /files/kept /proc/1/cmdline";
    contains_all(&job.ok(host, read), &["9991"]);
    refused(&other.run(host, read), "--allow fork=shop");
    job.ok(host, "project -p shop-old rm --yes");
}

const SITE: &str = r#"
services:
  web:
    image: busybox:1
    restart: always
    stop_grace_period: 0s
    x-routes: ['http://shop.test:80']
    deploy: {update_config: {monitor: 200ms}}
    command:
      - sh
      - -c
      - |
        mkdir -p /www/cgi-bin; cd /www/cgi-bin
        printf '#!/bin/sh\necho; echo "host $$HTTP_HOST from $$HTTP_ORIGIN login $$HTTP_AUTHORIZATION."\n' >index.cgi
        printf '#!/bin/sh\necho Status: 302; echo Location: https://shop.test/login?next=1; echo "Set-Cookie: id=1; Domain=shop.test"; echo\n' >away
        chmod +x *; exec httpd -f -p 80 -h /www
"#;

#[test]
fn the_address_of_a_fork_has_a_login_and_never_redirects_to_production() {
    let host = &Host::local();
    load_busybox(host);
    shoal(host, &(deploy(host, "shop", SITE) + " --no-check"));
    refused(
        &try_shoal(host, "project -p shop fork debug --route shop.test"),
        "is a host of shop",
    );
    assert!(!shoal(host, "stack ls").contains("debug"));

    let shown = shoal(host, "project -p shop fork debug --route http://debug.test");
    let password = shown
        .split_once("password ")
        .unwrap()
        .1
        .split(')')
        .next()
        .unwrap();
    let login = format!("fork:{password}");
    let get = |arguments: &[&str]| {
        host.network()
            .wait_routed(Ipv4Addr::LOCALHOST, &[&["-u", &login], arguments].concat())
    };

    let page = get(&["-H", "Origin: http://debug.test", "http://debug.test/"]);
    assert_eq!(page.trim(), "host shop.test from http://shop.test login .");
    let page = get(&["-H", "Origin: http://other.test", "http://debug.test/"]);
    contains_all(&page, &["from http://other.test"]);
    let anonymous = host
        .network()
        .curl_via(Ipv4Addr::LOCALHOST, &["http://debug.test/"]);
    contains_all(&anonymous.stderr, &["401"]);

    // The files have only production's route, which must not replace the fork's.
    shoal(host, &(deploy(host, "debug", SITE) + " --no-check"));
    let head = get(&["-i", "http://debug.test/cgi-bin/away"]).to_lowercase();
    contains_all(
        &head,
        &[
            "location: http://debug.test/login?next=1",
            "set-cookie: id=1\r",
            "form-action 'self'",
        ],
    );
    let head = get(&["-i", "http://shop.test/cgi-bin/away"]).to_lowercase();
    contains_all(
        &head,
        &["location: https://shop.test/login", "domain=shop.test"],
    );
}
