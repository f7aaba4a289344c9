//! The files that a deployment comes from.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::selection::SourceRecord;

use super::hazard::Hazard;

/// The facts about a deployment's files. Paths are relative to the project's directory.
#[derive(Debug, Default)]
pub(crate) struct Files {
    pub record: SourceRecord,
    /// What is wrong with each of [`SourceRecord::encrypted`].
    pub defects: BTreeMap<String, Defect>,
    /// Why the cluster has not fetched some of those.
    pub unfetched: BTreeMap<String, String>,
    /// The file of each secret and config, by its name in the cluster.
    pub data: BTreeMap<String, String>,
    /// The names of those whose file exists, but has at most a line break or spaces.
    pub empty: BTreeSet<String>,
    /// The names of those whose file the cluster has added to its checkout.
    pub stored: BTreeSet<String>,
    /// The live deployment's Compose files and env files that are missing here.
    pub missing: BTreeSet<String>,
    /// The stored files of which a manual deployment has used other versions.
    pub stale: Vec<String>,
    /// The stored plain values that take precedence over another local value, each with that value.
    pub overridden: Vec<(String, String)>,
    /// The variables that the files use without a default, although they are not set.
    pub unset: BTreeSet<String>,
    /// The hazards that last as long as the files stay as they are.
    pub lasting: Vec<Hazard>,
    /// For a preview, the stack that its environment takes the data from.
    pub data_stack: Option<String>,
    /// The plan decides whether a deployed project starts to follow its repository.
    pub is_takeover: bool,
    /// The cluster's first commit is the one that is already live.
    pub is_live_commit: bool,
}

/// Why a path does not have the content that the services expect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Defect {
    /// Has the name of the tool.
    Encrypted(&'static str),
    /// A Git filter would have changed the file.
    Filtered,
    /// The file is a Git LFS pointer.
    Pointer,
    /// The path is an empty submodule, or is inside of one.
    Submodule,
}
