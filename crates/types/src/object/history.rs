//! The history of a stack's deployments, including those that failed.

use serde::{Deserialize, Serialize};

use super::{Deployer, Sensitive};
use crate::Timestamp;

/// One deployment. It is stored as JSON in an extension field, so it can gain fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryEntry {
    /// The number of its record, or else of the newest record at that time.
    pub number: u64,
    /// 0 if the deployment has a record. Otherwise it counts the entries since that record.
    pub attempt: u64,
    pub started_at: Timestamp,
    pub ended_at: Option<Timestamp>,
    pub deployer: Deployer,
    pub commit: Option<SourceCommit>,
    /// Why the stack was deployed without its source, such as `env set DEBUG`.
    pub cause: String,
    /// The deployment of another project whose images it took.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub promoted_from: String,
    /// For a rollback, the number of the record that it restored.
    pub restored: Option<u64>,
    /// The lines of the plan.
    pub changes: String,
    pub result: HistoryResult,
    pub error: Sensitive,
    /// What a rehearsal or watching the error rate has shown.
    pub verdict: String,
    /// The end of each migration's output, with the name of its service.
    pub migrations: Vec<(String, Sensitive)>,
    /// The changes, the error and the output were removed to save space.
    pub is_abridged: bool,
    /// The lease was acquired only to record a rehearsal.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_rehearsal: bool,
}

/// Something else that has happened to a stack. It is stored as JSON, like a [`HistoryEntry`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryEvent {
    pub at: Timestamp,
    /// The end of a problem.
    pub ended_at: Option<Timestamp>,
    pub kind: EventKind,
    /// Empty for a problem.
    pub by: Deployer,
    /// One line without values of the stack's settings.
    pub text: String,
}

#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr,
)]
#[strum(serialize_all = "lowercase")]
pub enum EventKind {
    Stopped,
    Started,
    Restarted,
    Scaled,
    Maintenance,
    Access,
    Problem,
    /// A service was changed outside a deployment.
    #[default]
    #[serde(other)]
    Changed,
}

/// The Git commit that the client reported. It is not verified.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceCommit {
    pub hash: String,
    pub subject: String,
    pub author: String,
    pub is_dirty: bool,
    /// The time of the commit in seconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<i64>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryResult {
    #[default]
    Running,
    Deployed,
    /// It failed, and the services are as they were before.
    Undone,
    /// It failed, and nothing was undone.
    Failed,
    RehearsalPassed,
    RehearsalFailed,
    RehearsalInconclusive,
    #[serde(other)]
    Interrupted,
}

impl HistoryResult {
    /// Returns whether the entry describes a trial on a fork, which has not changed the stack.
    pub fn is_rehearsal(self) -> bool {
        matches!(
            self,
            Self::RehearsalPassed | Self::RehearsalFailed | Self::RehearsalInconclusive
        )
    }
}
