//! Reads the working directories, open files and users of a container's processes from `/proc`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, Metadata},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};

const MAX_PROCESSES: usize = 64;
const MAX_DESCRIPTORS: usize = 512;

/// The bit of the capability that overrides file permissions.
const DAC_OVERRIDE: u64 = 1 << 1;

/// The container's first process and its descendants, without health checks and `exec`.
pub(super) struct Program {
    root: File,
    users: Vec<User>,
    /// The working directories of its servers, or else of its first process. A wrapper stays where it
    /// has started, and a server's children may enter another directory for each request.
    pub(super) directories: BTreeSet<PathBuf>,
    /// The files that are open for reading and writing. Logs are only written.
    pub(super) files: BTreeSet<PathBuf>,
}

#[derive(Clone)]
struct User {
    uid: u32,
    groups: Vec<u32>,
    overrides_permissions: bool,
}

impl Program {
    #[cfg(test)]
    pub(super) fn with_files(root: &Path, files: &[&str]) -> Self {
        Self {
            root: File::open(root).unwrap(),
            users: Vec::new(),
            directories: BTreeSet::new(),
            files: files.iter().map(PathBuf::from).collect(),
        }
    }

    /// Opens a path of the container. Its symbolic links cannot lead to the host's files.
    pub(super) fn open(&self, path: &Path) -> nix::Result<File> {
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        openat2(&self.root, path, how).map(File::from)
    }

    pub(super) fn may_write(&self, file: &Metadata) -> bool {
        self.users.iter().any(|user| {
            let bit = if user.uid == file.uid() {
                0o200
            } else if user.groups.contains(&file.gid()) {
                0o020
            } else {
                0o002
            };
            user.overrides_permissions || file.mode() & bit != 0
        })
    }
}

/// Returns `None` if the process `first` has ended.
pub(super) fn read(first: u32, all: &[u32]) -> Option<Program> {
    let mut children = BTreeMap::<u32, Vec<(u32, User)>>::new();
    for (pid, (parent, user)) in all.iter().filter_map(|pid| Some((*pid, status(*pid)?))) {
        children.entry(parent).or_default().push((pid, user));
    }

    let link = |pid: u32, name: &str| fs::read_link(format!("/proc/{pid}/{name}")).ok();
    let mut users = vec![status(first).filter(|_| all.contains(&first))?.1];
    let (mut files, mut directories) = (BTreeSet::new(), BTreeSet::new());

    // Each process is listed with whether one of its ancestors has a socket.
    let mut family = vec![(first, false)];
    for index in 0..MAX_PROCESSES {
        let Some(&(pid, is_worker)) = family.get(index) else {
            break;
        };
        let has_socket = read_descriptors(pid, &mut files);
        if has_socket && !is_worker {
            directories.extend(link(pid, "cwd"));
        }

        for (child, user) in children.remove(&pid).unwrap_or_default() {
            family.push((child, is_worker || has_socket));
            users.push(user);
        }
    }
    if directories.is_empty() {
        directories.extend(link(first, "cwd"));
    }

    Some(Program {
        root: File::open(format!("/proc/{first}/root")).ok()?,
        users,
        directories,
        files,
    })
}

/// Returns the parent and the user of a process.
fn status(pid: u32) -> Option<(u32, User)> {
    let bytes = fs::read(format!("/proc/{pid}/status")).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    let field = |name| {
        text.lines()
            .find_map(|line| line.strip_prefix(name))
            .unwrap_or_default()
    };
    let numbers = |name| {
        field(name)
            .split_whitespace()
            .filter_map(|word| word.parse::<u32>().ok())
    };

    // The last of the four IDs applies to files.
    let user = User {
        uid: numbers("Uid:").next_back()?,
        groups: numbers("Groups:")
            .chain(numbers("Gid:").next_back())
            .collect(),
        overrides_permissions: u64::from_str_radix(field("CapEff:").trim(), 16).ok()?
            & DAC_OVERRIDE
            != 0,
    };
    Some((numbers("PPid:").next()?, user))
}

/// Adds the files that a process writes, and returns whether it has a socket.
fn read_descriptors(pid: u32, files: &mut BTreeSet<PathBuf>) -> bool {
    let entries = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    let mut has_socket = false;

    for entry in entries.take(MAX_DESCRIPTORS) {
        let is_standard = matches!(entry.file_name().to_str(), Some("0" | "1" | "2"));
        let Some(path) = fs::read_link(entry.path()).ok().filter(|_| !is_standard) else {
            continue;
        };
        let text = path.to_string_lossy();
        has_socket |= text.starts_with("socket:");

        let is_file = path.is_absolute()
            && !text.ends_with(" (deleted)")
            && !["/dev", "/proc", "/run", "/sys"]
                .iter()
                .any(|top| path.starts_with(top));
        // The permissions of the link are the descriptor's access mode.
        if is_file
            && entry
                .metadata()
                .is_ok_and(|link| link.mode() & 0o600 == 0o600)
        {
            files.insert(path);
        }
    }
    has_socket
}
