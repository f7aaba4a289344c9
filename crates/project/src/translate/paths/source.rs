//! A path of the project, and how its services use it.

use std::path::Path;

use super::guess::{Guess, Local, guess};

/// A value in `x-shoal-mounts`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setting {
    Files,
    Scratch,
    Data,
    Empty,
    Node,
    Shared,
    Keep,
    Replace,
}

/// One mount of a [`Source`].
#[derive(Debug)]
pub struct Use {
    /// The service's name in the cluster.
    pub service: String,
    /// The service's key in the Compose file.
    pub key: String,
    /// The position in the service's `volumes`.
    pub index: usize,
    pub target: String,
    pub read_only: bool,
    /// The service has replicas or constraints, which a shared volume would interfere with.
    pub is_placed: bool,
}

/// The source of a real bind mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodePath {
    pub path: String,
    /// The placement constraint that selects the node with the path.
    pub constraint: Option<String>,
    /// A running service can write to the path, or to a part of it.
    pub is_written: bool,
}

/// A path of the project that services mount.
#[derive(Debug)]
pub struct Source {
    /// The path relative to the project, such as `.`, `./conf` or `../shared`.
    pub path: String,
    /// The path as its first deployment wrote it, which identifies its data in the cluster.
    pub id: String,
    pub absolute: String,
    pub local: Local,
    /// This machine's files are a developer's own data, and not a part of the release.
    pub is_local_state: bool,
    /// Why Git could not tell whether it ignores the path.
    pub git_error: Option<String>,
    /// Whether the files differ from those that `shoal migrate` has copied, if that is known.
    pub is_edited: Option<bool>,
    pub setting: Option<Setting>,
    pub uses: Vec<Use>,
}

impl Source {
    pub fn is_file(&self) -> bool {
        matches!(self.local, Local::File { .. })
    }

    pub fn is_writable(&self) -> bool {
        self.uses.iter().any(|used| !used.read_only)
    }

    /// Returns the end of the absolute path that is the same in every checkout.
    pub fn suffix(&self) -> String {
        suffix(&self.path)
    }

    pub(crate) fn guess(&self) -> Option<Guess> {
        let writers = self
            .uses
            .iter()
            .filter(|used| !used.read_only || !self.is_writable());
        let targets: Vec<&str> = writers.map(|used| used.target.as_str()).collect();
        guess(&self.path, &targets, &self.local)
    }
}

pub fn suffix(path: &str) -> String {
    let names = path.split('/').filter(|name| !matches!(*name, "." | ".."));
    names.flat_map(|name| ["/", name]).collect()
}

/// Returns `path` relative to `directory`, if it is strictly inside.
pub fn below(path: &str, directory: &str) -> Option<String> {
    let rest = Path::new(path).strip_prefix(directory).ok()?;
    let names: Vec<_> = rest.iter().map(|name| name.to_string_lossy()).collect();
    (!names.is_empty()).then(|| names.join("/"))
}
