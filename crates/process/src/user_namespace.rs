//! Detects whether this process has only the privileges of a user namespace.

use std::fs;
use std::ops::RangeInclusive;
use std::sync::LazyLock;

/// Returns whether the process is in a user namespace, as in an unprivileged system container or
/// in rootless mode.
///
/// The first call reads `/proc`, and forked children inherit the result. A process that changes its
/// user namespace must do so before that call.
pub fn is_in_user_namespace() -> bool {
    static IS_INSIDE: LazyLock<bool> = LazyLock::new(|| {
        let map = fs::read_to_string("/proc/self/uid_map");
        map.is_ok_and(|map| !map.split_whitespace().eq(["0", "0", "4294967295"]))
    });
    *IS_INSIDE
}

/// Returns the widest range of group IDs whose first and last ID are mapped, in ascending order on
/// the host too. The kernel translates both ends of a range such as `ping_group_range`.
pub fn mapped_groups() -> Option<RangeInclusive<u64>> {
    widest_range(&fs::read_to_string("/proc/self/gid_map").ok()?)
}

fn widest_range(map: &str) -> Option<RangeInclusive<u64>> {
    let numbers = map.split_whitespace().map(|word| word.parse().ok());
    let numbers: Vec<u64> = numbers.collect::<Option<_>>()?;
    let lines = numbers.as_chunks::<3>().0;

    let mut ranges = Vec::new();
    for [first, first_on_host, _] in lines {
        for [start, start_on_host, count] in lines {
            if first <= start && first_on_host <= start_on_host {
                ranges.push(*first..=start + count - 1);
            }
        }
    }
    ranges
        .into_iter()
        .max_by_key(|range| range.end() - range.start())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_range_ascends_both_in_the_namespace_and_on_the_host() {
        assert_eq!(widest_range("0 100000 65536\n"), Some(0..=65535));
        assert_eq!(widest_range("0 1000 1\n1 100000 65536\n"), Some(0..=65536));
        assert_eq!(
            widest_range("0 900000 1\n1 100000 65536\n"),
            Some(1..=65536)
        );
        assert_eq!(widest_range(""), None);
    }
}
