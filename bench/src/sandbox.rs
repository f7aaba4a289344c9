//! An isolated environment for one daemon: network, mount, UTS and PID namespaces, `/sys`, `/run` and a cgroup.
//!
//! A sandbox never outlives this process. The kernel kills all processes in the PID namespace when its init exits, mounts and
//! links disappear with their namespaces, and `run.sh` removes the directories and cgroups.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, File},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use crate::process;

/// The sandbox's init script. It prepares the namespaces, runs the daemon and reaps orphans. It outlives the daemon, so that
/// the daemon's leftovers can be cleaned up inside the sandbox.
///
/// With `SANDBOX_NAME`, the sandbox has its own host name and waits for `eth0` to get an address before it starts the daemon;
/// otherwise it has only `lo`. With `SANDBOX_NICE`, it runs at a lower priority (nice(1)). Writing a line to the FIFO `again`
/// restarts a daemon that has exited. `SANDBOX_SETUP` is a script that runs once, before the daemon.
///
/// `/run` is an empty tmpfs, as after a boot. `/sys` is remounted to show the new network namespace's links, and the host's
/// cgroups are mounted below it again.
const INIT: &str = r#"
set -e
dir=$1; shift
cgroup=$dir/cgroup
mount -t proc proc /proc
mkdir "$cgroup"
mount --rbind /sys/fs/cgroup "$cgroup"
mount -t sysfs sysfs /sys
mount --rbind "$cgroup" /sys/fs/cgroup
umount -l "$cgroup"
rmdir "$cgroup"
mount -t tmpfs -o mode=755 tmpfs /run
ip link set lo up
if [ -n "${SANDBOX_NAME-}" ]; then
    hostname "$SANDBOX_NAME"
    until ip -4 -o address show dev eth0 2>/dev/null | grep -q inet; do sleep 0.01; done
fi
eval "${SANDBOX_SETUP-}"
mkfifo "$dir/again"
while true; do
    nice -n "${SANDBOX_NICE:-0}" "$@" &
    daemon=$!
    echo $daemon > "$dir/daemon.pid"
    status=0
    wait $daemon || status=$?
    echo $status > "$dir/daemon.status"
    read -r again < "$dir/again"
    rm "$dir/daemon.pid" "$dir/daemon.status"
done
"#;

/// A set of namespaces with a daemon running in them.
#[derive(Debug)]
pub(crate) struct Sandbox {
    dir: PathBuf,
    unshare: Child,
    /// The init process of the PID namespace.
    init: u32,
}

impl Sandbox {
    /// Creates `dir` and starts `program` in new namespaces, with its output in `dir/daemon.log`.
    ///
    /// Call this from the main thread: the kernel kills the sandbox when the creating thread exits.
    pub(crate) fn start(
        dir: &Path,
        program: &Path,
        args: &[OsString],
        environment: &[(OsString, OsString)],
    ) -> Result<Self> {
        fs::create_dir(dir).with_context(|| format!("make {}", dir.display()))?;
        let log = File::create(dir.join("daemon.log")).context("create the daemon's log")?;
        let mut command = Command::new("setpriv");
        command
            .args([
                "--pdeathsig",
                "KILL",
                "unshare",
                "--net",
                "--mount",
                "--uts",
                "--pid",
            ])
            .args([
                "--fork",
                "--kill-child=KILL",
                "--propagation",
                "private",
                "--",
            ])
            .args(["sh", "-c", INIT, "sh"])
            .arg(dir)
            .arg(program)
            .args(args)
            .envs(environment.iter().map(|(key, value)| (key, value)))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0);
        let mut sandbox = Self {
            dir: dir.to_owned(),
            unshare: command.spawn().context("start setpriv (util-linux)")?,
            init: 0,
        };
        while sandbox.init == 0 {
            sandbox.check()?;
            sandbox.init = process::first_child(sandbox.unshare.id()).unwrap_or(0);
            thread::sleep(Duration::from_millis(1));
        }
        Ok(sandbox)
    }

    /// Returns an error with the end of the daemon's log if the daemon has exited.
    pub(crate) fn check(&mut self) -> Result<()> {
        if let Some(status) = self.unshare.try_wait().context("wait for the sandbox")? {
            bail!("the sandbox ended ({status}): {}", self.log_tail());
        }
        if let Ok(status) = fs::read_to_string(self.dir.join("daemon.status")) {
            bail!("the daemon ended ({}): {}", status.trim(), self.log_tail());
        }
        Ok(())
    }

    /// Returns the last lines of the daemon's log.
    pub(crate) fn log_tail(&self) -> String {
        self.log_lines(8)
    }

    /// Returns the last `count` lines of the daemon's log.
    pub(crate) fn log_lines(&self, count: usize) -> String {
        let log = fs::read(self.dir.join("daemon.log")).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(count)..].join("\n")
    }

    /// Runs a program inside the sandbox and waits for it.
    pub(crate) fn run(&self, program: &Path, args: &[OsString]) -> Result<()> {
        let output = Command::new("nsenter")
            .args(["--net", "--mount", "--uts", "--pid", "--target"])
            .arg(self.init.to_string())
            .arg("--")
            .arg(program)
            .args(args)
            .stdin(Stdio::null())
            .output()
            .context("start nsenter (util-linux)")?;
        if !output.status.success() {
            bail!(
                "{} {args:?} ended with {}: {}{}",
                program.display(),
                output.status,
                String::from_utf8_lossy(&output.stdout),
                String::from_utf8_lossy(&output.stderr)
            );
        }
        Ok(())
    }

    /// Returns the daemon's PID in this process's namespace.
    pub(crate) fn daemon(&self) -> Result<Pid> {
        let pid = fs::read_to_string(self.dir.join("daemon.pid")).context("read daemon.pid")?;
        let pid = pid.trim().parse().context("read daemon.pid")?;
        let outer = process::outer_pid(self.init, pid).context("the daemon is not running")?;
        Ok(Pid::from_raw(i32::try_from(outer).context("a pid")?))
    }

    /// Restarts the daemon after it has exited.
    pub(crate) fn start_again(&mut self) -> Result<()> {
        while self.check().is_ok() {
            thread::sleep(Duration::from_millis(5));
        }
        fs::write(self.dir.join("again"), "\n").context("request a restart of the daemon")?;
        // The init script removes the old PID file before the status file, so a PID file found after that is the new one.
        while self.dir.join("daemon.status").exists() || !self.dir.join("daemon.pid").exists() {
            thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Sends a signal to the daemon and its helpers, but not to processes in containers.
    pub(crate) fn signal_helpers(&self, signal: Signal) -> Result<()> {
        for pid in process::in_namespace_of(self.init)? {
            // Ignore a process that has already exited.
            let _ = kill(Pid::from_raw(i32::try_from(pid)?), signal);
        }
        Ok(())
    }

    /// Translates the PID `inner` from the sandbox's namespace to this process's namespace.
    pub(crate) fn outer(&self, inner: u32) -> Result<u32> {
        process::outer_pid(self.init, inner)
            .with_context(|| format!("no process {inner} in the sandbox"))
    }

    /// Returns the PID of the sandbox's init process.
    pub(crate) fn init(&self) -> u32 {
        self.init
    }

    /// Sends SIGKILL to the daemon only. Succeeds if it has already exited.
    pub(crate) fn kill_daemon(&mut self) -> Result<()> {
        let pid = fs::read_to_string(self.dir.join("daemon.pid")).context("read daemon.pid")?;
        let pid = pid.trim().parse().context("read daemon.pid")?;
        while self.check().is_ok() {
            // Ignore a process that has already exited.
            if let Ok(outer) = self.outer(pid) {
                let outer = Pid::from_raw(i32::try_from(outer).context("a pid")?);
                let _ = kill(outer, Signal::SIGKILL);
            }
            thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Sends SIGKILL to the process with the PID `inner` in the sandbox.
    pub(crate) fn kill(&self, inner: u32) -> Result<()> {
        let outer = Pid::from_raw(i32::try_from(self.outer(inner)?).context("a pid")?);
        kill(outer, Signal::SIGKILL).with_context(|| format!("kill {outer}"))
    }

    /// Fails if one of these sandbox PIDs does not exist or is listed twice.
    pub(crate) fn check_alive(&self, pids: &[u32]) -> Result<()> {
        let alive = process::inner_pids(self.init);
        let named: BTreeSet<u32> = pids.iter().copied().collect();
        ensure!(
            named.len() == pids.len(),
            "a PID is listed twice in {pids:?}"
        );
        let missing: Vec<_> = named.difference(&alive).collect();
        ensure!(
            missing.is_empty(),
            "these processes do not exist: {missing:?}"
        );
        Ok(())
    }

    /// Translates a path in the sandbox's mount namespace to a path that this process can open.
    pub(crate) fn path(&self, inside: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root{inside}", self.init))
    }

    /// Returns the memory of the daemon and its helpers, excluding processes in containers.
    pub(crate) fn memory(&self) -> Result<process::Memory> {
        Ok(process::memory(&process::in_namespace_of(self.init)?))
    }

    /// Returns the CPU time of the daemon and its helpers, excluding processes in containers.
    pub(crate) fn cpu_time(&self) -> Result<Duration> {
        let pids = process::in_namespace_of(self.init)?;
        Ok(process::cpu_time_of(&pids))
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // Kill the init process, which ends the namespace and then `unshare`. If `unshare` were killed first, the host's init
        // would reap the sandbox's init, which can be slow.
        let lives = matches!(self.unshare.try_wait(), Ok(None));
        let init = i32::try_from(self.init).ok();
        if let Some(init) = init.filter(|init| lives && *init > 0) {
            // Ignore a process that has already exited.
            let _ = kill(Pid::from_raw(init), Signal::SIGKILL);
        } else if let Err(error) = self.unshare.kill() {
            eprintln!(
                "bench: failed to stop the sandbox in {}: {error}",
                self.dir.display()
            );
        }
        if let Err(error) = self.unshare.wait() {
            eprintln!(
                "bench: failed to stop the sandbox in {}: {error}",
                self.dir.display()
            );
        }
    }
}

/// Removes the cgroup `name` and its descendants from every hierarchy. A missing cgroup is not an error.
pub(crate) fn remove_cgroups(name: &str) -> Result<()> {
    let root = Path::new("/sys/fs/cgroup");
    let hierarchies = fs::read_dir(root).context("read /sys/fs/cgroup")?;
    let hierarchies = hierarchies.flatten().map(|entry| entry.path());
    let mut left = Vec::new();
    for hierarchy in hierarchies.chain([root.to_owned()]) {
        // Several paths can refer to the same hierarchy.
        if !hierarchy.is_symlink() {
            remove_tree(&hierarchy.join(name), &mut left);
        }
    }
    if !left.is_empty() {
        bail!("failed to remove cgroups: {}", left.join(", "));
    }
    Ok(())
}

/// In a cgroup file system, only directories can be removed, deepest first.
fn remove_tree(directory: &Path, left: &mut Vec<String>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_tree(&entry.path(), left);
        }
    }
    // A cgroup can stay busy for a moment after its processes have exited.
    let mut tries = 0;
    while let Err(error) = fs::remove_dir(directory) {
        if error.kind() == std::io::ErrorKind::NotFound {
            return;
        }
        tries += 1;
        if tries == 200 {
            left.push(format!("{} ({error})", directory.display()));
            return;
        }
        thread::sleep(Duration::from_millis(10));
    }
}
