//! What Shoal reads from GitHub, GitLab and Gitea, and what it tells them.

use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

/// The start of the names of Shoal's own commit statuses.
pub const STATUS_PREFIX: &str = "shoal/";

/// The API that a forge has. Forgejo has Gitea's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr, EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum ForgeKind {
    GitHub,
    GitLab,
    #[strum(to_string = "gitea", serialize = "forgejo")]
    Gitea,
}

/// The newest run of one CI job for a commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The name that the forge shows.
    pub name: String,
    pub state: CheckState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckState {
    /// It is queued or running.
    Pending,
    Passed,
    /// It has failed, was cancelled, or has ended in a way that Shoal does not know.
    Failed,
    /// It was skipped, or may fail. It neither passes nor blocks a commit.
    Neutral,
}

/// The result of a deployment, as the forge shows it beside the commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitStatus {
    /// Starts with [`STATUS_PREFIX`]. A later status replaces one of the same name.
    pub name: String,
    pub state: StatusState,
    pub description: String,
    /// Empty for no link.
    pub link: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatusState {
    Pending,
    Success,
    Failure,
}

/// A pull request, or GitLab's merge request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PullRequest {
    /// The number within its repository.
    pub number: u64,
    /// It is neither closed nor merged.
    pub is_open: bool,
    /// The branch is in the repository itself. That is not so for a fork, or an unknown repository.
    pub is_internal: bool,
    /// The short name of the branch with the changes.
    pub branch: String,
    /// The short name of the branch that the changes are meant for.
    pub base: String,
    pub author: Author,
    pub labels: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Author {
    pub id: u64,
    pub login: String,
    pub is_bot: bool,
}
