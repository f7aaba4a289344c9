//! Real programs from Debian packages, run the way their official images run them.

use std::fs;

use cluster_tests::{
    Host, debian_tar,
    line::{contains_all, docker, try_docker},
    wait_for,
};

/// Returns a host with the image that `tests/images.sh NAME` builds, under the same name.
pub(crate) fn host_with_image(name: &str) -> Host {
    let mut host = Host::new().unwrap();
    host.start();
    let tar = debian_tar(name).unwrap();
    host.shoal(&["import", tar.to_str().unwrap(), name]);
    host
}

/// Runs docker with the words of `line`, followed by one argument that may contain spaces.
#[track_caller]
pub(crate) fn docker_with(host: &Host, line: &str, last: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().chain([last]).collect();
    host.docker(&words)
}

/// The programs share one test because importing their image takes longer than running them.
#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn containers_can_run_common_server_software() {
    let host = host_with_image("programs");
    java_reads_its_limits(&host);
    nginx_runs_unprivileged_and_reloads(&host);
    postgresql_recovers_its_data_after_a_kill(&host);
}

fn java_reads_its_limits(host: &Host) {
    let java = "run --rm --memory 256m --cpus 1 programs java -XshowSettings:system -XX:+PrintFlagsFinal -version";
    let output = try_docker(host, java);
    let settings = output.stderr.clone();
    let flags = output.success(java);
    contains_all(
        &settings,
        &["Effective CPU Count: 1\n", "Memory Limit: 256.00M\n"],
    );
    let heap = flags.lines().find_map(|line| {
        let (_, value) = line.split_once(" MaxHeapSize ")?;
        value.split_whitespace().nth(1)?.parse::<u64>().ok()
    });
    // Without container support, the JVM takes a quarter of the host's memory.
    assert!(heap.is_some_and(|bytes| bytes <= 128 << 20), "{heap:?}");
}

fn nginx_runs_unprivileged_and_reloads(host: &Host) {
    let configure = |answer: &str| {
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let temporary = temporary.map(|kind| format!("{kind}_temp_path /tmp/{kind};"));
        let config = format!(
            "daemon off; pid /tmp/nginx.pid; events {{}}
             http {{ access_log /dev/stdout; {} server {{ listen 8080; return 200 {answer}; }} }}",
            temporary.concat()
        );
        fs::write(host.path("nginx.conf"), config).unwrap();
    };
    let answers = |expected: &str| {
        let page = || host.get("http://127.0.0.1:8080/path");
        wait_for("nginx", page, |page| page.as_deref() == Ok(expected)).unwrap();
    };
    configure("first");
    docker(
        host,
        &format!(
            "run --detach --name web --user www-data --read-only --tmpfs /tmp --cap-drop ALL \
             --security-opt no-new-privileges --stop-signal QUIT --publish 8080:8080 \
             --volume {}:/etc/nginx/nginx.conf:ro programs nginx -e stderr",
            host.path("nginx.conf")
        ),
    );
    answers("first");
    configure("second");
    docker(host, "kill --signal HUP web");
    answers("second");
    docker(host, "stop -t 50 web");
    assert_eq!(docker(host, "wait web"), "0\n");
    contains_all(&docker(host, "logs web"), &["\"GET /path HTTP/1.1\" 200"]);
}

/// Starts as root, gives the volume to `postgres`, and drops privileges.
const POSTGRES: &str = r#"
set -e
PATH=/usr/lib/postgresql/15/bin:$PATH
mkdir -p /run/postgresql
chown postgres:postgres "$PGDATA" /run/postgresql
chmod 700 "$PGDATA"
as="setpriv --reuid postgres --regid postgres --init-groups"
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    $as initdb --auth trust --no-sync
    echo "host all all all trust" >>"$PGDATA/pg_hba.conf"
fi
exec $as postgres -c listen_addresses='*' -c jit=off
"#;

fn postgresql_recovers_its_data_after_a_kill(host: &Host) {
    let start = || {
        let run = "run --detach --name db --network back --volume data:/data --env PGDATA=/data --stop-signal INT \
                   --health-cmd /usr/lib/postgresql/15/bin/pg_isready --health-interval 200ms --health-start-period 60s \
                   --health-start-interval 200ms programs sh -c";
        docker_with(host, run, POSTGRES);
        let health = || docker(host, "inspect --format {{.State.Health.Status}} db");
        wait_for("PostgreSQL", health, |health| health == "healthy\n");
    };
    let query = |sql: &str| {
        let psql = "run --rm --network back programs /usr/lib/postgresql/15/bin/psql -h db -U postgres -qAtc";
        docker_with(host, psql, sql)
    };
    docker(host, "network create back");
    start();
    query("create table orders as select generate_series(1, 1000) as id");
    docker(host, "rm --force db");
    start();
    assert_eq!(query("select sum(id) from orders"), "500500\n");
    let dump = "exec --user postgres db /usr/lib/postgresql/15/bin/pg_dump";
    contains_all(&docker(host, dump), &["CREATE TABLE public.orders"]);
    docker(host, "stop -t 50 db");
    assert_eq!(docker(host, "wait db"), "0\n");
    let log = try_docker(host, "logs db").stderr;
    contains_all(&log, &["automatic recovery", "system is shut down"]);
}
