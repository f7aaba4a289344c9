//! Converts services, container specs and the swarm between Docker's JSON and the stored types.
//!
//! Conversion to the stored types checks everything that can be checked without other objects; the manager checks the rest.
//! A field that cannot be stored is refused by name, so that no setting is silently lost.

mod attachment;
mod auto_rollback;
mod client_diff;
pub mod container;
pub mod container_options;
mod error;
mod fields;
mod fork;
mod mount;
mod normalize;
pub mod options;
mod protect;
mod reference;
mod schedule;
mod service;
mod service_out;
mod swarm;
pub mod traefik;
mod validate;

pub use self::{
    attachment::{Resolve, interface_sysctls, service_warnings},
    auto_rollback::AutoRollback,
    error::{Result, SpecError, with_field},
    fields::{created, dns_name, duration, nanos, only_empty, signed, updated, version},
    fork::{fork_network, fork_service},
    mount::{mount, tmpfs_option},
    normalize::kept_spec,
    service::service_spec,
    service_out::{
        generic_resources, health_check, job_status, port_config, service, service_spec_out,
        task_spec_out, ulimit, update_status,
    },
    swarm::{
        CERTIFICATE_LIFE, parse_unlock_key, raft_ticks, snapshots, swarm, swarm_spec, tls_info,
        unlock_key,
    },
    validate::{check_container, for_container},
};

#[cfg(test)]
mod tests;
