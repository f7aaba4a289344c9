//! The request to create a standalone container.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    path::PathBuf,
};

use shoal_types::spec::{ContainerSpec, LogDriver, MountKind, Protocol, Resources};

use crate::{
    blueprint::{HostOptions, MountPoint, PortBinding},
    network::{error::NetworkError, scope::Scope},
    standalone::RestartPolicy,
};

/// A request to create a container. References to containers, networks and volumes are unresolved.
#[derive(Debug, Clone)]
pub struct NewContainer {
    /// Empty generates a name.
    pub name: String,
    /// The container's spec, without its mounts, which are in `mounts`.
    pub spec: ContainerSpec,
    pub entrypoint: Entrypoint,
    pub mounts: Vec<NewMount>,
    /// Targets that get an anonymous volume unless something else is mounted there.
    pub volumes: Vec<PathBuf>,
    pub volumes_from: Vec<VolumesFrom>,
    /// The driver of volumes that do not name one. Empty selects `local`.
    pub volume_driver: String,
    pub host: HostOptions,
    /// The containers whose PID, IPC and UTS namespaces are joined.
    pub pid_of: Option<String>,
    pub ipc_of: Option<String>,
    pub uts_of: Option<String>,
    pub limits: Resources,
    pub reservations: Resources,
    pub log: Option<LogDriver>,
    pub network: NetworkChoice,
    pub ports: Vec<PortBinding>,
    /// Publishes every exposed port, including the image's, on a free host port.
    pub publish_all: bool,
    pub exposed: Vec<(u16, Protocol)>,
    /// Linked containers, each with its alias.
    pub links: Vec<(String, String)>,
    pub restart: RestartPolicy,
    pub auto_remove: bool,
    /// `Config` and `HostConfig` as the client sent them.
    pub request: serde_json::Value,
}

/// How the request treats the entrypoint of the image.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Entrypoint {
    /// The image's entrypoint applies unless the spec has a command.
    #[default]
    Inherited,
    /// `[]`: no entrypoint. The image's `Cmd` still applies.
    Empty,
    /// `[""]`: no entrypoint, and no `Cmd` from the image.
    Reset,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkChoice {
    /// An empty list selects `bridge`.
    Own(Vec<NetworkRequest>),
    Host,
    None,
    Of(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkRequest {
    pub network: String,
    /// The managers resolve the ID or name of a swarm network.
    pub scope: Scope,
    /// No such network exists yet. The start looks it up again.
    pub is_missing: bool,
    /// The endpoint settings as the client sent them, for `inspect`.
    pub request: serde_json::Value,
    pub addr: Option<Ipv4Addr>,
    pub addr6: Option<Ipv6Addr>,
    pub mac: Option<[u8; 6]>,
    /// The network with the highest priority provides the default route.
    pub priority: i64,
    pub interface: Option<String>,
    pub aliases: Vec<String>,
    /// Linked containers, each with its alias.
    pub links: Vec<(String, String)>,
}

impl NetworkRequest {
    /// Swarm networks support only IPv4.
    pub(crate) fn check(&self) -> Result<(), NetworkError> {
        match self.addr6.filter(|_| self.scope == Scope::Swarm) {
            None => Ok(()),
            Some(addr) => Err(NetworkError::AddressOutside {
                network: self.network.clone(),
                addr: addr.into(),
            }),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewMount {
    pub kind: MountKind,
    pub target: PathBuf,
    pub read_only: bool,
}

/// Borrows the mounts of another container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumesFrom {
    pub container: String,
    /// Makes all borrowed mounts read-only. A read-only mount never becomes writable.
    pub read_only: bool,
    /// The mounts of a container that the engine has no record of.
    pub mounts: Option<Vec<MountPoint>>,
}
