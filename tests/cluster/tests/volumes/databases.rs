//! PostgreSQL keeps its data in a cluster, and the recipes of `docs/state.md` and `docs/backup.md`
//! work. `databases_slow` has the long form.

use std::{fs, net::SocketAddr, thread};

use cluster_tests::{
    Cluster, Host, Inserts, Runbook, debian_tar,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};
use serde_json::json;

/// Starts PostgreSQL as its official image does, and initializes an empty volume.
///
/// The volume stores a start counter, and each start appends its value to a ledger outside the
/// volume. A repeated number in the ledger reveals a start on an empty or outdated volume.
pub(crate) const POSTGRES: &str = r#"
set -e
mkdir -p /var/run/postgresql
chown postgres:postgres "$PGDATA" /var/run/postgresql
chmod 700 "$PGDATA"
as="setpriv --reuid postgres --regid postgres --init-groups"
starts=$(ls "$PGDATA" | grep -c '^start-' || true)
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    $as initdb --auth trust --no-sync
    echo "host all all all trust" >>"$PGDATA/pg_hba.conf"
fi
$as touch "$PGDATA/start-$starts"
if [ -d /ledger ]; then echo "$starts" >>/ledger/starts; fi
rm -f "$PGDATA/postmaster.pid"
$as postgres -c listen_addresses='*' -c jit=off -c shared_buffers=16MB &
server=$!
trap 'sleep "${STOP_DELAY:-0}"; kill -INT $server; wait $server; exit' TERM
wait $server
"#;

/// The service `db` of the manual, on three managers and under write load.
pub(crate) struct Database {
    pub(crate) inserts: Inserts,
    pub(crate) cluster: Cluster,
    ledger: tempfile::TempDir,
}

impl Database {
    pub(crate) fn start() -> Self {
        let mut cluster = Cluster::with_hosts(3, |_, host| Ok(host.with_short_log()));
        import_postgres(&cluster);
        cluster.form(3);
        let page = Runbook::read("docs/state.md").unwrap();
        let create = page.block("Run a database", "on a manager");
        cluster.host_mut(0).operate(create, &[]);
        let host = cluster.host(0);
        let is_ready = || try_shoal(host, "exec db.1 pg_isready").status.success();
        wait_for("PostgreSQL", is_ready, |is_ready| *is_ready);

        let ledger = tempfile::tempdir().unwrap();
        let update = format!(
            "service update --detach --publish-add 5432:5432 --restart-delay 200ms --update-monitor 200ms \
             --mount-add type=bind,source={},target=/ledger db",
            ledger.path().display()
        );
        shoal(host, &update);
        let servers = (0..3).map(|i| SocketAddr::from((cluster.addr(i), 5432)));
        let inserts = Inserts::start(cluster.client(), servers.collect());
        let database = Self {
            inserts,
            cluster,
            ledger,
        };
        wait_for(
            "the update",
            || database.starts(),
            |starts| !starts.is_empty(),
        );
        database.check("the first update");
        database
    }

    /// Returns the ledger, which has the volume's start counter at each start of PostgreSQL.
    pub(crate) fn starts(&self) -> Vec<u64> {
        let text = fs::read_to_string(self.ledger.path().join("starts")).unwrap_or_default();
        text.lines().map(|line| line.parse().unwrap()).collect()
    }

    /// Checks that the database accepts writes, has every committed row, and has only ever started on current data.
    #[track_caller]
    pub(crate) fn check(&self, after: &str) {
        self.inserts.wait_for_progress(after);
        let starts = self.starts();
        let is_current = starts[0] > 0 && starts.is_sorted_by(|a, b| a < b);
        assert!(
            is_current,
            "a start on an empty or outdated volume after {after}: {starts:?}"
        );
    }

    /// Returns a column of `volume ls --cluster`; empty while the host has no leader.
    pub(crate) fn column(&self, via: usize, volume: &str, column: &str) -> String {
        let list =
            format!("volume ls --cluster --filter name=^{volume}$ --format {{{{.{column}}}}}");
        try_shoal(self.cluster.host(via), &list)
            .stdout
            .trim()
            .to_owned()
    }

    #[track_caller]
    pub(crate) fn home_of(&self, volume: &str) -> usize {
        let look = || {
            let home = self.column(0, volume, "Home");
            (0..3).find(|i| Cluster::hostname(*i) == home)
        };
        wait_for("the volume's home", look, Option::is_some).unwrap()
    }

    pub(crate) fn home(&self) -> usize {
        self.home_of("db-data")
    }

    /// Runs `action`, waits until PostgreSQL has started again, and checks the data.
    #[track_caller]
    pub(crate) fn restarted_by(&self, what: &str, action: impl FnOnce()) {
        let before = self.starts().len();
        action();
        wait_for(
            &format!("a start after {what}"),
            || self.starts(),
            |starts| starts.len() > before,
        );
        self.check(what);
    }

    pub(crate) fn update(&self, round: usize) {
        let home = self.home();
        let update = format!(
            "service update --detach --update-order start-first --env-add ROUND={round} db"
        );
        self.restarted_by("an update", || drop(shoal(self.cluster.host(0), &update)));
        assert_eq!(self.home(), home);
    }

    pub(crate) fn set_availability(&self, node: usize, availability: &str) {
        let update = format!(
            "node update --availability {availability} {}",
            Cluster::hostname(node)
        );
        shoal(self.cluster.host(0), &update);
    }

    pub(crate) fn drain(&self) {
        let home = self.home();
        self.restarted_by("a drain", || self.set_availability(home, "drain"));
        assert_ne!(self.home(), home);
        self.set_availability(home, "active");
    }

    fn run_recipe(&mut self, via: usize, heading: &str, place: &str) -> String {
        let page = Runbook::read("docs/backup.md").unwrap();
        let script = page.block(heading, place);
        self.cluster.host_mut(via).operate(script, &[])
    }

    /// Counts the orders up to `last`.
    fn count_orders(&self, database: &str, last: u64) -> u64 {
        let sql = format!("select count(*) from orders where id <= {last}");
        let psql = [
            "exec", "db.1", "psql", "-U", "postgres", "-d", database, "-Atc", &sql,
        ];
        let look = || self.cluster.host(0).try_shoal(&psql);
        let output = wait_for("a query", look, |output| output.status.success());
        output.stdout.trim().parse().unwrap()
    }
}

pub(crate) fn import_postgres(cluster: &Cluster) {
    let tar = debian_tar("postgres").unwrap();
    let command = format!("CMD {}", json!(["sh", "-c", POSTGRES]));
    let env = "ENV PGDATA=/var/lib/postgresql/data PATH=/usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    let import = [
        "import",
        "--change",
        env,
        "--change",
        &command,
        tar.to_str().unwrap(),
        "postgres:15",
    ];
    thread::scope(|scope| {
        for host in cluster.hosts() {
            scope.spawn(|| host.shoal(&import));
        }
    });
}

#[test]
fn postgresql_keeps_its_rows_when_its_volume_is_moved_or_restored() {
    let mut database = Database::start();
    database.drain();

    // The archive comes from another node, while rows are being written.
    let via = (database.home() + 1) % 3;
    let saved = database.inserts.committed();
    database.run_recipe(via, "Export a volume", "on a manager: back up");
    database.check("an export");

    // The restored database lacks the later rows, so the load's own checks end here.
    let starts = database.starts().len();
    database.run_recipe(via, "Import an archive", "on a manager: restore");
    wait_for(
        "the restored database",
        || database.starts(),
        |all| all.len() > starts,
    );
    assert_eq!(database.count_orders("postgres", saved), saved);
    assert_eq!(database.home_of("db-restored"), via);
}

/// Called by the slow tier.
pub(crate) fn a_scheduled_dump_is_restored(database: &mut Database) {
    let saved = database.inserts.committed();
    database.run_recipe(0, "Nightly dumps", "on a manager: schedule");
    database.run_recipe(0, "Nightly dumps", "on a manager: restore");
    assert_eq!(database.count_orders("restored", saved), saved);
}

#[test]
fn a_volume_import_is_atomic() {
    let host = Host::local();
    load_busybox(&host);
    let fill = "echo order >/d/rows; head -c 3000000 /dev/urandom >/d/big; chown -R 33:33 /d; chmod 700 /d";
    host.shoal(&[
        "run",
        "--rm",
        "-v",
        "data:/d",
        "busybox:1",
        "sh",
        "-c",
        fill,
    ]);
    shoal(
        &host,
        "run --detach --name writer -v data:/d busybox:1 sleep 600",
    );
    let (whole, cut) = (host.path("whole.tar"), host.path("cut.tar"));
    shoal(
        &host,
        &format!("volume export --pause --output {whole} data"),
    );
    assert_eq!(
        shoal(&host, "inspect --format {{.State.Status}} writer"),
        "running\n"
    );

    let bytes = fs::read(&whole).unwrap();
    fs::write(&cut, &bytes[..bytes.len() - 1024]).unwrap();
    let import =
        |file: &str, name: &str| try_shoal(&host, &format!("volume import --input {file} {name}"));
    refused(&import(&cut, "copy"), "the archive is incomplete");
    refused(&import(&whole, "data"), "it is not empty");
    refused(
        &try_shoal(&host, &format!("volume export --output {cut} copy")),
        "no such volume",
    );

    assert_eq!(import(&whole, "copy").success("import"), "copy\n");
    let compare = "cmp /a/big /b/big && cat /b/rows && stat -c '%u %a' /b";
    let run = [
        "run",
        "--rm",
        "-v",
        "data:/a",
        "-v",
        "copy:/b",
        "busybox:1",
        "sh",
        "-c",
        compare,
    ];
    assert_eq!(host.shoal(&run), "order\n33 700\n");
    shoal(&host, "rm --force writer");
}

#[test]
fn a_manager_can_administer_volumes_on_other_nodes() {
    let cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    let create = |options: &str| {
        try_shoal(
            host,
            &format!("service create --detach --stop-grace-period 0s {options} shoal/hello"),
        )
    };
    let listed = |expected: &str| {
        let list = "volume ls --cluster --filter name=data --format {{.Home}}|{{.Status}}|{{.Services}}|{{.Copies}}";
        wait_for(
            "the volume list",
            || shoal(host, list),
            |list| list.trim() == expected,
        );
    };
    refused(
        &create("--label shoal.volumes=folow"),
        "expected follow, stay or any",
    );
    refused(&create("--label shoal.writers=1"), "expected one or many");

    let created =
        create("--name app --constraint node.role==worker --mount source=data,target=/data");
    assert!(
        created.status.success() && created.stderr.is_empty(),
        "{created:?}"
    );
    listed("node2|ready|app|node2");
    let before = cluster.wait_running(0, "app", 1);
    shoal(
        host,
        "service update --detach --volume-policy stay --writers one app",
    );
    assert_eq!(cluster.wait_running(0, "app", 1), before);

    shoal(
        host,
        "service update --detach --constraint-rm node.role==worker app",
    );
    refused(&try_shoal(host, "volume move nothing node1"), "not found");
    contains_all(&shoal(host, "volume move data node1"), &["moved to node1"]);
    listed("node1|ready|app|node1, node2 (outdated)");
    assert_eq!(cluster.wait_running(0, "app", 1)[0].node, "node1");

    // A file that is copied into the stopped task makes the old copy worth keeping.
    let source = cluster.host(1);
    let (stopped, file) = (shoal(source, "ps --latest --quiet"), source.path("late"));
    std::fs::write(&file, "late").unwrap();
    let data = shoal(source, "volume inspect --format {{.Mountpoint}} data");
    let marker = std::path::Path::new(data.trim()).with_file_name("untouched");
    assert!(marker.exists());
    shoal(source, &format!("cp {file} {}:/data", stopped.trim()));
    assert!(!marker.exists());

    shoal(host, "service scale --detach app=0");
    wait_for(
        "the release",
        || try_shoal(host, "volume release data"),
        |output| output.status.success(),
    );
    listed("|released|app|node1 (separate), node2 (separate)");
    shoal(host, "volume home data node2");
    shoal(host, "service scale --detach app=1");
    assert_eq!(cluster.wait_running(0, "app", 1)[0].node, "node2");

    let created = create("--name cache --label shoal.volumes=prefer");
    contains_all(&created.stderr, &["prefer is the same as follow"]);
}
