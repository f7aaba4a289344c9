//! Containers that a user wants: each is a record on this node, and one task of the daemon that makes it so.

pub(crate) mod decide;
pub(crate) mod entry;
pub(crate) mod etc;
pub(crate) mod places;
pub(crate) mod records;
pub(crate) mod restart;
pub(crate) mod worker;

use std::net::{Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};
use shoal_types::Timestamp;

pub use self::{places::Attachment, restart::RestartPolicy};
use crate::{
    blueprint::{Blueprint, PortBinding},
    container::health::Health,
    network::Scope,
};

/// A container as its user wants it. Complete: nothing in it has to be looked up later.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Desired {
    pub blueprint: Blueprint,
    pub created: Timestamp,
    /// Of the image, `sha256:…`; its name is in the blueprint.
    pub image_id: String,
    /// Its places in networks, if it has a network namespace of its own.
    pub networks: Vec<Membership>,
    pub ports: Vec<PortBinding>,
    /// Containers that this one finds by another name: their ids, or names of containers that are still to come.
    #[serde(default)]
    pub links: Vec<(String, String)>,
    pub restart: RestartPolicy,
    pub auto_remove: bool,
    /// As the client sent it: `Config` and `HostConfig`, which tools read back and build containers from.
    pub request: serde_json::Value,
    pub goal: Goal,
}

/// A user's container in one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// Id of the network; one of the swarm's may be named.
    pub network: String,
    #[serde(default)]
    pub lookup: Lookup,
    /// `None` in the records of release 0.2.0. Read it with [`Membership::scope`].
    #[serde(default)]
    pub scope: Option<Scope>,
    /// Tells the container's networks apart for as long as it lives.
    pub number: u32,
    /// Asked for; else a free one is chosen at each start.
    #[serde(default)]
    pub addr: Option<Ipv4Addr>,
    /// The same of IPv6, where the network has it.
    #[serde(default)]
    pub addr6: Option<Ipv6Addr>,
    #[serde(default)]
    pub mac: Option<[u8; 6]>,
    /// The network with the highest one leads out.
    #[serde(default)]
    pub priority: i64,
    /// The name of the container's interface, if it was given.
    #[serde(default)]
    pub interface: Option<String>,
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
    pub fn scope(&self) -> Scope {
        match (self.scope, self.lookup) {
            (Some(scope), _) => scope,
            (None, Lookup::Local) => Scope::Local,
            (None, Lookup::Done | Lookup::LocalOrSwarm) => Scope::infer(&self.network),
        }
    }
}

/// What is to become of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Goal {
    pub state: GoalState,
    /// How often it was to be started.
    pub starts: u32,
    /// The boot (random(4)) in which this goal was set.
    pub boot: String,
    /// The machine's start began it, not a user: what cannot start yet is tried again.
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
        /// With the volumes that were made for it.
        volumes: bool,
    },
    Stopped {
        /// `None`: the container's own; 0: it has got one already.
        signal: Option<i32>,
        /// Seconds until it is killed; negative: never.
        grace: Option<i64>,
    },
    Running,
}

/// The latest run of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    /// Which of the starts that were asked for it belongs to.
    pub start: u32,
    /// How often it was started again since.
    pub restarts: u32,
    /// The pause before it, in milliseconds.
    pub pause_ms: u64,
    pub started: Option<Timestamp>,
    pub end: Option<End>,
    /// In the order in which it came into them.
    pub places: Vec<Attachment>,
    pub ports: Vec<PortBinding>,
    pub healthy: bool,
}

/// How a run ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct End {
    pub at: Timestamp,
    pub code: i32,
    pub oom_killed: bool,
    /// Why it could not be started; else empty.
    pub error: String,
    /// When it is started again.
    pub again: Option<Timestamp>,
    /// The pause before that, in milliseconds.
    pub pause_ms: u64,
}

/// Where a container is in its life, in Docker's words.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Status {
    #[default]
    Created,
    Running,
    Paused,
    Restarting,
    Exited,
    /// About to be gone.
    Removing,
}

impl Status {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Restarting => "restarting",
            Self::Exited => "exited",
            Self::Removing => "removing",
        }
    }

    /// Processes of it may live, now or in a moment.
    pub fn is_active(self) -> bool {
        matches!(self, Self::Running | Self::Paused | Self::Restarting)
    }
}

/// What is known of a container that a user wants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observed {
    pub status: Status,
    pub run: Run,
    /// In the node's own pid namespace; 0: it does not run.
    pub pid: u32,
    pub health: Option<Health>,
    /// How many runs have ended since this daemon began.
    pub ends: u64,
    /// What keeps a step from being done, while it is tried again.
    pub trouble: String,
    /// Nothing is left of it.
    pub is_gone: bool,
}
