//! Resolves users and groups with a container's `/etc/passwd` and `/etc/group`.

use std::{fs::File, io::Read};

use rustix::fs::OFlags;

use super::root::{Root, kind, reopen};

/// The maximum size that is read from either file.
pub(super) const LIST_MAX: u64 = 16 << 20;

/// Resolves `user[:group]`, given by name or number. Returns `None` if a name is unknown.
pub(super) fn owner(root: &Root, user: &str) -> Option<(u32, u32)> {
    let list = |path: &[u8]| read(root, path).unwrap_or_default();
    listed(&list(b"/etc/passwd"), &list(b"/etc/group"), user)
}

/// Like [`owner`], from the contents of both files.
pub(super) fn listed(passwd: &str, groups: &str, user: &str) -> Option<(u32, u32)> {
    let (user, group) = user.split_once(':').unwrap_or((user, ""));
    let row = find(passwd, user);
    let number = |row: &[&str], column: usize| row.get(column)?.parse().ok();
    let uid = match &row {
        Some(row) => number(row, 2)?,
        None => user.parse().ok()?,
    };
    let gid = match (group, find(groups, group)) {
        ("", _) => row.and_then(|row| number(&row, 3)).unwrap_or(0),
        (_, Some(row)) => number(&row, 2)?,
        (number, None) => number.parse().ok()?,
    };
    Some((uid, gid))
}

pub(super) fn find<'a>(list: &'a str, wanted: &str) -> Option<Vec<&'a str>> {
    let mut rows = list
        .lines()
        .map(|line| line.trim().split(':').collect::<Vec<_>>());
    rows.find(|row| row[0] == wanted || row.get(2) == Some(&wanted))
}

pub(super) fn read(root: &Root, path: &[u8]) -> Option<String> {
    let found = root.find(&root.resolve(path).ok()?).ok()?;
    let is_file = kind(&rustix::fs::fstat(&found).ok()?) == rustix::fs::FileType::RegularFile;
    let opened = reopen(&found, OFlags::RDONLY).ok().filter(|_| is_file)?;
    let mut text = Vec::new();
    File::from(opened)
        .take(LIST_MAX)
        .read_to_end(&mut text)
        .ok()?;
    Some(String::from_utf8_lossy(&text).into_owned())
}
