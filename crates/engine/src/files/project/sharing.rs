//! Gives a task the unchanged files of its predecessor, instead of copies of them.
//!
//! Both mount the files read-only, and the predecessor's names disappear when it ends.

use std::{
    fs::File,
    io::{self, Read},
    os::fd::OwnedFd,
    path::Path,
};

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags};
use shoal_image::archive::Member;

use super::archive::BUFFER;
use crate::files::root::{Root, kind, open};

pub(super) struct Sharing {
    old: Root,
    new: Root,
    /// The last file's directory, and that directory in both trees. Siblings are usually adjacent.
    last: Option<(Vec<u8>, OwnedFd, OwnedFd)>,
    buffers: [Vec<u8>; 2],
}

impl Sharing {
    pub(super) fn open(old: &Path, new: &Path) -> io::Result<Self> {
        Ok(Self {
            old: Root::new(open(old)?),
            new: Root::new(open(new)?),
            last: None,
            buffers: [vec![0; BUFFER], vec![0; BUFFER]],
        })
    }

    /// Links the old file at `path` if it equals the member, and `is_usable` accepts it.
    pub(super) fn link(
        &mut self,
        path: &[u8],
        member: &Member,
        data: &mut dyn Read,
        is_usable: impl Fn(&fs::Stat) -> bool,
    ) -> io::Result<bool> {
        let slash = path.iter().rposition(|byte| *byte == b'/');
        let (parent, name) = slash.map_or((&b""[..], path), |at| (&path[..at], &path[at + 1..]));
        let (_, old, new) = match &mut self.last {
            Some(last) if last.0 == parent => last,
            last => {
                let old = self.old.find(parent)?;
                self.new.create_directories(parent)?;
                last.insert((parent.to_vec(), old, self.new.find(parent)?))
            }
        };

        let stat = fs::statat(&old, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let is_similar = kind(&stat) == FileType::RegularFile
            && stat.st_size.cast_unsigned() == member.size
            && stat.st_mode & 0o7777 == member.mode
            && (stat.st_uid, stat.st_gid) == shoal_runtime::mapped_owner((member.uid, member.gid));
        if !is_similar || !is_usable(&stat) {
            return Ok(false);
        }

        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOATIME | OFlags::CLOEXEC;
        let file = File::from(fs::openat(&old, name, flags, Mode::empty())?);
        let is_same = has_data(file, data, &mut self.buffers)?;
        if is_same {
            fs::linkat(&old, name, new, name, AtFlags::empty())?;
        }
        Ok(is_same)
    }
}

/// Returns whether `file` starts with `data`, and has no extended attributes.
fn has_data(
    mut file: File,
    data: &mut dyn Read,
    [ours, theirs]: &mut [Vec<u8>; 2],
) -> io::Result<bool> {
    // The kernel allocates as much as the buffer holds.
    let mut names = [0; 256];
    let listed = fs::flistxattr(&file, &mut names[..])?;
    if names[..listed]
        .split(|byte| *byte == 0)
        .any(shoal_fs::attributes::is_copied)
    {
        return Ok(false);
    }

    loop {
        let count = data.read(ours)?;
        file.read_exact(&mut theirs[..count])?;
        if count == 0 || ours[..count] != theirs[..count] {
            return Ok(count == 0);
        }
    }
}
