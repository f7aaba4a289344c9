//! The commands that change the state.

use std::{collections::BTreeMap, net::Ipv4Addr};

use serde::{Deserialize, Serialize};
use shoal_types::{
    ConfigId, Desired, NetworkId, NodeId, ObjectId, SecretId, ServiceId, TaskId, TaskStatus,
    Timestamp, Version,
    format::FeatureLevel,
    object::{
        AnyNamed, Cluster, Config, ContainerAttachment, Endpoint, Kind, LeaseId, ManagerStatus,
        Network, NetworkAttachment, Node, NodeDescription, NodeStatus, RunStep, Secret, Service,
        Task, UpdateStatus, VolumeClaim,
        project::{Held, ProjectField},
    },
    spec::{GenericResource, NodeSpec, ServiceSpec},
};

use crate::volume_change::VolumeChange;

/// Changes that take effect together or not at all. One command is one entry of the Raft log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// The proposer's time. If it is before the time of an earlier command, that time is used instead.
    pub at: Timestamp,
    pub changes: Vec<Change>,
}

/// One change of one object. `apply` sets the versions and timestamps inside the objects.
///
/// A user's write names the version that it read, and is rejected if the object has changed since. A change that can only
/// move an object forward (a task's state, a removal) is ignored if the object is already further on, because the sender
/// will see the newer state and decide again.
///
/// The order of the variants is part of the stored format. Append new variants, and mark one of their fields with
/// [`variant_since_6`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Change {
    /// Rejected if the cluster exists.
    CreateCluster(Box<Cluster>),
    /// Replaces everything except the id, the revocations and the feature level.
    UpdateCluster {
        version: Version,
        cluster: Box<Cluster>,
    },

    /// Rejected if the node does not support the cluster's feature level.
    CreateNode(Box<Node>),
    UpdateNodeSpec {
        id: NodeId,
        version: Version,
        spec: NodeSpec,
    },
    SetNodeStatus {
        id: NodeId,
        status: NodeStatus,
    },
    SetNodeDescription {
        id: NodeId,
        description: Box<NodeDescription>,
    },
    SetNodeManager {
        id: NodeId,
        manager: Option<ManagerStatus>,
    },
    /// Also marks the node's unfinished tasks as orphaned.
    RemoveNode {
        id: NodeId,
    },

    /// Rejected if the name or an ingress port is taken, or if the spec refers to an object that does not exist.
    CreateService {
        id: ServiceId,
        spec: Box<ServiceSpec>,
    },
    /// Makes the current spec the previous one, and clears the update status.
    UpdateServiceSpec {
        id: ServiceId,
        version: Version,
        spec: Box<ServiceSpec>,
    },
    /// Swaps the spec with the previous one, which must pass the checks of `CreateService`, and sets the update status.
    RollbackService {
        id: ServiceId,
        version: Version,
        update: UpdateStatus,
    },
    /// Stores the allocator's result. Rejected if the spec is no longer at `spec_version`, or an address or port is taken.
    SetServiceEndpoint {
        id: ServiceId,
        spec_version: Version,
        endpoint: Option<Endpoint>,
        err: String,
    },
    /// Stores the progress of an update. Rejected if the spec is no longer at `spec_version`.
    SetServiceUpdate {
        id: ServiceId,
        spec_version: Version,
        update: Option<UpdateStatus>,
    },
    /// Releases the service's addresses and ports. Its tasks remain until the orchestrator has stopped them.
    RemoveService {
        id: ServiceId,
    },

    /// Creates a task that is new, pending or assigned. Rejected if the service's spec has changed, or an address is taken.
    CreateTask(Box<Task>),
    /// Moves a task from new to pending.
    AllocateTask {
        id: TaskId,
        attachments: Vec<NetworkAttachment>,
    },
    /// Moves a task from pending to assigned. Rejected if the node does not exist.
    AssignTask {
        id: TaskId,
        node: NodeId,
        generic: Vec<GenericResource>,
    },
    /// Records why a task cannot be scheduled. Ignored once the task is assigned.
    ExplainTask {
        id: TaskId,
        err: String,
    },
    /// Ignored unless it moves the desired state forward.
    SetTaskDesired {
        id: TaskId,
        desired: Desired,
    },
    /// Ignored if it would move the state backward, or if `reporter` is not the task's node.
    SetTaskStatus {
        id: TaskId,
        reporter: Option<NodeId>,
        status: TaskStatus,
    },
    RemoveTask {
        id: TaskId,
    },

    /// Rejected if the name or VXLAN id is taken, the subnet overlaps another, or it would be a second ingress network.
    CreateNetwork(Box<Network>),
    /// Rejected while a service or an unfinished task uses the network.
    RemoveNetwork {
        id: NetworkId,
    },

    // Only the updates of labels are still proposed. The other four occur in the logs of earlier releases.
    CreateSecret(Box<Secret>),
    UpdateSecretLabels {
        id: SecretId,
        version: Version,
        labels: Vec<(String, String)>,
    },
    RemoveSecret {
        id: SecretId,
    },
    CreateConfig(Box<Config>),
    UpdateConfigLabels {
        id: ConfigId,
        version: Version,
        labels: Vec<(String, String)>,
    },
    RemoveConfig {
        id: ConfigId,
    },

    /// Like `CreateService`, with a proposed endpoint. If part of the endpoint is taken, the allocator finds another.
    CreateServiceWith {
        id: ServiceId,
        spec: Box<ServiceSpec>,
        endpoint: Box<Endpoint>,
    },
    /// Like `RemoveNetwork`, for the predefined ingress network of a cluster that release 0.1.0 created.
    RemoveIngress {
        id: NetworkId,
    },
    /// Sets the network attachments of a node's standalone containers. Rejected if an address is taken.
    SetNodeContainers {
        id: NodeId,
        containers: Vec<ContainerAttachment>,
    },

    /// Raises the cluster's feature level, if it is lower. Rejected if a node does not support the level.
    RaiseFeatureLevel(FeatureLevel),
    /// Rejected if the id or the name is taken.
    CreateNamed(AnyNamed),
    /// Replaces the object with the same id. Rejected if another object has the name.
    UpdateNamed {
        version: Version,
        object: AnyNamed,
    },
    /// Rejected while a service refers to the object.
    RemoveNamed {
        kind: Kind,
        id: ObjectId,
    },

    Volume(VolumeChange),
    /// Like `AssignTask`. Rejected unless the node is the home of the volumes, and they are at the claimed epochs.
    AssignTaskWithVolumes {
        id: TaskId,
        node: NodeId,
        generic: Vec<GenericResource>,
        volumes: Vec<VolumeClaim>,
    },

    /// Starts, skips or ends a run of a scheduled job. A start is rejected unless it has the next number and a time that
    /// has not been handled.
    StepRuns {
        id: ServiceId,
        step: RunStep,
    },

    /// Replaces the addresses of a node's router. Rejected if an address is taken.
    SetRouterAddresses {
        id: NodeId,
        addresses: BTreeMap<NetworkId, Ipv4Addr>,
    },
    /// Scales an idle service to zero, or back. Rejected if the spec is no longer at `spec_version`.
    SetServiceAsleep {
        id: ServiceId,
        spec_version: Version,
        asleep: bool,
    },
    /// Sets the replicas of an autoscaled service. Rejected if the spec is no longer at `spec_version`.
    ScaleService {
        id: ServiceId,
        spec_version: Version,
        replicas: u64,
    },

    /// Accompanies a write of a deployment, and records it in the lease. Rejected unless the lease
    /// is still held.
    UseLease {
        id: LeaseId,
        /// The service that the write creates.
        creates: Option<ServiceId>,
    },

    /// Replaces a service's registry credentials, without starting an update or changing its
    /// version. Rejected if the service is no longer at `version`.
    SetRegistryAuth {
        id: ServiceId,
        version: Version,
        auth: String,
    },

    /// Sets the state's clock and all later timestamps back to this time.
    ResetClock(Timestamp),

    /// Like `CreateService`, for a service from a backup. It keeps its previous spec, its published
    /// ports and its spec versions, which must be lower than the state's version.
    ImportService(Box<Service>),

    /// Sets fields of a project; see [`State::edit_project`](crate::State::edit_project). Rejected
    /// if another command has changed the project since `version`.
    EditProject {
        name: String,
        version: Version,
        fields: Vec<ProjectField>,
    },
    /// Holds or releases a service, and ends a hold that no longer affects any. Rejected if a port
    /// or host that the service gets back is taken.
    SetServiceHeld {
        id: ServiceId,
        held: Option<Held>,
    },
    /// Replaces specs that have the [hold of an earlier release](crate::migrate), without an update.
    MigrateService {
        id: ServiceId,
        version: Version,
        spec: Box<ServiceSpec>,
        previous: Option<Box<ServiceSpec>>,
        held: Option<Held>,
    },
}

impl Change {
    /// Returns whether the change is about a stored project or a hold.
    pub fn concerns_project(&self) -> bool {
        matches!(
            self,
            Self::EditProject { .. } | Self::SetServiceHeld { .. } | Self::MigrateService { .. }
        )
    }

    /// Returns the change that creates `object`.
    pub fn create_named(object: impl Into<AnyNamed>) -> Self {
        Self::CreateNamed(object.into())
    }

    /// Returns the change that replaces the object with the same id, if it is still at `version`.
    /// For a secret or config, only the labels are replaced.
    pub fn update_named(version: Version, object: AnyNamed) -> Self {
        if let AnyNamed::Secret(secret) = &object {
            Self::UpdateSecretLabels {
                id: secret.id,
                version,
                labels: secret.labels.clone().into_iter().collect(),
            }
        } else if let AnyNamed::Config(config) = &object {
            Self::UpdateConfigLabels {
                id: config.id,
                version,
                labels: config.labels.clone().into_iter().collect(),
            }
        } else {
            Self::UpdateNamed { version, object }
        }
    }

    /// Returns the changes with which `new` takes over the name of `old`, if `old` is still at `version`. Services that
    /// refer to `old` keep using it.
    pub fn replace_named(version: Version, mut old: AnyNamed, new: AnyNamed) -> Vec<Self> {
        old.mark_replaced();
        let object = old;
        vec![
            Self::UpdateNamed { version, object },
            Self::create_named(new),
        ]
    }

    /// Returns the change that removes a named object.
    pub fn remove_named(kind: Kind, id: ObjectId) -> Self {
        Self::RemoveNamed { kind, id }
    }
}

/// The result of a command that took effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// The index of its commit.
    pub version: Version,
}
