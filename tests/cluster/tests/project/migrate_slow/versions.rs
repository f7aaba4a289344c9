//! The same migration from each version of dockerd, with each of its image stores.

use std::{fs::File, process::Stdio};

use cluster_tests::{Server, Servers, wait_for};

use super::{
    Docker, FILES, ImageStore, MIGRATE, Version,
    compare::{Contents, open_ports},
    inserts, sh,
};

/// Docker's containers, and the tasks that replace them.
const CONTAINERS: [(&str, &str); 6] = [
    ("site-db-1", "site_db.1"),
    ("site-rebuilt-1", "site_rebuilt.1"),
    ("site-outdated-1", "site_outdated.1"),
    ("site-pulled-1", "site_pulled.1"),
    ("site-pulled-2", "site_pulled.2"),
    (
        "$(docker ps --quiet --filter name=tools_agent)",
        "tools_agent.1",
    ),
];
const PORTS: [u16; 4] = [5432, 8000, 8081, 8082];

fn feed(server: &Server, script: &str, input: impl Into<Stdio>) {
    let status = server
        .command("sh")
        .args(["-ec", script])
        .stdin(input)
        .status();
    assert!(status.unwrap().success(), "{script}");
}

/// Each server has its own registry, because only one on the loopback needs no certificate.
fn start_registry(server: &Server) {
    let mut paths = ["/usr/local/bin", "/usr/bin"].into_iter();
    let program = paths.find_map(|path| File::open(format!("{path}/docker-registry")).ok());
    feed(
        server,
        "cat >/registry; chmod +x /registry",
        program.unwrap(),
    );

    server.write("/etc/registry.yml", "{version: 0.1, storage: {filesystem: {rootdirectory: /images}}, http: {addr: '127.0.0.1:5000'}}");
    server.sh("setsid -f /registry serve /etc/registry.yml >/dev/null 2>&1");
    wait_for(
        "the registry",
        || server.network().get("http://127.0.0.1:5000/v2/"),
        Result::is_ok,
    )
    .unwrap();
}

fn migrate_from(version: Version, store: ImageStore) {
    let servers = &Servers::new(2);
    let (old, new) = (servers.server(0), servers.server(1));
    let _docker = Docker::on(old, version, store);
    let facts = old.sh("docker info --format '{{.ServerVersion}} {{.Driver}}'");
    eprintln!("dockerd {facts}");
    assert_eq!(facts.contains("overlayfs"), store == ImageStore::Containerd);

    servers.servers().iter().for_each(start_registry);
    old.sh(&format!("sh /srv/site/start.sh {}", old.address()));
    sh(
        servers,
        "ssh root@node1 tar -cC / images | ssh root@node2 tar -xC /; shoal node add root@node2",
    );
    let load = inserts(servers, 5432);
    let before = CONTAINERS.map(|(container, _)| Contents::in_docker(old, container));
    assert!(
        before[1..]
            .iter()
            .all(|own| own.files.ends_with(" current\n")),
        "{before:?}"
    );
    assert_eq!(open_ports(servers, old, &PORTS), [5432, 8081]);

    let output = sh(servers, &format!("{MIGRATE} 2>&1"));
    eprintln!("{output}");
    load.wait_for_progress("the migration");
    assert_eq!(old.sh("docker ps --quiet"), "");

    for ((_, task), before) in CONTAINERS.into_iter().zip(before) {
        assert_eq!(Contents::in_cluster(servers, task), before, "{task}");
    }
    assert_eq!(open_ports(servers, new, &PORTS), [5432, 8081]);
    assert_eq!(
        new.network().get("http://127.0.0.1:8082").unwrap(),
        "outdated current\n"
    );
    sh(servers, "shoal exec site_rebuilt.1 test -c /dev/meter");
    assert!(!output.contains("a container of site_rebuilt"));
    assert!(!output.contains("Copying image 127.0.0.1:5000/pulled"));

    if store == ImageStore::Containerd {
        let deploy = "RELEASE=next shoal deploy --yes outdated";
        sh(servers, &format!("cp -r {FILES}/. .; cd site; {deploy}"));
        let after = Contents::in_cluster(servers, "site_outdated.1");
        assert!(after.variables.contains("RELEASE=next"), "{after:?}");
    }
}

#[test]
fn nothing_changes_from_docker_20() {
    migrate_from(Version::System, ImageStore::Classic);
}

#[test]
fn nothing_changes_from_docker_26() {
    migrate_from(Version::Debian13, ImageStore::Classic);
}

#[test]
fn nothing_changes_from_docker_26_with_containerd() {
    migrate_from(Version::Debian13, ImageStore::Containerd);
}

#[test]
fn nothing_changes_from_the_newest_docker() {
    migrate_from(Version::Newest, ImageStore::Classic);
}

#[test]
fn nothing_changes_from_the_newest_docker_with_containerd() {
    migrate_from(Version::Newest, ImageStore::Containerd);
}
