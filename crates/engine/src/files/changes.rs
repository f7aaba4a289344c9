//! Lists a container's changes to its image, from its writable layer.

use std::{collections::BTreeMap, os::fd::OwnedFd};

use rustix::{
    fs::{self, FileType, Stat},
    io::Errno,
};

use super::{
    pack::{is_opaque, is_whiteout},
    root::{RealPath, Root, components, join, kind, names, open_below},
    tree::look_up,
};

/// The discriminants are Docker's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    Changed = 0,
    Added = 1,
    Deleted = 2,
}

/// A file or directory that differs from the image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// An absolute path.
    pub path: String,
    pub kind: ChangeKind,
}

/// Compares the writable layer `upper` with the layers `lower`, topmost first. The parents of changed files are listed too.
pub(super) fn changes(upper: &Root, lower: &[OwnedFd]) -> Result<Vec<Change>, Errno> {
    let mut found = BTreeMap::new();
    // The directories left to visit, each with the lower layers that contribute to it.
    let mut pending = vec![(RealPath::new(), (0..lower.len()).collect::<Vec<_>>())];
    while let Some((directory, below)) = pending.pop() {
        let opened = match upper.find(&directory) {
            // The container may remove it during the scan.
            Err(Errno::NOENT) => continue,
            opened => opened?,
        };
        let own = names(&opened)?;
        if is_opaque(&opened) {
            for name in names_below(lower, &below, &directory)? {
                if own.binary_search(&name).is_err() {
                    note(&mut found, &directory, &name, ChangeKind::Deleted);
                }
            }
        }
        let below = if is_opaque(&opened) {
            Vec::new()
        } else {
            below
        };
        for name in own {
            let path = join(&directory, &name);
            let entry = match upper.find(&path) {
                Err(Errno::NOENT) => continue,
                entry => entry?,
            };
            let stat = fs::fstat(&entry)?;
            let before = look_up(lower, &below, &path)?;
            if is_whiteout(&entry, &stat) {
                if before.is_some() {
                    note(&mut found, &directory, &name, ChangeKind::Deleted);
                }
                continue;
            }
            let is_directory = kind(&stat) == FileType::Directory;
            match &before {
                None => note(&mut found, &directory, &name, ChangeKind::Added),
                // The directory was copied up only because its contents changed, and those are listed separately.
                Some(before) if is_directory && is_same(&before.stat, &stat) => {}
                Some(_) => note(&mut found, &directory, &name, ChangeKind::Changed),
            }
            if is_directory {
                pending.push((path, before.map(|before| before.parts).unwrap_or_default()));
            }
        }
    }
    let mut changes: Vec<(RealPath, ChangeKind)> = found.into_iter().collect();
    // A directory is followed directly by its contents.
    changes.sort_by(|(a, _), (b, _)| components(a).cmp(components(b)));
    let shown = |(path, kind): (RealPath, ChangeKind)| Change {
        path: format!("/{}", String::from_utf8_lossy(&path)),
        kind,
    };
    Ok(changes.into_iter().map(shown).collect())
}

fn note(
    found: &mut BTreeMap<RealPath, ChangeKind>,
    directory: &[u8],
    name: &[u8],
    kind: ChangeKind,
) {
    found.insert(join(directory, name), kind);
    let mut parent = directory;
    while !parent.is_empty() {
        found.entry(parent.to_vec()).or_insert(ChangeKind::Changed);
        let end = parent.iter().rposition(|byte| *byte == b'/').unwrap_or(0);
        parent = &parent[..end];
    }
}

/// Compares the directory attributes that a program can change.
fn is_same(a: &Stat, b: &Stat) -> bool {
    let of = |stat: &Stat| (stat.st_mode, stat.st_uid, stat.st_gid, stat.st_mtime);
    of(a) == of(b) && a.st_mtime_nsec == b.st_mtime_nsec
}

/// Returns the merged entries of a directory in the lower layers.
fn names_below(
    lower: &[OwnedFd],
    layers: &[usize],
    directory: &[u8],
) -> Result<Vec<Vec<u8>>, Errno> {
    let mut all = Vec::new();
    for &number in layers {
        all.extend(names(&open_below(&lower[number], directory)?)?);
    }
    all.sort_unstable();
    all.dedup();
    let mut left = Vec::new();
    for name in all {
        if look_up(lower, layers, &join(directory, &name))?.is_some() {
            left.push(name);
        }
    }
    Ok(left)
}
