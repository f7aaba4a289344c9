//! Decides which of a deployment's files may change a directory that a service writes to.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use shoal_types::project_files::Update;

/// The suffixes of the files that hold a database's newest writes.
const JOURNALS: [&str; 4] = ["-journal", "-shm", "-wal", ".wal"];
/// The extensions of binary files that are no databases.
const MEDIA: &str = "avif gif gz ico jpeg jpg mp3 mp4 pdf png pyc webp woff2 zip";

/// Entries by their path; see [`super::key`].
pub(super) type Entries = BTreeMap<String, Entry>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Format {
    Directory,
    Link,
    Text,
    Binary,
    /// Unlike other databases, it depends on no other files than its journals.
    Sqlite,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) format: Format,
    /// Empty for a directory, and for a file whose size already shows that it was not shipped.
    pub(super) digest: String,
    pub(super) size: u64,
    pub(super) mode: u32,
    /// The time of the last write, in seconds and nanoseconds.
    pub(super) modified: (i64, i64),
}

impl Entry {
    pub(super) fn is_directory(&self) -> bool {
        self.format == Format::Directory
    }
}

/// Compares only the content, because entrypoints often change modes and owners.
pub(super) fn is_same(a: Option<&Entry>, b: Option<&Entry>) -> bool {
    a.map(|a| (a.format, &a.digest)) == b.map(|b| (b.format, &b.digest))
}

/// Returns the directory of `path` and its name.
pub(super) fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

pub(super) fn is_media(path: &str) -> bool {
    let extension = path.rsplit('.').next().unwrap_or_default();
    MEDIA
        .split(' ')
        .any(|known| known.eq_ignore_ascii_case(extension))
}

pub(super) fn may_be_database(path: &str, entry: &Entry) -> bool {
    entry.format == Format::Sqlite || (entry.format == Format::Binary && !is_media(path))
}

fn parents(path: &str) -> impl Iterator<Item = &str> {
    path.rmatch_indices('/')
        .map(|(at, _)| &path[..at])
        .chain([""])
}

/// Returns the paths that form one database with `path`, if it is a database or a journal.
fn family(path: &str) -> impl Iterator<Item = String> {
    let main = JOURNALS.iter().find_map(|end| path.strip_suffix(end));
    let main = main.unwrap_or(path);
    JOURNALS
        .into_iter()
        .chain([""])
        .map(move |end| format!("{main}{end}"))
}

fn is_changed(old: Option<&Entry>, new: Option<&Entry>) -> bool {
    !is_same(old, new) || old.map(|e| e.mode) != new.map(|e| e.mode)
}

/// Returns the paths whose current content decides the plan. The unchanged ones matter only if a
/// changed file may belong to a database.
pub(super) fn examined(base: &Entries, new: &Entries) -> BTreeSet<String> {
    let all = || base.iter().chain(new);
    let differs = |path: &String| is_changed(base.get(path), new.get(path));
    let needs_all = all().any(|(path, entry)| may_be_database(path, entry) && differs(path));

    let mut paths = BTreeSet::new();
    for (path, entry) in all().filter(|(path, _)| needs_all || differs(path)) {
        match entry.format {
            Format::Binary | Format::Sqlite => paths.extend(family(path)),
            _ => paths.extend([path.clone()]),
        }
        paths.extend(
            parents(path)
                .filter(|own| !own.is_empty())
                .map(str::to_owned),
        );
    }
    paths
}

pub(super) struct Versions<'a> {
    /// The files as they were last shipped.
    pub(super) base: &'a Entries,
    pub(super) new: &'a Entries,
    /// What the directory has at the [examined] paths, and in the directories that `new` replaces.
    pub(super) found: &'a Entries,
    pub(super) update: Update,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The paths that get their new version, or are deleted if they have none. They are sorted.
    pub(super) changes: Vec<String>,
    /// The paths whose new version is held back by the service's writes.
    pub(super) conflicts: Vec<String>,
}

impl Versions<'_> {
    pub(super) fn plan(&self) -> Plan {
        let update = self.update;
        // The files of two databases must not be mixed, even if their names differ.
        let databases: BTreeSet<&str> = (self.new.iter())
            .filter(|(path, new)| {
                new.format == Format::Binary && !is_media(path) && self.has_own_content(path)
            })
            .map(
                |(path, _)| {
                    if update.is_data() { "" } else { split(path).0 }
                },
            )
            .collect();
        // Other directories may have been initial data, which this checkout simply lacks.
        let maintained: BTreeSet<&str> = (self.base.iter())
            .filter(|(path, old)| old.format == Format::Text && self.new.contains_key(*path))
            .map(|(path, _)| split(path))
            .filter_map(|(directory, name)| (!name.starts_with('.')).then_some(directory))
            .collect();

        let mut plan = Plan::default();
        let paths: BTreeSet<_> = self.base.keys().chain(self.new.keys()).collect();
        for path in paths {
            let (old, new) = (self.base.get(path), self.new.get(path));
            let Some(entry) = new.or(old).filter(|_| is_changed(old, new)) else {
                continue;
            };

            let is_database = may_be_database(path, entry)
                && (family(path).any(|member| self.has_own_content(&member))
                    || parents(path).any(|parent| databases.contains(parent)));
            let may_be_data = update.is_data()
                && (entry.format != Format::Text || !maintained.contains(split(path).0));
            let is_written = self.is_written(path);
            if new.is_none() && (is_database || is_written || may_be_data) {
                continue;
            }

            // Neither a new mode nor a placeholder, such as an empty database file, is a new version.
            let is_placeholder = old.is_none() && entry.format == Format::Text && entry.size == 0;
            let is_new_version = !is_same(old, new) && !is_placeholder;
            let found = self.found.get(path);
            let replaces = update == Update::Replace
                && is_new_version
                && entry.size > 0
                && !found.is_some_and(|found| may_be_database(path, found));
            if !is_database && (!is_written || replaces) {
                plan.changes.push(path.clone());
            } else if is_new_version && !is_same(found, new) {
                plan.conflicts.push(path.clone());
            }
        }
        self.hold_back_blocked(&mut plan);
        plan
    }

    /// Turns a change into a conflict if the service's writes leave no place for it.
    fn hold_back_blocked(&self, plan: &mut Plan) {
        let changes: BTreeSet<&str> = plan.changes.iter().map(String::as_str).collect();
        let is_directory =
            |all: &Entries, path: &str| all.get(path).is_some_and(Entry::is_directory);

        // A directory that keeps one of its files cannot be replaced, so it keeps all of them.
        let kept = self
            .found
            .keys()
            .filter(|path| !changes.contains(path.as_str()));
        let occupied: BTreeSet<&str> = kept
            .flat_map(|path| parents(path))
            .filter(|path| {
                changes.contains(path) && self.new.get(*path).is_some_and(|new| !new.is_directory())
            })
            .collect();
        let has_place = |path: &str| {
            parents(path).all(|own| {
                own.is_empty()
                    || is_directory(self.found, own)
                    || (changes.contains(own) && is_directory(self.new, own))
            })
        };

        let mut possible = Vec::new();
        for path in changes.iter().copied() {
            let new = self.new.get(path);
            if occupied.contains(path)
                || (new.is_some_and(|new| new.size > 0 || new.is_directory()) && !has_place(path))
            {
                plan.conflicts.push(path.to_owned());
            } else if !parents(path).any(|parent| occupied.contains(parent)) {
                possible.push(path.to_owned());
            }
        }
        plan.conflicts.sort();
        plan.changes = possible;
    }

    /// Returns whether the service has created, changed or deleted `path`.
    fn is_written(&self, path: &str) -> bool {
        let (old, found) = (self.base.get(path), self.found.get(path));
        // A former mount point has no content to lose.
        let is_blank =
            old.is_none() && found.is_some_and(|e| e.format == Format::Text && e.size == 0);
        // A file that a developer has copied from the service stays the service's. Otherwise a
        // rollback or another checkout would delete it.
        let is_adopted = is_same(found, self.new.get(path))
            && (self.update == Update::Replace
                || found.is_none_or(|e| e.format == Format::Directory));
        !is_blank && !is_same(found, old) && !is_adopted
    }

    fn has_own_content(&self, path: &str) -> bool {
        self.found.contains_key(path) && self.is_written(path)
    }
}
