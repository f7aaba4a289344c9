//! The reasons for which a command is rejected.

use serde::{Deserialize, Serialize};
use shoal_types::{
    NetworkId, NodeId, ServiceId, Version, format::FeatureLevel, object::Kind, spec::Protocol,
};

/// Why a command was rejected. None of its changes took effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    #[error("{kind} {id} not found")]
    NotFound { kind: Kind, id: String },
    #[error("{kind} {id} already exists")]
    Exists { kind: Kind, id: String },
    #[error("name conflicts with an existing object: {kind} {name} already exists")]
    NameTaken { kind: Kind, name: String },
    /// Docker's clients match the start of this message.
    #[error("update out of sequence: {kind} {id} is at version {current}, not {named}")]
    OutOfSequence {
        kind: Kind,
        id: String,
        current: Version,
        named: Version,
    },
    #[error("{kind} {id} is in use by {user_kind} {user}")]
    InUse {
        kind: Kind,
        id: String,
        user_kind: Kind,
        user: String,
    },
    #[error("service {id} does not have a previous spec")]
    NoPreviousSpec { id: ServiceId },
    #[error("address {addr} of network {network} belongs to {owner}")]
    AddressTaken {
        network: NetworkId,
        addr: std::net::Ipv4Addr,
        owner: String,
    },
    #[error(
        "port '{port}' is already in use by service '{service_name}' ({service}) as an ingress port"
    )]
    PortTaken {
        protocol: Protocol,
        port: u16,
        service: ServiceId,
        service_name: String,
    },
    #[error("subnet {subnet} overlaps network {other} ({other_subnet})")]
    SubnetOverlap {
        subnet: String,
        other: String,
        other_subnet: String,
    },
    #[error("service {id}: mode change is not allowed")]
    ModeChange { id: ServiceId },
    #[error("{kind} {id} is predefined and can't be removed")]
    Predefined { kind: Kind, id: String },
    #[error("vxlan id {vni} belongs to network {other}")]
    VniTaken { vni: u32, other: String },
    /// The message is the same as Docker's.
    #[error("ingress network ({id}) is already present")]
    IngressExists { id: NetworkId },
    #[error(
        "node {hostname} ({node}) runs a release that does not support feature level {required}: upgrade that node first"
    )]
    NodeTooOld {
        node: NodeId,
        hostname: String,
        required: FeatureLevel,
    },
    #[error("volume {name} was claimed, moved or released in the meantime; try again")]
    VolumeChanged { name: String },
    #[error(
        "service {name} has no schedule: to run a job without a schedule again, use \"service update --force\""
    )]
    NotScheduled { name: String },
    #[error(
        "run {number} of service {name} is still active: wait for it, or set shoal.schedule.overlap=replace"
    )]
    RunActive { name: String, number: u64 },
    #[error("another run of service {name} has just started")]
    RunOutdated { name: String },
    #[error(
        "host {host} belongs to {owner}: use another host, or add share={claimant} to the route of {owner}"
    )]
    HostTaken {
        host: String,
        owner: String,
        claimant: String,
    },
    #[error(
        "service {service} already has a route for {route}: use another path, or give both routes a weight= to split the requests"
    )]
    RouteTaken { route: String, service: String },
    #[error(
        "service {publisher} publishes port {port}, which the router needs for the routes of service {routed}: publish another port, or replace the published port with a route"
    )]
    RouterPortTaken {
        port: u16,
        publisher: String,
        routed: String,
    },
    #[error(
        "service {service} and the cluster's web page cannot both use {what}: change the service, or see shoal team --help"
    )]
    PageConflict { service: String, what: String },
    /// `memory` is in MiB.
    #[error(
        "the cluster would have {tasks} tasks, but its limit is {limit}, because manager {manager} \
         has {memory} MiB of memory: lower the replicas of service {largest}, or add memory"
    )]
    TooManyTasks {
        tasks: u64,
        limit: u64,
        largest: String,
        manager: String,
        memory: u64,
    },
    /// The sizes are in MiB.
    #[error(
        "the cluster would store {size} MiB of configs, secrets and specs, but its limit is \
         {limit} MiB, because manager {manager} has {memory} MiB of memory: remove unused ones, \
         lower the replicas of services with large specs, or add memory"
    )]
    TooManyBytes {
        size: u64,
        limit: u64,
        manager: String,
        memory: u64,
    },
}

impl Rejection {
    pub(crate) fn volume_changed(name: &str) -> Self {
        let name = name.to_owned();
        Self::VolumeChanged { name }
    }

    pub(crate) fn not_found(kind: Kind, id: impl ToString) -> Self {
        let id = id.to_string();
        Self::NotFound { kind, id }
    }

    pub(crate) fn exists(kind: Kind, id: impl ToString) -> Self {
        let id = id.to_string();
        Self::Exists { kind, id }
    }

    pub(crate) fn name_taken(kind: Kind, name: &str) -> Self {
        let name = name.to_owned();
        Self::NameTaken { kind, name }
    }
}

/// Rejects a change that expects a different version of an object than its current version.
pub(crate) fn check_version(
    kind: Kind,
    id: impl ToString,
    current: Version,
    named: Version,
) -> Result<(), Rejection> {
    if current == named {
        return Ok(());
    }
    Err(Rejection::OutOfSequence {
        kind,
        id: id.to_string(),
        current,
        named,
    })
}
