//! Requests that change the cluster's settings and rotate its secrets.

use std::{collections::BTreeMap, time::Duration};

use rand::{RngExt, rng};
use shoal_raft_store::{Applied, Change, State};
use shoal_transport::clock;
use shoal_types::{
    Version,
    object::{Cluster, SnapshotSettings, Trust, UnlockKey},
    spec::VolumePolicy,
};

use super::{
    error::ControlError,
    handle::Control,
    root::{self, RootSettings},
};

/// Generates an unlock key.
pub fn new_unlock_key() -> UnlockKey {
    UnlockKey(rng().random())
}

/// The cluster settings that users can change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSettings {
    pub labels: BTreeMap<String, String>,
    /// See [`Cluster::task_history_limit`].
    pub task_history_limit: i64,
    /// The validity period of node certificates.
    pub certificate_life: Duration,
    /// See [`Cluster::HEARTBEAT_PERIOD`].
    pub heartbeat_period: Duration,
    pub snapshots: SnapshotSettings,
    pub raft_ticks: [u32; 2],
    /// Managers ask for a key after a restart.
    pub autolock: bool,
    /// The volume policy of services that set none.
    pub volume_policy: Option<VolumePolicy>,
    /// `None` keeps the current setting.
    pub encrypt_traffic: Option<bool>,
    /// `None` keeps the current setting.
    pub log_limit: Option<u64>,
    pub root: RootSettings,
}

/// Selects the secrets to rotate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rotation {
    /// The join token for workers.
    pub worker: bool,
    /// The join token for managers.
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
        let mut cluster = Cluster {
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
        cluster.extensions.volume_policy = settings.volume_policy;
        cluster.extensions.raft_ticks = settings.raft_ticks;
        if let Some(limit) = settings.log_limit {
            cluster.extensions.log_limit = limit;
            cluster.extensions.unlimited_logs = limit == 0;
        }
        if let Some(encrypt) = settings.encrypt_traffic {
            if encrypt && !state.encrypts_traffic() {
                check_wireguard(&state)?;
            }
            if !encrypt && state.encrypts_traffic() {
                check_no_nat(&state)?;
            }
            cluster.extensions.encrypt_traffic = encrypt;
        }
        // An outdated spec has an outdated `ForceRotate`, and must fail as out of sequence.
        if version >= cluster.meta.version {
            root::apply(&state, &mut cluster, &settings.root, clock::now())?;
        }
        let cluster = Box::new(cluster);
        self.propose(Change::UpdateCluster { version, cluster })
            .await
    }

    /// Rotates the selected secrets, if the cluster is still at `version`.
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
        let cluster = Box::new(cluster);
        self.propose(Change::UpdateCluster { version, cluster })
            .await
    }
}

/// Fails if unencrypted traffic would not reach a node.
fn check_no_nat(state: &State) -> Result<(), ControlError> {
    let Some(node) = state.nodes().find(|node| node.is_behind_nat()) else {
        return Ok(());
    };
    Err(ControlError::precondition(format!(
        "encryption must stay on, because only encrypted traffic reaches node {} behind NAT: \
         remove that node first",
        node.description.hostname
    )))
}

/// Fails if encryption would disconnect a node.
fn check_wireguard(state: &State) -> Result<(), ControlError> {
    let mut nodes = state.nodes().map(|node| &node.description);
    let Some(node) = nodes.find(|node| node.extensions.tunnel_key.is_none()) else {
        return Ok(());
    };
    Err(ControlError::precondition(format!(
        "traffic cannot be encrypted, because the kernel of node {} has no WireGuard: run \
         \"modprobe wireguard\" there, and restart its daemon",
        node.hostname
    )))
}
