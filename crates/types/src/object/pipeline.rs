//! What stands between a pushed commit and its deployment, and the previews of pull requests.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Timestamp, unattended::Inputs};

/// These settings are not in the repository, so a commit cannot remove its own gate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pipeline {
    /// The checks that must pass. Without names, all checks count if a forge is connected.
    pub wait_for: Vec<String>,
    pub ignores_checks: bool,
    /// The project whose images are used, or empty.
    pub images_from: String,
    pub has_previews: bool,
    /// The project whose data a preview may copy, or empty.
    pub preview_data: String,
}

impl Pipeline {
    pub fn needs_forge(&self) -> bool {
        self.has_previews || !self.wait_for.is_empty()
    }
}

/// The commits that are newer than a project's `head`, and may not be deployed yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Gate {
    /// Oldest first.
    pub waiting: Vec<Waiting>,
    /// The reasons are outdated, because a commit has arrived or a person has asked.
    pub is_stale: bool,
    /// A commit has had checks, so one without any has not been tested yet.
    pub has_checks: bool,
    /// Why the checks cannot be read.
    pub error: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Waiting {
    pub commit: String,
    pub since: Timestamp,
    /// The project's files in the commit, if it shares its repository with others.
    pub inputs: Option<Inputs>,
    /// The hazards that a person has accepted for it.
    pub accept: Vec<String>,
    /// Completes the sentence "It is not deployed, because".
    pub reason: String,
    /// Only a rerun or a person can help.
    pub is_blocked: bool,
}

/// Marks the preview that the cluster keeps for a pull request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreviewOf {
    pub project: String,
    pub number: u64,
}

impl PreviewOf {
    /// The entry of `x-environments` that describes a preview, and the label that asks for one.
    pub const ENVIRONMENT: &str = "preview";
    /// A preview expires this long after its last deployment, in case its forge never answers again.
    pub const LIFETIME: Duration = Duration::from_hours(7 * 24);

    pub fn stack(&self) -> String {
        format!("{}-pr-{}", self.project, self.number)
    }
}
