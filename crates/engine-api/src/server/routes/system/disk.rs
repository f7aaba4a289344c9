//! Warns when the data root's file system is almost full.

use nix::sys::statvfs::statvfs;

const GIB: u64 = 1 << 30;
/// Space is low if less than 1/20 of the disk and less than 10 GiB are free.
const LOW_SPACE: (u64, u64) = (20, 10 * GIB);

/// Returns a warning if little space is left for images, volumes and logs.
pub(crate) fn warning(data_root: &str) -> Option<String> {
    // Ignore an unreadable data root here, because other operations report it more clearly.
    let disk = statvfs(data_root).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
    low_space_warning(
        data_root,
        bytes(disk.blocks_available()),
        bytes(disk.blocks()),
    )
}

fn low_space_warning(data_root: &str, free: u64, size: u64) -> Option<String> {
    let (fraction, minimum) = LOW_SPACE;
    let gib = |bytes: u64| format!("{}.{} GiB", bytes / GIB, bytes % GIB * 10 / GIB);
    (free < size / fraction && free < minimum).then(|| {
        format!(
            "WARNING: the disk of {data_root} has {} of {} left. \"shoal system df\" shows the space that images and volumes use, and \
             \"shoal system prune\" removes unused data",
            gib(free),
            gib(size)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_nearly_full_disk_causes_a_warning() {
        assert_eq!(low_space_warning("/d", 6 * GIB, 100 * GIB), None);
        assert_eq!(low_space_warning("/d", 40 * GIB, 1000 * GIB), None);
        let said = low_space_warning("/d", GIB + GIB / 2, 100 * GIB).unwrap();
        assert!(said.contains("/d has 1.5 GiB of 100.0 GiB left"), "{said}");
        assert_eq!(warning("/no/such/directory"), None);
    }
}
