//! The cgroups that hold all processes of a rootless daemon, and that it sees as the root.

use std::{
    env,
    fs::{self, File},
    io,
    os::{fd::AsRawFd, unix::process::CommandExt},
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use nix::{
    mount::{MsFlags, mount},
    sys::signal::{Signal, kill},
    unistd::{AccessFlags, Pid, access},
};
use serde::{Deserialize, Serialize};

const ROOT: &str = "/sys/fs/cgroup";
/// The group of the daemon and its helpers. In cgroup v2, a group with limited children cannot have
/// processes.
const LEAF: &str = "shoal-host";
/// The variable by which the process knows that `systemd-run` has executed it.
const IN_SCOPE: &str = "SHOAL_ROOTLESS_SCOPE";
const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// One group in each hierarchy that is delegated to the user.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Cgroups(Vec<Group>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Group {
    /// The mount point of the hierarchy.
    hierarchy: PathBuf,
    /// The group's directory on the host.
    path: PathBuf,
}

/// Executes this program again in a delegated scope, if the user has a systemd instance. The cgroup
/// of a login session belongs to root, and that of a terminal or a service ends with it.
pub(super) fn enter_systemd_scope(program: &Path, runtime: &Path) -> Result<()> {
    let has_systemd = ["systemd/private", "bus"]
        .iter()
        .all(|name| runtime.join(name).exists());
    if !has_systemd || env::var_os(IN_SCOPE).is_some() {
        return Ok(());
    }

    let error = Command::new("systemd-run")
        // A container's first process may ignore SIGTERM, which would delay a reboot by 90 seconds.
        .arg("--property=TimeoutStopSec=20")
        .args([
            "--user",
            "--scope",
            "--quiet",
            "--collect",
            "--property=Delegate=yes",
        ])
        .args([
            "--description=Shoal (rootless)",
            "--unit",
            &unique_name(),
            "--",
        ])
        .arg(program)
        .args(env::args_os().skip(1))
        .env("XDG_RUNTIME_DIR", runtime)
        .env(IN_SCOPE, "1")
        .exec();
    Err(error).context("failed to run systemd-run")
}

fn unique_name() -> String {
    format!("shoal-rootless-{:08x}", rand::random::<u32>())
}

impl Cgroups {
    /// Creates the groups below those of this process, and moves the process into them.
    pub(super) fn create() -> Result<Self> {
        let is_unified = Path::new(ROOT).join("cgroup.controllers").exists();
        let mut groups = own_groups(&fs::read_to_string("/proc/self/cgroup")?, is_unified);
        groups.retain(|group| access(&group.path, AccessFlags::W_OK).is_ok());
        ensure!(
            !groups.is_empty(),
            "no cgroup is delegated to this user: install the package dbus-user-session, and log in over SSH or on a \
             console instead of using su or sudo. For a host without systemd, see docs/rootless.md"
        );

        let name = unique_name();
        for group in &mut groups {
            let parent = group.path.clone();
            group.path.push(&name);
            enter_child(&parent, &name)?;
            delegate_controllers(&parent).with_context(|| {
                format!("failed to enable the controllers of {}", parent.display())
            })?;
        }
        Ok(Self(groups))
    }

    /// Replaces the host's hierarchies with these groups, in the current mount namespace.
    pub(super) fn mount(&self) -> io::Result<()> {
        let sources = self.0.iter().map(|group| File::open(&group.path));
        let sources = sources.collect::<io::Result<Vec<_>>>()?;

        let (tmpfs, none) = (Some("tmpfs"), None::<&str>);
        mount(tmpfs, ROOT, tmpfs, MsFlags::empty(), Some("mode=755"))?;
        for (group, source) in self.0.iter().zip(sources) {
            fs::create_dir_all(&group.hierarchy)?;
            let source = format!("/proc/self/fd/{}", source.as_raw_fd());
            mount(
                Some(source.as_str()),
                &group.hierarchy,
                none,
                MsFlags::MS_BIND,
                none,
            )?;
        }
        Ok(())
    }

    /// Moves this process to the daemon's group, as the host sees it.
    pub(super) fn join(&self) -> Result<()> {
        self.0
            .iter()
            .try_for_each(|group| enter_child(&group.path, LEAF))
    }

    /// Like [`Self::join`], after [`Self::mount`].
    pub(super) fn join_leaf(&self) -> Result<()> {
        self.0
            .iter()
            .try_for_each(|group| enter_child(&group.hierarchy, LEAF))
    }

    /// Returns the processes of the daemon, its helpers and its containers.
    pub(super) fn processes(&self) -> Vec<i32> {
        let groups = self
            .0
            .iter()
            .take(1)
            .flat_map(|group| with_descendants(&group.path));
        groups.flat_map(|group| processes_in(&group)).collect()
    }

    /// Returns whether any program runs outside the group of the daemon and its helpers.
    pub(super) fn has_containers(&self) -> bool {
        self.0.iter().any(|group| {
            let helpers = group.path.join(LEAF);
            let mut all = with_descendants(&group.path).into_iter();
            all.any(|path| path != helpers && processes_in(&path).into_iter().any(has_executed))
        })
    }

    /// Kills all processes, and removes the groups.
    pub(super) fn destroy(&self) -> Result<()> {
        let deadline = Instant::now() + KILL_TIMEOUT;
        while let left @ [_, ..] = &self.processes()[..] {
            ensure!(
                Instant::now() < deadline,
                "failed to stop the processes {left:?} of an earlier daemon's containers"
            );
            for pid in left {
                // The next round finds a process that has survived.
                let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
            }
            thread::sleep(Duration::from_millis(10));
        }

        for group in self
            .0
            .iter()
            .flat_map(|group| with_descendants(&group.path))
        {
            // systemd also removes an empty scope.
            let _ = fs::remove_dir(group);
        }
        Ok(())
    }
}

/// Parses `/proc/self/cgroup` (cgroups(7)), assuming the usual mount points.
fn own_groups(text: &str, is_unified: bool) -> Vec<Group> {
    let parse = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        let hierarchy = match (controllers, is_unified) {
            ("", true) => PathBuf::from(ROOT),
            (_, true) => return None,
            ("", false) => Path::new(ROOT).join("unified"),
            (names, false) => Path::new(ROOT).join(names.trim_start_matches("name=")),
        };
        let path = hierarchy.join(path);
        Some(Group { hierarchy, path })
    };
    text.lines().filter_map(parse).collect()
}

/// Moves this process into a child group, which is created if needed.
fn enter_child(parent: &Path, name: &str) -> Result<()> {
    let group = parent.join(name);
    let enter = || {
        fs::create_dir_all(&group)?;
        // A new cpuset of cgroup v1 is empty, and accepts no process.
        if group.join("cpuset.effective_cpus").exists() {
            for file in ["cpuset.cpus", "cpuset.mems"] {
                fs::write(group.join(file), fs::read(parent.join(file))?)?;
            }
        }
        fs::write(group.join("cgroup.procs"), "0")
    };
    enter().with_context(|| format!("failed to join the cgroup {}", group.display()))
}

/// Enables the controllers of a v2 group for its children. Its own processes, such as the shell that
/// started the daemon, must move to a child first.
fn delegate_controllers(group: &Path) -> io::Result<()> {
    let controllers = fs::read_to_string(group.join("cgroup.controllers")).unwrap_or_default();
    for name in controllers.split_whitespace() {
        for pid in processes_in(group) {
            fs::create_dir_all(group.join(LEAF))?;
            // The process may have exited.
            let _ = fs::write(group.join(LEAF).join("cgroup.procs"), pid.to_string());
        }
        fs::write(group.join("cgroup.subtree_control"), format!("+{name}"))?;
    }
    Ok(())
}

/// Omits the processes of other PID namespaces, which the kernel lists as 0.
fn processes_in(group: &Path) -> Vec<i32> {
    let text = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    text.lines()
        .filter_map(|line| line.parse().ok())
        .filter(|pid| *pid > 0)
        .collect()
}

/// Returns whether a process has called `exec`, unlike a sandbox that waits for a container.
fn has_executed(pid: i32) -> bool {
    const PF_FORKNOEXEC: u32 = 0x40;

    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let flags = stat
        .rsplit_once(") ")
        .and_then(|(_, fields)| fields.split(' ').nth(6)?.parse::<u32>().ok());
    // A process that cannot be inspected may belong to a container.
    flags.is_none_or(|flags| flags & PF_FORKNOEXEC == 0)
}

/// Lists a group after all its descendants.
fn with_descendants(group: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(group).into_iter().flatten().flatten();
    let children = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let below = children.flat_map(|child| with_descendants(&child.path()));
    below.chain([group.to_owned()]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_cgroups_are_found_in_hybrid_and_unified_layouts() {
        let text = "2:name=systemd:/a\n1:cpu,cpuacct:/\n0::/user.slice/b:c\n";
        let paths = |is_unified| -> Vec<PathBuf> {
            own_groups(text, is_unified)
                .into_iter()
                .map(|group| group.path)
                .collect()
        };
        let below_root = |path| Path::new(ROOT).join(path);

        assert_eq!(paths(true), ["user.slice/b:c"].map(below_root));
        assert_eq!(
            paths(false),
            ["systemd/a", "cpu,cpuacct", "unified/user.slice/b:c"].map(below_root)
        );
    }
}
