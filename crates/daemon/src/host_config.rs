//! The configuration of the runtime and the datapath, shared by the daemon and `purge`.

use std::{net::SocketAddr, path::PathBuf, sync::LazyLock};

use anyhow::{Context, Result};
use shoal_engine::{
    datapath::{Ipv4Net, NetworkConfig},
    runtime::RuntimeConfig,
};

use crate::directories::Directories;

/// Returns the path of this executable. The first call caches it, because the kernel may lose the
/// path when the process leaves its mount namespace.
pub(crate) fn own_program() -> Option<PathBuf> {
    static PATH: LazyLock<Option<PathBuf>> = LazyLock::new(|| std::env::current_exe().ok());
    PATH.clone()
}

pub(crate) fn runtime_config(dirs: &Directories) -> Result<RuntimeConfig> {
    Ok(RuntimeConfig {
        exec_root: dirs.exec.clone(),
        state_root: dirs.directory("containers")?,
        supervisor_exe: own_program().context("failed to find the daemon's executable")?,
        cgroup_parent: dirs.cgroup_parent(),
        storage_driver: None,
    })
}

pub(crate) fn network_config(
    dirs: &Directories,
    uplink_pool: Ipv4Net,
    dns_upstreams: Vec<SocketAddr>,
) -> NetworkConfig {
    NetworkConfig {
        exec_root: dirs.exec.clone(),
        instance: dirs.instance.clone(),
        uplink_pool,
        dns_upstreams,
        dns_process: true,
        userland_proxy: false,
        vxlan_nodes_only: false,
        metadata_addresses: Vec::new(),
        firewall_file: Some(dirs.data.join("engine/docker-firewall.json")),
    }
}
