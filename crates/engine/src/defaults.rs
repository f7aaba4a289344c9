//! Daemon-wide defaults for containers, tasks and build steps.

use std::{net::IpAddr, path::PathBuf};

use shoal_runtime::IdMap;
use shoal_types::spec::{DnsConfig, SeccompMode, Ulimit};

use crate::{
    blueprint::{Blueprint, Share},
    container::runtimes::Runtimes,
    task_logs::LogLimits,
};

/// The settings that apply when a container does not set its own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Defaults {
    pub runtimes: Runtimes,
    pub dns: DnsConfig,
    pub ulimits: Vec<Ulimit>,
    pub init: bool,
    /// Size of `/dev/shm`; 0 means 64 MiB.
    pub shm_bytes: u64,
    pub host_cgroupns: bool,
    pub shareable_ipc: bool,
    pub no_new_privileges: bool,
    pub seccomp: SeccompMode,
    /// The configured addresses of `host-gateway`.
    pub host_gateway: Vec<IpAddr>,
    /// Directories with CDI specifications, in increasing priority.
    pub cdi_dirs: Vec<PathBuf>,
    /// The mapping of the user namespaces of containers (`--userns-remap`).
    pub remap: Option<IdMap>,
    pub logs: LogLimits,
}

impl Defaults {
    /// Returns the blueprint with every unset value replaced by its default. `own_runtime` is false if another OCI
    /// runtime runs the container, which rules out the init process.
    pub(crate) fn apply(&self, blueprint: &Blueprint, own_runtime: bool) -> Blueprint {
        let mut filled = blueprint.clone();
        let (spec, host) = (&mut filled.spec, &mut filled.host);
        for (own, default) in [
            (&mut spec.dns.nameservers, &self.dns.nameservers),
            (&mut spec.dns.search, &self.dns.search),
            (&mut spec.dns.options, &self.dns.options),
        ] {
            if own.is_empty() {
                own.clone_from(default);
            }
        }
        spec.ulimits = self.ulimits_for(&spec.ulimits);
        if self.init && own_runtime && host.pid == Share::Own {
            spec.init.get_or_insert(true);
        }
        let privileges = &mut spec.privileges;
        privileges.no_new_privileges |= self.no_new_privileges && !host.explicit.no_new_privileges;
        if privileges.seccomp == SeccompMode::Default && !host.explicit.seccomp && !host.privileged
        {
            privileges.seccomp = self.seccomp.clone();
        }
        // A standalone container stores these at creation, together with its runtime.
        if host.runtime.is_empty() {
            if host.shm_bytes == 0 {
                host.shm_bytes = self.shm_bytes;
            }
            if self.host_cgroupns {
                host.cgroup = Share::Host;
            }
        }
        let lines = spec.hosts.iter().flat_map(|line| self.hosts_lines(line));
        spec.hosts = lines.collect();
        filled
    }

    /// Returns a container's own limits, followed by the defaults that they do not override.
    pub fn ulimits_for(&self, own: &[Ulimit]) -> Vec<Ulimit> {
        let mut all = own.to_vec();
        for ulimit in &self.ulimits {
            if !all.iter().any(|known| known.name == ulimit.name) {
                all.push(ulimit.clone());
            }
        }
        all
    }

    /// Returns the mapping of a container's user namespace, or `None` if it runs in the host's.
    pub(crate) fn remap_of(&self, blueprint: &Blueprint) -> Option<&IdMap> {
        self.remap.as_ref().filter(|_| !blueprint.host.host_userns)
    }

    /// Returns the addresses that `host-gateway` resolves to; empty means the network's gateway.
    pub fn host_addresses(&self) -> Vec<IpAddr> {
        if self.host_gateway.is_empty() {
            // The gateways of a rootless daemon are in its own namespace, not on the host.
            return shoal_network::rootless::host_address()
                .into_iter()
                .collect();
        }
        self.host_gateway.clone()
    }

    fn hosts_lines(&self, line: &str) -> Vec<String> {
        let Some(names) = line.strip_prefix("host-gateway ") else {
            return vec![line.to_owned()];
        };
        let addresses = self.host_addresses();
        if addresses.is_empty() {
            return vec![line.to_owned()];
        }
        addresses.iter().map(|ip| format!("{ip} {names}")).collect()
    }
}
