//! Standalone containers. Each has a record of its desired state on this node, and a worker that brings it to that state.

pub(crate) mod attachments;
pub(crate) mod commands;
pub(crate) mod connect;
pub(crate) mod create;
pub(crate) mod decide;
pub(crate) mod entry;
pub(crate) mod etc;
pub(crate) mod links;
pub(crate) mod records;
pub(crate) mod restart;
mod updates;
pub(crate) mod worker;

use std::net::{Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};
use shoal_network::EndpointOptions;
use shoal_types::Timestamp;
use strum::IntoStaticStr;

use crate::{
    blueprint::{Blueprint, PortBinding},
    container::health::Health,
    network::scope::Scope,
};

/// The desired state of a standalone container, with all references resolved.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Desired {
    pub blueprint: Blueprint,
    pub created: Timestamp,
    /// The image's id, `sha256:…`. Its name is in the blueprint.
    pub image_id: String,
    /// The networks to connect to, if the container has its own network namespace.
    pub networks: Vec<Membership>,
    pub ports: Vec<PortBinding>,
    /// Linked containers, by id or by name, each with its alias.
    #[serde(default)]
    pub links: Vec<(String, String)>,
    pub restart: RestartPolicy,
    pub auto_remove: bool,
    /// `Config` and `HostConfig` as the client sent them. Tools read them back to recreate containers.
    pub request: serde_json::Value,
    pub goal: Goal,
}

/// The settings of a standalone container in one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The network's id. A swarm network may be given by name.
    pub network: String,
    /// The network's name, which identifies the membership after the network was removed. It is
    /// empty in records of release 0.3.0 and earlier.
    #[serde(default)]
    pub name: String,
    /// The entries of [`Desired::links`] that were set in this network.
    #[serde(default)]
    pub links: Vec<(String, String)>,
    #[serde(default)]
    pub lookup: Lookup,
    /// The network's scope, which is `None` in records written by release 0.2.0. Use [`Membership::scope`] to read it.
    #[serde(default)]
    pub scope: Option<Scope>,
    /// A number that identifies this network among the container's networks. It never changes.
    pub number: u32,
    /// The requested IPv4 address. If `None`, each start allocates one.
    #[serde(default)]
    pub addr: Option<Ipv4Addr>,
    /// The requested IPv6 address, if the network has IPv6.
    #[serde(default)]
    pub addr6: Option<Ipv6Addr>,
    #[serde(default)]
    pub mac: Option<[u8; 6]>,
    /// The network with the highest priority provides the default route.
    #[serde(default)]
    pub priority: i64,
    /// The name of the container's interface, if it was given.
    #[serde(default)]
    pub interface: Option<String>,
    #[serde(default)]
    pub options: EndpointOptions,
    #[serde(default)]
    pub aliases: Vec<String>,
}

/// Where the next start looks for a network that did not exist when the container was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lookup {
    /// The network was found.
    #[default]
    Done,
    Local,
    LocalOrSwarm,
}

impl Membership {
    /// Returns the network's name, or its ID if the name was not stored.
    pub fn name_or_id(&self) -> &str {
        if self.name.is_empty() {
            &self.network
        } else {
            &self.name
        }
    }

    pub fn scope(&self) -> Scope {
        match (self.scope, self.lookup) {
            (Some(scope), _) => scope,
            (None, Lookup::Local) => Scope::Local,
            (None, Lookup::Done | Lookup::LocalOrSwarm) => Scope::infer(&self.network),
        }
    }
}

/// The requested lifecycle state of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Goal {
    pub state: GoalState,
    /// The number of starts that were requested.
    pub starts: u32,
    /// The boot id (random(4)) under which this goal was set.
    pub boot: String,
    /// Whether the restart policy requested this start after a reboot. If so, a failed start is retried.
    #[serde(default)]
    pub by_boot: bool,
}

impl Goal {
    pub fn new(state: GoalState, starts: u32, boot: String) -> Self {
        Self {
            state,
            starts,
            boot,
            by_boot: false,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum GoalState {
    Gone {
        /// Also remove its anonymous volumes.
        volumes: bool,
    },
    Stopped {
        /// `None` selects the container's stop signal; 0 means that the signal was already sent.
        signal: Option<i32>,
        /// Seconds until SIGKILL; a negative value waits forever.
        grace: Option<i64>,
    },
    Running,
}

impl GoalState {
    /// Stopped, with the container's own stop signal and timeout.
    pub(crate) const STOPPED: Self = Self::Stopped {
        signal: None,
        grace: None,
    };
}

/// The latest run of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    /// The start request that this run belongs to, as counted by `Goal::starts`.
    pub start: u32,
    /// The number of times that the restart policy has restarted the container since that start request.
    pub restarts: u32,
    /// The restart delay before this run, in milliseconds.
    pub pause_ms: u64,
    pub started: Option<Timestamp>,
    pub end: Option<End>,
    /// The container's addresses, in the order in which it joined the networks.
    #[serde(rename = "places")]
    pub attachments: Vec<Attachment>,
    pub ports: Vec<PortBinding>,
    pub healthy: bool,
    /// No earlier start of the container has succeeded.
    pub is_first: bool,
}

impl Run {
    /// Whether neither this run nor an earlier one has started a process.
    pub(crate) fn has_never_started(&self) -> bool {
        (self.start <= 1 || self.is_first) && self.restarts == 0 && self.started.is_none()
    }
}

/// How a run ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct End {
    pub at: Timestamp,
    pub code: i32,
    pub oom_killed: bool,
    /// The reason why the container could not be started, or empty.
    pub error: String,
    /// The time at which the restart policy will restart the container.
    pub again: Option<Timestamp>,
    /// The delay before that restart, in milliseconds.
    pub pause_ms: u64,
}

/// A container's status, as Docker reports it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Status {
    #[default]
    Created,
    Running,
    Paused,
    Restarting,
    Exited,
    Removing,
}

impl Status {
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Whether the container has processes, or is about to.
    pub fn is_active(self) -> bool {
        matches!(self, Self::Running | Self::Paused | Self::Restarting)
    }
}

/// The observed state of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observed {
    pub status: Status,
    pub run: Run,
    /// The PID of the container's first process in the node's PID namespace, or 0 if the container is not running.
    pub pid: u32,
    pub health: Option<Health>,
    /// The number of runs that have ended since the daemon started.
    pub ends: u64,
    /// The error of a step that is being retried.
    pub last_error: String,
    /// The container was removed.
    pub is_gone: bool,
}

/// The connection of a running container to one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// The network's id.
    pub network: String,
    /// The name or id by which a swarm network was requested. Empty for a local network.
    #[serde(default, rename = "wish")]
    pub requested_as: String,
    /// See [`Membership::number`].
    pub number: u32,
    pub addr: Ipv4Addr,
    #[serde(default)]
    pub addr6: Option<Ipv6Addr>,
    /// The network has no external connectivity.
    #[serde(default)]
    pub internal: bool,
    /// The network's driver is `macvlan` or `ipvlan`, so it cannot publish ports.
    #[serde(default)]
    pub is_lan: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartPolicy {
    #[default]
    No,
    Always,
    UnlessStopped,
    OnFailure {
        /// The maximum number of restarts; 0 means unlimited.
        most: u32,
    },
}
