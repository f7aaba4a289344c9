//! The facts and settings that `info` and `version` report.

use std::{collections::BTreeMap, path::PathBuf};

use shoal_engine::{network::AddressPool, runtime::LimitSupport};
use shoal_types::spec::GenericResource;

/// The machine and the settings of its daemon.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeInfo {
    /// An ID that identifies the daemon's data root.
    pub id: String,
    pub hostname: String,
    pub kernel_version: String,
    /// For example `Ubuntu 24.04.1 LTS`.
    pub operating_system: String,
    pub os_version: String,
    /// The output of `uname -m`: `x86_64`, `aarch64`.
    pub machine: String,
    pub cpus: u64,
    pub memory_bytes: u64,
    /// 1 or 2.
    pub cgroup_version: u8,
    pub data_root: String,
    /// Version of Shoal.
    pub version: String,
    /// Empty if unknown.
    pub commit: String,
    /// Labels of the engine.
    pub labels: BTreeMap<String, String>,
    pub debug: bool,
    /// The container labels that `/metrics` exports in addition to Docker's own.
    pub metrics_labels: Vec<String>,
    /// The default log driver.
    pub log_driver: String,
    /// Name of the default OCI runtime; empty for Shoal's own.
    pub default_runtime: String,
    /// Other OCI runtimes that containers may name, with their programs.
    pub runtimes: BTreeMap<String, String>,
    /// The registries that need no valid certificate, as hosts or as networks such as `10.0.0.0/8`. Loopback addresses are
    /// always included.
    pub insecure_registries: Vec<String>,
    /// Base URLs that are tried before Docker Hub.
    pub registry_mirrors: Vec<String>,
    /// The HTTP proxy, the HTTPS proxy and the exceptions, without credentials.
    pub proxies: [String; 3],
    /// The configured pools for local networks.
    pub address_pools: Vec<AddressPool>,
    /// The default seccomp profile: a path, `unconfined` or `builtin`. An empty string means `builtin`.
    pub seccomp_profile: String,
    pub no_new_privileges: bool,
    /// Containers run in remapped user namespaces by default.
    pub remaps_users: bool,
    /// Containers share the host's cgroup namespace by default.
    pub host_cgroupns: bool,
    pub cdi_dirs: Vec<PathBuf>,
    pub limits: LimitSupport,
    pub generic_resources: Vec<GenericResource>,
    /// For example `WARNING: no swap limit support`.
    pub warnings: Vec<String>,
}
