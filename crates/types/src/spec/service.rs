//! The specs of services and nodes. The defaults are Docker's (SwarmKit `api/defaults`).

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use strum::{Display, EnumString, IntoStaticStr};

use super::{ContainerSpec, FileReference, LogDriver};
use crate::{
    Id, NetworkId, ObjectId, Shared, TaskState,
    extension::{ServiceSpecExtensions, TaskSpecExtensions},
    format,
    object::named::{Kind, NamedKind},
};

/// The desired state of a service.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")] // Wrapped in `format::legacy`.
pub struct ServiceSpec {
    /// Unique in the cluster without regard to case; see [`check_name_in`](super::check_name_in).
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub task: Shared<TaskSpec>,
    pub mode: ServiceMode,
    pub update: UpdateConfig,
    pub rollback: UpdateConfig,
    pub endpoint: EndpointSpec,
    #[serde(deserialize_with = "format::since_6")]
    pub extensions: ServiceSpecExtensions,
}

impl ServiceSpec {
    /// A label that users cannot set, because older formats store the client diff under it.
    pub const RESERVED_LABEL: &str = "shoal.wording";
    /// The label from which `extensions.single_writer` is derived.
    pub const WRITERS_LABEL: &str = "shoal.writers";
    /// See [`Task::may_be_one_shot`](crate::object::Task::may_be_one_shot).
    pub const RESTART_LABEL: &str = "shoal.restart";
    /// With `false`, the leader never moves a working task of the service by itself.
    pub const REBALANCE_LABEL: &str = "shoal.rebalance";
    /// With `false`, the service's image is not updated automatically.
    pub const UPDATES_LABEL: &str = "shoal.updates";

    /// Returns whether a service with these labels, whose containers have `container`, gets new
    /// images. Watchtower's labels apply unless [`Self::UPDATES_LABEL`] is set.
    pub fn gets_updates(
        labels: &BTreeMap<String, String>,
        container: &BTreeMap<String, String>,
    ) -> bool {
        if let Some(value) = labels.get(Self::UPDATES_LABEL) {
            return value == "true";
        }

        !labels.iter().chain(container).any(|(key, value)| {
            let option = key.strip_prefix("com.centurylinklabs.watchtower.");
            matches!(
                (option, value.to_lowercase().as_str()),
                (Some("enable"), "false" | "0") | (Some("monitor-only"), "true" | "1")
            )
        })
    }

    /// A service with Docker's defaults for everything else.
    pub fn new(name: impl Into<String>, task: TaskSpec, mode: ServiceMode) -> Self {
        Self {
            name: name.into(),
            labels: BTreeMap::new(),
            task: task.into(),
            mode,
            update: UpdateConfig::default(),
            rollback: UpdateConfig::default(),
            endpoint: EndpointSpec::default(),
            extensions: ServiceSpecExtensions::default(),
        }
    }

    /// Returns the named objects that the service uses. They must exist, and cannot be removed while it does.
    pub fn references(&self) -> impl Iterator<Item = Reference<'_>> {
        let container = &self.task.container;
        let secrets = container.secrets.iter().map(Reference::from);
        secrets.chain(container.configs.iter().map(Reference::from))
    }

    /// For the job of a `pre_start` step, returns the name of the step's service.
    pub fn pre_start_of(&self) -> Option<&str> {
        let (service, _) = self.name.rsplit_once("-pre-start-")?;
        (self.mode.is_job() && self.labels.contains_key(crate::labels::PRE_START_LABEL))
            .then_some(service)
    }
}

/// A spec's reference to a named object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reference<'a> {
    pub kind: Kind,
    pub id: ObjectId,
    pub name: &'a str,
}

impl<'a, K: NamedKind> From<&'a FileReference<Id<K>>> for Reference<'a> {
    fn from(file: &'a FileReference<Id<K>>) -> Self {
        Self {
            kind: K::KIND,
            id: file.id.erase(),
            name: &file.name,
        }
    }
}

/// How many tasks a service runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceMode {
    /// A fixed number of tasks, in slots 1..=replicas.
    Replicated { replicas: u64 },
    /// One on every node that the constraints allow.
    Global,
    /// Runs `total_completions` tasks to completion, at most `max_concurrent` at once.
    ReplicatedJob {
        max_concurrent: u64,
        total_completions: u64,
    },
    /// Runs one task to completion on every node that the constraints allow.
    GlobalJob,
}

impl ServiceMode {
    /// Returns whether the service's tasks run to completion.
    pub fn is_job(self) -> bool {
        matches!(self, Self::ReplicatedJob { .. } | Self::GlobalJob)
    }

    /// Returns whether the modes differ in more than their numbers.
    pub fn is_other_kind(&self, other: &Self) -> bool {
        std::mem::discriminant(self) != std::mem::discriminant(other)
    }
}

/// The template for a service's tasks. Changing it replaces them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskSpec {
    pub container: ContainerSpec,
    pub limits: Resources,
    /// Counted by the scheduler; the container may use more, up to its limits.
    pub reservations: Resources,
    pub restart: RestartPolicy,
    pub placement: Placement,
    pub networks: Vec<NetworkAttachmentSpec>,
    /// Bumped by `service update --force` to replace tasks whose spec did not change.
    pub force_update: u64,
    /// `None` selects the node's default driver.
    #[serde(deserialize_with = "format::since_2")]
    pub log_driver: Option<LogDriver>,
    /// The container uses the host's network namespace, and has no address in any cluster network.
    #[serde(deserialize_with = "format::since_3")]
    pub host_network: bool,
    #[serde(deserialize_with = "format::since_5")]
    pub swap: Swap,
    #[serde(deserialize_with = "format::since_6")]
    pub extensions: TaskSpecExtensions,
}

/// The swap settings of a container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Swap {
    /// The swap limit, in addition to the memory limit. -1 means unlimited; `None` means equal to the memory limit.
    pub bytes: Option<i64>,
    /// 0 to 100; `None` selects the kernel's default.
    pub swappiness: Option<u8>,
}

impl TaskSpec {
    /// Returns whether the tasks get addresses in the cluster's networks.
    pub fn has_addresses(&self) -> bool {
        !self.host_network && self.extensions.options.network_mode.is_none()
    }

    /// Returns a spec for `container` with Docker's defaults.
    pub fn new(container: ContainerSpec) -> Self {
        Self {
            container,
            limits: Resources::default(),
            reservations: Resources::default(),
            restart: RestartPolicy::default(),
            placement: Placement::default(),
            networks: Vec::new(),
            force_update: 0,
            log_driver: None,
            host_network: false,
            swap: Swap::default(),
            extensions: TaskSpecExtensions::default(),
        }
    }
}

/// CPU, memory and process limits or reservations; 0 means "not set".
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    /// Billionths of a CPU; at least 1,000,000 when set.
    pub nano_cpus: u64,
    /// At least 4 MiB when set.
    pub memory_bytes: u64,
    /// Limits only.
    pub pids: u64,
    /// Reservations and node totals only.
    pub generic: Vec<GenericResource>,
}

/// A countable node resource that tasks reserve, such as a GPU.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GenericResource {
    Named { kind: String, value: String },
    Discrete { kind: String, count: u64 },
}

impl GenericResource {
    /// Returns whether a task that reserves this resource gets CDI devices for it.
    pub fn is_gpu(&self) -> bool {
        let (Self::Named { kind, .. } | Self::Discrete { kind, .. }) = self;
        kind.eq_ignore_ascii_case("gpu") || kind.eq_ignore_ascii_case("nvidia-gpu")
    }
}

/// When an ended task is replaced by a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartPolicy {
    pub condition: RestartCondition,
    /// The time between the end of one task and the start of the next.
    pub delay: Duration,
    /// 0: no limit.
    pub max_attempts: u64,
    /// The period within which attempts are counted; zero means unlimited.
    pub window: Duration,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            condition: RestartCondition::Any,
            delay: Duration::from_secs(5),
            max_attempts: 0,
            window: Duration::ZERO,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartCondition {
    None,
    OnFailure,
    Any,
}

impl RestartCondition {
    /// Returns whether a task whose last state is `state` runs again.
    pub fn restarts_after(self, state: TaskState) -> bool {
        match self {
            Self::None => false,
            Self::OnFailure => state != TaskState::Complete,
            Self::Any => true,
        }
    }
}

/// Where tasks may run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// `key == value` or `key != value`, all of which must hold. Parsed by the manager.
    pub constraints: Vec<String>,
    /// Labels over whose values tasks are spread evenly, in order of precedence.
    pub spread: Vec<String>,
    /// 0: no limit.
    pub max_replicas_per_node: u64,
    /// Empty: any.
    pub platforms: Vec<Platform>,
}

/// An operating system and CPU architecture. An empty field matches any.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Platform {
    pub architecture: String,
    pub os: String,
}

impl Platform {
    /// Returns the name that images use for an architecture, such as `amd64` for `x86_64`.
    pub fn image_architecture(name: &str) -> String {
        match name.to_lowercase().as_str() {
            "x86_64" | "x86-64" => "amd64".to_owned(),
            "aarch64" => "arm64".to_owned(),
            other => other.to_owned(),
        }
    }
}

/// Membership of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkAttachmentSpec {
    pub network: NetworkId,
    /// Further names that resolve to the service in this network.
    pub aliases: Vec<String>,
}

/// How tasks of an older spec are replaced.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct UpdateConfig {
    /// Slots replaced at the same time; 0: all.
    pub parallelism: u64,
    /// The time between two batches.
    pub delay: Duration,
    pub failure_action: FailureAction,
    /// A task that fails within this time of its start counts against the update.
    pub monitor: Duration,
    /// 0 to 1. The update fails if more than this fraction of its tasks fail.
    pub max_failure_ratio: f32,
    pub order: UpdateOrder,
}

impl Default for UpdateConfig {
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay: Duration::ZERO,
            failure_action: FailureAction::Pause,
            monitor: Duration::from_secs(5),
            max_failure_ratio: 0.0,
            order: UpdateOrder::StopFirst,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureAction {
    Pause,
    Continue,
    Rollback,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdateOrder {
    StopFirst,
    StartFirst,
}

/// How a service is reached.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointSpec {
    pub mode: EndpointMode,
    pub ports: Vec<PortConfig>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndpointMode {
    /// The name resolves to one address, balanced over the tasks.
    #[default]
    Vip,
    /// The name resolves to the tasks' addresses.
    DnsRoundRobin,
}

/// A port of the service that is reachable from outside.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortConfig {
    pub name: String,
    pub protocol: Protocol,
    /// The port in the container, 1–65535.
    pub target: u16,
    /// The port on the node. If 0, it is allocated from 30000–32767 (ingress) or by the node (host).
    pub published: u16,
    pub mode: PublishMode,
}

/// A transport protocol. The discriminants are the numbers in an IP header.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    IntoStaticStr,
    Display,
    EnumString,
)]
#[strum(serialize_all = "kebab-case")]
pub enum Protocol {
    Tcp = 6,
    Udp = 17,
    Sctp = 132,
}

impl Protocol {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PublishMode {
    /// Published on every node, and routed to any task.
    Ingress,
    /// Published only on the task's node, and routed to that task.
    Host,
}

/// The settings of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSpec {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub role: Role,
    pub availability: Availability,
}

impl NodeSpec {
    /// Marks the node that `shoal node reboot` is working on.
    pub const REBOOTING_LABEL: &str = "shoal.rebooting";
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    #[default]
    Worker,
    Manager,
}

impl Role {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Worker => "worker",
            Self::Manager => "manager",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Availability {
    /// The node accepts new tasks.
    Active,
    /// The node keeps its tasks but accepts no new ones.
    Pause,
    /// The node's tasks are moved to other nodes.
    Drain,
}

impl Availability {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}
