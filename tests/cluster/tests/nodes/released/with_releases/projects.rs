//! Projects of the previous release after an upgrade, and after a downgrade.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::Stdio,
};

use cluster_tests::{
    Cluster, Host, binary,
    line::{contains_all, load_busybox, shoal, try_shoal},
    wait_for,
};
use tempfile::TempDir;

use super::{previous_release, restart};

const COMPOSE: &str = "
name: shop
x-restore-points: all
x-quick: &quick {restart: always, stop_signal: SIGKILL, deploy: {update_config: {monitor: 200ms}}}
volumes: {rows: , uploads: }
secrets: {key: {file: key}}
services:
  db:
    <<: *quick
    image: busybox:1
    command: sleep 9999
    environment: [PASSWORD]
    secrets: [key]
    volumes: ['rows:/data']
  web:
    <<: *quick
    build: .
    command: httpd -fh /data
    depends_on: [db]
    volumes: ['uploads:/data', './key:/shipped:ro']
    x-routes: ['http://shop.test:80']
";

struct Shop {
    cluster: Cluster,
    released: PathBuf,
    file: String,
    _programs: TempDir,
}

impl Shop {
    /// Deploys the project with the previous release.
    fn new() -> Self {
        let programs = tempfile::tempdir().unwrap();
        let released = previous_release(programs.path());
        let cluster = Cluster::with_hosts(2, |_, mut host| {
            host.set_binary(&released);
            Ok(host)
        });
        cluster.form(1);

        let host = cluster.host(0);
        // A daemon that starts slowly on a busy machine must keep its tasks.
        shoal(host, "swarm update --dispatcher-heartbeat 20s");
        load_busybox(host);
        fs::create_dir(host.path("shop")).unwrap();
        let dockerfile = "FROM busybox:1\nENV RELEASE=1\n";
        for (name, text) in [
            ("compose.yaml", COMPOSE),
            ("Dockerfile", dockerfile),
            ("key", "key\n"),
        ] {
            fs::write(host.path(&format!("shop/{name}")), text).unwrap();
        }

        let file = host.path("shop/compose.yaml");
        let shop = Self {
            cluster,
            released,
            file,
            _programs: programs,
        };
        shop.project("env set PASSWORD=stored");
        shop.deploy("shop");
        shop.exec("shop_db", "echo row >/data/rows");
        shop.exec("shop_web", "echo page >/data/index.html");
        shop
    }

    fn host(&self) -> &Host {
        self.cluster.host(0)
    }

    #[track_caller]
    fn project(&self, line: &str) -> String {
        shoal(self.host(), &format!("project -f {} {line}", self.file))
    }

    #[track_caller]
    fn deploy(&self, name: &str) -> String {
        shoal(
            self.host(),
            &format!("deploy --safe --no-check -f {} -p {name}", self.file),
        )
    }

    #[track_caller]
    fn exec(&self, service: &str, script: &str) -> String {
        let exec = || {
            self.host()
                .try_shoal(&["exec", service, "sh", "-ec", script])
        };
        wait_for(script, exec, |output| output.status.success()).stdout
    }

    fn upgrade(&mut self) {
        self.cluster.is_upgraded();
        self.install(&binary());
    }

    fn install(&mut self, program: &Path) {
        for host in self.cluster.hosts_mut() {
            restart(host, program);
        }

        let nodes = || {
            try_shoal(
                self.host(),
                "node ls --format {{.Status}}/{{.EngineVersion}}",
            )
            .stdout
        };
        let version = shoal(self.host(), "version --format {{.Client.Version}}");
        let ready = format!("Ready/{}", version.trim());
        wait_for(&ready, nodes, |nodes| nodes.matches(&ready).count() == 2);
    }

    /// Kills a rename to `store` when it has copied one volume, and begins the other.
    fn kill_rename(&self) {
        let host = self.host();
        let mut rename = host
            .in_network(&self.released)
            .args(["--host", &host.socket(), "project", "-f", &self.file])
            .args(["rename", "--yes", "store"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();

        let mut lines = BufReader::new(rename.stdout.take().unwrap()).lines();
        let is_copying = lines.any(|line| line.unwrap() == "Copying volume shop_uploads");
        rename.kill().unwrap();
        rename.wait().unwrap();
        assert!(
            is_copying && lines.next().is_none(),
            "the kill missed the copy"
        );
    }

    #[track_caller]
    fn assert_runs_as(&self, name: &str) {
        let client = self.cluster.client();
        assert_eq!(
            client.wait_routed(self.cluster.addr(0), &["http://shop.test"]),
            "page\n"
        );
        let script = "cat /data/rows /run/secrets/key; echo $PASSWORD";
        assert_eq!(
            self.exec(&format!("{name}_db"), script),
            "row\nkey\nstored\n"
        );
    }
}

/// Continues an unfinished rename with `flags`, after which the project `live` has all data.
fn continue_rename(flags: &str, live: &str, other: &str) {
    const CHECKSUM: &str = "cat /data/* /shipped | md5sum";

    let mut shop = Shop::new();
    // These files make the copy last much longer than the kill takes.
    let fill = "head -c 32000000 /dev/urandom >/data/large; for n in $(seq 2000); do echo $n >/data/$n; done";
    shop.exec("shop_web", fill);
    let uploads = shop.exec("shop_web", CHECKSUM);
    shop.kill_rename();

    shop.upgrade();
    shop.project(&format!("rename --yes {flags} store"));
    shop.project(&format!("-p {other} rm --volumes --yes"));

    shop.assert_runs_as(live);
    assert_eq!(shop.exec(&format!("{live}_web"), CHECKSUM), uploads);
    shop.deploy(live);
    shop.assert_runs_as(live);
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn a_rename_that_the_previous_release_left_unfinished_can_be_finished() {
    continue_rename("", "store", "shop");
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn a_rename_that_the_previous_release_left_unfinished_can_be_undone() {
    continue_rename("--undo", "shop", "store");
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn an_unchanged_project_restarts_nothing_after_an_upgrade_or_a_downgrade() {
    let mut shop = Shop::new();
    shop.project("restart web");
    let tasks =
        |shop: &Shop| ["shop_db", "shop_web"].map(|name| shop.cluster.wait_running(0, name, 1));
    let before = tasks(&shop);

    shop.upgrade();
    contains_all(&shop.deploy("shop"), &["No changes"]);

    shop.assert_runs_as("shop");
    assert_eq!(tasks(&shop), before);

    // The previous release must also read what this build has written.
    shoal(shop.host(), "service create --name more shoal/hello");
    shop.install(&shop.released.clone());
    contains_all(&shop.deploy("shop"), &["No changes"]);

    shop.assert_runs_as("shop");
    shop.cluster.wait_running(0, "more", 1);
    assert_eq!(tasks(&shop), before);
}
