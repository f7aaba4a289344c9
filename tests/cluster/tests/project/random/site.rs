//! The cluster, its application, and the visitor's requests.

use std::{
    collections::BTreeMap,
    fs,
    io::{Read as _, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::{Command, Stdio},
    sync::{
        Mutex, MutexGuard, PoisonError, RwLock,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use cluster_tests::{Cluster, binary, busybox_tar, line::shoal, wait_for};
use serde_json::Value;
use tempfile::TempDir;

use super::oracle::{Oracle, Page};

pub(super) const NODES: usize = 3;

/// The result of a command, with both of its output streams.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) is_ok: bool,
    pub(super) text: String,
}

impl Outcome {
    /// Parses the output of `--format json`.
    pub(super) fn rows(&self) -> Vec<Value> {
        self.text
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect()
    }
}

pub(super) struct Site {
    cluster: RwLock<Cluster>,
    /// Has the backups, and a checkout for each user.
    directory: TempDir,

    is_protected: bool,
    oracle: Mutex<Oracle>,
    serial: AtomicU32,
    counts: Mutex<BTreeMap<&'static str, u32>>,
}

impl Site {
    pub(super) fn new(is_protected: bool) -> Self {
        let cluster = Cluster::with_hosts(NODES, |_, host| {
            Ok(host.with_short_log().with_args(&["--min-free-disk", "0"]))
        });
        cluster.form(NODES);
        // A daemon that restarts slowly on a busy machine must not count as a lost node.
        shoal(cluster.host(0), "swarm update --dispatcher-heartbeat 20s");
        import(
            &cluster,
            "postgres:15",
            "bin/postgres",
            include_str!("database.sh"),
        );
        import(
            &cluster,
            "site",
            "www/cgi-bin/index.cgi",
            include_str!("site.sh"),
        );

        let directory = tempfile::tempdir().unwrap();
        for name in ["backups", "user0", "user1", "user2"] {
            fs::create_dir(directory.path().join(name)).unwrap();
        }
        let path = directory.path().display();
        shoal(
            cluster.host(0),
            &format!("backup init {path}/backups --recovery-file {path}/key"),
        );

        Self {
            cluster: RwLock::new(cluster),
            directory,
            is_protected,
            oracle: Mutex::new(Oracle::new()),
            serial: AtomicU32::new(100_000),
            counts: Mutex::default(),
        }
    }

    pub(super) fn oracle(&self) -> MutexGuard<'_, Oracle> {
        self.oracle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a new number for a write, a release or a name.
    pub(super) fn serial(&self) -> u32 {
        self.serial.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn count(&self, event: &'static str) {
        *self.counts.lock().unwrap().entry(event).or_default() += 1;
    }

    pub(super) fn summary(&self) -> String {
        let writes = self.oracle().acknowledged.len();
        format!(
            "{writes} acknowledged writes, {:?}",
            self.counts.lock().unwrap()
        )
    }

    /// Returns the directory of the user who works on `node`.
    pub(super) fn checkout(&self, node: usize) -> PathBuf {
        self.directory.path().join(format!("user{node}"))
    }

    pub(super) fn write_compose_file(&self, node: usize, name: &str) {
        let protection = if self.is_protected {
            "{x-protect: true}"
        } else {
            "{}"
        };
        let text = include_str!("compose.yaml")
            .replace("NAME", name)
            .replace("PROTECTION", protection);
        fs::write(self.checkout(node).join("compose.yaml"), text).unwrap();
    }

    pub(super) fn command(&self, node: usize, line: &str) -> Command {
        let cluster = self.cluster.read().unwrap();
        let host = cluster.host(node);
        // A shell's background job ignores SIGINT, and its children would inherit that.
        let mut command = host.in_network("env");
        command
            .arg("--default-signal=INT")
            .arg(binary())
            .args(["--host", &host.socket()])
            .args(line.split_whitespace())
            .current_dir(self.checkout(node))
            .env("HOME", self.directory.path())
            .stdin(Stdio::null());
        command
    }

    /// Runs a command that changes nothing, without printing it.
    pub(super) fn query(&self, line: &str) -> Outcome {
        self.query_on(0, line)
    }

    fn query_on(&self, node: usize, line: &str) -> Outcome {
        let output = self.command(node, line).output().unwrap();
        Outcome {
            is_ok: output.status.success(),
            text: String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        }
    }

    /// Repeats a query until it succeeds, as it does after an election.
    #[track_caller]
    pub(super) fn read(&self, line: &str) -> Outcome {
        wait_for(line, || self.query(line), |outcome| outcome.is_ok)
    }

    /// Returns the name of the project that has the site's route.
    pub(super) fn name(&self) -> String {
        let service = self.read("route ls --format {{.Service}}").text;
        service
            .split_once("_web")
            .expect("the site has a route")
            .0
            .to_owned()
    }

    /// Returns the release in an image, if a node has that image.
    pub(super) fn release_of(&self, image: &str) -> Option<u32> {
        (0..NODES).find_map(|node| {
            let text = self.query_on(node, &format!("image inspect {image}")).text;
            text.split_once("\"RELEASE=")?
                .1
                .split('"')
                .next()?
                .parse()
                .ok()
        })
    }

    /// Saves most of restic's CPU time in the repositories that exist.
    pub(super) fn cheapen_backup_keys(&self) {
        let script = include_str!("../../faults/year_slow/cheap_keys.py");
        let mut python = Command::new("/usr/bin/python3");
        python
            .args(["-c", script, "backups", "key"])
            .current_dir(&self.directory);
        assert!(python.status().unwrap().success());
    }

    pub(super) fn kill_and_restart_daemon(&self, node: usize) {
        let mut cluster = self.cluster.write().unwrap();
        cluster.host_mut(node).kill_daemon();
        cluster.host_mut(node).start();
        cluster.wait_ready(node, NODES);
    }

    /// Tries one write through a node's router, and returns the page if it is acknowledged.
    pub(super) fn visit(&self) -> Option<Page> {
        let write = self.serial();
        let mut stream = {
            let cluster = self.cluster.read().ok()?;
            let router = (cluster.addr(write as usize % NODES), 80);
            cluster.client().connect(router.into(), 1).ok()?.pop()?
        };
        stream.set_read_timeout(Some(Duration::from_secs(3))).ok()?;

        let request = format!("GET /?{write} HTTP/1.0\r\nHost: shop.test\r\n\r\n");
        let mut response = String::new();
        stream.write_all(request.as_bytes()).ok()?;
        stream.read_to_string(&mut response).ok()?;

        let page = Page::parse(&response)?;
        self.oracle().acknowledge(write);
        Some(page)
    }
}

/// Imports BusyBox with one more program. Each node gets another image ID, so the second user's
/// deployments also replace the database.
fn import(cluster: &Cluster, image: &str, path: &str, script: &str) {
    cluster.import(image, |directory| {
        let file = directory.join("rootfs").join(path);
        fs::create_dir_all(file.parent().unwrap())?;
        fs::write(&file, script)?;
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755))?;
        busybox_tar(directory)
    });
}
