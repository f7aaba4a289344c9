//! Reads and writes the blocks and attributes of files. No function follows a symbolic link in a path's last component.

use std::{
    fs::{File, Metadata, Permissions},
    io::{self, Read, Seek},
    os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown},
    path::Path,
};

use rustix::{
    fs::{self, AtFlags, CWD, FallocateFlags, FileType, SeekFrom, Timespec, Timestamps},
    io::Errno,
};
use shoal_fs::attributes::{self, write_sparse};

use super::message::{Attributes, BLOCK_SIZE};

/// Returns the offset of the first block at or after `from` that is not a hole. `from` is a multiple of the block size.
pub(super) fn next_block(file: &File, from: u64) -> io::Result<Option<u64>> {
    match fs::seek(file, SeekFrom::Data(from)) {
        Ok(offset) => Ok(Some(offset - offset % BLOCK_SIZE)),
        Err(Errno::NXIO) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// Replaces the contents of `block` with the block at `offset` of a file of `size` bytes.
pub(super) fn read_block(
    mut file: &File,
    offset: u64,
    size: u64,
    block: &mut Vec<u8>,
) -> io::Result<()> {
    let length = size.saturating_sub(offset).min(BLOCK_SIZE);
    block.clear();
    block.reserve(usize::try_from(length).unwrap_or_default());
    file.seek(io::SeekFrom::Start(offset))?;
    file.take(length).read_to_end(block).map(drop)
}

/// Writes a block. In a sparse file, pages of zeros become holes. Other files stay fully allocated, as databases expect.
pub(super) fn write_block(
    file: &File,
    offset: u64,
    block: &[u8],
    is_sparse: bool,
) -> io::Result<()> {
    let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    if !is_sparse || fs::fallocate(file, punch, offset, block.len() as u64).is_err() {
        return file.write_all_at(block, offset);
    }
    write_sparse(file, offset, block)
}

pub(super) fn read_attributes(path: &Path, metadata: &Metadata) -> io::Result<Attributes> {
    Ok(Attributes {
        mode: metadata.mode(),
        uid: metadata.uid(),
        gid: metadata.gid(),
        accessed: (metadata.atime(), metadata.atime_nsec()),
        modified: (metadata.mtime(), metadata.mtime_nsec()),
        extended: attributes::read(path)?,
    })
}

/// Sets the attributes of an entry of type `kind`. The owner comes first, because changing it clears setuid bits and capabilities.
pub(super) fn write_attributes(
    path: &Path,
    kind: FileType,
    attributes: &Attributes,
) -> io::Result<()> {
    lchown(path, Some(attributes.uid), Some(attributes.gid))?;
    // These are left from an earlier pass, or inherited from the directory's default ACL.
    for name in attributes::names(path)? {
        fs::lremovexattr(path, &name[..])?;
    }
    attributes::write(path, &attributes.extended)?;
    if kind != FileType::Symlink {
        std::fs::set_permissions(path, Permissions::from_mode(attributes.mode & 0o7777))?;
    }
    let time = |(tv_sec, tv_nsec)| Timespec { tv_sec, tv_nsec };
    let times = Timestamps {
        last_access: time(attributes.accessed),
        last_modification: time(attributes.modified),
    };
    Ok(fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}
