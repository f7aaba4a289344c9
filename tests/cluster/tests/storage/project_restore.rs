//! `shoal project restore` and `shoal deploy --rollback --with-data`.

use std::fs;

use cluster_tests::{
    Cluster, Output, busybox_tar,
    line::{contains_all, refused, shoal, suggested_flags, try_shoal},
    wait_for,
};

/// The server migrates its data when it starts, and refuses the data of a newer version.
const SERVER: &str = r#"
[ "$(cat /data/schema || echo 0)" -le $VERSION ] || exit 3
echo $VERSION >/data/schema
trap 'while [ -e /tmp/hold ]; do sleep 0.1; done; exit' TERM
while true; do sleep 0.1; done
"#;

const COMPOSE: &str = "
name: app
volumes: {rows: PROTECT, uploads: }
secrets: {key: {file: key}}
services:
  db:
    build: .
    restart: always
    stop_grace_period: 5m
    volumes: ['rows:/data']
    deploy: {update_config: {monitor: 200ms}, placement: {constraints: [node.hostname==LAST]}}
  web:
    image: busybox
    command: sleep 9999
    restart: always
    stop_grace_period: 0s
    secrets: [key]
    environment: {COLOR: '${COLOR:-none}'}
    volumes: ['uploads:/data', /anonymous]
    depends_on: {setup: {condition: service_completed_successfully}}
    deploy: {update_config: {monitor: 200ms}, placement: {constraints: [node.hostname==FIRST]}}
  setup:
    image: busybox
    command: [sh, -c, 'printf x >>/data/setups']
    volumes: ['uploads:/data']
";

/// Each release rotates the key, and these tests restore it on purpose.
const EARLIER_SECRETS: &str = "--accept secret:key --accept secret:COLOR";

/// A project with its uploads on the first node, and its database on the last.
pub(super) struct Shop {
    pub(super) cluster: Cluster,
    /// The manager that receives the commands.
    pub(super) via: usize,
}

impl Shop {
    pub(super) fn new(cluster: Cluster, protect: &str, settings: &str) -> Self {
        cluster.import("busybox", busybox_tar);
        fs::create_dir(cluster.host(0).path("app")).unwrap();
        let compose = COMPOSE
            .replace("PROTECT", protect)
            .replace("FIRST", &Cluster::hostname(0))
            .replace("LAST", &Cluster::hostname(cluster.len() - 1));

        let shop = Self { cluster, via: 0 };
        shop.write("compose.yaml", &(compose + settings));
        shop.write("server", SERVER);
        shop.release(1);
        shop
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.cluster.host(0).path(&format!("app/{name}")), text).unwrap();
    }

    pub(super) fn attempt(&self, line: &str) -> Output {
        try_shoal(self.cluster.host(self.via), line)
    }

    #[track_caller]
    pub(super) fn run(&self, line: &str) -> String {
        shoal(self.cluster.host(self.via), line)
    }

    fn try_deploy(&self, flags: &str) -> Output {
        self.attempt(&format!(
            "deploy -f {} --yes {flags}",
            self.cluster.host(0).path("app/compose.yaml")
        ))
    }

    #[track_caller]
    pub(super) fn release(&self, version: u32) -> String {
        self.write(
            "Dockerfile",
            &format!(
                "FROM busybox\nENV VERSION={version}\nCOPY server /\nCMD [\"sh\", \"/server\"]\n"
            ),
        );
        self.write("key", &format!("key{version}"));
        self.try_deploy("--quiet").success("shoal deploy")
    }

    #[track_caller]
    pub(super) fn restore(&self, flags: &str) -> String {
        self.run(&format!("project -p app restore {flags} {EARLIER_SECRETS}"))
    }

    #[track_caller]
    pub(super) fn exec(&self, service: &str, script: &str) -> String {
        let exec = || {
            self.cluster.host(self.via).try_shoal(&[
                "exec",
                &format!("app_{service}.1"),
                "sh",
                "-c",
                script,
            ])
        };
        wait_for(script, exec, |output| output.status.success())
            .stdout
            .trim()
            .to_owned()
    }

    pub(super) fn order(&self, text: &str) {
        self.exec(
            "web",
            &format!("echo {text} | tee /data/last >/anonymous/last"),
        );
        self.exec("db", &format!("echo {text} >/data/last"));

        // A node notices the first file of an anonymous volume within about a second.
        let status = || {
            self.cluster
                .host(self.via)
                .api("GET", "/swarm/volumes", None)
        };
        wait_for("the record of the anonymous volume", status, |volumes| {
            let mut volumes = volumes.as_array().unwrap().iter();
            volumes.any(|own| {
                own["Name"].to_string().contains(".anonymous-") && own["Home"].is_object()
            })
        });
    }

    /// Returns what the application sees of its data, image, secret and variable.
    pub(super) fn view(&self) -> String {
        let db = self.exec(
            "db",
            "echo v$VERSION schema$(cat /data/schema) $(cat /data/last)",
        );
        let web = self.exec(
            "web",
            "echo $(cat /data/last /anonymous/last /run/secrets/key) $COLOR $(cat /data/setups)",
        );
        format!("{db} {web}")
    }

    /// Turns backups on, and returns the ID of a point that has the current state.
    pub(super) fn back_up(&self) -> String {
        let [target, file] = ["backups", "recovery"].map(|name| self.cluster.host(0).path(name));
        fs::create_dir(&target).unwrap();
        self.run(&format!("backup init {target} --recovery-file {file}"));
        self.run("backup run app_rows");
        self.restore("--list --quiet")
            .lines()
            .next()
            .unwrap()
            .to_owned()
    }
}

pub(super) fn return_to_a_backup(cluster: Cluster) {
    let shop = Shop::new(cluster, "", "");
    shop.run("project -p app env set --yes COLOR=red");
    shop.release(1);
    shop.order("one");
    let (first, point) = (shop.view(), shop.back_up());
    assert!(
        first.starts_with("v1 schema1 one one one key1 red"),
        "{first}"
    );
    let times = shop.restore("--list --format {{.Time}}");
    let time = times
        .lines()
        .next()
        .unwrap()
        .replacen(' ', "T", 1)
        .replace(' ', "");
    shop.run("backup off");

    shop.run("project -p app env set --yes COLOR=blue");
    shop.release(2);
    shop.order("two");
    let second = shop.view();
    refused(
        &shop.attempt(&format!("project -p app restore {EARLIER_SECRETS}")),
        "Nothing was restored",
    );
    refused(
        &shop.attempt("project -p app restore --yes --at 2h"),
        "no restore point from before",
    );

    let plan = shop.restore(&format!("--yes --at {time}"));
    contains_all(
        &plan,
        &[
            &point,
            "Replace volume app_rows",
            "are lost",
            "Return variable COLOR",
        ],
    );
    assert_eq!(shop.view(), first);
    shop.restore("--yes --undo");
    assert_eq!(shop.view(), second);

    shop.run("project -p app rm --volumes --yes");
    shop.restore("--yes");
    assert_eq!(shop.view(), first);

    // The next deployment finds the restored data and variables.
    shop.release(3);
    let next = shop.view();
    assert!(
        next.starts_with("v3 schema3 one one one key3 red"),
        "{next}"
    );
}

#[test]
fn a_project_returns_to_a_backup_even_after_its_removal() {
    return_to_a_backup(Cluster::formed(1, 1));
}

pub(super) fn roll_back_with_data(cluster: Cluster) {
    let shop = Shop::new(
        cluster,
        "{x-protect: {copies: 1}}",
        "x-restore-points: all\n",
    );
    shop.order("one");
    let first = shop.view();
    refused(
        &shop.try_deploy("--rollback --with-data"),
        "no restore point from before its last",
    );

    contains_all(&shop.release(2), &["Created restore point before-deploy-"]);
    shop.order("two");
    shop.try_deploy(&format!("--rollback --with-data {EARLIER_SECRETS}"))
        .success("the rollback");

    assert_eq!(shop.view(), first);
    contains_all(
        &shop.run("project -p app history"),
        &["restore before-deploy-"],
    );
    refused(&shop.try_deploy("--rollback"), "the project was restored");
    refused(
        &shop.try_deploy("--rollback --with-data"),
        "was changed again after its last restore point",
    );
}

#[test]
fn a_rollback_with_data_undoes_a_migration_at_the_start() {
    roll_back_with_data(Cluster::formed(1, 0));
}

#[test]
fn a_project_never_runs_partly_restored_unless_the_user_asks_for_it() {
    let shop = Shop::new(Cluster::formed(1, 0), "{x-protect: {copies: 1}}", "");
    shop.order("one");
    shop.release(2);
    shop.order("two");
    let second = shop.view();
    refused(
        &shop.try_deploy("--rollback --with-data"),
        "volume app_uploads (it is not protected",
    );

    // The node refuses to replace a volume that a container uses.
    shop.run("run --detach --name shell --network none --volume app_rows:/data busybox sleep 9999");
    // The database's volume returns together with its image, so that is no hazard.
    let partial = "--rollback --with-data --partial";
    let flags = suggested_flags(&shop.try_deploy(partial));
    assert_eq!(flags, "--accept secret:key");
    refused(
        &shop.try_deploy(&format!("{partial} {flags}")),
        "stays stopped",
    );
    wait_for(
        "the problem",
        || shop.attempt("status").stdout,
        |text| text.contains("partly restored") && text.contains(" --partial"),
    );
    refused(&shop.try_deploy("--quiet"), "is partly restored");
    assert_eq!(shop.run("ps --format {{.Names}}"), "shell\n");

    shop.run("rm --force shell");
    refused(
        &shop.attempt("project -p app restore --yes --undo"),
        "the partial restore did not replace it",
    );
    shop.restore("--yes --undo --partial");
    assert_eq!(shop.view(), second);
}
