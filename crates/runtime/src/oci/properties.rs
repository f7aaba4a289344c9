//! Limits as properties of a systemd unit (systemd.resource-control(5)).
//!
//! systemd rewrites a unit's cgroup files from its properties on every `daemon-reload`. A limit that is only in the files is
//! lost then.

use crate::cgroup::{CgroupHost, io_weight, shares_to_weight};
use crate::plan::Limits;

/// systemd's value for "no limit".
const INFINITY: u64 = u64::MAX;

/// The kernel's default CPU period in microseconds.
const DEFAULT_PERIOD: u64 = 100_000;

pub(super) type Property = (&'static str, Value);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Value {
    Number(u64),
    /// A set of CPUs or memory nodes, with the lowest number in the lowest bit of the first byte.
    Mask(Vec<u8>),
}

/// Returns the properties that express `limits` on this host.
pub(super) fn of(limits: &Limits, host: &CgroupHost) -> Vec<Property> {
    properties(limits, host.v2_has("memory") || host.v2_has("cpu"))
}

fn properties(limits: &Limits, is_v2: bool) -> Vec<Property> {
    let limit = |value: i64| u64::try_from(value).unwrap_or(INFINITY);
    let mut numbers = vec![("TasksMax", limits.pids.map(limit))];
    numbers.extend(cpu_quota(limits.cpu_quota.map(limit), limits.cpu_period));
    let mut masks = Vec::new();
    if is_v2 {
        let memory = limits.memory.unwrap_or(0).max(0);
        let swap = |total: i64| {
            if total < 0 {
                total
            } else {
                (total - memory).max(0)
            }
        };
        numbers.extend([
            ("MemoryMax", limits.memory.map(limit)),
            ("MemoryLow", limits.memory_reservation.map(limit)),
            ("MemorySwapMax", limits.swap.map(swap).map(limit)),
            ("CPUWeight", limits.cpu_shares.map(shares_to_weight)),
            ("IOWeight", limits.blkio_weight.map(io_weight)),
        ]);
        masks.push(("AllowedCPUs", limits.cpuset_cpus.as_deref()));
        masks.push(("AllowedMemoryNodes", limits.cpuset_mems.as_deref()));
        // Later properties override earlier ones, as `unified` overrides the other fields.
        for (file, text) in &limits.unified {
            let mut words = text.split_whitespace().map(|word| match word {
                "max" => Some(INFINITY),
                number => number.parse().ok(),
            });
            let first = words.next().flatten();
            match file.as_str() {
                "cpu.max" => numbers.extend(cpu_quota(first, words.next().flatten())),
                "cpu.weight" => numbers.push(("CPUWeight", first)),
                "memory.high" => numbers.push(("MemoryHigh", first)),
                "memory.low" => numbers.push(("MemoryLow", first)),
                "memory.max" => numbers.push(("MemoryMax", first)),
                "memory.min" => numbers.push(("MemoryMin", first)),
                "memory.swap.max" => numbers.push(("MemorySwapMax", first)),
                "pids.max" => numbers.push(("TasksMax", first)),
                "cpuset.cpus" => masks.push(("AllowedCPUs", Some(text.as_str()))),
                "cpuset.mems" => masks.push(("AllowedMemoryNodes", Some(text.as_str()))),
                _ => {}
            }
        }
    } else {
        numbers.extend([
            ("MemoryLimit", limits.memory.map(limit)),
            (
                "CPUShares",
                limits.cpu_shares.map(|shares| shares.clamp(2, 262_144)),
            ),
            ("BlockIOWeight", limits.blkio_weight.map(u64::from)),
        ]);
    }
    let numbers = numbers.into_iter();
    let numbers = numbers.filter_map(|(name, value)| Some((name, Value::Number(value?))));
    let masks = masks.into_iter();
    let masks = masks.filter_map(|(name, list)| Some((name, Value::Mask(mask(list?)?))));
    numbers.chain(masks).collect()
}

fn cpu_quota(quota: Option<u64>, period: Option<u64>) -> [(&'static str, Option<u64>); 2] {
    /// systemd stores whole percents of a CPU.
    const PERCENT: u64 = 10_000;
    let per_second = |quota: u64| {
        let period = period.unwrap_or(DEFAULT_PERIOD);
        let exact = quota.checked_mul(1_000_000)?.checked_div(period)?;
        exact.max(1).checked_next_multiple_of(PERCENT)
    };
    [
        ("CPUQuotaPeriodUSec", period),
        (
            "CPUQuotaPerSecUSec",
            quota.map(|quota| per_second(quota).unwrap_or(INFINITY)),
        ),
    ]
}

/// Parses a list such as `0-3,8`. The kernel reports an invalid list when it is written to the cgroup.
fn mask(list: &str) -> Option<Vec<u8>> {
    let mut mask = Vec::new();
    for range in list.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let number = |text: &str| text.trim().parse::<u16>().ok().map(usize::from);
        for bit in number(first)?..=number(last)? {
            mask.resize(mask.len().max(bit / 8 + 1), 0_u8);
            mask[bit / 8] |= 1 << (bit % 8);
        }
    }
    Some(mask)
}

#[cfg(test)]
mod tests {
    use super::Value::{Mask, Number};
    use super::*;

    #[test]
    fn resource_limits_are_converted_to_systemd_properties_for_cgroup_v1_and_v2() {
        assert_eq!(properties(&Limits::default(), true), []);
        let limits = Limits {
            memory: Some(1000),
            swap: Some(3000),
            pids: Some(-1),
            cpu_shares: Some(1024),
            cpu_quota: Some(12_345),
            cpuset_cpus: Some("0-2,9".to_owned()),
            unified: vec![("memory.high".to_owned(), "900".to_owned())],
            ..Limits::default()
        };
        let common = [
            ("TasksMax", Number(INFINITY)),
            ("CPUQuotaPerSecUSec", Number(130_000)),
        ];
        let (v1, v2) = (properties(&limits, false), properties(&limits, true));
        assert!(v1.starts_with(&common) && v2.starts_with(&common));
        assert_eq!(
            v1[2..],
            [("MemoryLimit", Number(1000)), ("CPUShares", Number(1024))]
        );
        let expected = [
            ("MemoryMax", Number(1000)),
            ("MemorySwapMax", Number(2000)),
            ("CPUWeight", Number(100)),
            ("MemoryHigh", Number(900)),
            ("AllowedCPUs", Mask(vec![0b111, 0b10])),
        ];
        assert_eq!(v2[2..], expected);
        assert_eq!(cpu_quota(Some(INFINITY), None)[1].1, Some(INFINITY));
        assert_eq!(cpu_quota(Some(25_000), Some(50_000))[1].1, Some(500_000));
    }
}
