//! One machine of a test: a network namespace, directories, and a daemon.

use std::{
    fs::{self, File},
    os::unix::{net::UnixStream, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    Inventory, Network, Output,
    command::run,
    network::Switch,
    process::{is_thread_busy, parent_of, processes, send},
    unprivileged::Unprivileged,
    wait_for,
};

/// Debug logging for Shoal only. The libraries log ten times as much, which slows the tests.
const LOG: &str = "debug,openraft=info,rustls=info,h2=info,hyper=info";

/// A machine with one daemon.
#[derive(Debug)]
pub struct Host {
    network: Network,
    pub(crate) dir: TempDir,
    pub(crate) daemon: Option<Child>,
    /// Additional daemon flags.
    args: Vec<String>,
    /// Overrides the test machine's host name.
    pub(crate) hostname: Option<String>,
    /// The switch that the host is connected to, and the number of its port.
    pub(crate) plug: Option<(Arc<Switch>, usize)>,
    binary: PathBuf,
    /// The daemon's environment variables.
    pub(crate) env: Vec<(String, String)>,
    pub(crate) unprivileged: Option<Unprivileged>,
    /// The memory of a small server.
    pub(crate) memory_mebibytes: Option<u32>,
}

impl Host {
    /// Starts a host as a single-node cluster that listens only on its Unix socket.
    pub fn local() -> Self {
        Self::new().expect("create a host").into_local()
    }

    /// Starts the daemon as a single-node cluster that listens only on its Unix socket.
    #[must_use]
    pub fn into_local(self) -> Self {
        let mut host = self;
        host.args.push("--local".to_owned());
        host.start();
        host.wait_networks();
        host.decline_backups();
        host
    }

    /// Keeps a new cluster with volumes free of problems. Earlier releases cannot decline backups.
    pub fn decline_backups(&self) {
        if self.is_current() {
            self.shoal(&["backup", "off"]);
        }
    }

    /// Returns whether the host runs the program under test, and not a release or a wrapper.
    pub(crate) fn is_current(&self) -> bool {
        self.binary == binary()
    }

    /// Waits for the ingress network, which a node creates shortly after it is ready. If an
    /// [`Inventory`] were taken earlier, the network would later look like a leak.
    fn wait_networks(&self) {
        wait_for(
            "the ingress network",
            || fs::read_dir(self.dir().join("run/netns")).map_or(0, Iterator::count),
            |namespaces| *namespaces > 0,
        );
        // `doctor` returns only after the network is fully set up.
        self.try_shoal(&["doctor"]);
    }

    /// A machine whose daemon is not started yet.
    pub fn new() -> Result<Self> {
        // Keep the path short, because the path of a Unix socket is limited to 107 bytes.
        let dir = tempfile::Builder::new()
            .prefix("shoal-")
            .tempdir_in("/tmp")?;
        Ok(Self {
            network: Network::new()?,
            dir,
            daemon: None,
            args: Vec::new(),
            hostname: None,
            plug: None,
            binary: binary(),
            env: Vec::new(),
            unprivileged: None,
            memory_mebibytes: None,
        })
    }

    /// Creates a named host that is connected to port `number` of a switch.
    pub(crate) fn plugged(switch: &Arc<Switch>, number: usize, hostname: &str) -> Result<Self> {
        let mut host = Self::new()?;
        host.hostname = Some(hostname.to_owned());
        host.plug = Some((switch.clone(), number));
        switch.plug(number, &host.network)?;
        Ok(host)
    }

    /// Adds daemon flags. They take effect at the next start.
    #[must_use]
    pub fn with_args(mut self, args: &[&str]) -> Self {
        self.args.extend(args.iter().map(|arg| (*arg).to_owned()));
        self
    }

    /// Lowers the log level to `info`. Debug logging is too slow for tests with many daemons.
    #[must_use]
    pub fn with_short_log(mut self) -> Self {
        let level = "info,openraft=warn".to_owned();
        self.env.push(("SHOAL_LOG".to_owned(), level));
        self
    }

    /// Sets a variable in the daemon's environment.
    #[must_use]
    pub fn with_daemon_variable(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Sets the binary for the daemon's next start.
    pub fn set_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.binary);
    }

    /// Starts the daemon and waits until it responds. In local mode, also waits until the node
    /// accepts tasks.
    #[track_caller]
    pub fn start(&mut self) {
        assert!(self.daemon.is_none(), "the daemon is already running");
        let is_new = !Path::new(&self.data_root()).exists();
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_path())
            .expect("a log file");
        let mut command = self.with_hostname();
        command
            .args(self.daemon_args())
            .env("SHOAL_LOG", LOG)
            .envs(self.env.iter().cloned())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a log file"))
            .stderr(log)
            .process_group(0);
        let mut daemon = command.spawn().expect("start the daemon");
        wait_for(
            "the daemon to answer",
            || {
                if let Some(status) = daemon.try_wait().expect("waitable") {
                    panic!(
                        "the daemon ended with {status}; its log: {}",
                        tail(&self.log_path())
                    );
                }
                self.probe(is_new)
            },
            Result::is_ok,
        )
        .expect("the wait saw an answer");
        self.daemon = Some(daemon);
    }

    /// Checks that a starting daemon is ready. A daemon that `is_new` has no swarm to reopen.
    fn probe(&self, is_new: bool) -> Result<()> {
        if is_new {
            // A connection costs far less than a client that fails.
            UnixStream::connect(self.path("shoal.sock"))?;
        }

        let list_nodes = || self.try_shoal(&["node", "ls", "--format", "{{.Status}}"]);
        if self.args.iter().any(|arg| arg == "--local") {
            let nodes = list_nodes();
            let is_locked = nodes.stderr.contains("to be unlocked");
            ensure!(is_locked || nodes.stdout.contains("Ready"), "{nodes:?}");
            return Ok(());
        }

        if !is_new {
            // This gives a manager time to find its leader.
            list_nodes();
        }
        let info = self.try_shoal(&["info"]);
        ensure!(info.status.success(), "{info:?}");
        Ok(())
    }

    /// The program and the arguments with which this host's daemon starts.
    pub fn daemon_command(&self) -> Vec<String> {
        let program = self.binary.to_string_lossy().into_owned();
        std::iter::once(program).chain(self.daemon_args()).collect()
    }

    fn daemon_args(&self) -> Vec<String> {
        let (data, run) = (self.data_root(), self.path("run"));
        let (pid, socket) = (self.path("pid"), self.socket());
        let own = ["daemon", "--data-root", &data, "--exec-root", &run];
        let mut args: Vec<String> = own.map(str::to_owned).into();
        args.extend(["--pidfile", &pid, "--host", &socket].map(str::to_owned));
        // The free space of the test machine must not affect a test. Earlier releases lack the flag.
        if self.binary == binary() && !self.args.iter().any(|arg| arg == "--min-free-disk") {
            args.extend(["--min-free-disk", "0"].map(str::to_owned));
        }
        args.extend_from_slice(&self.args);
        args
    }

    /// Kills the daemon with SIGKILL. Its child processes keep running.
    #[track_caller]
    pub fn kill_daemon(&mut self) {
        let mut daemon = self.daemon.take().expect("the daemon runs");
        daemon.kill().expect("kill the daemon");
        daemon.wait().expect("wait for the daemon");
    }

    /// Stops the daemon with SIGTERM, as an upgrade does.
    #[track_caller]
    pub fn stop_daemon(&mut self) {
        let mut daemon = self.daemon.take().expect("the daemon runs");
        send(daemon.id(), Signal::SIGTERM);
        wait_for(
            "the daemon to exit",
            || daemon.try_wait().expect("waitable"),
            Option::is_some,
        );
    }

    pub fn daemon_pid(&self) -> u32 {
        self.daemon.as_ref().map_or(0, Child::id)
    }

    /// Runs `shoal` against this host's daemon; fails the test when it fails.
    #[track_caller]
    pub fn shoal(&self, args: &[&str]) -> String {
        self.try_shoal(args).success(&format!("shoal {args:?}"))
    }

    pub fn try_shoal(&self, args: &[&str]) -> Output {
        run(self
            .in_network(&self.binary)
            .args(["--host", &self.socket()])
            .args(args))
    }

    /// Runs the docker CLI against this host's daemon; fails the test when it fails.
    #[track_caller]
    pub fn docker(&self, args: &[&str]) -> String {
        self.try_docker(args).success(&format!("docker {args:?}"))
    }

    pub fn try_docker(&self, args: &[&str]) -> Output {
        let config = self.path("docker-config");
        run(self
            .in_network("docker")
            .args(["--config", &config, "--host", &self.socket()])
            .args(args))
    }

    /// Runs `shoal` and parses its output as JSON.
    #[track_caller]
    pub fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.shoal(args)).expect("JSON")
    }

    /// Sends an Engine API request and returns the response. Fails the test on an error status.
    #[track_caller]
    pub fn api(&self, method: &str, path: &str, body: Option<&Value>) -> Value {
        let mut curl = self.in_network("curl");
        curl.args(["-sS", "--fail-with-body", "-X", method, "--unix-socket"])
            .arg(self.path("shoal.sock"));
        if let Some(body) = body {
            curl.args(["-H", "Content-Type: application/json", "--data"])
                .arg(body.to_string());
        }
        let answer =
            run(curl.arg(format!("http://shoal/v1.51{path}"))).success(&format!("{method} {path}"));
        serde_json::from_str(&answer).unwrap_or_default()
    }

    /// Returns all tasks of a service, including its task history.
    #[track_caller]
    pub fn tasks(&self, service: &str) -> Vec<Value> {
        // {"service":["…"]}
        let path = format!("/tasks?filters=%7B%22service%22:%5B%22{service}%22%5D%7D");
        match self.api("GET", &path, None) {
            Value::Array(tasks) => tasks,
            other => panic!("tasks of {service}: {other}"),
        }
    }

    /// Returns a command that runs `program` in this host's network namespace.
    pub fn in_network(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        self.network.command(program)
    }

    /// Fetches a URL from this host, and returns the body or the error.
    pub fn get(&self, url: &str) -> Result<String, String> {
        self.network.get(url)
    }

    /// Returns a command that runs the binary under test with the daemon's privileges.
    pub fn as_daemon_user(&self) -> Command {
        let Some(unprivileged) = &self.unprivileged else {
            return self.in_network(&self.binary);
        };
        let launcher = unprivileged.launcher(self.dir());
        let mut command = self.in_network(&launcher[0]);
        command.args(&launcher[1..]).arg(&self.binary);
        command
    }

    /// Returns a command that runs the binary under test with this host's network and host name.
    fn with_hostname(&self) -> Command {
        let Some(hostname) = &self.hostname else {
            return self.as_daemon_user();
        };
        let mut command = self.in_network("unshare");
        command
            .args(["--uts", "--", "sh", "-c", "hostname \"$0\" && exec \"$@\""])
            .arg(hostname);
        self.add_server_launcher(&mut command);
        command.arg(&self.binary);
        command
    }

    /// Returns the PIDs of the main processes of a service's tasks.
    #[track_caller]
    pub fn task_pids(&self, service: &str) -> Vec<u32> {
        let ids = self.shoal(&[
            "service",
            "ps",
            "-q",
            "--no-trunc",
            "--filter",
            "desired-state=running",
            service,
        ]);
        let ids: Vec<&str> = ids.lines().collect();
        self.inspect_tasks(&ids)
            .iter()
            .filter_map(|task| {
                let status = &task["Status"];
                (status["State"] == "running").then_some(())?;
                u32::try_from(status["ContainerStatus"]["PID"].as_u64()?)
                    .ok()
                    .filter(|pid| *pid > 0)
            })
            .collect()
    }

    /// Returns these tasks in the same order, except those that no longer exist.
    pub(crate) fn inspect_tasks(&self, ids: &[&str]) -> Vec<Value> {
        if ids.is_empty() {
            return Vec::new();
        }
        let inspected = self.try_shoal(&[&["inspect", "--type", "task"], ids].concat());
        serde_json::from_str(&inspected.stdout).unwrap_or_default()
    }

    /// Waits until `service` has `count` running tasks, and returns their pids.
    #[track_caller]
    pub fn wait_running(&self, service: &str, count: usize) -> Vec<u32> {
        wait_for(
            &format!("{count} running tasks of {service}"),
            || self.task_pids(service),
            |pids| pids.len() == count,
        )
    }

    /// The pid of the process that holds this host's containers.
    #[track_caller]
    pub fn supervisor_pid(&self) -> u32 {
        let run = self.path("run");
        let candidates = || -> Vec<u32> {
            let pids = processes(|cmdline| {
                cmdline.get(1).is_some_and(|arg| arg == "supervisor")
                    && cmdline.iter().any(|arg| arg.starts_with(&run))
            });
            let is_parent = |pid: &u32| !pids.contains(&parent_of(*pid));
            pids.iter().copied().filter(is_parent).collect()
        };
        // A container shows the supervisor's command line until it starts its program. If it was
        // adopted, its parent does not tell it apart.
        wait_for("exactly one supervisor", candidates, |pids| pids.len() == 1)[0]
    }

    /// Runs and removes a service, so that the daemon creates its permanent cgroups and ingress
    /// tables. Call it before taking an [`Inventory`], or they would look like leaks.
    pub fn warm_up(&self) {
        self.shoal(&[
            "service",
            "create",
            "--detach",
            "--name",
            "warm-up",
            "--publish",
            "8079:80",
            "shoal/hello",
        ]);
        self.wait_running("warm-up", 1);
        self.shoal(&["service", "rm", "warm-up"]);
        wait_for(
            "the warm-up service to be removed",
            || {
                (
                    self.shoal(&["ps", "--all", "--quiet"]),
                    self.get("http://127.0.0.1:8079/").is_ok(),
                )
            },
            |(containers, answered)| containers.is_empty() && !answered,
        );
        wait_for(
            "the IPv6 proxy to exit",
            || self.proxy_pids(),
            Vec::is_empty,
        );
    }

    /// Returns the PIDs of this host's IPv6 proxies.
    pub fn proxy_pids(&self) -> Vec<u32> {
        let expected = ["ipv6-proxy".to_owned(), self.path("run/proxy")];
        crate::process::processes(|words| words.get(1..3) == Some(&expected[..]))
    }

    pub fn inventory(&self) -> Inventory {
        Inventory::take(self)
    }

    /// Returns the parent cgroup of the host's containers in each hierarchy.
    pub fn parent_cgroups(&self) -> Vec<PathBuf> {
        let instance =
            fs::read_to_string(format!("{}/instance", self.data_root())).unwrap_or_default();
        if instance.trim().is_empty() {
            return Vec::new();
        }
        let root = Path::new("/sys/fs/cgroup");
        let inside = fs::read_dir(root)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());
        std::iter::once(root.to_path_buf())
            .chain(inside)
            .map(|hierarchy| hierarchy.join(format!("shoal-{}", instance.trim())))
            .filter(|path| path.is_dir())
            .collect()
    }

    /// Waits until the host's inventory matches `before`.
    #[track_caller]
    pub fn wait_clean(&self, before: &Inventory) {
        wait_for(
            "the host to have no leaks",
            || self.inventory().changes_since(before),
            Vec::is_empty,
        );
    }

    pub fn network(&self) -> &Network {
        &self.network
    }

    pub fn netns(&self) -> &str {
        self.network.name()
    }

    pub fn socket(&self) -> String {
        format!("unix://{}", self.path("shoal.sock"))
    }

    /// Returns the directory of the daemon's persistent data. Tests keep projects in the host's
    /// directory, so its name is one that no Compose file mounts.
    pub fn data_root(&self) -> String {
        let disk = self.dir().join("disk");
        if disk.exists() {
            disk.join("data").to_string_lossy().into_owned()
        } else {
            self.path("data-root")
        }
    }

    /// The path of `name` in the host's own directory.
    pub fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_string_lossy().into_owned()
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn log(&self) -> String {
        // The daemon's log thread sleeps once it has written all earlier lines.
        let end = Instant::now() + Duration::from_secs(5);
        while is_thread_busy(self.daemon_pid(), "log") && Instant::now() < end {
            thread::sleep(Duration::from_millis(1));
        }

        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    pub fn log_path(&self) -> PathBuf {
        self.dir.path().join("daemon.log")
    }

    /// Stops the daemon and removes everything that it created.
    pub fn purge(&mut self) -> Result<()> {
        // The command would see neither the mounts nor the cgroups of a small server.
        if self.server_cgroup().is_some_and(|cgroup| cgroup.exists()) {
            self.cut_power();
        }

        self.resume();
        self.restore_network()?;
        if let Some(mut daemon) = self.daemon.take() {
            daemon.kill().context("kill the daemon")?;
            daemon.wait().context("wait for the daemon")?;
        }
        let mut purge = self.as_daemon_user();
        purge
            .arg("purge")
            .args(self.args.iter().filter(|arg| *arg == "--rootless"))
            .args(["--data-root", &self.data_root()])
            .args(["--exec-root", &self.path("run")]);
        let output = run(&mut purge);
        if !output.status.success() {
            bail!("purge failed: {}{}", output.stdout, output.stderr);
        }
        Ok(())
    }
}

impl AsRef<Network> for Host {
    fn as_ref(&self) -> &Network {
        &self.network
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if thread::panicking() {
            let name = self.hostname.as_deref().unwrap_or("the host");
            let logs = std::env::var_os("SHOAL_TEST_LOGS");
            let kept = logs
                .map_or_else(std::env::temp_dir, PathBuf::from)
                .join(format!("{}.log", self.netns()));
            if fs::copy(self.log_path(), &kept).is_ok() {
                eprintln!("the log of the daemon of {name}: {}", kept.display());
            }
        }
        // A cluster has already purged its hosts.
        let roots = [self.data_root(), self.path("run")];
        let is_used = self.daemon.is_some() || roots.iter().any(|root| Path::new(root).exists());
        let purged = if is_used { self.purge() } else { Ok(()) };
        if thread::panicking() {
            // The test has already failed, so ignore a further error.
            let _ = self.eject_disk();
            return;
        }
        purged.expect("purge the host");
        // A killed process keeps its files open for a moment.
        let eject = || self.eject_disk();
        drop(wait_for("the disk to be unmounted", eject, Result::is_ok));
    }
}

/// The binary under test, which `cargo xtask test` builds beside the tests.
pub fn binary() -> PathBuf {
    // `tests/release.sh` tests the program of a release.
    if let Some(path) = std::env::var_os("SHOAL_TEST_BINARY") {
        return path.into();
    }

    let mut path = std::env::current_exe().expect("find the test binary");
    path.pop();
    if path.ends_with("deps") {
        path.pop();
    }
    path.push("shoal");
    assert!(
        path.exists(),
        "{} is missing: run the tests with tests/run.sh",
        path.display()
    );
    path
}

fn tail(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(40)..].join("\n")
}
