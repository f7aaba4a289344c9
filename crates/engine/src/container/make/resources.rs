//! Translates resource limits and reservations into the OCI spec.

use oci_spec::runtime::{
    LinuxCpuBuilder, LinuxMemoryBuilder, LinuxPidsBuilder, LinuxResources, Spec,
};
use shoal_types::spec::Resources;

/// The scheduling period for CPU limits. This is the default of both Docker and the kernel.
const CPU_PERIOD_US: u64 = 100_000;

pub(super) fn set_resources(oci: &mut Spec, limits: &Resources, reservations: &Resources) {
    let linux = oci
        .linux_mut()
        .as_mut()
        .expect("the default spec has a linux section");
    let mut resources: LinuxResources = linux.resources().clone().unwrap_or_default();
    let bytes = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    if limits.memory_bytes > 0 || reservations.memory_bytes > 0 {
        let mut memory = LinuxMemoryBuilder::default();
        if limits.memory_bytes > 0 {
            memory = memory.limit(bytes(limits.memory_bytes));
        }
        if reservations.memory_bytes > 0 {
            memory = memory.reservation(bytes(reservations.memory_bytes));
        }
        resources.set_memory(Some(memory.build().expect("every field is optional")));
    }
    if limits.nano_cpus > 0 {
        let quota = limits.nano_cpus.saturating_mul(CPU_PERIOD_US) / 1_000_000_000;
        let cpu = LinuxCpuBuilder::default()
            .period(CPU_PERIOD_US)
            .quota(bytes(quota.max(1_000)))
            .build()
            .expect("every field is optional");
        resources.set_cpu(Some(cpu));
    }
    if limits.pids > 0 {
        let pids = LinuxPidsBuilder::default()
            .limit(bytes(limits.pids))
            .build();
        resources.set_pids(Some(pids.expect("every field is set")));
    }
    linux.set_resources(Some(resources));
}
