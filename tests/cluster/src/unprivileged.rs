//! Hosts whose daemon lacks the privileges of the machine's root.

use std::{
    fs::{self, File},
    io::Read,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use anyhow::Result;
use nix::{
    sched::{CloneFlags, setns},
    sys::signal::Signal,
};

use crate::{
    Host,
    command::ok,
    faults::{children, pids_below, remove_cgroups},
    process::{processes, send},
    wait_for,
};

/// The way in which a host's daemon loses its privileges.
#[derive(Debug)]
pub(crate) enum Unprivileged {
    /// It runs as root in the namespaces of this process.
    SystemContainer(Child),
    /// It runs as an ordinary user, below the cgroups with this name.
    Rootless(String),
}

impl Unprivileged {
    /// Returns the words that precede the daemon's program.
    pub(crate) fn launcher(&self, directory: &Path) -> Vec<String> {
        let owned = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        match self {
            Self::SystemContainer(init) => owned(&[
                "nsenter",
                "--user",
                "--mount",
                "--target",
                &init.id().to_string(),
            ]),
            Self::Rootless(cgroup) => {
                let script = include_str!("../programs/as-user.sh");
                owned(&[
                    "unshare",
                    "--mount",
                    "bash",
                    "-c",
                    script,
                    "as-user",
                    &directory.to_string_lossy(),
                    cgroup,
                ])
            }
        }
    }
}

impl Drop for Unprivileged {
    fn drop(&mut self) {
        match self {
            // `wait` closes the input of `cat`, which then exits.
            Self::SystemContainer(init) => drop(init.wait()),
            Self::Rootless(name) => {
                for group in cgroups(name) {
                    let remove = || {
                        for pid in pids_below(&group) {
                            send(pid, Signal::SIGKILL);
                        }
                        !group.exists() || remove_cgroups(&group).is_ok()
                    };
                    wait_for("the user's cgroups to be removed", remove, |is_gone| {
                        *is_gone
                    });
                }
            }
        }
    }
}

fn cgroups(name: &str) -> impl Iterator<Item = PathBuf> {
    let root = PathBuf::from("/sys/fs/cgroup");
    let hierarchies = children(&root).into_iter().chain([root]);
    hierarchies.map(move |hierarchy| hierarchy.join(name))
}

impl Host {
    /// Creates a host whose daemon will run as `nobody`, with `--rootless`.
    pub fn rootless() -> Result<Self> {
        let mut host = Self::new()?.with_args(&["--rootless"]);
        host.unprivileged = Some(Unprivileged::Rootless(format!("user-{}", host.netns())));
        Ok(host)
    }

    /// Creates a host whose daemon will be the root of a user namespace. The calling thread joins its
    /// IPC and UTS namespaces. The first 65,536 IDs are the same as outside, and so are the PIDs.
    pub fn in_user_namespace() -> Result<Self> {
        let mut host = Self::new()?;
        host.network().remove()?;
        let mut init = Command::new("unshare")
            .args([
                "--user",
                "--net",
                "--ipc",
                "--uts",
                "--mount",
                "--propagation=shared",
            ])
            .args(["sh", "-c", "echo; exec cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        init.stdout.as_mut().expect("a pipe").read_exact(&mut [0])?;
        let pid = init.id().to_string();
        host.unprivileged = Some(Unprivileged::SystemContainer(init));

        for map in ["uid_map", "gid_map"] {
            fs::write(format!("/proc/{pid}/{map}"), "0 0 65536")?;
        }
        for kind in ["ipc", "uts"] {
            setns(
                File::open(format!("/proc/{pid}/ns/{kind}"))?,
                CloneFlags::empty(),
            )?;
        }
        ok(Command::new("ip").args(["netns", "attach", host.netns(), &pid]))?;
        ok(host.in_network("ip").args(["link", "set", "lo", "up"]))?;
        Ok(host)
    }

    /// Returns all processes of a rootless host's user, including those of containers.
    pub fn user_pids(&self) -> Vec<u32> {
        let name = format!("user-{}", self.netns());
        let group = cgroups(&name).find(|group| group.exists());
        pids_below(&group.expect("the host is rootless"))
    }

    /// Returns the PIDs of a rootless host's forwarders.
    pub fn forwarder_pids(&self) -> Vec<u32> {
        let expected = [
            "rootless-forwarder".to_owned(),
            self.path("run/shoal-rootless"),
        ];
        processes(|words| words.get(1..3) == Some(&expected[..]))
    }
}
