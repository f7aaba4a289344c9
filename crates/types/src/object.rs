//! The stored objects. Each has a spec, and the state that the cluster derived or observed for it.

pub(crate) mod alert;
mod backup;
pub(crate) mod certificate;
pub(crate) mod deployment;
pub mod earlier;
mod fault;
mod follow;
mod fork;
mod history;
mod homes;
mod lifecycle;
pub(crate) mod maintenance;
mod meta;
pub(crate) mod named;
mod operation;
mod pipeline;
mod point;
pub mod project;
mod recovery;
mod replication;
mod retirement;
pub(crate) mod root_rotation;
pub(crate) mod router_settings;
pub(crate) mod runs;
mod stack;
pub mod team;
mod token;
mod updates;
pub(crate) mod volume;

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

pub use alert::{AlertFailure, AlertFormat, AlertState, Notice};
pub use backup::{
    BackupFailure, BackupRun, BackupSettings, BackupState, CLUSTER_BACKUP, LastBackup,
    PROJECT_BACKUP, RecoveryFile, Shrinkage,
};
pub use fault::{FaultKind, NodeFault};
pub use follow::{Attempt, FollowedGit, Following, Pause, Revision, Tried};
pub use fork::{Fork, ForkPhase, ForkPurpose, ForkedVolume};
pub use history::{EventKind, HistoryEntry, HistoryEvent, HistoryResult, SourceCommit};
pub use homes::{HomesState, Membership};
pub use lifecycle::Activity;
pub use maintenance::MaintenanceState;
pub use operation::{OperationOutcome, OperationPhase, OperationSource, VolumeOperation};
pub use point::{
    Point, PointCause, PointSource, PointState, RestorePhase, RestoreProgress, RestoredVolume,
    SavedProject,
};
pub use recovery::Recovery;
pub use replication::{FailoverRecord, ReplicaState, ReplicatedVolume, Replication, SnapshotId};
pub use retirement::Retirement;
pub use root_rotation::RootRotation;
pub use runs::{Run, RunOutcome, RunStep, Runs};
use serde::{Deserialize, Serialize};
pub use stack::{
    ApiListeners, Expiry, PurgeReport, PurgeRequest, PurgeVerdict, StackData, StackRemoval,
};
use strum::IntoStaticStr;
pub use token::{AccessRole, Grant, InvalidGrant, TokenState};
pub use updates::{Candidate, CandidateStage, ImageWatch, Recipe, RecipeService, UpdatePolicy};

use self::project::Held;
pub use self::{
    certificate::*, deployment::*, meta::Meta, named::*, pipeline::*, router_settings::*, volume::*,
};
use crate::{
    ClusterId, ContainerId, Desired, NetworkId, NodeId, RaftId, ServiceId, Shared, Slot, TaskId,
    TaskStatus, Timestamp, Version,
    extension::{
        ClusterExtensions, NodeDescriptionExtensions, NodeExtensions, ServiceExtensions,
        TaskExtensions,
    },
    format,
    spec::{
        Availability, EndpointMode, GenericResource, Ipv4Net, NetworkSpec, NodeSpec, Platform,
        PortConfig, Role, ServiceMode, ServiceSpec, TaskSpec,
    },
};

/// The settings of the swarm. There is exactly one such object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    pub id: ClusterId,
    pub meta: Meta,
    /// Always `default`, as in Docker.
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// The number of tasks to keep per slot, including the running one. Negative keeps all.
    pub task_history_limit: i64,
    /// Subnets of `subnet_prefix` bits are allocated from these pools for networks that specify none.
    pub address_pools: Vec<Ipv4Net>,
    pub subnet_prefix: u8,
    /// The UDP port of VXLAN traffic between nodes.
    pub data_path_port: u16,
    pub trust: Trust,
    /// The number of times that the cluster was recovered from one manager, whose state may be older than the agents'.
    pub epoch: u16,
    /// Determines how soon an unresponsive node is marked as down; see [`Cluster::HEARTBEAT_PERIOD`].
    #[serde(deserialize_with = "format::heartbeat_period")]
    pub heartbeat_period: Duration,
    #[serde(deserialize_with = "format::since_5")]
    pub snapshots: SnapshotSettings,
    /// The key that managers need after a restart; `None` if the swarm is not locked.
    #[serde(deserialize_with = "format::since_5")]
    pub unlock_key: Option<UnlockKey>,
    #[serde(deserialize_with = "format::since_6")]
    pub extensions: ClusterExtensions,
}

/// The key that unlocks the managers of a locked swarm. Its `Debug` output hides it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("UnlockKey(..)")]
pub struct UnlockKey(pub [u8; 32]);

/// Settings for the snapshots that allow managers to truncate the Raft log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotSettings {
    /// The number of log entries between snapshots; 0 lets the store decide.
    pub interval: u64,
    /// The number of older snapshots to keep. At least one is always kept.
    pub older: u64,
    /// Docker's `LogEntriesForSlowFollowers`, stored only to be shown; 0 means Docker's default.
    pub for_slow_followers: u64,
}

impl Cluster {
    /// Returns the secret digest that the IDs of project files depend on. A recovered cluster
    /// keeps that of its predecessor, so that unchanged files keep their IDs.
    pub fn files_salt(&self) -> Sensitive {
        use sha2::{Digest as _, Sha256};

        self.extensions.files_salt.clone().unwrap_or_else(|| {
            let digest = hex::encode(Sha256::digest(&self.trust.root_key));
            Sensitive(format!("sha256:{digest}"))
        })
    }

    /// Docker's default heartbeat period. All liveness timeouts scale with the configured period.
    pub const HEARTBEAT_PERIOD: Duration = Duration::from_secs(5);

    /// Returns a cluster with the defaults of `docker swarm init`.
    pub fn new(id: ClusterId, trust: Trust) -> Self {
        Self {
            id,
            meta: Meta::default(),
            name: "default".to_owned(),
            labels: BTreeMap::new(),
            task_history_limit: 5,
            address_pools: vec!["10.0.0.0/8".parse().expect("written as a network")],
            subnet_prefix: 24,
            data_path_port: 4789,
            trust,
            epoch: 0,
            heartbeat_period: Self::HEARTBEAT_PERIOD,
            snapshots: SnapshotSettings::default(),
            unlock_key: None,
            extensions: ClusterExtensions::default(),
        }
    }

    /// Returns the root certificates that nodes must trust. The first one signs their certificates.
    pub fn trusted_roots(&self) -> Vec<&[u8]> {
        let signing = self.trust.root_certificate.as_slice();
        match &self.extensions.root_rotation {
            None | Some(RootRotation::Retiring { .. }) => vec![signing],
            Some(rotation) => vec![signing, rotation.other_root()],
        }
    }

    /// Returns the root certificate that remains once a rotation, if there is one, has finished.
    pub fn desired_root(&self) -> &[u8] {
        match &self.extensions.root_rotation {
            Some(RootRotation::Distributing { next, .. }) => next,
            _ => &self.trust.root_certificate,
        }
    }
}

/// The cluster's certificate authority and join secrets. The key and the secrets never leave the managers.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("Trust({certificate_life:?}, ..)")]
pub struct Trust {
    /// X.509, DER.
    pub root_certificate: Vec<u8>,
    /// DER: PKCS #8, or SEC 1 or PKCS #1 if the user supplied it.
    pub root_key: Vec<u8>,
    /// The secret halves of the join tokens.
    pub worker_secret: [u8; 16],
    pub manager_secret: [u8; 16],
    /// The validity period of node certificates.
    pub certificate_life: Duration,
    /// Removed nodes and former managers. An entry is kept until the node's earlier certificates have expired.
    pub revoked: Vec<Revocation>,
}

/// Denies manager rights to the certificates of `node` that were issued before `at`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    pub node: NodeId,
    pub at: Timestamp,
}

/// A machine of the swarm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    pub meta: Meta,
    pub spec: NodeSpec,
    pub description: NodeDescription,
    pub status: NodeStatus,
    /// Present on managers.
    pub manager: Option<ManagerStatus>,
    /// The leader's answers to [`NodeDescription::containers`].
    #[serde(deserialize_with = "format::since_5")]
    pub containers: Vec<ContainerAttachment>,
    #[serde(deserialize_with = "format::since_6")]
    pub extensions: NodeExtensions,
}

/// The properties that a node reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")] // Wrapped in `format::legacy`.
pub struct NodeDescription {
    pub hostname: String,
    pub platform: Platform,
    /// The machine's total resources, ignoring reservations.
    pub resources: NodeResources,
    pub engine_version: String,
    pub engine_labels: BTreeMap<String, String>,
    /// (type, name): `("Volume", "local")`, `("Network", "overlay")`…
    pub plugins: Vec<(String, String)>,
    /// The address for traffic of cluster networks; `None` in local mode.
    pub data_addr: Option<IpAddr>,
    /// The requests to attach the node's standalone containers to cluster networks.
    #[serde(deserialize_with = "format::since_5")]
    pub containers: Vec<AttachmentRequest>,
    #[serde(deserialize_with = "format::since_6")]
    pub extensions: NodeDescriptionExtensions,
}

/// A request to attach a standalone container to a cluster network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachmentRequest {
    pub container: ContainerId,
    /// Distinguishes repeated requests, because a request that was refused once may be granted later.
    pub ticket: u64,
    /// The network's id or name.
    pub network: String,
    /// The requested address; `None` accepts any.
    pub addr: Option<Ipv4Addr>,
    /// The container's DNS names in the network.
    pub names: Vec<String>,
}

/// An attachment request, with the allocated address or the reason for its refusal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerAttachment {
    pub wish: AttachmentRequest,
    pub given: Result<(NetworkId, Ipv4Addr), String>,
}

impl ContainerAttachment {
    pub fn is_at(&self, network: NetworkId, addr: Ipv4Addr) -> bool {
        self.given == Ok((network, addr))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeResources {
    pub nano_cpus: u64,
    pub memory_bytes: u64,
    pub generic: Vec<GenericResource>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    pub state: NodeState,
    /// Why the node is not ready, or that it lags; otherwise empty.
    pub message: String,
    /// The address that the node connects from. In local mode the node chooses it.
    pub addr: String,
    pub since: Timestamp,
}

#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr,
)]
#[strum(serialize_all = "kebab-case")]
pub enum NodeState {
    /// The node has not connected since the leader changed.
    Unknown,
    /// Heartbeats have stopped.
    Down,
    Ready,
    /// The node's session has ended, and it is expected to reconnect.
    Disconnected,
}

impl NodeState {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// A manager's membership in the Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagerStatus {
    pub raft: RaftId,
    /// `host:port` of its cluster listener; empty when it has none (local mode).
    pub addr: String,
}

/// A service, with its current and previous spec and the progress of its update.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Service {
    pub id: ServiceId,
    pub meta: Meta,
    pub spec: ServiceSpec,
    /// The version of the write that last changed `spec`. Each task records the one that it was created from.
    pub spec_version: Version,
    pub previous: Option<PreviousSpec>,
    /// Addresses and ports, once allocated.
    pub endpoint: Option<Endpoint>,
    pub update: Option<UpdateStatus>,
    /// Why the endpoint cannot be allocated; empty if it can.
    pub err: String,
    #[serde(deserialize_with = "format::since_6")]
    pub extensions: ServiceExtensions,
}

impl Service {
    /// Returns the number of replicas after autoscaling, or `None` unless the mode is replicated. A service that is asleep
    /// runs this many when it wakes. One that is held has none.
    pub fn replicas(&self) -> Option<u64> {
        let ServiceMode::Replicated { replicas } = self.spec.mode else {
            return None;
        };
        Some(match &self.spec.extensions.autoscale {
            _ if self.is_held() => 0,
            // A service that a user has scaled to zero stays stopped.
            Some(autoscale) if replicas > 0 => {
                autoscale.bound(self.extensions.scaled_to.unwrap_or(replicas))
            }
            _ => replicas,
        })
    }

    /// Returns whether a hold of its project keeps the service without tasks.
    pub fn is_held(&self) -> bool {
        matches!(self.extensions.held, Some(Held::Stopped | Held::Withdrawn))
    }

    /// Returns whether the ports and routes of the spec are in effect.
    pub fn is_published(&self) -> bool {
        matches!(self.extensions.held, None | Some(Held::Stopped))
    }

    /// Returns the ports that the service requests.
    pub fn ports(&self) -> &[PortConfig] {
        if self.is_published() {
            &self.spec.endpoint.ports
        } else {
            &[]
        }
    }

    /// Returns the routes that lead to the service.
    pub fn routes(&self) -> &[crate::spec::Route] {
        if self.is_published() {
            &self.spec.extensions.routes
        } else {
            &[]
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PreviousSpec {
    pub spec: Box<ServiceSpec>,
    pub version: Version,
}

/// The addresses and ports that were allocated to a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub mode: EndpointMode,
    /// As in the spec, with every published port filled in.
    pub ports: Vec<PortConfig>,
    /// One address per network. With DNS round robin, only the ingress network has one.
    pub virtual_ips: Vec<VirtualIp>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VirtualIp {
    pub network: NetworkId,
    pub addr: Ipv4Addr,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateStatus {
    pub state: UpdateState,
    pub started_at: Timestamp,
    pub completed_at: Option<Timestamp>,
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum UpdateState {
    Updating,
    Paused,
    Completed,
    RollbackStarted,
    RollbackPaused,
    RollbackCompleted,
}

impl UpdateState {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// One attempt to run one replica. A new spec means a new task, except for new registry credentials.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Task {
    pub id: TaskId,
    pub meta: Meta,
    pub service: ServiceId,
    /// The service's name when the task was created. Tasks can outlive their service.
    pub service_name: String,
    pub slot: TaskSlot,
    /// Shared with the service and its other tasks.
    pub spec: Shared<TaskSpec>,
    /// The service's labels, for templates.
    pub service_labels: Shared<BTreeMap<String, String>>,
    pub spec_version: Version,
    /// `None` until the task is scheduled.
    pub node: Option<NodeId>,
    pub desired: Desired,
    pub status: TaskStatus,
    /// Addresses, one for each network, once allocated.
    pub attachments: Vec<NetworkAttachment>,
    /// The service's published ports when the task was created.
    pub endpoint: EndpointAtBirth,
    /// Generic resources claimed on the node.
    pub generic: Vec<GenericResource>,
    /// The earliest start time, which implements the restart delay.
    pub not_before: Timestamp,
    #[serde(deserialize_with = "format::since_6")]
    pub extensions: TaskExtensions,
}

/// The service's endpoint settings when a task was created. Changing them replaces the task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointAtBirth {
    pub mode: EndpointMode,
    pub ports: Vec<PortConfig>,
}

impl Task {
    /// Returns an unassigned task in slot 1, without a service name or labels.
    pub fn new(id: TaskId, service: ServiceId, spec: impl Into<Shared<TaskSpec>>) -> Self {
        Self {
            id,
            meta: Meta::default(),
            service,
            service_name: String::new(),
            slot: TaskSlot::Slot(Slot(1)),
            spec: spec.into(),
            service_labels: Shared::default(),
            spec_version: Version(1),
            node: None,
            desired: Desired::Running,
            status: TaskStatus::default(),
            attachments: Vec::new(),
            endpoint: EndpointAtBirth::default(),
            generic: Vec::new(),
            not_before: Timestamp::EPOCH,
            extensions: TaskExtensions::default(),
        }
    }

    /// Returns the task's node. For a global service, that is known before the task is assigned.
    pub fn meant_node(&self) -> Option<NodeId> {
        match self.slot {
            TaskSlot::Node(node) => Some(node),
            TaskSlot::Slot(_) => self.node,
        }
    }

    /// Returns whether the task's service allowed only one writer when the task was created.
    pub fn is_single_writer(&self) -> bool {
        let label = self.service_labels.get(ServiceSpec::WRITERS_LABEL);
        label.is_some_and(|writers| writers == "one")
    }

    /// Returns whether the task's Compose service has no `restart`, so that only its behaviour shows
    /// whether it is a one-shot command or a long-running program.
    pub fn may_be_one_shot(&self) -> bool {
        self.extensions.compose && self.service_labels.contains_key(ServiceSpec::RESTART_LABEL)
    }

    /// Docker's name for the task and its container: `SERVICE.SLOT.ID`, or `SERVICE.NODE.ID`.
    pub fn name(&self) -> String {
        match &self.slot {
            TaskSlot::Slot(slot) => format!("{}.{slot}.{}", self.service_name, self.id),
            TaskSlot::Node(node) => format!("{}.{node}.{}", self.service_name, self.id),
        }
    }
}

/// The position that a task fills in its service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TaskSlot {
    /// A slot of a replicated service.
    Slot(Slot),
    /// The node that a task of a global service is for.
    Node(NodeId),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkAttachment {
    pub network: NetworkId,
    pub addr: Ipv4Addr,
    pub aliases: Vec<String>,
}

/// A network and its allocated subnet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    pub id: NetworkId,
    pub meta: Meta,
    pub spec: NetworkSpec,
    pub subnet: Ipv4Net,
    pub gateway: Ipv4Addr,
    /// The VXLAN network identifier.
    pub vni: u32,
    /// The network was created with the cluster and cannot be removed.
    pub predefined: bool,
}

impl Network {
    /// Returns the IPv6 address of the container, VIP or gateway that has this IPv4 address.
    pub fn addr6(&self, addr: Ipv4Addr) -> Option<Ipv6Addr> {
        self.spec.extensions.subnet6?.counterpart(self.subnet, addr)
    }
}

impl Node {
    /// Returns an active node that has not connected yet.
    pub fn new(id: NodeId, role: Role, description: NodeDescription, now: Timestamp) -> Self {
        Self {
            id,
            meta: Meta::default(),
            spec: NodeSpec {
                name: String::new(),
                labels: BTreeMap::new(),
                role,
                availability: Availability::Active,
            },
            description,
            status: NodeStatus {
                state: NodeState::Unknown,
                message: "node has not connected yet".to_owned(),
                addr: String::new(),
                since: now,
            },
            manager: None,
            containers: Vec::new(),
            extensions: NodeExtensions::default(),
        }
    }

    pub fn is_manager(&self) -> bool {
        self.spec.role == Role::Manager
    }
}
