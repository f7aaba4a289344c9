//! Finds the files of a checkout that Git has not turned into their real content.
//!
//! A deployment from a laptop and one from the cluster's own checkout use the same rules, and both
//! apply them only to the paths that the project uses.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::Read as _,
    path::{Path, PathBuf},
};

use shoal_types::unattended::{CHECKOUT, Job};

use super::ignored::{FILTERED, git, git_root};
use crate::{model::files::Defect, platform};

const POINTER: &[u8] = b"version https://git-lfs.github.com/spec/v1";
/// A larger file only quotes a pointer.
const MAX_POINTER: u64 = 1024;

#[derive(Debug, Default, Clone)]
pub(crate) struct Checkout {
    /// The empty submodules, and the files whose filter has not run.
    known: BTreeMap<PathBuf, Defect>,
    /// Whether the attributes of each directory, or of one around it, mention Git LFS.
    has_lfs: BTreeMap<PathBuf, bool>,
    /// Git stores some file with LFS, perhaps by the attributes of an inner directory.
    lists_lfs: bool,
    /// Why the cluster has not fetched a path.
    reasons: BTreeMap<PathBuf, String>,
}

impl Checkout {
    /// Reads the checkout around `directory`. The cluster's has no repository, so `job` describes it.
    pub(crate) fn read(directory: &Path, job: Option<&Job>) -> Self {
        let (submodules, filtered, lists_lfs) = match (job, git_root(directory)) {
            (Some(job), _) => (job.submodules.clone(), job.filtered.clone(), job.has_lfs),
            (None, Some(root)) if !git(root, &["ls-files", "--", "*.gitattributes"]).is_empty() => {
                let large = git(root, &["ls-files", "--", ":(attr:filter=lfs)"]);
                (submodules(root), unfiltered(root), !large.is_empty())
            }
            (None, Some(root)) => (submodules(root), Vec::new(), false),
            (None, None) => Default::default(),
        };
        let submodules = submodules.into_iter().map(|path| (path, Defect::Submodule));
        // A stored file has taken the place of what the commit has.
        let is_kept = |path: &PathBuf| job.is_none_or(|job| !job.stored.contains(path));
        let filtered = filtered
            .into_iter()
            .filter(is_kept)
            .map(|path| (path, Defect::Filtered));
        Self {
            known: submodules.chain(filtered).collect(),
            has_lfs: BTreeMap::new(),
            lists_lfs,
            reasons: job.map(|job| job.wanted.clone()).unwrap_or_default(),
        }
    }

    /// Returns `false` if the checkout has no candidates, so that no directory needs to be read.
    pub(crate) fn may_have_defects(&mut self, directory: &Path) -> bool {
        !self.known.is_empty() || self.lists_lfs || self.has_lfs(directory)
    }

    /// Returns lines for an error about the project's files, which an empty submodule may explain.
    pub(crate) fn hint(&self) -> String {
        let empty = self
            .known
            .iter()
            .filter(|(_, own)| **own == Defect::Submodule);
        let lines = empty.take(3).map(|(path, _)| {
            let reason = self.reason(path).map(|text| format!(". {text}"));
            format!(
                "\nThe submodule {} is empty in this checkout{}",
                path.strip_prefix(CHECKOUT).unwrap_or(path).display(),
                reason.unwrap_or_default()
            )
        });
        lines.collect()
    }

    /// Returns why the cluster has not fetched `path`, with the fix.
    pub(crate) fn reason(&self, path: &Path) -> Option<&String> {
        let mut reasons = path.ancestors().filter_map(|own| self.reasons.get(own));
        reasons.find(|text| !text.is_empty())
    }

    /// Judges one file or directory, but not what is below it.
    pub(crate) fn defect(&mut self, path: &Path) -> Option<Defect> {
        let path = path_clean::clean(path);
        let known = path
            .ancestors()
            .find_map(|own| self.known.get(own).copied());
        known.or_else(|| {
            (self.has_lfs(path.parent()?) && is_pointer(&path)).then_some(Defect::Pointer)
        })
    }

    /// Judges `path` and everything below it.
    pub(crate) fn defects(&mut self, path: &Path) -> BTreeMap<PathBuf, Defect> {
        let mut found = BTreeMap::new();
        if !self.may_have_defects(path) {
            return found;
        }
        let mut pending = vec![path.to_owned()];
        while let Some(path) = pending.pop() {
            let entries = fs::read_dir(&path).into_iter().flatten().flatten();
            for entry in entries.filter(|entry| entry.file_name() != ".git") {
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    pending.push(entry.path());
                } else {
                    found.extend(self.defect(&entry.path()).map(|own| (entry.path(), own)));
                }
            }
            found.extend(self.defect(&path).map(|own| (path, own)));
        }
        found
    }

    fn has_lfs(&mut self, directory: &Path) -> bool {
        if let Some(known) = self.has_lfs.get(directory) {
            return *known;
        }
        let attributes = fs::read_to_string(directory.join(".gitattributes"));
        let found = attributes.is_ok_and(|text| text.contains("filter=lfs"))
            || directory
                .parent()
                .is_some_and(|parent| self.has_lfs(parent));
        self.has_lfs.insert(directory.to_owned(), found);
        found
    }
}

fn is_pointer(path: &Path) -> bool {
    let mut start = [0; POINTER.len()];
    path.symlink_metadata()
        .is_ok_and(|own| own.is_file() && own.len() < MAX_POINTER)
        && platform::open_regular_file(path)
            .is_ok_and(|mut file| file.read_exact(&mut start).is_ok())
        && start == POINTER
}

fn submodules(root: &Path) -> Vec<PathBuf> {
    if !root.join(".gitmodules").exists() {
        return Vec::new();
    }
    let entries = git(root, &["ls-files", "-z", "--stage"]);
    let entries = entries
        .split_terminator('\0')
        .filter(|entry| entry.starts_with("160000 "));
    entries
        .filter_map(|entry| Some(root.join(entry.split_once('\t')?.1)))
        .filter(|path| !fs::read_dir(path).is_ok_and(|mut own| own.next().is_some()))
        .collect()
}

/// Lists the files with a filter that this machine's Git does not know.
fn unfiltered(root: &Path) -> Vec<PathBuf> {
    let list = |others: &[&str]| git(root, &[&["ls-files", "-z"], &FILTERED[..], others].concat());
    if list(&[]).is_empty() {
        return Vec::new();
    }

    let settings = git(
        root,
        &["config", "--name-only", "--get-regexp", r"^filter\."],
    );
    let known: BTreeSet<_> = settings
        .lines()
        .filter_map(|key| key.strip_prefix("filter.")?.rsplit_once('.'))
        .filter(|(name, _)| {
            name.chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
        })
        .map(|(name, _)| format!(":(exclude,attr:filter={name})"))
        .collect();
    let names = list(&known.iter().map(String::as_str).collect::<Vec<_>>());
    names
        .split_terminator('\0')
        .map(|name| root.join(name))
        .collect()
}
