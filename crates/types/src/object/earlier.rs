//! The bodies of the records that [`Project`](super::Project) has replaced. They occur in the logs,
//! snapshots and backups of earlier releases, and only `shoal_state::migrate` reads them.

use serde::{Deserialize, Serialize};

use super::{Expiry, Following, RestoreProgress, SavedProject, StackRemoval, deployment::as_json};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackState {
    pub epoch: Option<u16>,
    #[serde(with = "as_json")]
    pub expiry: Option<Expiry>,
    #[serde(with = "as_json")]
    pub removal: Option<StackRemoval>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreState {
    #[serde(with = "as_json")]
    pub progress: RestoreProgress,
    pub project: SavedProject,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowState {
    #[serde(with = "as_json")]
    pub following: Following,
}
