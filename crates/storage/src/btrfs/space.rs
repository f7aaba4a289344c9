//! Measures and grows images. They grow early, because in a full btrfs even overwrites fail.

use std::{
    fs::File,
    io,
    sync::{Mutex, PoisonError},
};

use rustix::fs::{FallocateFlags, StatVfsMountFlags};

use super::Image;
use crate::{
    ioctl::{Argument, Request},
    loop_device::LoopDevice,
};

const INITIAL_SIZE: u64 = 2 << 30;
/// An image keeps a quarter of its size unallocated, and at least this much.
const HEADROOM: u64 = 1 << 30;
/// Sizes are multiples of this.
const STEP: u64 = 256 << 20;
/// Images leave this much of the host's disk free, so that the daemon can still save its state.
const HOST_RESERVE: u64 = 256 << 20;

/// The kernel refuses concurrent resizes.
static GROWING: Mutex<()> = Mutex::new(());

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    pub size: u64,
    /// The bytes of files, snapshots and metadata.
    pub used: u64,
    /// The bytes that btrfs has set aside for either data or metadata.
    pub allocated: u64,
    /// The kernel has stopped all writes after an error.
    pub is_read_only: bool,
}

impl Image {
    pub fn space(&self) -> io::Result<Space> {
        let top = File::open(self.snapshots())?;
        let status = rustix::fs::fstatvfs(&top)?;

        // `struct btrfs_ioctl_dev_info_args` of the only device
        let device = Argument::new()
            .with(0, &1_u64.to_ne_bytes())
            .send(&top, Request::DeviceInfo)?;
        Ok(Space {
            size: device.number(32),
            used: status.f_blocks.saturating_sub(status.f_bfree) * status.f_frsize,
            allocated: device.number(24),
            is_read_only: status.f_flag.contains(StatVfsMountFlags::RDONLY),
        })
    }

    /// Grows the image so that it has its headroom after `extra` more bytes.
    ///
    /// If the host's disk is too small, this fails with `StorageFull`. Without `extra`, the image
    /// first takes what is available, because running writers need it.
    pub fn grow(&self, extra: u64) -> io::Result<()> {
        let space = self.space()?;
        let wanted = size_for(space.allocated.max(space.used.saturating_add(extra)));
        if wanted <= space.size {
            return Ok(());
        }

        let _growing = GROWING.lock().unwrap_or_else(PoisonError::into_inner);
        let file = File::options().write(true).open(self.file())?;
        let result = allocate(&file, wanted);
        if result.is_err() && extra == 0 {
            allocate(&file, wanted.min(largest_size(&file)? / STEP * STEP))?;
        }

        if file.metadata()?.len() > space.size {
            // After a power failure, btrfs would refuse a device that is smaller than it expects.
            file.sync_all()?;
            let device = LoopDevice::find(&self.file())?.ok_or(io::ErrorKind::NotFound)?;
            device.update_capacity()?;
            Argument::new()
                .with(8, b"max")
                .send(&File::open(self.snapshots())?, Request::Resize)?;
        }
        result
    }
}

/// Returns the size of an image that holds `bytes`.
pub(super) fn size_for(bytes: u64) -> u64 {
    let size = bytes.saturating_add(HEADROOM.max(bytes.div_ceil(3)));
    size.max(INITIAL_SIZE).div_ceil(STEP).saturating_mul(STEP)
}

/// Extends `file` to `size`. A sparse image would become read-only when the host's disk is full.
pub(super) fn allocate(file: &File, size: u64) -> io::Result<()> {
    let length = file.metadata()?.len();
    if size <= length {
        return Ok(());
    }

    // A failed fallocate(2) keeps the blocks that it got, which would fill the disk.
    if size > largest_size(file)? {
        let needed = (size - length).saturating_add(HOST_RESERVE) >> 20;
        let message =
            format!("not enough disk space: the image needs {needed} MiB free in the data root");
        return Err(io::Error::new(io::ErrorKind::StorageFull, message));
    }
    Ok(rustix::fs::fallocate(
        file,
        FallocateFlags::empty(),
        length,
        size - length,
    )?)
}

fn largest_size(file: &File) -> io::Result<u64> {
    let disk = rustix::fs::fstatvfs(file)?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    Ok(file
        .metadata()?
        .len()
        .saturating_add(free.saturating_sub(HOST_RESERVE)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_keeps_a_quarter_or_one_gibibyte_free() {
        for (mebibytes, size) in [(0, 2048), (1024, 2048), (1025, 2304), (30_720, 40_960)] {
            assert_eq!(size_for(mebibytes << 20), size << 20);
        }
        assert_eq!(size_for(u64::MAX), u64::MAX);
    }
}
