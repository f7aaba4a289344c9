//! Resolves `--userns-remap` to the host's subordinate user and group IDs (subuid(5)).

use std::{fs, io};

use anyhow::{Context, Result, bail, ensure};
use shoal_runtime::{IdMap, IdRanges};

/// The account that dockerd creates for `default`. Its ranges are reused, so that the owners in bind mounts stay the same.
const DEFAULT_ACCOUNT: &str = "dockremap";
/// The range for `default` on a host without that account. It is above the ranges that `useradd` and systemd assign.
const DEFAULT_RANGE: (u32, u32) = (0x7000_0000, 65536);

/// The subordinate IDs from the file `path`, and the accounts from `/etc/passwd` or `/etc/group`.
struct Database {
    path: &'static str,
    subordinates: String,
    accounts: String,
}

/// Parses `default`, `USER` or `USER:GROUP`, with names or numbers. An empty value disables remapping.
pub(super) fn parse(value: &str) -> Result<Option<IdMap>> {
    if value.is_empty() {
        return Ok(None);
    }
    let users = Database::read("/etc/subuid", "/etc/passwd")?;
    let groups = Database::read("/etc/subgid", "/etc/group")?;
    resolve(value, &users, &groups).map(Some)
}

/// Returns the subordinate IDs of a user, which must be at least `count` of each kind.
pub(super) fn of_user(user: u32, count: u32) -> Result<IdMap> {
    // `id` also knows the accounts of LDAP and other NSS modules.
    let name = std::process::Command::new("id")
        .args(["-un", &user.to_string()])
        .output();
    let name = name.ok().filter(|output| output.status.success());
    let name = name.map_or_else(
        || user.to_string(),
        |output| String::from_utf8_lossy(&output.stdout).trim().to_owned(),
    );

    let ranges = |path| {
        let mut database = Database::read(path, "/etc/passwd")?;
        database.accounts = format!("{name}:x:{user}");
        let ranges = database.ranges(&name, None)?;
        let found: u32 = ranges.extents().map(|(.., length)| length).sum();
        ensure!(
            found >= count,
            "{path} has only {found} IDs for {name}: enlarge the range to {count}"
        );
        Ok(ranges)
    };
    Ok(IdMap {
        users: ranges("/etc/subuid")?,
        groups: ranges("/etc/subgid")?,
    })
}

fn resolve(value: &str, users: &Database, groups: &Database) -> Result<IdMap> {
    let (user, group) = match value.split_once(':') {
        None if value == "default" => (DEFAULT_ACCOUNT, DEFAULT_ACCOUNT),
        None => (value, value),
        Some(both) => both,
    };
    ensure!(
        !user.is_empty() && !group.is_empty() && !group.contains(':'),
        "expected default, USER or USER:GROUP"
    );
    let fallback = (value == "default").then_some(DEFAULT_RANGE);
    Ok(IdMap {
        users: users.ranges(user, fallback)?,
        groups: groups.ranges(group, fallback)?,
    })
}

impl Database {
    fn read(path: &'static str, accounts: &str) -> Result<Self> {
        let read = |path: &str| match fs::read(path) {
            Ok(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
            Err(error) => Err(error).with_context(|| format!("failed to read {path}")),
        };
        Ok(Self {
            path,
            subordinates: read(path)?,
            accounts: read(accounts)?,
        })
    }

    /// Returns the ranges of an account. Both the argument and the file may have its name or its number.
    fn ranges(&self, account: &str, fallback: Option<(u32, u32)>) -> Result<IdRanges> {
        let path = self.path;
        let mut names = vec![account];
        for line in self.accounts.lines() {
            if let [name, _, id, ..] = line.split(':').collect::<Vec<_>>()[..]
                && (name == account || id == account)
            {
                names.extend([name, id]);
            }
        }
        let mut ranges = Vec::new();
        for line in self.subordinates.lines() {
            let (name, range) = line.trim().split_once(':').unwrap_or_default();
            if names.contains(&name) {
                let (first, length) = range.split_once(':').unwrap_or_default();
                let (Ok(first), Ok(length)) = (first.parse(), length.parse()) else {
                    bail!("{path}: expected NAME:FIRST:COUNT, found {line:?}");
                };
                ranges.push((first, length));
            }
        }
        if ranges.is_empty() {
            ranges.push(fallback.with_context(|| {
                format!(
                    "{path} has no range for {account}: add a line such as {account}:100000:65536"
                )
            })?);
        }
        IdRanges::new(ranges).with_context(|| format!("invalid ranges for {account} in {path}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roots(value: &str, subordinates: &str) -> Result<(u32, u32)> {
        let database = |path| Database {
            path,
            subordinates: subordinates.to_owned(),
            accounts: "root:x:0:0\nweb:x:1000:1000\n".to_owned(),
        };
        let ids = resolve(value, &database("subuid"), &database("subgid"))?;
        Ok((ids.users.root(), ids.groups.root()))
    }

    #[test]
    fn accounts_are_found_by_name_or_number() {
        let file = "# comment\n\n1000:300000:10\nweb:200000:10\nother:100000:10\n";
        for value in ["web", "1000", "web:1000"] {
            assert_eq!(roots(value, file).unwrap(), (200_000, 200_000));
        }
        assert_eq!(roots("web:other", file).unwrap(), (200_000, 100_000));
        assert_eq!(roots("default", file).unwrap().0, DEFAULT_RANGE.0);
        assert_eq!(roots("default", "dockremap:5000:10").unwrap(), (5000, 5000));
    }

    #[test]
    fn errors_name_the_file_and_the_fix() {
        for (value, file, expected) in [
            ("web", "", "subuid has no range for web: add a line"),
            ("web:", "", "expected default, USER or USER:GROUP"),
            ("web", "web:1:x", "expected NAME:FIRST:COUNT"),
            ("web", "web:0:65536", "includes ID 0"),
        ] {
            let error = format!("{:#}", roots(value, file).unwrap_err());
            assert!(error.contains(expected), "{error}");
        }
    }
}
