//! Converts the container options of a service.

use shoal_types::spec::{ContainerOptions, Device, TaskSpec};

use super::{DeviceMapping, HostLimits, HostOptions, Share};

pub fn host_options(spec: &TaskSpec) -> HostOptions {
    let ContainerOptions {
        network_mode: _,
        port_addresses: _,
        links: _,
        devices,
        privileged,
        host_pid,
        host_ipc,
        host_uts,
        host_cgroup,
        host_userns,
        apparmor,
        runtime,
        domainname,
        cpuset,
        cpu_shares,
        cpu_period,
        cpu_quota,
    } = spec.extensions.options.clone();
    let share = |is_host| if is_host { Share::Host } else { Share::Own };
    let one_off = spec.extensions.one_off.as_ref();

    let mut host = HostOptions {
        stdin_once: one_off.is_some() && !spec.container.tty,
        console_size: one_off.and_then(|mark| mark.console_size),
        privileged,
        pid: share(host_pid),
        ipc: share(host_ipc),
        uts: share(host_uts),
        cgroup: share(host_cgroup),
        host_userns,
        apparmor,
        runtime,
        domainname,
        limits: HostLimits {
            memory_and_swap: memory_and_swap(spec),
            swappiness: spec.swap.swappiness.map(u64::from),
            cpuset_cpus: cpuset,
            cpu_shares: cpu_shares.into(),
            cpu_period: cpu_period.into(),
            cpu_quota: cpu_quota.into(),
            ..HostLimits::default()
        },
        ..HostOptions::default()
    };

    for device in devices {
        match device {
            Device::Cdi(name) => host.cdi.push(name),
            Device::Path {
                source,
                target,
                access,
            } => host.devices.push(DeviceMapping {
                on_host: source.into(),
                in_container: target.into(),
                access,
            }),
        }
    }
    host
}

/// Returns the combined limit of memory and swap: -1 for unlimited swap, and 0 without a memory limit.
pub fn memory_and_swap(spec: &TaskSpec) -> i64 {
    let memory = i64::try_from(spec.limits.memory_bytes).unwrap_or(i64::MAX);
    match spec.swap.bytes {
        _ if memory == 0 => 0,
        None => memory.saturating_mul(2),
        Some(swap) if swap < 0 => -1,
        Some(swap) => memory.saturating_add(swap),
    }
}
