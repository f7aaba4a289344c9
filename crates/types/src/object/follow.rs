//! The source of a project that follows a Git repository, the tags of its images, or both.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use super::{Gate, Grant, Pipeline, PreviewOf};
use crate::{
    Timestamp,
    forge::CommitStatus,
    git::{DeployKey, GitCredentials, GitSource},
    object::Sensitive,
    selection::{Selection, StoredFile},
    unattended::Report,
};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Following {
    /// The cluster's epoch in which the record applies. In any other, the updates are paused.
    pub epoch: Option<u16>,
    /// The key that the cluster has generated. It exists before the repository accepts it.
    pub deploy_key: Option<DeployKey>,
    pub git: Option<FollowedGit>,
    /// The newest commit of the followed reference that may be deployed. Empty if there is none yet.
    pub head: String,
    pub gate: Gate,
    /// The statuses that the forge has accepted, by commit.
    pub reported: BTreeMap<String, CommitStatus>,
    /// Why statuses or previews do not work.
    pub forge_error: Option<String>,
    pub preview: Option<PreviewOf>,
    /// Why the polls keep failing.
    pub poll_error: Option<String>,
    pub pause: Option<Pause>,
    pub attempt: Option<Attempt>,
    pub last_commit: Option<Tried>,
    pub last_images: Option<Tried>,
    pub images: super::ImageWatch,
    /// The project's logins as values of `X-Registry-Auth`, by the host of their registry.
    pub logins: BTreeMap<String, Sensitive>,
}

impl Following {
    /// Returns the commit that the followed reference pointed to at the last poll.
    pub fn newest(&self) -> &str {
        self.gate
            .waiting
            .last()
            .map_or(&self.head, |own| &own.commit)
    }
}

/// The choices of `shoal project follow`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowedGit {
    pub source: GitSource,
    pub credentials: GitCredentials,
    pub grant: Grant,
    pub interval: Duration,
    #[serde(flatten)]
    pub selection: Selection,
    /// By their paths in the repository.
    #[serde(default)]
    pub stored: BTreeMap<String, StoredFile>,
    #[serde(default)]
    pub pipeline: Pipeline,
}

impl FollowedGit {
    pub const DEFAULT_INTERVAL: Duration = Duration::from_mins(1);
    pub const MIN_INTERVAL: Duration = Duration::from_secs(1);
    pub const MAX_INTERVAL: Duration = Duration::from_hours(24);
}

/// What a person did that an automatic update would overwrite.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pause {
    Deployment,
    Rollback,
    Restore,
    Removal,
    /// The managers were restored, or the cluster was recovered.
    #[serde(other)]
    Recovery,
}

impl Pause {
    /// Completes the sentence "Automatic updates are paused, because".
    pub fn reason(self) -> &'static str {
        match self {
            Self::Deployment => "the project was deployed manually",
            Self::Rollback => "someone has started a rollback",
            Self::Restore => "the project was restored",
            Self::Removal => "a service was removed manually",
            Self::Recovery => "the cluster was restored from an earlier state",
        }
    }
}

/// What an automatic update deploys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Revision {
    Commit(String),
    /// The pinned images, by the full names of their services.
    Images(BTreeMap<String, String>),
}

/// An update that has no result yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub revision: Revision,
    /// The hazards that a person has accepted for this revision.
    pub accept: Vec<String>,
    pub carry_data: bool,
    pub skips_rehearsal: bool,
    /// It runs even if the same files have been tried: a person has asked for that, or an
    /// unfinished run may have changed the services.
    pub is_forced: bool,
    pub created_at: Timestamp,
    #[serde(default)]
    pub rollout: Option<crate::unattended::Rollout>,
    /// The runs that have started and not reported: the current one, and the interrupted ones.
    pub runs: u32,
    /// The runs that have ended with an error for which the revision is not to blame.
    pub errors: u32,
    /// The last of those errors.
    pub error: String,
}

/// The result of an update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tried {
    pub revision: Revision,
    /// The newest commit that has the same files for the project. Empty for images.
    pub same_until: String,
    /// The hazards that had been accepted.
    pub accept: Vec<String>,
    pub carry_data: bool,
    /// The start of this update, or of the first of the failed ones that directly precede it.
    pub started_at: Timestamp,
    pub ended_at: Timestamp,
    pub report: Report,
}
