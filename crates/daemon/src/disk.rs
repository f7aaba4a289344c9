//! Whether the disk of the data root has room.

use nix::sys::statvfs::statvfs;

const GIB: u64 = 1 << 30;
/// With less than this part left, and less than so many bytes, an image or a log soon finds no room.
const LITTLE: (u64, u64) = (20, 10 * GIB);

/// Says so when there is little room left for images, volumes and logs.
pub(crate) fn warning(data_root: &str) -> Option<String> {
    // A directory that cannot be asked about has other problems than this.
    let disk = statvfs(data_root).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
    judge(
        data_root,
        bytes(disk.blocks_available()),
        bytes(disk.blocks()),
    )
}

fn judge(data_root: &str, free: u64, size: u64) -> Option<String> {
    let (part, least) = LITTLE;
    let gib = |bytes: u64| format!("{}.{} GiB", bytes / GIB, bytes % GIB * 10 / GIB);
    (free < size / part && free < least).then(|| {
        format!(
            "WARNING: the disk of {data_root} has {} of {} left. \"shoal system df\" shows what images and volumes take, and \
             \"shoal system prune\" removes what is not in use",
            gib(free),
            gib(size)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn little_room_is_a_small_part_that_is_also_a_small_number_of_bytes() {
        assert_eq!(judge("/d", 6 * GIB, 100 * GIB), None);
        assert_eq!(judge("/d", 40 * GIB, 1000 * GIB), None);
        let said = judge("/d", GIB + GIB / 2, 100 * GIB).unwrap();
        assert!(said.contains("/d has 1.5 GiB of 100.0 GiB left"), "{said}");
        assert_eq!(warning("/no/such/directory"), None);
    }
}
