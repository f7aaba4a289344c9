//! A path of the project, and how its services use it.

use std::path::Path;

use super::guess::{Guess, Local, guess};

/// A value in `x-shoal-mounts`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Setting {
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
pub(crate) struct Use {
    /// The service's name in the cluster.
    pub(crate) service: String,
    /// The service's key in the Compose file.
    pub(crate) key: String,
    /// The position in the service's `volumes`.
    pub(crate) index: usize,
    pub(crate) target: String,
    pub(crate) read_only: bool,
    /// The service has replicas or constraints, which a shared volume would interfere with.
    pub(crate) is_placed: bool,
}

/// The source of a real bind mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodePath {
    pub(crate) path: String,
    /// The placement constraint that selects the node with the path.
    pub(crate) constraint: Option<String>,
    /// A running service can write to the path, or to a part of it.
    pub(crate) is_written: bool,
}

/// A path of the project that services mount.
#[derive(Debug)]
pub(crate) struct Source {
    /// The path relative to the project, such as `.`, `./conf` or `../shared`.
    pub(crate) path: String,
    /// The path as its first deployment wrote it, which identifies its data in the cluster.
    pub(crate) id: String,
    pub(crate) absolute: String,
    pub(crate) local: Local,
    /// This machine's files are a developer's own data, and not a part of the release.
    pub(crate) is_local_state: bool,
    /// Whether the files differ from those that `shoal migrate` has copied, if that is known.
    pub(crate) is_edited: Option<bool>,
    pub(crate) setting: Option<Setting>,
    pub(crate) uses: Vec<Use>,
}

impl Source {
    pub(crate) fn is_file(&self) -> bool {
        matches!(self.local, Local::File { .. })
    }

    pub(crate) fn is_writable(&self) -> bool {
        self.uses.iter().any(|used| !used.read_only)
    }

    /// Returns the end of the absolute path that is the same in every checkout.
    pub(crate) fn suffix(&self) -> String {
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

pub(crate) fn suffix(path: &str) -> String {
    let names = path.split('/').filter(|name| !matches!(*name, "." | ".."));
    names.flat_map(|name| ["/", name]).collect()
}

/// Returns `path` relative to `directory`, if it is strictly inside.
pub(crate) fn below(path: &str, directory: &str) -> Option<String> {
    let rest = Path::new(path).strip_prefix(directory).ok()?;
    let names: Vec<_> = rest.iter().map(|name| name.to_string_lossy()).collect();
    (!names.is_empty()).then(|| names.join("/"))
}
