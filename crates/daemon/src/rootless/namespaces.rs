//! Creates or joins the user, mount, cgroup and network namespaces of a rootless daemon.

use std::{
    env,
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::MetadataExt,
    process::{self, Child, Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, setns, unshare},
    unistd::{getegid, geteuid},
};
use shoal_engine::{
    datapath::rootless as network,
    runtime::{IdMap, IdRanges},
};

use super::cgroups::Cgroups;

const FORBIDDEN: &str = "failed to create a user namespace: check the sysctls user.max_user_namespaces, \
    kernel.unprivileged_userns_clone and kernel.apparmor_restrict_unprivileged_userns (see docs/rootless.md)";

/// The inode numbers of [`Namespaces`].
pub(super) type Identity = [u64; 4];

/// The namespaces of a process, in the order in which they are joined.
pub(super) struct Namespaces([File; 4]);

impl Namespaces {
    fn of(process: &str) -> io::Result<Self> {
        let open = |kind: &str| File::open(format!("/proc/{process}/ns/{kind}"));
        Ok(Self([
            open("user")?,
            open("mnt")?,
            open("cgroup")?,
            open("net")?,
        ]))
    }

    fn identity(&self) -> Identity {
        self.0
            .each_ref()
            .map(|file| file.metadata().map_or(0, |found| found.ino()))
    }

    /// Opens the namespaces of a process, if they are the `expected` ones.
    pub(super) fn open(pid: i32, expected: Identity) -> Option<Self> {
        Self::of(&pid.to_string())
            .ok()
            .filter(|found| found.identity() == expected)
    }

    pub(super) fn join(self) -> Result<()> {
        const FAILED: &str = "failed to join the namespaces of the running containers";
        let [others @ .., net] = self.0;
        let directory = env::current_dir();

        for namespace in others {
            setns(namespace, CloneFlags::empty()).context(FAILED)?;
        }
        // Joining a mount namespace resets the working directory. If the user cannot enter the old
        // one, no relative path was usable before either.
        let _ = directory.and_then(env::set_current_dir);
        network::enter(Some(net.into())).context(FAILED)
    }
}

pub(super) fn own_identity() -> io::Result<Identity> {
    Ok(Namespaces::of("thread-self")?.identity())
}

/// Returns whether there are more subordinate `ids` than the namespace of a process has.
pub(super) fn lacks_ids(pid: i32, ids: &IdMap) -> bool {
    let lacks = |name: &str, ranges: &IdRanges| {
        fs::read_to_string(format!("/proc/{pid}/{name}")).is_ok_and(|map| {
            let counts = map.split_whitespace().skip(2).step_by(3);
            let mapped: u64 = counts.flat_map(str::parse::<u64>).sum();
            // One of the mapped IDs is the user's own.
            mapped
                <= ranges
                    .extents()
                    .map(|(.., count)| u64::from(count))
                    .sum::<u64>()
        })
    };
    lacks("uid_map", &ids.users) || lacks("gid_map", &ids.groups)
}

/// Moves the process into new namespaces. Its user becomes root, followed by the subordinate `ids`.
pub(super) fn create(ids: &IdMap, cgroups: &Cgroups) -> Result<()> {
    let mappers = [
        prepare_mapper("newuidmap", geteuid().as_raw(), &ids.users)?,
        prepare_mapper("newgidmap", getegid().as_raw(), &ids.groups)?,
    ];
    unshare(CloneFlags::CLONE_NEWUSER).context(FORBIDDEN)?;
    mappers.into_iter().try_for_each(run_mapper)?;

    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWCGROUP).context(FORBIDDEN)?;
    cgroups
        .mount()
        .context("failed to mount the delegated cgroups")?;
    // The host's new mounts still arrive, and none propagates back to the host.
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SHARED, none)
        .context("failed to share the mounts")?;
    cgroups.join_leaf()?;

    network::enter(None).context("failed to create a network namespace")
}

/// Starts a shell that runs `program` when it reads a line. The program has its privileges only
/// outside of the new namespace, so the shell must exist before that.
fn prepare_mapper(program: &str, own: u32, ranges: &IdRanges) -> Result<Child> {
    let subordinate = ranges
        .extents()
        .flat_map(|(first, on_host, count)| [first + 1, on_host, count]);
    let numbers = [process::id(), 0, own, 1].into_iter().chain(subordinate);

    Command::new("/bin/sh")
        .args(["-c", r#"read -r line && exec "$@""#, "sh", program])
        .args(numbers.map(|number| number.to_string()))
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("failed to run {program}"))
}

fn run_mapper(mut mapper: Child) -> Result<()> {
    mapper
        .stdin
        .take()
        .context("the shell has no input")?
        .write_all(b"\n")?;
    let output = mapper.wait_with_output()?;
    ensure!(
        output.status.success(),
        "failed to map the subordinate IDs: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}
