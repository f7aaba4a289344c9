//! The request to create a standalone container.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    path::PathBuf,
};

use shoal_network::EndpointOptions;
use shoal_types::spec::{ContainerSpec, LogDriver, MountKind, Protocol, Resources};

use crate::{
    blueprint::{HostOptions, MountPoint, PortBinding},
    network::{error::NetworkError, model::BRIDGE, scope::Scope},
    standalone::RestartPolicy,
};

/// A request to create a container. References to containers, networks and volumes are unresolved.
#[derive(Debug, Clone)]
pub struct NewContainer {
    /// The container's name. If it is empty, a name is generated.
    pub name: String,
    /// The container's spec, without its mounts, which are in `mounts`.
    pub spec: ContainerSpec,
    pub entrypoint: Entrypoint,
    pub mounts: Vec<NewMount>,
    /// Paths in the container that get an anonymous volume, unless something else is mounted there.
    pub volumes: Vec<PathBuf>,
    pub volumes_from: Vec<VolumesFrom>,
    /// The driver of the anonymous volumes in `volumes` and in the image. An empty string means `local`.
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
    /// The client sent `[]`, which clears the entrypoint. The image's `Cmd` still applies.
    Empty,
    /// The client sent `[""]`, which clears both the entrypoint and the image's `Cmd`.
    Reset,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkChoice {
    /// The container has its own network namespace and joins these networks. An empty list means the `bridge` network.
    Own(Vec<NetworkRequest>),
    Host,
    None,
    Of(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkRequest {
    pub network: String,
    /// The network's name, if `network` has been resolved.
    pub name: String,
    /// Whether this is a local or a swarm network. The ID or name of a swarm network is resolved by the managers.
    pub scope: Scope,
    /// Whether the network does not exist yet. If so, it is looked up again when the container starts.
    pub is_missing: bool,
    /// The endpoint settings as the client sent them, for `inspect`.
    pub request: serde_json::Value,
    pub addr: Option<Ipv4Addr>,
    pub addr6: Option<Ipv6Addr>,
    pub mac: Option<[u8; 6]>,
    /// The network with the highest priority provides the default route.
    pub priority: i64,
    pub interface: Option<String>,
    pub options: EndpointOptions,
    pub aliases: Vec<String>,
    /// Linked containers, each with its alias.
    pub links: Vec<(String, String)>,
}

impl NetworkRequest {
    /// Checks that the request is valid for the network.
    pub(crate) fn check(&self) -> Result<(), NetworkError> {
        if self.name == BRIDGE && !self.aliases.is_empty() {
            let text =
                "network-scoped alias is supported only for containers in user defined networks";
            return Err(NetworkError::Invalid(text.to_owned()));
        }

        match self.addr6.filter(|_| self.scope == Scope::Swarm) {
            None => Ok(()),
            Some(addr) => Err(NetworkError::Invalid(format!(
                "cannot assign {addr} in swarm network {}, which derives IPv6 addresses from IPv4 addresses: use --ip",
                self.network
            ))),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewMount {
    pub kind: MountKind,
    pub target: PathBuf,
    pub read_only: bool,
}

/// A request to use the mounts of another container (`--volumes-from`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumesFrom {
    pub container: String,
    /// Makes all borrowed mounts read-only. A read-only mount never becomes writable.
    pub read_only: bool,
    /// The other container's mounts, for the case that the engine has no record from which to read them.
    pub mounts: Option<Vec<MountPoint>>,
}
