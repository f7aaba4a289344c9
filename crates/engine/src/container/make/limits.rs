//! Translates resource limits and reservations into the OCI spec.

use oci_spec::runtime::{LinuxPids, LinuxResources};

use crate::blueprint::Blueprint;

/// The scheduling period for CPU limits. This is the default of both Docker and the kernel.
const CPU_PERIOD_US: u64 = 100_000;

pub(super) fn apply(resources: &mut LinuxResources, blueprint: &Blueprint) {
    let (limits, reservations) = (&blueprint.limits, &blueprint.reservations);
    let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    let if_set = |bytes: u64| (bytes > 0).then(|| signed(bytes));
    if limits.memory_bytes > 0 || reservations.memory_bytes > 0 {
        let memory = resources.memory_mut().insert(Default::default());
        memory.set_limit(if_set(limits.memory_bytes));
        memory.set_reservation(if_set(reservations.memory_bytes));
    }
    if limits.nano_cpus > 0 {
        let quota = limits.nano_cpus.saturating_mul(CPU_PERIOD_US) / 1_000_000_000;
        let cpu = resources.cpu_mut().insert(Default::default());
        cpu.set_period(Some(CPU_PERIOD_US));
        cpu.set_quota(Some(signed(quota.max(1_000))));
    }
    if limits.pids > 0 {
        let pids = resources.pids_mut().insert(LinuxPids::default());
        pids.set_limit(signed(limits.pids));
    }
}
