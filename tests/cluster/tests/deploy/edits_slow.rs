//! Real databases go through each kind of edit on three nodes, and lose no row.

use std::fs;

use cluster_tests::{
    Cluster, Host, Output, Runbook, debian_tar,
    line::{refused, shoal, try_shoal},
    wait_for,
};
use serde_json::json;

const POSTGRES: &str = r"
chown 999 $PGDATA; chmod 700 $PGDATA
exec su -m postgres -c '[ -s $PGDATA/PG_VERSION ] || initdb --auth trust --no-sync; exec postgres -k /tmp -c shared_buffers=16MB'";
const MARIADB: &str = "exec /opt/mariadb/sbin/mariadbd --no-defaults --basedir=/opt/mariadb --datadir=/var/lib/mysql \
    --user=root --skip-grant-tables --socket=/tmp/mysql.sock --innodb-log-file-size=8M";
const REDIS: &str = "exec redis-server --dir /data";

const COMPOSE: &str = r"
name: shop
x-common: &common {restart: always, deploy: {update_config: {monitor: 1s}}}
x-check: &check {interval: 500ms, retries: 300}
services:
  pg-1:
    <<: *common
    image: postgres:15
    volumes: ['pg-a:/var/lib/postgresql/data']
    healthcheck: {<<: *check, test: pg_isready}
  maria-1:
    <<: *common
    image: mariadb:10.11
    volumes: ['./maria:/var/lib/mysql']
    healthcheck: {<<: *check, test: mariadb -e 'do 1'}
  redis-1:
    <<: *common
    image: redis:7
    volumes: []
    healthcheck: {<<: *check, test: redis-cli ping}
  web: {<<: *common, image: busybox, command: sleep 9999, stop_grace_period: 0s, depends_on: [redis-1]}
volumes: {pg-a: , pg-b: , maria-a: , maria-b: , redis-a: , redis-b: }
";

/// Builds images that behave as the official ones do.
fn build_images(host: &Host) {
    host.shoal(&[
        "import",
        debian_tar("databases").unwrap().to_str().unwrap(),
        "busybox",
    ]);
    let context = host.path("image");
    fs::create_dir(&context).unwrap();

    for (tag, directory, script, volume, signal) in [
        (
            "postgres:15",
            "postgresql-15",
            POSTGRES,
            "/var/lib/postgresql/data",
            "INT",
        ),
        (
            "postgres:16",
            "postgresql-16",
            POSTGRES,
            "/var/lib/postgresql/data",
            "INT",
        ),
        (
            "mariadb:10.11",
            "mariadb",
            MARIADB,
            "/var/lib/mysql",
            "TERM",
        ),
        ("redis:7", "redis-server-7.2", REDIS, "/data", "TERM"),
        ("redis:8", "redis-server-8", REDIS, "/data", "TERM"),
    ] {
        let dockerfile = format!(
            "FROM busybox\nENV PATH=/opt/{directory}/bin:/bin PGDATA={volume} PGHOST=/tmp MYSQL_UNIX_PORT=/tmp/mysql.sock\n\
             VOLUME {volume}\nSTOPSIGNAL SIG{signal}\nCMD {}",
            json!(["sh", "-c", script])
        );
        fs::write(format!("{context}/Dockerfile"), dockerfile).unwrap();
        shoal(host, &format!("build --quiet --tag {tag} {context}"));
    }
}

struct Shop<'a> {
    host: &'a Host,
    compose: String,
    file: String,
    rows: u32,
}

impl Shop<'_> {
    fn try_deploy(&self, edits: &[(&str, &str)], flags: &str) -> (String, Output) {
        let compose = edits.iter().fold(self.compose.clone(), |text, (from, to)| {
            assert!(text.contains(from), "{from}");
            text.replace(from, to)
        });
        fs::write(&self.file, &compose).unwrap();
        (
            compose,
            try_shoal(self.host, &format!("deploy -f {} {flags}", self.file)),
        )
    }

    #[track_caller]
    fn deploy(&mut self, edits: &[(&str, &str)], flags: &str) {
        let (compose, output) = self.try_deploy(edits, flags);
        output.success(flags);
        self.compose = compose;
        self.add_row();
    }

    /// Adds a row to each database, and checks that it has all earlier ones.
    #[track_caller]
    fn add_row(&mut self) {
        self.rows += 1;
        let sql = "create table if not exists orders (n int); insert into orders values (1); select count(*) from orders";
        let services = shoal(self.host, "service ls --format {{.Name}}");
        assert_eq!(services.lines().count(), 4, "{services}");

        for (prefix, script) in [
            ("shop_pg", format!("psql -qAt -U postgres -c '{sql}'")),
            (
                "shop_maria",
                format!("mariadb -N -e 'create database if not exists shop; use shop; {sql}'"),
            ),
            ("shop_redis", "redis-cli rpush orders 1".to_owned()),
        ] {
            let task = format!(
                "{}.1",
                services
                    .lines()
                    .find(|name| name.starts_with(prefix))
                    .unwrap()
            );
            assert_eq!(
                self.host
                    .shoal(&["exec", &task, "sh", "-c", &script])
                    .trim(),
                self.rows.to_string(),
                "{task}"
            );
        }
    }

    /// Drains the node of Redis, whose data started as an anonymous volume.
    fn drain(&mut self, service: &str) {
        let tasks = || {
            shoal(
                self.host,
                "stack ps --filter desired-state=running --format {{.Name}},{{.Node}},{{.CurrentState}} shop",
            )
        };
        let before = tasks();
        let node = before
            .lines()
            .find(|line| line.starts_with(service))
            .unwrap()
            .split(',')
            .nth(1)
            .unwrap();

        shoal(
            self.host,
            &format!("node update --availability drain {node}"),
        );
        wait_for("the drain", tasks, |now| {
            now.matches("Running").count() == 4 && !now.contains(node)
        });
        shoal(
            self.host,
            &format!("node update --availability active {node}"),
        );
        self.add_row();
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn postgres_mariadb_and_redis_keep_their_rows_through_each_edit() {
    let cluster = Cluster::with_hosts(3, |_, host| Ok(host.with_short_log()));
    cluster.form(3);
    let host = cluster.host(0);
    build_images(host);
    fs::create_dir_all(host.path("shop/deploy")).unwrap();
    let mut shop = Shop {
        host,
        compose: COMPOSE.to_owned(),
        file: host.path("shop/compose.yaml"),
        rows: 0,
    };
    shop.deploy(&[], "--safe");

    shop.deploy(&[("-1", "-2")], "--safe");
    shop.drain("shop_redis");
    shop.deploy(&[("-2", "-1")], "--safe --rollback");
    let broken = ("sleep 9999", "/missing");
    refused(
        &shop.try_deploy(&[("-1", "-3"), broken], "--safe").1,
        "previous versions",
    );
    shop.add_row();

    shop.file = host.path("shop/deploy/compose.yaml");
    shop.deploy(&[("./maria", "../maria")], "--safe");
    let named = [("../maria", "maria-a"), ("[]", "['redis-a:/data']")];
    refused(&shop.try_deploy(&named, "--safe").1, "--carry-data");
    shop.deploy(&named, "--safe --carry-data");
    shop.drain("shop_redis");

    for (edit, hazard) in [
        (("-a:/", "-b:/"), "detach:shop_pg-a"),
        (("-a:/", "-a:/mistaken/"), "detach:shop_pg-a"),
        (("    volumes:", "    x-volumes:"), "detach:shop_maria"),
        (
            ("postgres:15", "postgres:16"),
            "upgrade:shop_pg-1=postgres:16",
        ),
        (
            ("mariadb:10.11", "mariadb:10.6"),
            "downgrade:shop_maria-1=mariadb:10.6",
        ),
        (("deploy: {", "deploy: {replicas: 2, "), "writers:shop_pg-a"),
    ] {
        refused(&shop.try_deploy(&[edit], "--safe").1, hazard);
    }
    shop.deploy(&[("-a:/", "-b:/"), ("-1", "-4")], "--safe --carry-data");

    let emptied = [("-b:", "-empty:")];
    let flags = cluster_tests::line::suggested_flags(&shop.try_deploy(&emptied, "--yes").1);
    let accepted = shop.try_deploy(&emptied, &format!("--yes {flags}"));
    accepted.1.success("--accept");
    // The databases have since written to the new volumes.
    let flags = cluster_tests::line::suggested_flags(&shop.try_deploy(&[], "--yes --rollback").1);
    shop.deploy(&[], &format!("--yes --rollback {flags}"));

    let upgrade = ("redis:7", "redis:8");
    refused(
        &shop
            .try_deploy(
                &[upgrade, broken],
                "--yes --accept upgrade:shop_redis-4=redis:8",
            )
            .1,
        "shop_redis-4 keeps its new image",
    );
    refused(
        &shop.try_deploy(&[], "--safe").1,
        "downgrade:shop_redis-4=redis:7",
    );
    shop.deploy(&[upgrade], "--safe");
    shoal(host, "project -p shop restart");
    shop.add_row();
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_guide_upgrades_postgres_and_keeps_a_way_back() {
    let mut host = Host::local();
    build_images(&host);
    let page = Runbook::read("docs/postgres-upgrade.md").unwrap();
    let scripts: Vec<&str> = page.scripts().collect();
    let [start, upgrade @ .., back] = &scripts[..] else {
        panic!("{scripts:?}")
    };
    let query = |host: &mut Host, sql: &str| {
        host.operate(
            &format!("shoal project exec db psql -qAt -U postgres -c \"{sql}\""),
            &[],
        )
    };
    let state = "select count(*), current_setting('server_version_num')::int / 10000 from orders";

    host.operate(start, &[]);
    query(
        &mut host,
        "create role clerk; create table orders as select generate_series(1, 1000); grant select on orders to clerk",
    );
    for script in upgrade {
        host.operate(script, &[]);
    }
    assert_eq!(query(&mut host, state), "1000|16\n");

    host.operate(back, &[]);
    assert_eq!(query(&mut host, state), "1000|15\n");
}
