//! Empty servers with a real `sshd`, and a laptop that can log in to them.

use std::{
    ffi::OsStr,
    fmt::Write as _,
    fs::{self, File},
    net::Ipv4Addr,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use tempfile::TempDir;

use crate::{
    Network, Output, binary,
    command::{ok, run},
    network::{Switch, host_address},
    process::{parent_of, processes, send},
    wait_for,
};

const SYSTEM_PATH: &str = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Kills the daemon, and removes its containers, networks and mounts.
const PURGE: &str = "[ -e /var/lib/shoal ] && [ -x /usr/local/bin/shoal ] || exit 0
    pid=$(cat /run/shoal.pid) && kill -9 $pid && while [ -e /proc/$pid ]; do sleep 0.02; done
    shoal purge";

/// The servers `node1`, `node2`… on one switch, and a laptop in another subnet. The laptop can log in to each server as `root`,
/// and as `admin`, who may use `sudo`.
#[derive(Debug)]
pub struct Servers {
    all: Vec<Server>,
    laptop: Network,
    home: TempDir,
    _switch: Switch,
}

impl Servers {
    #[track_caller]
    pub fn new(count: usize) -> Self {
        let servers = Self::start(count).expect("start the servers");
        servers.all.iter().for_each(Server::wait_for_sshd);
        servers
    }

    fn start(count: usize) -> Result<Self> {
        let (switch, home) = (Switch::new()?, directory()?);
        let key = home.path().join("key");
        ok(Command::new("ssh-keygen")
            .args(["-q", "-N", "", "-t", "ed25519", "-f"])
            .arg(&key))?;
        let all = (0..count).map(|number| Server::start(&switch, number, &key));
        let servers = Self {
            all: all.collect::<Result<_>>()?,
            laptop: switch.client()?,
            home,
            _switch: switch,
        };
        servers.configure_laptop()?;
        Ok(servers)
    }

    /// `ssh` ignores `$HOME`, so a wrapper passes the configuration file.
    fn configure_laptop(&self) -> Result<()> {
        let (home, bin) = (self.home().display(), self.home().join("bin"));
        let key = fs::read_to_string(self.home().join("key.pub"))?;
        fs::write(self.home().join("known_hosts"), format!("* {key}"))?;
        let mut config = String::new();
        for server in &self.all {
            writeln!(config, "Host {}\nHostName {}", server.name, server.address)?;
        }
        // These algorithms take the least CPU time.
        writeln!(
            config,
            "Host *\nIdentityFile {home}/key\nIdentityAgent none\nUserKnownHostsFile {home}/known_hosts\nBatchMode yes\n\
             KexAlgorithms curve25519-sha256\nCiphers aes128-gcm@openssh.com"
        )?;
        fs::write(self.home().join("ssh_config"), config)?;
        fs::create_dir(&bin)?;
        let wrapper = format!("#!/bin/sh\nexec /usr/bin/ssh -F {home}/ssh_config \"$@\"\n");
        fs::write(bin.join("ssh"), wrapper)?;
        fs::set_permissions(bin.join("ssh"), fs::Permissions::from_mode(0o755))?;
        self.install_client()
    }

    /// `tests/release.sh` sets these variables, to use another client than the one that Cargo built.
    fn install_client(&self) -> Result<()> {
        if let Some(installer) = std::env::var_os("SHOAL_TEST_INSTALLER") {
            ok(self
                .command(installer)
                .arg("--client")
                .env("PREFIX", self.home()))?;
            return Ok(());
        }

        let client = std::env::var_os("SHOAL_TEST_CLIENT").map_or_else(binary, PathBuf::from);
        Ok(symlink(client, self.home().join("bin/shoal"))?)
    }

    pub fn server(&self, index: usize) -> &Server {
        &self.all[index]
    }

    pub fn servers(&self) -> &[Server] {
        &self.all
    }

    pub fn laptop(&self) -> &Network {
        &self.laptop
    }

    pub fn laptop_address() -> Ipv4Addr {
        Switch::client_address()
    }

    /// The home directory of the laptop's user.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Returns a command that runs on the laptop, in the home directory. Its `PATH` has `shoal` and `ssh`.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let home = self.home();
        let mut command = self.laptop.command("unshare");
        // An empty /run hides the sockets of the test machine's daemons, which are the client's defaults.
        let script = "mount -t tmpfs tmpfs /run && exec \"$@\"";
        command
            .args(["--mount", "--", "sh", "-c", script, "sh"])
            .arg(program)
            .current_dir(home)
            .env_clear()
            .env("HOME", home)
            .env("TMPDIR", home)
            .env("PATH", format!("{}/bin:{SYSTEM_PATH}", home.display()));
        command
    }

    /// Runs `shoal` on the laptop, and fails the test if it fails.
    #[track_caller]
    pub fn shoal(&self, args: &[&str]) -> String {
        self.try_shoal(args).success(&format!("shoal {args:?}"))
    }

    /// Runs a shell script on the laptop.
    pub fn try_sh(&self, script: &str) -> Output {
        run(self.command("sh").args(["-ec", script]))
    }

    pub fn try_shoal(&self, args: &[&str]) -> Output {
        run(self.command("shoal").args(args))
    }
}

/// A machine without Shoal and without systemd. It has its own network, mount and PID namespaces, and its own copy of the
/// system's files (`server.sh`).
#[derive(Debug)]
pub struct Server {
    name: String,
    address: Ipv4Addr,
    /// The parent of the server's PID 1.
    unshare: Child,
    dir: TempDir,
    network: Network,
}

impl Server {
    fn start(switch: &Switch, number: usize, key: &Path) -> Result<Self> {
        let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
        let cache = cache.or_else(|| Some(Path::new(&std::env::var_os("HOME")?).join(".cache")));
        let packages = cache.context("HOME is not set")?.join("shoal-tests/server");
        ensure!(packages.exists(), "sshd is missing: run tests/run.sh");
        let (network, dir) = (Network::new()?, directory()?);
        switch.plug(number, &network)?;
        let name = format!("node{}", number + 1);
        let log = File::create(dir.path().join("sshd.log"))?;
        let unshare = network
            .command("unshare")
            .args(["--mount", "--pid", "--uts", "--ipc", "--kill-child", "--"])
            .args(["sh", "-c", include_str!("server.sh"), "server.sh"])
            .args([dir.path(), Path::new(&name), key, packages.as_path()])
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        Ok(Self {
            name,
            address: host_address(number),
            unshare,
            dir,
            network,
        })
    }

    pub fn sshd_log(&self) -> String {
        fs::read_to_string(self.dir.path().join("sshd.log")).unwrap_or_default()
    }

    fn wait_for_sshd(&self) {
        let is_listening = |log: &String| log.contains("Server listening");
        wait_for("sshd to listen", || self.sshd_log(), is_listening);
        // Tests run installers here, so verify first that the server's files are its own.
        let marker = format!("{}.marker", self.network.name());
        for directory in ["/usr/bin", "/usr/local/bin", "/etc", "/run", "/var/lib"] {
            let path = format!("{directory}/{marker}");
            self.write(&path, "");
            let has_leaked = Path::new(&path).exists();
            self.sh(&format!("rm {path}"));
            assert!(!has_leaked, "{directory} is shared with the test machine");
        }
    }

    /// The server's host name, which `ssh` on the laptop also knows.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Runs a shell script as root on the server, and fails the test if it fails.
    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        self.try_sh(script).success(script)
    }

    pub fn try_sh(&self, script: &str) -> Output {
        run(self.command("sh").args(["-ec", script]))
    }

    /// Kills the daemon, and deletes its program and all of its data.
    #[track_caller]
    pub fn wipe(&self) {
        self.sh(PURGE);
        self.sh("rm -rf /var/lib/shoal /run/shoal.pid /usr/local/bin/shoal");
    }

    /// Installs a `systemctl` that can reboot this server. Call it after Shoal is installed.
    #[track_caller]
    pub fn simulate_systemd(&self) {
        self.sh("rm -f /usr/bin/systemctl; mkdir -p /run/systemd/system");
        self.write(
            "/usr/bin/systemctl",
            include_str!("../testdata/systemctl.sh"),
        );
        self.sh("chmod 755 /usr/bin/systemctl");
    }

    /// Creates or replaces a file on the server.
    #[track_caller]
    pub fn write(&self, path: &str, text: &str) {
        let script = "mkdir -p \"${0%/*}\" && printf %s \"$1\" >\"$0\"";
        run(self.command("sh").args(["-c", script, path, text])).success(path);
    }

    /// Returns a command that runs as root on the server.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let pid = self.unshare.id();
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--target={pid}"))
            .arg(format!("--pid=/proc/{pid}/ns/pid_for_children"))
            .args(["--mount", "--net", "--uts", "--ipc", "--"])
            .arg(program)
            .env_clear()
            .env("HOME", "/root")
            .env("RESTIC_DIR", "/srv/restic")
            .env("PATH", SYSTEM_PATH);
        command
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if thread::panicking() {
            let kept = std::env::temp_dir().join(format!("{}.log", self.network.name()));
            if fs::copy(self.dir.path().join("root/var/log/shoal.log"), &kept).is_ok() {
                eprintln!("the daemon log of {}: {}", self.name, kept.display());
            }
        }
        // Only cgroups outlive the namespaces, and `purge` removes them. Skip it if sshd never
        // started, because the server may then still have the test machine's root directory.
        let has_started = self.sshd_log().contains("Server listening");
        let purged = has_started.then(|| self.try_sh(PURGE));
        // When PID 1 ends, the kernel ends all other processes of the server, and then `unshare` exits.
        let parent = self.unshare.id();
        let mut pids = processes(|_| true).into_iter();
        let init = pids.find(|pid| parent_of(*pid) == parent);
        send(init.unwrap_or(parent), Signal::SIGKILL);
        let _ = self.unshare.wait();
        if let Some(purged) = purged.filter(|_| !thread::panicking()) {
            purged.success("shoal purge");
        }
    }
}

/// The path is short, because the path of a Unix socket is limited to 107 bytes.
fn directory() -> Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    Ok(builder.prefix("shoal-").tempdir_in("/tmp")?)
}
