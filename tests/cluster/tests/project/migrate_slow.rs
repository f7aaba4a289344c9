//! `shoal migrate` from Debian's dockerd, with PostgreSQL under write load.

mod compare;
mod next;
mod ports;
mod refusals;
mod swarm;
mod upgrade;
mod versions;

use std::{
    fs::File,
    io::{BufRead, BufReader},
    net::SocketAddr,
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use cluster_tests::{Inserts, Server, Servers, cache, debian_tar, send, wait_for};
use nix::sys::signal::Signal;

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/project/migrate");
const MIGRATE: &str = "shoal migrate --yes ssh://admin@node1";
const LAST_PASS: &str = "Copying the last changes";
const FILL: &str = "cd /files; echo 1 >owned; chown 70:71 owned; chmod 4750 owned; busybox ln owned hard; \
    busybox ln -s owned soft; busybox truncate -s 1G holes; echo kept >/anonymous/a; echo photo >/uploads/a";
const DESCRIBE: &str = "cd /files; busybox stat -c \"%N %u:%g %a %h %s %b %Y\" owned hard soft holes; \
    cat /anonymous/a /uploads/a /run/secrets/password /inline; echo $PRICE";

/// A version of dockerd that `tests/dependencies.sh` installs.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Version {
    /// 20.10 on Debian 12.
    System,
    /// 26.
    Debian13,
    Newest,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum ImageStore {
    Classic,
    Containerd,
}

/// Docker on a server, with the image `pg:15` and the projects' files in `/srv`.
struct Docker<'a>(&'a Server);

impl<'a> Docker<'a> {
    /// Starts the system's version on `node1`.
    fn start(servers: &'a Servers) -> Self {
        Self::on(servers.server(0), Version::System, ImageStore::Classic)
    }

    fn on(server: &'a Server, version: Version, store: ImageStore) -> Self {
        let (docker, cache) = (Self(server), cache().unwrap());
        let (newer, compose) = match version {
            Version::System => (None, "python/bin"),
            Version::Debian13 => (Some("docker-trixie"), "docker-trixie/usr/bin"),
            Version::Newest => (Some("docker-sid"), "clients/bin"),
        };
        for packages in ["docker"].into_iter().chain(newer) {
            assert!(cache.join(packages).exists(), "run tests/run.sh --full");
            docker.upload(&cache.join(packages).join("usr"), "/usr");
        }
        docker.upload(Path::new(FILES), "/srv");
        let compose = File::open(cache.join(compose).join("docker-compose")).unwrap();
        docker.feed(
            "cd /usr/local/bin; cat >docker-compose; chmod +x docker-compose",
            compose.into(),
        );

        let features = serde_json::json!({"features": {"containerd-snapshotter": store == ImageStore::Containerd}});
        server.write("/etc/docker/daemon.json", &features.to_string());
        docker.restart();
        docker.feed(
            "docker import -c 'ENV PGDATA=/data PATH=/usr/lib/postgresql/15/bin:/usr/bin:/bin' - pg:15",
            File::open(debian_tar("postgres").unwrap()).unwrap().into(),
        );
        docker
    }

    fn feed(&self, script: &str, input: Stdio) {
        let output = self
            .0
            .command("sh")
            .args(["-ec", script])
            .stdin(input)
            .output()
            .unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    fn upload(&self, from: &Path, to: &str) {
        let mut tar = Command::new("tar")
            .args(["-c", "."])
            .current_dir(from)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        self.feed(
            &format!("mkdir -p {to}; tar -xC {to}"),
            tar.stdout.take().unwrap().into(),
        );
        assert!(tar.wait().unwrap().success());
    }

    fn restart(&self) {
        self.0.sh(&format!(
            "sh /srv/dockerd.sh {}-docker",
            self.0.network().name()
        ));
    }
}

impl Drop for Docker<'_> {
    /// Only the cgroups would outlive the server.
    fn drop(&mut self) {
        self.0.try_sh(&format!(
            "set +e; docker swarm leave --force; docker rm --force $(docker ps --quiet)
             find /sys/fs/cgroup -depth -type d -path '*/{}-docker*' -delete",
            self.0.network().name()
        ));
    }
}

fn sh(servers: &Servers, script: &str) -> String {
    servers.try_sh(script).success(script)
}

fn inserts(servers: &Servers, port: u16) -> Inserts {
    let addresses = servers
        .servers()
        .iter()
        .map(|server| SocketAddr::from((server.address(), port)));
    let inserts = Inserts::start(servers.laptop(), addresses.collect());
    inserts.wait_for_progress("the start");
    inserts
}

/// Runs `command`, and sends it `signal` when it announces `phase`.
fn interrupt(servers: &Servers, command: &str, phase: &str, signal: Signal) -> Child {
    let script = format!("exec {command} 2>&1");
    let mut child = servers
        .command("sh")
        .args(["-c", &script])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.as_mut().unwrap())
        .lines()
        .map(Result::unwrap);
    let is_reached = lines
        .inspect(|line| eprintln!("{line}"))
        .any(|line| line.starts_with(phase));
    send(child.id(), signal);
    assert!(is_reached, "the command ended before {phase:?}");
    child
}

#[test]
fn killing_a_migration_in_each_phase_loses_no_row() {
    let servers = &Servers::new(3);
    let (docker, old) = (Docker::start(servers), servers.server(0));
    sh(servers, "shoal node add root@node2 root@node3");
    old.sh(&format!(
        "docker swarm init --advertise-addr {}
         docker stack deploy --resolve-image never -c /srv/books/stack.yaml books
         cd /srv/shop; docker-compose up --detach; docker exec shop-web-1 sh -ec '{FILL}'
         docker create --name alone pg:15 sleep 1",
        old.address()
    ));
    let before = old.sh(&format!("docker exec shop-web-1 sh -ec '{DESCRIBE}'"));
    let load = [5432, 5433].map(|port| inserts(servers, port));
    let progress = |after: &str| {
        for inserts in &load {
            inserts.wait_for_progress(after);
        }
    };

    let command = &format!("{MIGRATE} --node node3");
    let plan = sh(servers, &format!("{command} --plan"));
    for line in [
        "secret books_password",
        "container alone",
        "shoal.replaces.node.hostname=node1",
    ] {
        assert!(plan.contains(line), "{plan}");
    }
    assert_eq!(sh(servers, "shoal service ls --quiet"), "");

    for phase in ["Preparing", "Copying the data", "Stopping", LAST_PASS] {
        interrupt(servers, command, phase, Signal::SIGKILL)
            .wait()
            .unwrap();
        progress(phase);
    }
    let deploy = &format!("cp -r {FILES}/shop .; cd shop; echo new >site.conf; shoal deploy --yes");
    let refusal = servers.try_sh(deploy).refusal(deploy);
    assert!(refusal.contains("is unfinished"), "{refusal}");

    // To the Docker host, a frozen client looks like a broken network.
    let mut frozen = interrupt(servers, command, LAST_PASS, Signal::SIGSTOP);
    progress("a silent client");
    send(frozen.id(), Signal::SIGCONT);
    assert!(!frozen.wait().unwrap().success());

    for phase in ["Committing", "Starting", "Waiting for the services"] {
        interrupt(servers, command, phase, Signal::SIGKILL)
            .wait()
            .unwrap();
    }
    progress("the start in the cluster");
    sh(servers, command);
    assert!(sh(servers, command).contains("shop has already been migrated"));
    docker.restart();
    progress("the migration");
    assert_eq!(
        old.sh("test -s /srv/shop/pgdata/PG_VERSION; docker ps --quiet"),
        ""
    );

    let web = |script: &str| sh(servers, &format!("shoal exec shop_web.1 sh -ec '{script}'"));
    assert_eq!(web(DESCRIBE), before);
    assert_eq!(web("cat /files/seeds /etc/site.conf"), "seeded\nold\n");
    assert_eq!(
        sh(servers, "shoal exec books_db.1 cat /run/secrets/password"),
        "hunter2\n"
    );

    eprintln!("{}", sh(servers, deploy));
    progress("a deployment of the project's own files");
    assert_eq!(web(DESCRIBE), before);
    assert_eq!(web("cat /etc/site.conf"), "new\n");
}

#[test]
fn a_project_moves_within_one_server_and_back() {
    let servers = &Servers::new(1);
    let (_docker, server) = (Docker::start(servers), servers.server(0));
    server.sh("cd /srv/shop; docker-compose up --detach");
    sh(servers, "shoal node add root@node1");
    let load = inserts(servers, 5432);

    eprintln!("{}", sh(servers, MIGRATE));
    load.wait_for_progress("the migration");
    assert_eq!(server.sh("docker ps --quiet"), "");
    drop(load);

    sh(servers, &format!("{MIGRATE} --undo shop"));
    let state = "docker inspect --format '{{.State.Health.Status}} {{.HostConfig.RestartPolicy.Name}}' shop-db-1";
    wait_for(
        "Docker's database",
        || server.sh(state),
        |state| state == "healthy always\n",
    );
    inserts(servers, 5432);
    let refusal = servers.try_sh(MIGRATE).refusal(MIGRATE);
    assert!(refusal.contains("never overwritten"), "{refusal}");
}

/// `bench/run.sh` reports the pause that this test prints.
#[test]
fn a_database_of_one_gibibyte_migrates_under_load() {
    let servers = &Servers::new(2);
    let (_docker, old) = (Docker::start(servers), servers.server(0));
    sh(servers, "shoal node add root@node2");
    let size = old.sh("cd /srv/shop; docker-compose up --wait db >&2
         docker exec shop-db-1 psql -qU postgres -c \"create table ballast as
             select repeat(md5(n::text), 60) from generate_series(1, 524288) n\" -c checkpoint
         du -sm pgdata | cut -f1");
    let load = inserts(servers, 5432);

    let mut pause = Duration::ZERO;
    thread::scope(|scope| {
        let migration = scope.spawn(|| {
            sh(servers, MIGRATE);
            load.wait_for_progress("the migration");
        });
        let (mut rows, mut since) = (load.committed(), Instant::now());
        while !migration.is_finished() {
            thread::sleep(Duration::from_millis(20));
            pause = pause.max(since.elapsed());
            if load.committed() > rows {
                (rows, since) = (load.committed(), Instant::now());
            }
        }
    });

    let count = "shoal exec shop_db.1 psql -AtU postgres -c 'select count(*) from ballast'";
    assert_eq!(sh(servers, count), "524288\n");
    eprintln!(
        "\n{} MiB: the longest time without a commit was {pause:.1?}",
        size.trim()
    );
}
