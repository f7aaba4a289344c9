//! Writes resource limits to cgroup v1 and v2.

use std::fmt::Display;
use std::fs;
use std::io::{self, Write};
use std::path::Path;

use super::error::{CgroupError, failed};
use super::group::Cgroup;
use crate::plan::{Limits, ThrottleKind};

/// Writes the limits of the v2 controllers for which `has` returns true.
pub(super) fn v2(
    group: &Path,
    limits: &Limits,
    has: impl Fn(&str) -> bool,
) -> Result<(), CgroupError> {
    if has("memory") {
        put_some(group, "memory.max", limits.memory.map(or_max))?;
        put_some(group, "memory.low", limits.memory_reservation.map(or_max))?;
        if let Some(swap) = limits.swap {
            // v2 counts swap alone; kernels without swap accounting have no such file.
            let memory = limits
                .memory
                .or_else(|| current(group, "memory.max")?.parse().ok());
            let alone = if swap < 0 {
                -1
            } else {
                (swap - memory.unwrap_or(0).max(0)).max(0)
            };
            optional(put(group, "memory.swap.max", or_max(alone)))?;
        }
    }
    if has("cpu") {
        let quota = limits.cpu_quota.map(or_max);
        match (quota, limits.cpu_period) {
            (None, None) => {}
            (Some(quota), None) => put(group, "cpu.max", quota)?,
            (quota, Some(period)) => {
                let quota = quota.or_else(|| current(group, "cpu.max"));
                let quota = quota.unwrap_or_else(|| "max".to_owned());
                put(group, "cpu.max", format!("{quota} {period}"))?;
            }
        }
        put_some(group, "cpu.weight", limits.cpu_shares.map(shares_to_weight))?;
        cpu_extras(group, "cpu.max.burst", limits)?;
    }
    if has("pids") {
        put_some(group, "pids.max", limits.pids.map(or_max))?;
    }
    if has("cpuset") {
        put_some(group, "cpuset.cpus", limits.cpuset_cpus.as_ref())?;
        put_some(group, "cpuset.mems", limits.cpuset_mems.as_ref())?;
    }
    if has("io") {
        let put_weight = |device: &str, weight: u16| {
            if weight == 0 && !device.is_empty() {
                let files = ["io.bfq.weight", "io.weight"];
                return first(group, files.map(|file| (file, format!("{device}default"))));
            }
            let bfq = ("io.bfq.weight", format!("{device}{weight}"));
            first(
                group,
                [bfq, ("io.weight", format!("{device}{}", io_weight(weight)))],
            )
        };
        if let Some(weight) = limits.blkio_weight {
            put_weight("", weight)?;
        }
        for (major, minor, weight) in &limits.device_weights {
            put_weight(&format!("{major}:{minor} "), *weight)?;
        }
        for throttle in &limits.throttles {
            let key = match throttle.kind {
                ThrottleKind::ReadBytes => "rbps",
                ThrottleKind::WriteBytes => "wbps",
                ThrottleKind::ReadOperations => "riops",
                ThrottleKind::WriteOperations => "wiops",
            };
            // A rate of zero lifts the limit, as in v1.
            let rate = match throttle.rate {
                0 => "max".to_owned(),
                rate => rate.to_string(),
            };
            let (major, minor) = (throttle.major, throttle.minor);
            put(group, "io.max", format!("{major}:{minor} {key}={rate}"))?;
        }
    }
    for (file, value) in &limits.unified {
        put(group, file, value)?;
    }
    Ok(())
}

/// Sets the memory protection of `parent` to the sum of its children's, because the kernel caps theirs at the parent's.
pub(super) fn protect_below(parent: &Path) -> Result<(), CgroupError> {
    let entries = fs::read_dir(parent).map_err(failed("read", parent))?;
    let groups = entries.flatten().map(|entry| entry.path());
    let promised = groups.filter_map(|group| match current(&group, "memory.low")?.as_str() {
        "max" => Some(u64::MAX),
        bytes => bytes.parse().ok(),
    });
    match promised.fold(0, u64::saturating_add) {
        u64::MAX => put(parent, "memory.low", "max"),
        bytes => put(parent, "memory.low", bytes),
    }
}

/// Writes the limits of one v1 controller.
pub(super) fn v1(controller: &str, group: &Path, limits: &Limits) -> Result<(), CgroupError> {
    match controller {
        "memory" => {
            let set_memory = || put_some(group, "memory.limit_in_bytes", limits.memory);
            let set_swap = || optional(put_some(group, "memory.memsw.limit_in_bytes", limits.swap));
            // The swap limit includes the memory limit and must never be below it, so it is written first
            // when both grow.
            if set_memory().is_err() {
                set_swap()?;
                set_memory()?;
            }
            set_swap()?;
            put_some(
                group,
                "memory.soft_limit_in_bytes",
                limits.memory_reservation,
            )?;
            put_some(group, "memory.swappiness", limits.swappiness)?;
            if limits.disable_oom_killer {
                put(group, "memory.oom_control", 1)?;
            }
        }
        "cpu" => {
            put_some(group, "cpu.shares", limits.cpu_shares)?;
            put_some(group, "cpu.cfs_period_us", limits.cpu_period)?;
            put_some(group, "cpu.cfs_quota_us", limits.cpu_quota)?;
            cpu_extras(group, "cpu.cfs_burst_us", limits)?;
        }
        "pids" => put_some(group, "pids.max", limits.pids.map(or_max))?,
        "cpuset" => {
            put_some(group, "cpuset.cpus", limits.cpuset_cpus.as_ref())?;
            put_some(group, "cpuset.mems", limits.cpuset_mems.as_ref())?;
        }
        "blkio" => {
            if let Some(weight) = limits.blkio_weight {
                let text = weight.to_string();
                let files = ["blkio.weight", "blkio.bfq.weight"];
                first(group, files.map(|file| (file, text.clone())))?;
            }
            for (major, minor, weight) in &limits.device_weights {
                let text = match weight {
                    0 => format!("{major}:{minor} default"),
                    weight => format!("{major}:{minor} {weight}"),
                };
                let files = ["blkio.weight_device", "blkio.bfq.weight_device"];
                first(group, files.map(|file| (file, text.clone())))?;
            }
            for throttle in &limits.throttles {
                let file = match throttle.kind {
                    ThrottleKind::ReadBytes => "blkio.throttle.read_bps_device",
                    ThrottleKind::WriteBytes => "blkio.throttle.write_bps_device",
                    ThrottleKind::ReadOperations => "blkio.throttle.read_iops_device",
                    ThrottleKind::WriteOperations => "blkio.throttle.write_iops_device",
                };
                let (major, minor) = (throttle.major, throttle.minor);
                put(group, file, format!("{major}:{minor} {}", throttle.rate))?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Writes the CPU burst and idle settings. Zero is the default, so it needs no kernel support.
fn cpu_extras(group: &Path, burst_file: &str, limits: &Limits) -> Result<(), CgroupError> {
    let burst = limits.cpu_burst.map(|value| value.to_string());
    let idle = limits.cpu_idle.map(|value| value.to_string());
    for (file, value) in [(burst_file, burst), ("cpu.idle", idle)] {
        match value.as_deref() {
            None => {}
            Some("0") => optional(put(group, file, "0"))?,
            Some(value) => put(group, file, value)?,
        }
    }
    Ok(())
}

/// Writes huge page limits. Kubernetes sends a zero limit for every page size, which is accepted without the controller.
pub(super) fn huge_pages(group: &Cgroup, limits: &Limits) -> Result<(), CgroupError> {
    let v1 = group
        .v1_path("hugetlb")
        .map(|path| (path, "limit_in_bytes"));
    let v2 = group.v2.as_deref().map(|path| (path, "max"));
    for (size, bytes) in &limits.huge_pages {
        let written = if let Some((path, suffix)) = v1.or(v2) {
            put(path, &format!("hugetlb.{size}.{suffix}"), bytes)
        } else {
            let missing = io::Error::from(io::ErrorKind::NotFound);
            Err(failed("find", Path::new("/sys/fs/cgroup/hugetlb"))(missing))
        };
        match bytes {
            0 => optional(written)?,
            _ => written?,
        }
    }
    Ok(())
}

/// Converts a weight of 10 to 1000 to one of 1 to 10000, as runc does.
pub(crate) fn io_weight(weight: u16) -> u64 {
    1 + u64::from(weight).saturating_sub(10) * 9999 / 990
}

/// Writes to the first of these files that exists. Each I/O scheduler has its own, and some have
/// none.
fn first(group: &Path, files: [(&str, String); 2]) -> Result<(), CgroupError> {
    let mut files = files.iter();
    match files.find(|(file, _)| group.join(file).exists()) {
        Some((file, text)) => put(group, file, text),
        None => Ok(()),
    }
}

/// Completes a partial update with the current values that its settings depend on: swap depends on the memory limit, and
/// the CPU quota and period on each other.
pub(crate) fn with_current(group: &Cgroup, change: &Limits) -> Limits {
    let word = |file: &str, index: usize| {
        let text = group
            .paths()
            .find_map(|path| fs::read_to_string(path.join(file)).ok())?;
        match text.split_whitespace().nth(index)? {
            "max" => Some(-1),
            number => number.parse::<i64>().ok(),
        }
    };
    let mut limits = change.clone();
    if change.swap.is_some() {
        limits.memory = change.memory.or_else(|| word("memory.max", 0));
    }
    if change.cpu_quota.is_some() || change.cpu_period.is_some() {
        let quota = word("cpu.max", 0).or_else(|| word("cpu.cfs_quota_us", 0));
        let period = word("cpu.max", 1).or_else(|| word("cpu.cfs_period_us", 0));
        let period = period.map(i64::cast_unsigned);
        limits.cpu_quota = change.cpu_quota.or(quota);
        limits.cpu_period = change.cpu_period.or(period);
    }
    limits
}

/// Returns the first word of a limit file.
fn current(group: &Path, file: &str) -> Option<String> {
    let text = fs::read_to_string(group.join(file)).ok()?;
    text.split_whitespace().next().map(str::to_owned)
}

/// Converts v1 shares (2 to 262144) to a v2 weight (1 to 10000) on the curve of runc and crun, which also maps the default
/// of 1024 shares to the default weight of 100.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    clippy::cast_sign_loss,
    reason = "all values are between 1 and 262144"
)]
pub(crate) fn shares_to_weight(shares: u64) -> u64 {
    let log = (shares.clamp(2, 262_144) as f64).log2();
    let exponent = (log - 1.0) * (log + 126.0) / 612.0;
    10_f64.powf(exponent).ceil() as u64
}

/// Fills a new v1 cpuset from its ancestors, because an empty one accepts no process. Returns `false` if it was already filled.
pub(super) fn fill_cpuset(group: &Path) -> Result<bool, CgroupError> {
    let files = ["cpuset.mems", "cpuset.cpus"];
    if files.iter().all(|file| current(group, file).is_some()) {
        return Ok(false);
    }
    files.iter().try_for_each(|file| inherit(group, file))?;
    Ok(true)
}

fn inherit(group: &Path, file: &str) -> Result<(), CgroupError> {
    let own = group.join(file);
    let text = fs::read_to_string(&own).map_err(failed("read", &own))?;
    if !text.trim().is_empty() {
        return Ok(());
    }
    // The root's list is never empty.
    let parent = group.parent().expect("a container's group has a parent");
    inherit(parent, file)?;
    let above = parent.join(file);
    let text = fs::read_to_string(&above).map_err(failed("read", &above))?;
    put(group, file, text.trim())
}

/// Ignores a missing file: some kernels do not support the limit.
fn optional(result: Result<(), CgroupError>) -> Result<(), CgroupError> {
    match result {
        Err(error) if error.source.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Formats a limit, with `max` for a negative one.
fn or_max(limit: i64) -> String {
    u64::try_from(limit).map_or_else(|_| "max".to_owned(), |limit| limit.to_string())
}

/// Writes a limit if it is set.
fn put_some(group: &Path, file: &str, value: Option<impl Display>) -> Result<(), CgroupError> {
    value.map_or(Ok(()), |value| put(group, file, value))
}

fn put(group: &Path, file: &str, value: impl Display) -> Result<(), CgroupError> {
    let path = group.join(file);
    // Never create the file: if it is missing, so is the controller.
    let opened = fs::OpenOptions::new().write(true).open(&path);
    opened
        .and_then(|mut file| file.write_all(value.to_string().as_bytes()))
        .map_err(failed("write a limit to", &path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_shares_convert_to_cgroup_v2_weights_from_1_to_10000() {
        let shares = [0, 2, 512, 1024, 2048, 262_144, u64::MAX];
        assert_eq!(
            shares.map(shares_to_weight),
            [1, 1, 59, 100, 174, 10_000, 10_000]
        );
    }

    #[test]
    fn updating_some_cgroup_limits_leaves_the_others_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("memory.max"), "1000\n").unwrap();
        fs::write(directory.path().join("cpu.max"), "max 50000\n").unwrap();
        let group = Cgroup {
            v2: Some(directory.path().to_owned()),
            v1: Vec::new(),
        };
        assert_eq!(with_current(&group, &Limits::default()), Limits::default());
        let change = Limits {
            swap: Some(3000),
            cpu_quota: Some(25_000),
            ..Limits::default()
        };
        let limits = with_current(&group, &change);
        assert_eq!(
            (limits.memory, limits.cpu_period),
            (Some(1000), Some(50_000))
        );
        assert_eq!(limits.cpu_quota, Some(25_000));
    }
}
