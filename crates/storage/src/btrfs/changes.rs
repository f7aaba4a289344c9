//! Detects whether a subvolume has changed, without reading its files.

use std::{fs::File, io, path::Path};

use crate::ioctl::{Argument, Request};

/// The type of an inode's first item in the tree.
const INODE_ITEM: u32 = 1;
/// The sizes of `struct btrfs_ioctl_search_key` and `struct btrfs_ioctl_search_header`.
const KEY_SIZE: usize = 104;
const HEADER_SIZE: usize = 32;

/// Returns the last transaction that changed a file of a subvolume. A snapshot inherits it. Cached
/// writes count only after a flush.
pub fn last_change(path: &Path) -> io::Result<u64> {
    let root = File::open(path)?;
    // `ctransid` of `struct btrfs_ioctl_get_subvol_info_args`
    let mut last = Argument::new()
        .send(&root, Request::SubvolumeInfo)?
        .number(344);

    // After a power failure, the kernel replays the flushed writes from its log without updating
    // that number. Only their inodes show them.
    let mut next = Some(0);
    while let Some(inode) = next.take() {
        let found = search(&root, inode, last + 1)?;

        let mut at = KEY_SIZE;
        for _ in 0..u32::from_ne_bytes(found.bytes(64)) {
            if u32::from_ne_bytes(found.bytes(at + 24)) == INODE_ITEM {
                // `transid` of `struct btrfs_inode_item`, which has the byte order of the disk
                last = last.max(u64::from_le_bytes(found.bytes(at + HEADER_SIZE + 8)));
            }
            next = found.number(at + 8).checked_add(1);
            at += HEADER_SIZE + u32::from_ne_bytes(found.bytes(at + 28)) as usize;
        }
    }
    Ok(last)
}

/// Returns the next items from `inode` on. The kernel skips the blocks that precede `transaction`.
fn search(root: &File, inode: u64, transaction: u64) -> io::Result<Argument> {
    // The key has ranges of inodes, offsets, transactions and types, and then the number of items.
    Argument::new()
        .with(8, &inode.to_ne_bytes())
        .with(16, &u64::MAX.to_ne_bytes())
        .with(32, &u64::MAX.to_ne_bytes())
        .with(40, &transaction.to_ne_bytes())
        .with(48, &u64::MAX.to_ne_bytes())
        .with(60, &INODE_ITEM.to_ne_bytes())
        .with(64, &u32::MAX.to_ne_bytes())
        .send(root, Request::TreeSearch)
}

#[cfg(test)]
mod tests {
    use std::{fs, io::Write, process::Command};

    use super::*;
    use crate::btrfs::{self, Image};

    #[test]
    #[ignore = "needs root"]
    fn a_write_before_a_power_failure_counts_as_a_change() {
        let directory = tempfile::tempdir().unwrap();
        let image = Image::at(directory.path());
        image.create(0).unwrap();
        btrfs::create(&image.live()).unwrap();
        for number in 0..1000 {
            fs::write(image.live().join(number.to_string()), [0; 8192]).unwrap();
        }
        let [before, after] = ["before", "after"].map(|name| image.snapshots().join(name));
        btrfs::snapshot(&image.live(), &before, true).unwrap();

        // A copy of the mounted image has this write only in its log.
        let path = image.live().join("700");
        let mut file = File::options().write(true).open(&path).unwrap();
        file.write_all(b"new").unwrap();
        file.sync_data().unwrap();
        drop(file);
        let copy = directory.path().join("copy");
        let status = Command::new("cp").arg(image.file()).arg(&copy).status();
        image.unmount().unwrap();
        assert!(status.unwrap().success());

        fs::rename(copy, image.file()).unwrap();
        image.mount().unwrap();
        let (content, live) = (fs::read(path).unwrap(), last_change(&image.live()).unwrap());
        btrfs::snapshot(&image.live(), &after, true).unwrap();
        let [before, after] = [before, after].map(|path| last_change(&path).unwrap());
        image.unmount().unwrap();

        assert!(content.starts_with(b"new"));
        assert!(before < live, "{before}, {live}");
        assert_eq!(after, live);
    }
}
