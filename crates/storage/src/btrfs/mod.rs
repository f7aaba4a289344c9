//! btrfs images and their subvolumes. All functions block, and need root.

mod changes;
mod image;
mod space;

use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::AsRawFd,
        unix::{ffi::OsStrExt, fs::PermissionsExt},
    },
    path::Path,
};

use shoal_types::Timestamp;

pub use self::{changes::last_change, image::Image, space::Space};
use crate::ioctl::{Argument, Request};

const READ_ONLY: u64 = 2;
const NAME_LIMIT: usize = 255;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subvolume {
    pub uuid: u128,
    /// The UUID of the sender's subvolume. Only a complete `btrfs receive` sets it.
    pub received_uuid: Option<u128>,
    pub is_read_only: bool,
    pub created: Timestamp,
}

/// Creates an empty subvolume.
pub fn create(path: &Path) -> io::Result<()> {
    let (parent, name) = split(path)?;
    Argument::new()
        .with(8, name)
        .send(&parent, Request::CreateSubvolume)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

/// Takes a durable snapshot. It omits [nested](has_nested) subvolumes.
pub fn snapshot(from: &Path, to: &Path, is_read_only: bool) -> io::Result<()> {
    let (source, (parent, name)) = (File::open(from)?, split(to)?);
    let flags = if is_read_only { READ_ONLY } else { 0 };

    // `struct btrfs_ioctl_vol_args_v2`
    Argument::new()
        .with(0, &i64::from(source.as_raw_fd()).to_ne_bytes())
        .with(16, &flags.to_ne_bytes())
        .with(56, name)
        .send(&parent, Request::CreateSnapshot)
        .map(drop)
}

/// Deletes a subvolume if it exists. Fails if it has nested subvolumes.
pub fn delete(path: &Path) -> io::Result<()> {
    let deleted = split(path).and_then(|(parent, name)| {
        Argument::new()
            .with(8, name)
            .send(&parent, Request::DeleteSubvolume)
    });
    match deleted {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Describes a subvolume. Fails for a plain directory.
pub fn info(path: &Path) -> io::Result<Subvolume> {
    let root = File::open(path)?;
    let flags = Argument::new().send(&root, Request::SubvolumeFlags)?;

    // `struct btrfs_ioctl_get_subvol_info_args`
    let info = Argument::new().send(&root, Request::SubvolumeInfo)?;
    let received = u128::from_be_bytes(info.bytes(328));
    Ok(Subvolume {
        uuid: u128::from_be_bytes(info.bytes(296)),
        received_uuid: (received != 0).then_some(received),
        is_read_only: flags.number(0) & READ_ONLY != 0,
        created: Timestamp::from_unix(
            i64::from_ne_bytes(info.bytes(392)),
            u32::from_ne_bytes(info.bytes(400)),
        ),
    })
}

/// Whether a subvolume contains other subvolumes. Any process that can write to it can create one.
pub fn has_nested(path: &Path) -> io::Result<bool> {
    match Argument::new().send(&File::open(path)?, Request::NestedSubvolumes) {
        // `num_items` of `struct btrfs_ioctl_get_subvol_rootref_args`
        Ok(found) => Ok(found.bytes::<1>(4088) != [0]),
        Err(error) if error.raw_os_error() == Some(libc::EOVERFLOW) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Returns the open parent of `path`, and its file name.
fn split(path: &Path) -> io::Result<(File, &[u8])> {
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) if name.len() <= NAME_LIMIT => {
            Ok((File::open(parent)?, name.as_bytes()))
        }
        _ => Err(io::ErrorKind::InvalidInput.into()),
    }
}
