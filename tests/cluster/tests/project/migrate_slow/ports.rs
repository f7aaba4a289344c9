//! Who reaches the published ports before and after a migration, with real firewalls.

use cluster_tests::{Server, Servers, cache, wait_for};

use super::{Docker, ImageStore, MIGRATE, Version, sh};

const COMPOSE: &str = "
x-server: &server {image: 'pg:15', stop_signal: SIGKILL}
services:
  web: {<<: *server, command: busybox httpd -f -p 80, ports: ['8080:80']}
  db: {<<: *server, command: busybox httpd -f -p 5432, ports: ['15432:5432']}
  admin: {<<: *server, command: busybox httpd -f -p 80, ports: ['9000:80'], network_mode: bridge}
  agent: {<<: *server, command: busybox httpd -f -p 9100, network_mode: host}
";
const FILTER: &str = "-i eth0 -p tcp --dport 5432 -j DROP";
const DB: &str = "expose:site_db:15432";

/// The daemon's `ip` applies to the default bridge, so it makes `admin` private.
fn start<'a>(server: &'a Server, version: Version, settings: &str) -> Docker<'a> {
    let docker = Docker::on(server, version, ImageStore::Classic);
    server.write(
        "/etc/docker/daemon.json",
        &format!(r#"{{"ip": "127.0.0.1"{settings}}}"#),
    );
    if !settings.is_empty() {
        server.sh("nft flush ruleset");
    }
    docker.restart();

    server.write("/srv/site/compose.yaml", COMPOSE);
    server.sh("cd /srv/site; docker-compose up --detach");
    docker
}

fn enable_ufw(docker: &Docker<'_>) {
    docker.upload(&cache().unwrap().join("ufw"), "/srv/ufw");
    docker.0.sh("sh /srv/ufw.sh");
}

#[track_caller]
fn expect_open(servers: &Servers, expected: &[u16]) {
    let open = || {
        let mut ports = vec![8080, 9000, 9100, 15432];
        let address = servers.server(0).address();
        ports.retain(|port| {
            servers
                .try_sh(&format!("curl -sm2 {address}:{port}"))
                .status
                .success()
        });
        ports
    };
    wait_for("the open ports", open, |ports| ports == expected);
}

#[track_caller]
fn expect_hazards(servers: &Servers, expected: &[&str]) {
    let plan = sh(servers, &format!("{MIGRATE} --plan"));
    let flags = plan
        .lines()
        .filter_map(|line| line.split_once("(--accept "));
    let ids: Vec<_> = flags.map(|(_, id)| id.trim_end_matches(')')).collect();
    assert_eq!(ids, expected, "{plan}");
}

#[test]
fn visitors_notice_neither_the_migration_nor_dockers_removal() {
    let servers = &Servers::new(1);
    let server = servers.server(0);
    let docker = start(server, Version::System, "");
    sh(servers, "shoal node add root@node1");
    enable_ufw(&docker);
    expect_open(servers, &[8080, 15432]);
    expect_hazards(servers, &[]);

    server.sh(&format!("iptables -I DOCKER-USER {FILTER}"));
    expect_open(servers, &[8080]);
    let refused = servers.try_sh(MIGRATE);
    assert!(
        refused.stderr.contains(DB) && !refused.status.success(),
        "{refused:?}"
    );
    assert_eq!(server.sh("docker ps --quiet").lines().count(), 4);

    let (_, rest) = refused.stdout.split_once("ip6tables: ").unwrap();
    let remedy = rest
        .split_once(" (")
        .unwrap()
        .0
        .replace("INTERFACE", "eth0");
    let admit = |client: &str| {
        server.sh(&format!(
            "iptables -t mangle -F; {}",
            remedy.replace("ALLOWED", client)
        ))
    };
    admit("192.0.2.99");
    sh(servers, &format!("{MIGRATE} --accept {DB}"));
    expect_open(servers, &[8080]);

    // A reboot without Docker leaves only ufw's rules.
    server.sh(
        "kill $(cat /run/docker.pid); while [ -e /run/docker.pid ]; do sleep 0.1; done
        ufw disable; nft delete table ip filter; nft delete table ip nat
        sysctl net.ipv4.ip_forward=0; ufw --force enable",
    );
    expect_open(servers, &[8080]);
    admit(&Servers::laptop_address().to_string());
    expect_open(servers, &[8080, 15432]);
}

#[test]
fn the_newest_dockers_own_rules_are_no_hazard_but_added_ones_are() {
    let servers = &Servers::new(2);
    let server = servers.server(0);
    let _docker = start(server, Version::Newest, "");
    sh(servers, "shoal node add root@node2");
    expect_hazards(servers, &[]);

    server.sh(
        "nft 'add table inet own; add chain inet own f { type filter hook forward priority -1; }
            add rule inet own f iifname eth0 tcp dport { 3306, 5432 } drop'",
    );
    expect_open(servers, &[8080, 9100]);
    expect_hazards(servers, &[DB]);

    server.sh(&format!("nft delete table inet own; iptables-legacy -I FORWARD {FILTER}
            ip6tables-nft -I INPUT -p tcp --dport 8080 -j DROP; iptables -I INPUT -p tcp --dport 9100 -j DROP"));
    expect_hazards(
        servers,
        &[DB, "expose:site_web:8080", "expose:site_agent:9100"],
    );
}

#[test]
fn ufw_filters_the_ports_of_a_docker_without_iptables() {
    let servers = &Servers::new(1);
    let server = servers.server(0);
    let docker = start(server, Version::System, r#", "iptables": false"#);
    sh(servers, "shoal node add root@node1");
    enable_ufw(&docker);
    server.sh("ufw allow 443,8000:8090/tcp");
    expect_open(servers, &[8080]);
    expect_hazards(servers, &[DB]);

    sh(servers, &format!("{MIGRATE} --accept {DB}"));
    let (status, fix) = (
        || servers.try_sh("shoal status").stdout,
        "ufw route allow proto tcp to any port 8080",
    );
    wait_for("the closed port", status, |text| text.contains(fix));
    server.sh(fix);
    expect_open(servers, &[8080]);
    wait_for("the open port", status, |text| !text.contains("ufw"));
}
