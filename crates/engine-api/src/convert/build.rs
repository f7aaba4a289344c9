//! Validates a build's options by the rules for containers.

use shoal_api_types::convert::signed;
use shoal_build::{BuildError, Request};

use super::run::limits;
use crate::wire;

/// Rejects resource limits that would be invalid for a container.
pub(crate) fn check_build_limits(request: &Request) -> Result<(), BuildError> {
    let host = &request.host.limits;
    limits(&wire::HostConfig {
        memory: signed(request.limits.memory_bytes),
        memory_swap: host.memory_and_swap,
        cpu_period: signed(host.cpu_period),
        cpu_quota: host.cpu_quota,
        cpuset_cpus: host.cpuset_cpus.clone(),
        cpuset_mems: host.cpuset_mems.clone(),
        ..wire::HostConfig::default()
    })
    .map_err(BuildError::request)?;
    Ok(())
}
