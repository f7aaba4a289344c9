//! Validates lists of CPUs and memory nodes, such as `0-3,7`.

use std::ops::RangeInclusive;

use shoal_api_types::convert::{Result, SpecError};

use crate::wire;

/// Refuses CPUs and memory nodes that this machine does not have.
pub(super) fn check(host: &wire::HostConfig) -> Result<()> {
    for (field, asked, what, kind) in [
        ("CpusetCpus", &host.cpuset_cpus, "CPUs", "cpu"),
        ("CpusetMems", &host.cpuset_mems, "memory nodes", "node"),
    ] {
        if asked.is_empty() {
            continue;
        }
        let online = std::fs::read_to_string(format!("/sys/devices/system/{kind}/online"));
        if let Some(problem) = problem(asked, online.ok().as_deref().map(str::trim), what) {
            return Err(SpecError::invalid(format!("HostConfig.{field}"), problem));
        }
    }
    Ok(())
}

/// If `online` is unknown, only the syntax is checked, and the kernel checks the rest at the start.
fn problem(asked: &str, online: Option<&str>, what: &str) -> Option<String> {
    let Some(wanted) = ranges(asked) else {
        return Some(format!(
            "Invalid value {asked} for cpuset {what}: expected a list such as 0-3 or 0,1"
        ));
    };
    let online = online?;
    let there = ranges(online)?;
    // The kernel merges adjacent ranges.
    let is_there = |range: &RangeInclusive<u32>| {
        let mut there = there.iter();
        there.any(|had| had.contains(range.start()) && had.contains(range.end()))
    };
    (!wanted.iter().all(is_there)).then(|| {
        format!("Requested {what} are not available - requested {asked}, available: {online}")
    })
}

fn ranges(list: &str) -> Option<Vec<RangeInclusive<u32>>> {
    let range = |text: &str| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let number = |text: &str| text.parse().ok().filter(|_| !text.starts_with('+'));
        Some(number(first)?..=number(last)?).filter(|range| !range.is_empty())
    };
    list.split(',').map(range).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cpuset_must_be_a_valid_list_of_online_cpus() {
        let message = |asked| problem(asked, Some("0-3,8"), "CPUs").unwrap_or_default();
        for fine in ["0", "0-3", "8,1-2", "2-2"] {
            assert_eq!(message(fine), "", "{fine}");
        }
        for missing in ["4", "3-8", "0,99"] {
            assert!(message(missing).ends_with("available: 0-3,8"), "{missing}");
        }
        for wrong in ["x", "3-1", "-1", "0,", "+1", "0-", "99999999999"] {
            assert!(message(wrong).starts_with("Invalid value"), "{wrong}");
        }
        assert_eq!(problem("99", None, "CPUs"), None);
    }
}
