//! Detects whether this process has only the privileges of a user namespace.

use std::fs;
use std::ops::RangeInclusive;
use std::sync::LazyLock;

/// Each line has the first ID in the namespace, the first ID on the host, and a count.
type Map = Vec<[u64; 3]>;

/// The maps of the users and the groups.
static MAPS: LazyLock<[Map; 2]> = LazyLock::new(|| {
    ["/proc/self/uid_map", "/proc/self/gid_map"]
        .map(|path| parse(&fs::read_to_string(path).unwrap_or_default()))
});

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

/// Returns whether root is mapped to a single user of the host, unlike in a system container.
pub fn is_rootless() -> bool {
    matches!(MAPS[0][..], [[0, _, 1], ..])
}

/// Returns the owner for a file that a client has sent with its owner on the host.
///
/// The IDs of a rootless daemon's user become root if the namespace lacks them. An ID that it has
/// is kept, because it may also mean a user of the container.
pub fn mapped_owner(owner: (u32, u32)) -> (u32, u32) {
    owner_in(&MAPS, owner)
}

fn owner_in([users, groups]: &[Map; 2], (uid, gid): (u32, u32)) -> (u32, u32) {
    let is_own = |map: &Map, id: u32| map.contains(&[0, id.into(), 1]);
    let translate = |map: &Map, id: u32| {
        let mut ranges = map.iter().map(|&[first, _, count]| first..first + count);
        let exists = ranges.any(|range| range.contains(&u64::from(id)));
        // The user's file may belong to any of the user's groups.
        if !exists && (is_own(map, id) || is_own(users, uid)) {
            0
        } else {
            id
        }
    };
    (translate(users, uid), translate(groups, gid))
}

fn parse(map: &str) -> Map {
    let numbers: Vec<u64> = map.split_whitespace().flat_map(str::parse).collect();
    numbers.as_chunks().0.to_vec()
}

fn widest_range(map: &str) -> Option<RangeInclusive<u64>> {
    let lines = &parse(map);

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
    fn the_users_own_ids_become_root_only_if_the_namespace_lacks_them() {
        for (own, owner, expected) in [
            (90_000, (90_000, 90_000), (0, 0)),
            (90_000, (90_000, 80_000), (0, 0)),
            (90_000, (33, 90_000), (33, 0)),
            (90_000, (80_000, 80_000), (80_000, 80_000)),
            (1000, (1000, 1000), (1000, 1000)),
        ] {
            let map = parse(&format!("0 {own} 1\n1 100000 65536\n"));
            assert_eq!(owner_in(&[map.clone(), map], owner), expected);
        }
    }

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
