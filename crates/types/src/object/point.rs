//! Restore points: the state of a project at one moment.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    Config, Deployer, DeploymentState, Network, Secret, Service, SourceCommit, Task, Volume,
    deployment::as_json,
};
use crate::{NodeId, ObjectId, Timestamp};

/// The data of a project at one moment. It is stored as JSON, so it can gain fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Point {
    pub id: String,
    pub at: Timestamp,
    pub volumes: BTreeMap<String, PointSource>,
    /// The volumes that were not captured, each with the reason.
    pub missing: BTreeMap<String, String>,
    /// It has the data that a copy from another project has replaced, or the undo of such a copy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub precedes_copy: bool,
}

impl Point {
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }
}

/// Where a restore point keeps the data of one volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PointSource {
    /// The restic snapshot with this ID, in the volume's repository.
    Backup { id: String },
    /// A snapshot of the volume on a node.
    Snapshot { node: NodeId, name: String },
}

/// Why a restore point was taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PointCause {
    Backup,
    /// A deployment was about to start.
    Deployment,
    /// A deployment was about to continue an unfinished one, which may have migrated the data.
    Retry,
    /// A restore has replaced this state.
    Restore,
}

/// The body of a [`LocalPoint`](super::LocalPoint).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PointState {
    #[serde(with = "as_json")]
    pub point: Point,
    pub cause: PointCause,
    pub project: SavedProject,
}

/// The objects that go with the data of a restore point.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SavedProject {
    pub services: Vec<Service>,
    /// The finished tasks that keep one-time commands, such as migrations, from running again.
    pub tasks: Vec<Task>,
    pub networks: Vec<Network>,
    /// Without their content, which stays in the cluster's objects of the same IDs.
    pub secrets: Vec<Secret>,
    pub configs: Vec<Config>,
    pub volumes: Vec<Volume>,
    pub images: BTreeSet<String>,
    /// The last successful deployment.
    pub deployment: Option<DeploymentState>,
    #[serde(with = "as_json")]
    pub commit: Option<SourceCommit>,
    /// The data that deployments have detached or carried over to another name, as JSON.
    pub data_entries: String,
}

// The only float is the failure ratio of an update, which the API limits to the range from 0 to 1.
impl Eq for SavedProject {}

impl SavedProject {
    /// Returns the secrets and configs that must outlast their replacement.
    pub fn files(&self) -> impl Iterator<Item = ObjectId> {
        let secrets = self.secrets.iter().map(|secret| secret.id.erase());
        secrets.chain(self.configs.iter().map(|config| config.id.erase()))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreProgress {
    /// The ID of the restore point.
    pub point: String,
    pub requester: Deployer,
    pub phase: RestorePhase,
    /// The volumes whose operations have not ended.
    pub volumes: BTreeMap<String, RestoredVolume>,
    /// The volumes that a partial restore leaves as they are.
    pub skipped: BTreeSet<String>,
    /// The ID of the point that has the replaced state.
    pub undo: Option<String>,
    /// The project may be partly restored, so it must not run, even if the restore has ended.
    pub is_mixed: bool,
    /// It copies the data of another project, or undoes that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_copy: bool,
    pub error: Option<String>,
}

impl RestoreProgress {
    pub fn is_active(&self) -> bool {
        self.phase != RestorePhase::Ended
    }

    pub fn stops_project(&self) -> bool {
        self.phase == RestorePhase::Stopping || self.is_mixed
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestorePhase {
    /// The nodes prepare the data while the project runs.
    #[default]
    Staging,
    Stopping,
    /// The objects are in place, and the nodes replace the volumes.
    Installing,
    Ended,
}

/// The operation that restores one volume of a project.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredVolume {
    pub epoch: u64,
    pub node: NodeId,
    /// The node has a copy of the volume, which it will keep as a snapshot.
    pub replaces_data: bool,
    /// The restore has created the volume's record.
    pub is_new: bool,
}
