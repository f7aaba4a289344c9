//! The resource limits of a container.

use shoal_api_types::convert::{Result, SpecError};
use shoal_engine::blueprint::{DeviceWeight, HostLimits, Throttle, ThrottleKind};
use shoal_types::spec::Resources;

use super::cpuset;
use crate::wire;

/// Docker's minimum for memory limits and reservations.
const MIN_MEMORY: i64 = 6 << 20;

/// Checks a new memory reservation. Existing containers may have a smaller one.
pub(crate) fn check_reservation(host: &wire::HostConfig) -> Result<()> {
    if (1..MIN_MEMORY).contains(&host.memory_reservation) {
        let message = "Minimum memory reservation allowed is 6MB";
        return Err(SpecError::invalid("HostConfig.MemoryReservation", message));
    }
    Ok(())
}

/// Returns the limits, the reservations, and the limits that services do not have.
pub(crate) fn limits(host: &wire::HostConfig) -> Result<(Resources, Resources, HostLimits)> {
    let invalid =
        |name: &str, message: &str| Err(SpecError::invalid(format!("HostConfig.{name}"), message));
    let count = |value: i64, name: &str| {
        u64::try_from(value).map_err(|_| {
            SpecError::invalid(format!("HostConfig.{name}"), "value cannot be negative")
        })
    };
    let (memory, swap) = (host.memory, host.memory_swap);
    if memory != 0 && memory < MIN_MEMORY {
        return invalid("Memory", "Minimum memory limit allowed is 6MB");
    }
    if memory > 0 && swap > 0 && swap < memory {
        let message = "Minimum memoryswap limit should be larger than memory limit, see usage";
        return invalid("MemorySwap", message);
    }
    if memory == 0 && swap > 0 {
        let message =
            "You should always set the Memory limit when using Memoryswap limit, see usage";
        return invalid("MemorySwap", message);
    }
    if memory > 0 && host.memory_reservation > memory {
        let message =
            "Minimum memory limit can not be less than memory reservation limit, see usage";
        return invalid("MemoryReservation", message);
    }
    let swappiness = host.memory_swappiness.filter(|value| *value != -1);
    if swappiness.is_some_and(|value| !(0..=100).contains(&value)) {
        return invalid("MemorySwappiness", "valid memory swappiness range is 0-100");
    }
    if host.nano_cpus > 0 && (host.cpu_period > 0 || host.cpu_quota > 0) {
        let message = "Conflicting options: Nano CPUs and CPU Period or Quota cannot both be set.";
        return invalid("NanoCpus", message);
    }
    // Counting the CPUs reads several cgroup files.
    if host.nano_cpus != 0 {
        let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let most = i64::try_from(cpus)
            .unwrap_or(i64::MAX)
            .saturating_mul(1_000_000_000);
        if !(0..=most).contains(&host.nano_cpus) {
            let message = format!(
                "range of CPUs is from 0.01 to {cpus}.00, as there are only {cpus} CPUs available"
            );
            return invalid("NanoCpus", &message);
        }
    }
    if host.cpu_period != 0 && !(1_000..=1_000_000).contains(&host.cpu_period) {
        let message =
            "CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000)";
        return invalid("CpuPeriod", message);
    }
    if host.cpu_quota > 0 && host.cpu_quota < 1000 {
        let message = "CPU cfs quota can not be less than 1ms (i.e. 1000)";
        return invalid("CpuQuota", message);
    }
    if host.blkio_weight != 0 && !(10..=1000).contains(&host.blkio_weight) {
        return invalid("BlkioWeight", "Range of blkio weight is from 10 to 1000");
    }
    cpuset::check(host)?;
    let limits = Resources {
        nano_cpus: count(host.nano_cpus, "NanoCpus")?,
        memory_bytes: count(memory, "Memory")?,
        // Older and newer clients send different values for "no limit".
        pids: host
            .pids_limit
            .and_then(|pids| u64::try_from(pids).ok())
            .unwrap_or(0),
        generic: Vec::new(),
    };
    let reservations = Resources {
        memory_bytes: count(host.memory_reservation, "MemoryReservation")?,
        ..Resources::default()
    };
    let host_limits = HostLimits {
        // By default a container may use as much swap as memory.
        memory_and_swap: if memory > 0 && swap == 0 {
            memory.saturating_mul(2)
        } else {
            swap
        },
        swappiness: swappiness.and_then(|value| u64::try_from(value).ok()),
        never_oom_killed: host.oom_kill_disable.unwrap_or(false),
        cpu_shares: count(host.cpu_shares, "CpuShares")?,
        cpu_period: count(host.cpu_period, "CpuPeriod")?,
        cpu_quota: host.cpu_quota,
        cpuset_cpus: host.cpuset_cpus.clone(),
        cpuset_mems: host.cpuset_mems.clone(),
        blkio_weight: host.blkio_weight,
        device_weights: weights(host)?,
        throttles: throttles(host),
    };
    Ok((limits, reservations, host_limits))
}

fn weights(host: &wire::HostConfig) -> Result<Vec<DeviceWeight>> {
    let all = host.blkio_weight_device.iter().flatten();
    all.map(|device| {
        if device.weight != 0 && !(10..=1000).contains(&device.weight) {
            let message = "Range of blkio weight is from 10 to 1000";
            return Err(SpecError::invalid("HostConfig.BlkioWeightDevice", message));
        }
        Ok(DeviceWeight {
            device: device.path.clone().into(),
            weight: device.weight,
        })
    })
    .collect()
}

fn throttles(host: &wire::HostConfig) -> Vec<Throttle> {
    let all = [
        (&host.blkio_read_bps, ThrottleKind::ReadBytes),
        (&host.blkio_write_bps, ThrottleKind::WriteBytes),
        (&host.blkio_read_iops, ThrottleKind::ReadOperations),
        (&host.blkio_write_iops, ThrottleKind::WriteOperations),
    ];
    let mut throttles = Vec::new();
    for (devices, kind) in all {
        throttles.extend(devices.iter().flatten().map(|device| Throttle {
            device: device.path.clone().into(),
            kind,
            rate: device.rate,
        }));
    }
    throttles
}
