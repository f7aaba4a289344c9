//! Resolves Docker's `user[:group]` in the container's `/etc/passwd` and `/etc/group`.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use rustix::fs::{OFlags, ResolveFlags};

use super::failure::{ChildFailure, Context};
use super::in_root;
use crate::plan::ProcessPlan;

/// The largest `/etc/passwd` or `/etc/group` that is read, as in Docker.
const MAX_FILE_SIZE: u64 = 10 << 20;

/// The user that the program runs as.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct User {
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// Supplementary groups; the primary one is among them (CVE-2022-36109).
    pub(super) groups: Vec<u32>,
    pub(super) home: String,
}

pub(super) fn resolve(process: &ProcessPlan) -> Result<User, ChildFailure> {
    let root = in_root::open_directory(Path::new("/")).context("open the root")?;
    resolve_below(process, root.as_fd())
}

/// Resolves the user in a root that this process has not entered.
pub(super) fn resolve_below(
    process: &ProcessPlan,
    root: BorrowedFd<'_>,
) -> Result<User, ChildFailure> {
    let read = |path: &str| read(root, path).context(format_args!("read {path}"));
    resolve_in(process, &read("/etc/passwd")?, &read("/etc/group")?)
}

/// Reads a user database without blocking. A missing file is empty: such an image has numeric ids only.
fn read(root: BorrowedFd<'_>, path: &str) -> io::Result<String> {
    // Opening a pipe or device for reading has side effects, so its type is checked first.
    let Ok(found) = in_root::open_in_root(root, path) else {
        return Ok(String::new());
    };
    let found = File::from(found).metadata()?;
    if found.file_type().is_char_device() && found.rdev() == rustix::fs::makedev(1, 3) {
        return Ok(String::new());
    }
    let invalid = |reason| Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    if !found.is_file() {
        return invalid("not a regular file");
    }
    if found.len() > MAX_FILE_SIZE {
        return invalid("the file is larger than 10 MiB");
    }
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let file = File::from(in_root::open_with(root, Path::new(path), flags, resolve)?);
    if !file.metadata()?.is_file() {
        return invalid("not a regular file");
    }
    // Kernel files such as /proc/kmsg report no size, so nothing is read from them.
    let mut text = Vec::new();
    file.take(found.len()).read_to_end(&mut text)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Returns the user for a caller of the OCI runtime. The IDs are used as given, regardless of the container's files.
pub(super) fn of_numbers(process: &ProcessPlan) -> User {
    let root = in_root::open_directory(Path::new("/"));
    let passwd = root.and_then(|root| read(root.as_fd(), "/etc/passwd"));
    let passwd = passwd.unwrap_or_default();
    let uid = process.uid.to_string();
    let mut entries = passwd.lines().map(fields);
    let entry = entries.find(|entry| entry.get(2) == Some(&uid.as_str()));
    let home = entry.and_then(|entry| entry.get(5).copied());
    User {
        uid: process.uid,
        gid: process.gid,
        groups: process
            .groups
            .iter()
            .filter_map(|gid| gid.parse().ok())
            .collect(),
        home: home
            .filter(|home| !home.is_empty())
            .unwrap_or("/")
            .to_owned(),
    }
}

/// Follows runc's `libcontainer/user`: a value is looked up as a name and as an ID, and counts as an ID only if no such
/// name exists. The user's groups apply only if no group is given.
fn resolve_in(process: &ProcessPlan, passwd: &str, group: &str) -> Result<User, ChildFailure> {
    let by_number = process.user.is_empty() && (process.uid, process.gid) != (0, 0);
    let words = if by_number {
        format!("{}:{}", process.uid, process.gid)
    } else {
        process.user.clone()
    };
    let (user_word, group_word) = words.split_once(':').unwrap_or((&words, ""));
    let user_word = if user_word.is_empty() { "0" } else { user_word };

    let entry = passwd.lines().map(fields).find(|entry| {
        entry.len() >= 4 && !entry[0].is_empty() && (entry[0] == user_word || entry[2] == user_word)
    });
    let mut user = match &entry {
        Some(entry) => User {
            uid: number(entry[2], "user")?,
            gid: number(entry[3], "group")?,
            groups: Vec::new(),
            home: entry.get(5).copied().unwrap_or("/").to_owned(),
        },
        None if is_number(user_word) => User {
            uid: number(user_word, "user")?,
            gid: 0,
            groups: Vec::new(),
            home: "/".to_owned(),
        },
        None => {
            return Err(ChildFailure::new(format!(
                "unable to find user {user_word}: no matching entries in passwd file"
            )));
        }
    };
    let find_group = |word: &str| -> Result<u32, ChildFailure> {
        let entry = group.lines().map(fields).find(|entry| {
            entry.len() >= 3 && !entry[0].is_empty() && (entry[0] == word || entry[2] == word)
        });
        match entry {
            Some(entry) => number(entry[2], "group"),
            None if is_number(word) => number(word, "group"),
            None => Err(ChildFailure::new(format!(
                "unable to find group {word}: no matching entries in group file"
            ))),
        }
    };
    let mut supplementary = Vec::new();
    if group_word.is_empty() {
        if let Some(entry) = &entry {
            let member = |list: &str| list.split(',').any(|name| name == entry[0]);
            for row in group
                .lines()
                .map(fields)
                .filter(|row| row.len() >= 4 && member(row[3]))
            {
                supplementary.push(number(row[2], "group")?);
            }
        }
    } else {
        user.gid = find_group(group_word)?;
    }
    for word in &process.groups {
        supplementary.push(find_group(word)?);
    }
    user.groups.push(user.gid);
    for gid in supplementary {
        if !user.groups.contains(&gid) {
            user.groups.push(gid);
        }
    }
    if user.home.is_empty() {
        "/".clone_into(&mut user.home);
    }
    Ok(user)
}

fn fields(line: &str) -> Vec<&str> {
    line.trim().split(':').map(str::trim).collect()
}

fn is_number(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_digit())
}

/// Ids are 0 to 2^31-1, as in Docker.
fn number(word: &str, what: &str) -> Result<u32, ChildFailure> {
    word.parse::<u32>()
        .ok()
        .filter(|id| i32::try_from(*id).is_ok())
        .ok_or_else(|| {
            ChildFailure::new(format!(
                "{what} id {word}: uids and gids must be in range 0-2147483647"
            ))
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Input;
    use crate::sys::process::CapabilitySets;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nwww:x:33:33::/var/www:/bin/false\n";
    const GROUP: &str = "root:x:0:root\nwww:x:33:\nextra:x:100:www,other\nwheel:x:10:root\n";

    fn process(user: &str, groups: &[&str]) -> ProcessPlan {
        ProcessPlan {
            args: Vec::new(),
            env: Vec::new(),
            cwd: "/".to_owned(),
            user: user.to_owned(),
            uid: 0,
            gid: 0,
            groups: groups.iter().map(|group| (*group).to_owned()).collect(),
            umask: 0o022,
            capabilities: CapabilitySets::default(),
            rlimits: Vec::new(),
            apparmor: None,
            no_new_privileges: false,
            oom_score_adj: None,
            init: false,
            terminal: false,
            terminal_size: None,
            input: Input::Nothing,
        }
    }

    fn ids(user: &str, groups: &[&str]) -> (u32, u32, Vec<u32>) {
        let user = resolve_in(&process(user, groups), PASSWD, GROUP).expect("resolves");
        (user.uid, user.gid, user.groups)
    }

    #[test]
    fn user_and_group_lookup_follows_docker_rules() {
        assert_eq!(ids("", &[]), (0, 0, vec![0, 10]));
        assert_eq!(ids("www", &[]), (33, 33, vec![33, 100]));
        assert_eq!(ids("33", &[]), (33, 33, vec![33, 100]));
        assert_eq!(ids("www:extra", &[]), (33, 100, vec![100]));
        assert_eq!(ids("1234", &[]), (1234, 0, vec![0]));
        assert_eq!(
            ids("1234:55", &["wheel", "77"]),
            (1234, 55, vec![55, 10, 77])
        );
        let home = resolve_in(&process("www", &[]), PASSWD, GROUP)
            .expect("resolves")
            .home;
        assert_eq!(home, "/var/www");
    }

    #[test]
    fn passwd_and_group_must_be_regular_files_of_at_most_10_mib() {
        let directory = tempfile::tempdir().unwrap();
        let root = in_root::open_directory(directory.path()).unwrap();
        let create = |name, size| {
            File::create(directory.path().join(name))
                .unwrap()
                .set_len(size)
                .unwrap();
        };
        create("largest", MAX_FILE_SIZE);
        create("larger", MAX_FILE_SIZE + 1);
        let fifo = rustix::fs::FileType::Fifo;
        rustix::fs::mknodat(&root, "pipe", fifo, rustix::fs::Mode::RUSR, 0).unwrap();
        let read = |path| read(root.as_fd(), path).map_err(|error| error.to_string());
        assert_eq!(read("/largest").unwrap().len() as u64, MAX_FILE_SIZE);
        assert_eq!(read("/missing").unwrap(), "");
        assert!(read("/larger").unwrap_err().contains("10 MiB"));
        for path in ["/pipe", "/"] {
            assert_eq!(read(path).unwrap_err(), "not a regular file");
        }
    }

    #[test]
    fn unknown_users_are_refused_with_docker_error_messages() {
        let text = |user, groups: &[&str]| {
            resolve_in(&process(user, groups), PASSWD, GROUP)
                .expect_err("unknown")
                .message
        };
        assert_eq!(
            text("nobody", &[]),
            "unable to find user nobody: no matching entries in passwd file"
        );
        assert_eq!(
            text("www:x", &[]),
            "unable to find group x: no matching entries in group file"
        );
        assert!(text("4294967295", &[]).contains("range 0-2147483647"));
    }
}
