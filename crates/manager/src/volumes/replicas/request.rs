//! A user's request for a failover, and its answers.

use shoal_types::{NodeId, Timestamp};

/// A user's request to promote a replica.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FailoverRequest {
    pub name: String,
    /// The home that the user gives up. If the volume has another one, the request fails.
    pub from: Option<NodeId>,
    /// `None` selects the replica with the newest data.
    pub to: Option<NodeId>,
    /// Permits a failover from a home that is up.
    pub is_forced: bool,
    pub is_dry_run: bool,
}

/// The effect of a failover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailoverPlan {
    pub volumes: Vec<String>,
    pub from: NodeId,
    pub to: NodeId,
    /// Later writes are only on the former home.
    pub data_at: Timestamp,
    /// The tasks on the former home are stopped or isolated before the new ones start.
    pub is_fenced: bool,
    /// Describes the data of the same tasks that has no replicas.
    pub left_behind: Vec<String>,
}

/// Why a failover is refused. Nodes appear with their names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FailoverError {
    #[error("it has no replica. To use a backup: shoal volume restore {0} --from latest")]
    NoReplica(String),
    #[error(
        "its home {home} is not down. To lose no writes: shoal volume move {name} NODE. \
         If the home's copy is damaged, pass --force"
    )]
    HomeIsUp { name: String, home: String },
    #[error("its home or the leader has changed; check it with: shoal volume ls --cluster")]
    Changed,
    #[error("another failover is in progress")]
    Busy,
    #[error("a node may have newer data than the managers know of; see: shoal status")]
    Outdated,
    #[error("{0}")]
    Unusable(String),
}
