//! Installs the cluster, and gives all threads access to it from the outside.

use std::{
    ffi::OsStr,
    fs,
    net::Ipv4Addr,
    process::{Command, Stdio},
    sync::{Mutex, atomic::AtomicUsize},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, DEADLINE, Host, Pebble, Webhook, binary, busybox_tar};
use tempfile::TempDir;

use super::{
    NODES, STEADY,
    journal::Journal,
    observers::{self, Ledger},
    work::Stream,
};

pub(super) const SHOP: &str = "shop.example.com";
const CERTIFICATE_SECONDS: u32 = 300;

pub(super) struct Site {
    pub(super) journal: Journal,
    pub(super) ledger: Mutex<Ledger>,
    pub(super) ca: Pebble,
    pub(super) webhook: Webhook,
    /// The number of the webhook's requests that have been checked.
    pub(super) checked_alerts: AtomicUsize,
    /// The working directory of all commands, with the projects and the backups.
    directory: TempDir,
    netns: String,
    sockets: Vec<String>,
    addresses: Vec<Ipv4Addr>,
}

/// A row of `shoal status`.
#[derive(Debug)]
pub(super) struct Problem {
    pub(super) kind: String,
    pub(super) object_type: String,
    pub(super) object: String,
    pub(super) message: String,
}

pub(super) fn servers() -> Cluster {
    let cluster = Cluster::with_hosts(NODES, |_, host| {
        // The first is the default, which other tests turn off. Two minutes stand for 30 days.
        let flags = ["--min-free-disk", "15", "--log-retention", "2m"];
        host.with_short_log()
            .with_args(&flags)
            .into_small_server(1024, 1)
    });
    cluster.import("busybox:1", busybox_tar);
    cluster.form(NODES);
    cluster
}

impl Site {
    pub(super) fn install(cluster: &Cluster) -> Self {
        let (client, address) = (cluster.client(), cluster.client_addr());
        let site = Self {
            journal: Journal::new(),
            ledger: Mutex::default(),
            ca: Pebble::with_lifetime(client, address, CERTIFICATE_SECONDS),
            webhook: Webhook::start(client).unwrap(),
            checked_alerts: AtomicUsize::new(0),
            directory: tempfile::tempdir().unwrap(),
            netns: client.name().to_owned(),
            sockets: cluster.hosts().iter().map(Host::socket).collect(),
            addresses: (0..NODES).map(|node| cluster.addr(node)).collect(),
        };
        site.ca.point(SHOP, &[cluster.addr(STEADY)]);
        site.write("books/compose.yaml", include_str!("books.yaml"));
        let target = site.directory.path().join("backups");
        fs::create_dir(&target).unwrap();

        for line in [
            &format!("router update {}", site.ca.flags().join(" ")),
            "network create --driver overlay backend",
            "deploy --yes --no-check -f books/compose.yaml",
            &format!("backup init {} --recovery-file key", target.display()),
            "backup run",
        ] {
            site.shoal(line).unwrap();
        }
        let script = ["-c", include_str!("cheap_keys.py"), "backups", "key"];
        output(site.command("/usr/bin/python3").args(script)).unwrap();

        for stream in Stream::ALL {
            stream.prepare(&site).unwrap();
        }
        let serves = || (0..NODES).try_for_each(|node| observers::exchange(&site, node));
        site.wait("all nodes serve the shop", serves).unwrap();
        site.wait("the set-up has left no problem", || {
            let problems = site.problems()?;
            anyhow::ensure!(problems.is_empty(), "{problems:?}");
            Ok(())
        })
        .unwrap();
        site.shoal(&format!(
            "alert add ops http://{address}:{}/",
            site.webhook.port()
        ))
        .unwrap();
        site
    }

    pub(super) fn write(&self, path: &str, text: &str) {
        let path = self.directory.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Returns a command in the client's network. A fault may leave it without an answer.
    fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.netns));
        command
            .args(["timeout", "--kill-after=5", "180"])
            .arg(program);
        command.env("DOCKER_CONFIG", self.directory.path().join("config"));
        command.current_dir(&self.directory).stdin(Stdio::null());
        command
    }

    pub(super) fn shoal_on(&self, node: usize, line: &str) -> Command {
        let mut command = self.command(binary());
        command.args(["--host", &self.sockets[node]]);
        command.args(line.split_whitespace());
        command
    }

    pub(super) fn shoal(&self, line: &str) -> Result<String> {
        output(&mut self.shoal_on(STEADY, line)).with_context(|| format!("shoal {line}"))
    }

    /// Requests a URL from the router of `node`.
    pub(super) fn get(&self, node: usize, url: &str, seconds: u32) -> Result<String> {
        let mut curl = self.command("curl");
        curl.args(["-sS", "--fail-with-body", "--noproxy", "*"]);
        curl.args(["--cacert", &self.ca.root(), "--connect-timeout", "5"]);
        curl.args(["--connect-to", &format!("::{}:", self.addresses[node])]);
        output(curl.args(["--max-time", &seconds.to_string(), url]))
    }

    pub(super) fn problems(&self) -> Result<Vec<Problem>> {
        let line = "status --format {{.Kind}}|{{.ObjectType}}|{{.Object}}|{{.Message}}";
        let listed = self.shoal_on(STEADY, line).output()?;
        ensure!(
            listed.status.success() || !listed.stdout.is_empty(),
            "{listed:?}"
        );

        let parse = |line: &str| {
            let mut fields = line.splitn(4, '|').map(str::to_owned);
            Some(Problem {
                kind: fields.next()?,
                object_type: fields.next()?,
                object: fields.next()?,
                message: fields.next()?,
            })
        };
        let text = String::from_utf8(listed.stdout)?;
        text.lines()
            .map(|line| parse(line).context("a short row"))
            .collect()
    }

    /// Records a violation, together with the problems of that moment.
    pub(super) fn violation(&self, text: String) {
        self.journal
            .violation(format!("{text}\n    status: {:?}", self.problems()));
    }

    /// Repeats `look` until it succeeds, and prints how long that took.
    pub(super) fn wait<T>(&self, what: &str, mut look: impl FnMut() -> Result<T>) -> Result<T> {
        let began = Instant::now();
        loop {
            let seen = look();
            if seen.is_ok() {
                self.journal
                    .note(format!("  {what} after {:.1?}", began.elapsed()));
                return seen;
            }
            if began.elapsed() > 2 * DEADLINE {
                return seen.context(format!("gave up waiting until {what}"));
            }
            thread::sleep(Duration::from_millis(500));
        }
    }
}

/// Returns a command's standard output, or an error with the last lines of both streams.
pub(super) fn output(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    let tail = |bytes: &[u8]| {
        let text = String::from_utf8_lossy(bytes);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(5)..].join(" | ")
    };
    ensure!(
        output.status.success(),
        "{}: {} | {}",
        output.status,
        tail(&output.stderr),
        tail(&output.stdout)
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
