//! What an operator changes of the cluster itself.

use std::{collections::BTreeMap, time::Duration};

use rand::{RngExt, rng};
use shoal_raft_store::{Applied, Change};
use shoal_types::{
    Version,
    object::{Cluster, SnapshotSettings, Trust, UnlockKey},
};

use super::{error::ControlError, handle::Control};

/// For a cluster that is to be locked from now on.
pub fn new_unlock_key() -> UnlockKey {
    UnlockKey(rng().random())
}

/// What an operator may change of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSettings {
    pub labels: BTreeMap<String, String>,
    /// Tasks kept for each slot, the running one included; negative: all.
    pub task_history_limit: i64,
    /// How long a node's certificate is good for.
    pub certificate_life: Duration,
    /// See [`Cluster::HEARTBEAT_PERIOD`].
    pub heartbeat_period: Duration,
    pub snapshots: SnapshotSettings,
    /// Managers ask for a key after a restart.
    pub autolock: bool,
}

/// Which secrets of the cluster are to be new ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rotation {
    /// In the join token of workers.
    pub worker: bool,
    /// In the join token of managers.
    pub manager: bool,
    /// The unlock key, if the cluster is locked.
    pub unlock_key: bool,
}

impl Control {
    pub async fn update_cluster(
        &self,
        version: Version,
        settings: ClusterSettings,
    ) -> Result<Applied, ControlError> {
        let state = self.basis().await?;
        let cluster = state.cluster().ok_or(ControlError::NoCluster)?;
        let cluster = Cluster {
            labels: settings.labels,
            task_history_limit: settings.task_history_limit,
            heartbeat_period: settings.heartbeat_period,
            snapshots: settings.snapshots,
            unlock_key: settings
                .autolock
                .then(|| cluster.unlock_key.unwrap_or_else(new_unlock_key)),
            trust: Trust {
                certificate_life: settings.certificate_life,
                ..cluster.trust.clone()
            },
            ..(**cluster).clone()
        };
        self.propose(Change::UpdateCluster {
            version,
            cluster: Box::new(cluster),
        })
        .await
    }

    /// Gives the cluster new secrets, if it is still at `version`.
    pub async fn rotate(&self, version: Version, which: Rotation) -> Result<Applied, ControlError> {
        let state = self.basis().await?;
        let cluster = state.cluster().ok_or(ControlError::NoCluster)?;
        let mut cluster = (**cluster).clone();
        if which.worker {
            cluster.trust.worker_secret = rng().random();
        }
        if which.manager {
            cluster.trust.manager_secret = rng().random();
        }
        if which.unlock_key {
            cluster.unlock_key = cluster.unlock_key.map(|_| new_unlock_key());
        }
        self.propose(Change::UpdateCluster {
            version,
            cluster: Box::new(cluster),
        })
        .await
    }
}
