//! The daemon's validated configuration.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

use shoal_engine::{
    defaults::Defaults, image::RegistryConfig, network::NetworkDefaults, runtime::StorageDriver,
};
use shoal_types::spec::{GenericResource, Ipv4Net, LogDriver};

use crate::{api_tls::ApiTls, listen::Address, logging::LogConfig};

/// The settings of a daemon, from its flags and `daemon.json`.
pub struct Config {
    pub data_root: PathBuf,
    pub exec_root: PathBuf,
    /// If it is `None`, the driver is selected automatically.
    pub storage_driver: Option<StorageDriver>,
    pub pidfile: PathBuf,
    /// Where the API listens.
    pub addresses: Vec<Address>,
    /// If set, the TCP addresses require TLS and a client certificate.
    pub tls: Option<ApiTls>,
    /// Where a manager serves the API with TLS to clients that have an access token.
    pub api_addr: Option<SocketAddr>,
    /// Where `/metrics` and `/health` are served without authentication.
    pub metrics_addr: Option<SocketAddr>,
    /// The container labels that `/metrics` exports in addition to Docker's own.
    pub metrics_labels: Vec<String>,
    /// The group that owns the API's Unix sockets, if it exists.
    pub socket_group: String,
    /// Create a single-node swarm without a cluster port, unless the node is already in a swarm.
    pub local: bool,
    /// Run tasks in memory only, to generate load for managers.
    pub null_runtime: bool,
    pub labels: BTreeMap<String, String>,
    pub generic_resources: Vec<GenericResource>,
    /// The default log driver of containers.
    pub log_driver: LogDriver,
    pub registries: RegistryConfig,
    pub containers: Defaults,
    /// The name of the default seccomp profile, for `info`.
    pub seccomp_profile: String,
    pub networks: NetworkDefaults,
    /// The address range for the links between the host and its networks. If it is `None`, a range is selected automatically.
    pub uplink_pool: Option<Ipv4Net>,
    /// Proxy IPv6 clients to containers, instead of giving every container an IPv6 address.
    pub userland_proxy: bool,
    /// Drop VXLAN packets whose source is not a node.
    pub vxlan_nodes_only: bool,
    /// The addresses of the clouds' metadata services, which projects cannot reach.
    pub metadata_addresses: Vec<std::net::IpAddr>,
    /// Below this share of free disk space, the daemon removes build cache and unused task images. 0 disables that.
    pub min_free_percent: u8,
    /// The time between samples of the containers' usage.
    pub usage_interval: std::time::Duration,
    pub logging: LogConfig,
    /// The commit that the program was built from, for `version`.
    pub commit: &'static str,
    /// Warnings to log when the configuration is applied, for example about settings that have no effect.
    pub warnings: Vec<String>,
}

/// Reads the configuration again. Settings that need a restart must keep their values.
pub type Reload = Box<dyn Fn() -> anyhow::Result<Config> + Send>;
