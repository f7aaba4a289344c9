//! The cgroups of one container: its processes, its state, and their removal.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::io::ErrorKind::AlreadyExists;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{Access, Mode, OFlags, access};
use rustix::process::Pid;

use super::error::{CgroupError, failed};
use crate::errors::ignore;

/// The name prefix of the groups for a container's exec processes, below the container's group.
const EXEC_PREFIX: &str = "shoal-exec-";

/// The groups of one container.
#[derive(Clone, Debug)]
pub(crate) struct Cgroup {
    pub(crate) v2: Option<PathBuf>,
    /// The directories in v1 hierarchies, each with its controllers.
    pub(crate) v1: Vec<(String, PathBuf)>,
}

impl Cgroup {
    /// Drops the v1 groups that do not exist.
    pub(crate) fn existing(mut self) -> Self {
        self.v1.retain(|(_, path)| path.is_dir());
        self
    }

    /// Drops the v1 groups that are missing because their hierarchy is read-only. Any other missing
    /// group stays, so that joining it fails.
    pub(crate) fn without_read_only(mut self) -> Self {
        let is_read_only =
            |path: &Path| access(path, Access::WRITE_OK) == Err(rustix::io::Errno::ROFS);
        self.v1.retain(|(_, path)| {
            let nearest = path.ancestors().find(|above| above.is_dir());
            nearest == Some(path.as_path()) || !nearest.is_some_and(is_read_only)
        });
        self
    }

    /// Returns all directories, the v2 one first.
    pub(super) fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.v2.iter().chain(self.v1.iter().map(|(_, path)| path))
    }

    /// Returns the directory of a v1 controller.
    pub(super) fn v1_path(&self, controller: &str) -> Option<&Path> {
        let has = |names: &str| names.split(',').any(|name| name == controller);
        let (_, path) = self.v1.iter().find(|(names, _)| has(names))?;
        Some(path)
    }

    /// Reads a file of the v2 group.
    pub(super) fn read_v2(&self, file: &str) -> Option<String> {
        fs::read_to_string(self.v2.as_ref()?.join(file)).ok()
    }

    /// All processes of the container.
    pub(crate) fn processes(&self) -> BTreeSet<u32> {
        let path = self.paths().next();
        let pids = path.map(|path| pids_below(path)).unwrap_or_default();
        let number = |pid: &Pid| pid.as_raw_nonzero().get().cast_unsigned();
        pids.iter().map(number).collect()
    }

    /// Creates a child group, so that an exec process can be killed with its descendants. It is in the v2 tree, or
    /// else in the first v1 hierarchy. The container's limits apply.
    pub(crate) fn make_exec(&self, number: u64) -> Result<Self, CgroupError> {
        let name = format!("{EXEC_PREFIX}{number}");
        let mut group = self.clone();
        let ((Some(own), _) | (None, Some((_, own)))) = (&mut group.v2, group.v1.first_mut())
        else {
            return Ok(group);
        };
        own.push(name);
        make_dir(own)?;
        Ok(group)
    }

    /// Returns the groups that [`Self::make_exec`] created and that were left behind, by a dead supervisor or
    /// because they were busy.
    pub(crate) fn execs(&self) -> Vec<Self> {
        let groups = self.paths().take(1).flat_map(|path| children(path));
        let is_exec = |name: &std::ffi::OsStr| {
            let name = name
                .to_str()
                .and_then(|name| name.strip_prefix(EXEC_PREFIX));
            name.is_some_and(|number| number.parse::<u64>().is_ok())
        };
        groups
            .filter(|own| own.file_name().is_some_and(is_exec))
            .map(|own| match &self.v2 {
                Some(_) => Self {
                    v2: Some(own),
                    v1: Vec::new(),
                },
                None => Self {
                    v2: None,
                    v1: vec![(String::new(), own)],
                },
            })
            .collect()
    }

    /// Returns the part of the group that no other process shares, which is safe to kill and
    /// remove.
    pub(crate) fn own_part(&self) -> Self {
        match &self.v2 {
            Some(path) => Self {
                v2: Some(path.clone()),
                v1: Vec::new(),
            },
            None => Self {
                v2: None,
                v1: self.v1.first().cloned().into_iter().collect(),
            },
        }
    }

    /// Creates and opens the group of the container's keeper. Returns `None` without a v2 tree,
    /// where it needs none.
    pub(crate) fn open_keeper(&self) -> Result<Option<OwnedFd>, CgroupError> {
        let beside = self.v2.as_ref().map(|own| own.with_file_name(KEEPER));
        let open = |group: PathBuf| {
            make_dir(&group)?;
            open_dir(&group)
        };
        beside.map(open).transpose()
    }

    /// Opens the v2 directory for `CLONE_INTO_CGROUP`.
    pub(crate) fn open_v2(&self) -> Result<Option<OwnedFd>, CgroupError> {
        self.v2.as_deref().map(open_dir).transpose()
    }

    /// Sends SIGKILL to every process of the container.
    pub(crate) fn kill(&self) -> Result<(), CgroupError> {
        self.send_kill()?;
        // A process that the v1 freezer holds does not die. A nested engine freezes the containers that it pauses.
        if let Some(freezer) = self.v1_path("freezer") {
            thaw(freezer);
        }
        Ok(())
    }

    fn send_kill(&self) -> Result<(), CgroupError> {
        if let Some(v2) = &self.v2 {
            let file = v2.join("cgroup.kill");
            match fs::write(&file, "1") {
                Ok(()) => return Ok(()),
                Err(error) if is_removed(&error) => {}
                Err(error) => return Err(failed("kill", &file)(error)),
            }
        }
        // No v2 tree, or a kernel before 5.14.
        for directory in self.paths() {
            for pid in pids_below(directory) {
                let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
            }
        }
        Ok(())
    }

    /// Freezes or thaws every process of the container.
    pub(crate) fn freeze(&self, frozen: bool) -> Result<(), CgroupError> {
        let Some(v2) = &self.v2 else {
            let failed = failed("use the cgroup v2 freezer for", Path::new("/sys/fs/cgroup"));
            return Err(failed(io::ErrorKind::Unsupported.into()));
        };
        let file = v2.join("cgroup.freeze");
        fs::write(&file, if frozen { "1" } else { "0" }).map_err(failed("write", &file))
    }

    /// Whether all processes are frozen. Freezing is asynchronous.
    pub(crate) fn is_fully_frozen(&self) -> bool {
        let text = self.read_v2("cgroup.events");
        text.is_some_and(|text| text.contains("frozen 1"))
    }

    /// Whether [`Self::freeze`] stopped the container's processes.
    pub(crate) fn is_frozen(&self) -> bool {
        let text = self.read_v2("cgroup.freeze");
        text.is_some_and(|text| text.trim() == "1")
    }

    /// Returns the same groups, with the v2 group replaced by the descendant that contains a
    /// process.
    pub(crate) fn of_process(&self, pid: u32) -> Self {
        let own = self.v2.as_ref().and_then(|own| {
            let name = own.file_name()?.to_str()?;
            let text = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
            let path = text.lines().find_map(|line| line.strip_prefix("0::"))?;
            let (_, below) = path.split_once(name)?;
            Some(own.join(below.trim_start_matches('/')))
        });
        Self {
            v2: own.or_else(|| self.v2.clone()),
            v1: self.v1.clone(),
        }
    }

    /// Whether the OOM killer killed a process of the container.
    pub(crate) fn oom_killed(&self) -> bool {
        let v2 = self.v2.iter().map(|path| path.join("memory.events"));
        let v1 = self.v1_path("memory");
        let v1 = v1.map(|path| path.join("memory.oom_control"));
        v2.chain(v1)
            .filter_map(|file| fs::read_to_string(file).ok())
            .any(|text| {
                text.lines()
                    .filter_map(|line| line.strip_prefix("oom_kill "))
                    .any(|count| count.trim() != "0")
            })
    }

    /// Removes the groups, retrying for `timeout` while the kernel still counts dying processes in them.
    pub(crate) fn remove(&self, timeout: Duration) -> Result<(), CgroupError> {
        remove_all(self.paths(), timeout)
    }

    /// Removes the groups, as well as the group of the exited keeper and the parent of both.
    pub(crate) fn remove_with_keeper(&self, timeout: Duration) -> Result<(), CgroupError> {
        let paths = self.paths().filter(|path| path.ends_with(INNER));
        let around = paths.filter_map(|path| {
            let above = path.parent()?;
            Some([above.join(KEEPER), above.to_owned()])
        });
        let around: Vec<PathBuf> = around.flatten().collect();
        self.remove(timeout)?;
        remove_all(around.iter(), timeout)
    }

    /// Whether any process is left in the v2 group (or in any v1 group, without a v2 tree).
    pub(crate) fn is_populated(&self) -> bool {
        match &self.v2 {
            Some(v2) => fs::read_to_string(v2.join("cgroup.events"))
                .is_ok_and(|text| text.contains("populated 1")),
            None => self.v1.iter().any(|(_, path)| !pids_below(path).is_empty()),
        }
    }
}

/// The kernel returns `ENODEV` if another process removes the group during the call.
fn is_removed(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(libc::ENODEV)
}

/// Thaws a v1 freezer group and all groups below it.
fn thaw(group: &Path) {
    // The group may have been removed meanwhile.
    let _ = fs::write(group.join("freezer.state"), "THAWED");
    children(group).for_each(|child| thaw(&child));
}

/// Moves all processes of a container into another of its groups, including those that are forked
/// meanwhile.
pub(super) fn move_processes(from: &Cgroup, into: &Path) -> Result<(), CgroupError> {
    let file = into.join("cgroup.procs");
    let mut moved = BTreeSet::new();
    loop {
        let left: Vec<u32> = from
            .processes()
            .into_iter()
            .filter(|pid| moved.insert(*pid))
            .collect();
        if left.is_empty() {
            return Ok(());
        }
        for pid in left {
            match fs::write(&file, pid.to_string()) {
                // The process has exited.
                Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
                other => other.map_err(failed("move a process to", &file))?,
            }
        }
    }
}

/// Removes groups, one after the other.
fn remove_all<'a>(
    paths: impl Iterator<Item = &'a PathBuf>,
    timeout: Duration,
) -> Result<(), CgroupError> {
    let deadline = Instant::now() + timeout;
    for path in paths {
        loop {
            match fs::remove_dir(path) {
                Ok(()) => break,
                Err(error) if is_removed(&error) => break,
                Err(error)
                    if error.raw_os_error() == Some(libc::EBUSY) && Instant::now() < deadline =>
                {
                    std::thread::sleep(Duration::from_micros(200));
                }
                // The container created child groups, which outlive their processes.
                Err(error)
                    if error.raw_os_error() == Some(libc::EBUSY) && remove_children(path) => {}
                Err(error) => return Err(failed("remove", path)(error)),
            }
        }
    }
    Ok(())
}

/// Removes the groups below `path`, deepest first. Returns whether it removed any.
fn remove_children(path: &Path) -> bool {
    let mut removed = false;
    for child in children(path) {
        remove_children(&child);
        removed |= fs::remove_dir(child).is_ok();
    }
    removed
}

/// The processes of a group and of those below it.
fn pids_below(group: &Path) -> Vec<Pid> {
    let mut all = pids(group);
    all.extend(children(group).flat_map(|child| pids_below(&child)));
    all
}

/// Returns the groups directly below a group.
fn children(group: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(group).into_iter().flatten().flatten();
    let groups = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    groups.map(|entry| entry.path())
}

pub(super) fn pids(directory: &Path) -> Vec<Pid> {
    let text = fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
    text.lines()
        .filter_map(|line| Pid::from_raw(line.parse().ok()?))
        .collect()
}

/// The group names of an external runtime's container and of its keeper. They are siblings, because the limits must not apply to
/// the keeper, and the kernel allows no processes in a group that has children.
pub(super) const INNER: &str = "shoal-inner";

const KEEPER: &str = "shoal-keeper";

pub(super) fn make_dir(path: &Path) -> Result<(), CgroupError> {
    ignore(AlreadyExists, fs::create_dir(path)).map_err(failed("create", path))
}

pub(super) fn open_dir(path: &Path) -> Result<OwnedFd, CgroupError> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::empty())
        .map_err(|errno| failed("open", path)(io::Error::from(errno)))
}
