//! Converts `linux.resources` to limits and device rules.

use oci_spec::runtime::{LinuxDeviceCgroup, LinuxDeviceType, LinuxResources, LinuxWeightDevice};

use super::error::InvalidSpec;
use super::types::{DeviceKind, DeviceRule, Limits, Throttle, ThrottleKind};

/// Returns the limits that an update changes.
pub(crate) fn change(resources: &LinuxResources) -> Result<Limits, InvalidSpec> {
    if resources
        .devices()
        .as_ref()
        .is_some_and(|rules| !rules.is_empty())
    {
        return Err(InvalidSpec::unsupported(
            "a change of linux.resources.devices",
        ));
    }
    limits(resources)
}

pub(super) fn limits(resources: &LinuxResources) -> Result<Limits, InvalidSpec> {
    let unsupported = |field| Err(InvalidSpec::unsupported(field));
    if resources.network().as_ref().is_some_and(|network| {
        let has_class = network.class_id().is_some_and(|class| class != 0);
        has_class || network.priorities().iter().flatten().next().is_some()
    }) {
        return unsupported("linux.resources.network");
    }
    if resources
        .rdma()
        .as_ref()
        .is_some_and(|rdma| !rdma.is_empty())
    {
        return unsupported("linux.resources.rdma");
    }
    let mut limits = Limits::default();
    for entry in resources.hugepage_limits().iter().flatten() {
        let size = entry.page_size();
        let is_size = !size.is_empty() && size.chars().all(|letter| letter.is_ascii_alphanumeric());
        let (true, Ok(bytes)) = (is_size, u64::try_from(entry.limit())) else {
            return Err(InvalidSpec::invalid(
                "linux.resources.hugepageLimits",
                format!("{size:?}: expected a page size such as \"2MB\" and a limit of 0 or more"),
            ));
        };
        limits.huge_pages.push((size.clone(), bytes));
    }
    if let Some(memory) = resources.memory() {
        if memory.kernel_tcp().is_some_and(|bytes| bytes > 0) {
            return unsupported("linux.resources.memory.kernelTCP");
        }
        limits.memory = memory.limit().filter(|bytes| *bytes != 0);
        limits.memory_reservation = memory.reservation().filter(|bytes| *bytes != 0);
        limits.swap = memory.swap().filter(|bytes| *bytes != 0);
        // Callers write -1 into the unsigned field to keep the default.
        limits.swappiness = memory.swappiness().filter(|value| *value != u64::MAX);
        limits.disable_oom_killer = memory.disable_oom_killer() == Some(true);
        if let (Some(memory), Some(swap)) = (limits.memory, limits.swap)
            && swap != -1
            && swap < memory
        {
            return Err(InvalidSpec::invalid(
                "linux.resources.memory.swap",
                format!(
                    "the limit for memory plus swap ({swap}) must be at least the memory limit ({memory})"
                ),
            ));
        }
        if limits.swappiness.is_some_and(|value| value > 100) {
            return Err(InvalidSpec::invalid(
                "linux.resources.memory.swappiness",
                "must be between 0 and 100",
            ));
        }
    }
    if let Some(cpu) = resources.cpu() {
        if cpu.realtime_period().is_some_and(|value| value != 0)
            || cpu.realtime_runtime().is_some_and(|value| value != 0)
        {
            return unsupported("linux.resources.cpu.realtimePeriod/realtimeRuntime");
        }
        (limits.cpu_burst, limits.cpu_idle) = (cpu.burst(), cpu.idle());
        limits.cpu_shares = cpu.shares().filter(|value| *value != 0);
        limits.cpu_quota = cpu.quota().filter(|value| *value != 0);
        limits.cpu_period = cpu.period().filter(|value| *value != 0);
        limits.cpuset_cpus = cpu.cpus().clone().filter(|list| !list.is_empty());
        limits.cpuset_mems = cpu.mems().clone().filter(|list| !list.is_empty());
    }
    limits.pids = resources
        .pids()
        .map(|pids| pids.limit())
        .filter(|limit| *limit != 0);
    if let Some(block_io) = resources.block_io() {
        let weights = block_io.weight_device().iter().flatten();
        let leaves = weights.clone().filter_map(LinuxWeightDevice::leaf_weight);
        if leaves
            .chain(block_io.leaf_weight())
            .any(|weight| weight != 0)
        {
            return unsupported("linux.resources.blockIO.leafWeight");
        }
        limits.device_weights = weights
            .filter_map(|device| Some((device.major(), device.minor(), device.weight()?)))
            .filter(|(.., weight)| *weight != 0)
            .collect();
        limits.blkio_weight = block_io.weight().filter(|weight| *weight != 0);
        for (list, kind) in [
            (block_io.throttle_read_bps_device(), ThrottleKind::ReadBytes),
            (
                block_io.throttle_write_bps_device(),
                ThrottleKind::WriteBytes,
            ),
            (
                block_io.throttle_read_iops_device(),
                ThrottleKind::ReadOperations,
            ),
            (
                block_io.throttle_write_iops_device(),
                ThrottleKind::WriteOperations,
            ),
        ] {
            limits
                .throttles
                .extend(list.iter().flatten().map(|device| Throttle {
                    major: device.major(),
                    minor: device.minor(),
                    rate: device.rate(),
                    kind,
                }));
        }
    }
    if let Some(unified) = resources.unified() {
        for (file, value) in unified {
            if file.contains('/') {
                return Err(InvalidSpec::invalid(
                    "linux.resources.unified",
                    format!("{file:?} is not the name of a cgroup file"),
                ));
            }
            limits.unified.push((file.clone(), value.clone()));
        }
        limits.unified.sort();
    }
    Ok(limits)
}

/// The rules of `linux.resources.devices`.
pub(crate) fn device_rules(resources: &LinuxResources) -> Result<Vec<DeviceRule>, InvalidSpec> {
    resources
        .devices()
        .iter()
        .flatten()
        .map(device_rule)
        .collect()
}

pub(super) fn device_rule(rule: &LinuxDeviceCgroup) -> Result<DeviceRule, InvalidSpec> {
    let invalid = |why: String| InvalidSpec::invalid("linux.resources.devices", why);
    let kind = match rule.typ() {
        None | Some(LinuxDeviceType::A) => None,
        Some(LinuxDeviceType::B) => Some(DeviceKind::Block),
        Some(LinuxDeviceType::C | LinuxDeviceType::U) => Some(DeviceKind::Character),
        Some(LinuxDeviceType::P) => return Err(invalid("a FIFO is not a device".to_owned())),
    };
    let number = |value: Option<i64>| match value {
        None | Some(-1) => Ok(None),
        Some(value) => u32::try_from(value)
            .map(Some)
            .map_err(|_| invalid(format!("{value} is not a valid device number"))),
    };
    let access = rule
        .access()
        .as_deref()
        .filter(|access| !access.is_empty())
        .unwrap_or("rwm");
    if let Some(unknown) = access.chars().find(|letter| !"rwm".contains(*letter)) {
        return Err(invalid(format!(
            "invalid access {unknown:?}: expected r, w or m"
        )));
    }
    Ok(DeviceRule {
        allow: rule.allow(),
        kind,
        major: number(rule.major())?,
        minor: number(rule.minor())?,
        read: access.contains('r'),
        write: access.contains('w'),
        mknod: access.contains('m'),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(resources: Value) -> Result<Limits, InvalidSpec> {
        limits(&serde_json::from_value(resources).expect("resources"))
    }

    #[test]
    fn setting_an_unsupported_resource_limit_causes_an_error() {
        let nothing = json!({
            "memory": {"kernelTCP": 0, "swappiness": u64::MAX},
            "blockIO": {"leafWeight": 0, "weightDevice": [{"major": 8, "weight": 0, "leafWeight": 0}]},
            "network": {"classID": 0, "priorities": []},
            "rdma": {},
        });
        assert_eq!(read(nothing).expect("valid"), Limits::default());
        for (resources, field) in [
            (json!({"memory": {"kernelTCP": 1}}), "kernelTCP"),
            (json!({"blockIO": {"leafWeight": 10}}), "leafWeight"),
            (json!({"network": {"classID": 1}}), "network"),
            (
                json!({"hugepageLimits": [{"pageSize": "../x"}]}),
                "hugepageLimits",
            ),
        ] {
            let message = read(resources).expect_err(field).to_string();
            assert!(message.contains(field), "{message}");
        }
    }
}
