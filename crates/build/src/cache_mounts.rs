//! The directories of `RUN --mount=type=cache`, which builds share.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{CWD, FlockOperation, RenameFlags, flock, renameat_with},
    io::Errno,
};
use serde_json::json;
use shoal_engine::image::{ImageStore, pattern::clean};

use crate::{
    mount_source::MountFiles,
    parse::{Mount, Sharing},
    state::key,
};

const MODE: u32 = 0o755;

/// Returns the name of the cache directory. The name depends on the owner and the initial files, because a non-root user could
/// not write to a cache that root created.
pub(crate) fn name(mount: &Mount, seed: Option<&MountFiles>) -> String {
    let id = if mount.id.is_empty() {
        format!("/{}", clean(&mount.target))
    } else {
        mount.id.clone()
    };
    let seed = seed.map(|files| &files.digest);
    key(&json!([id, mount.uid, mount.gid, mount.mode, seed]))
}

/// Opens and locks the directory, creating it on first use. Blocks while another step holds it exclusively.
pub(crate) fn open(
    images: &ImageStore,
    mount: &Mount,
    sharing: Sharing,
    seed: Option<&MountFiles>,
) -> io::Result<(PathBuf, File)> {
    let (caches, name) = (images.caches_dir(), name(mount, seed));
    fs::create_dir_all(&caches)?;
    let operation = match sharing {
        Sharing::Shared => FlockOperation::LockShared,
        Sharing::Locked => FlockOperation::LockExclusive,
        Sharing::Private => FlockOperation::NonBlockingLockExclusive,
    };
    let mut number = 0;
    loop {
        let directory = caches.join(format!("{name}-{number}"));
        let opened = match File::open(&directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                create(images, &directory, mount, seed)?;
                continue;
            }
            opened => opened?,
        };
        match flock(&opened, operation) {
            Err(Errno::WOULDBLOCK) => {
                number += 1;
                continue;
            }
            locked => locked?,
        }
        // Check that the directory was not pruned between opening and locking it.
        let inode = opened.metadata()?.ino();
        if fs::metadata(&directory).is_ok_and(|there| there.ino() == inode) {
            // Update the modification time, because pruning by age uses it.
            opened.set_modified(jiff::Timestamp::now().into())?;
            return Ok((directory, opened));
        }
    }
}

/// Creates a cache directory, and renames it into place only when it is complete.
fn create(
    images: &ImageStore,
    name: &Path,
    mount: &Mount,
    seed: Option<&MountFiles>,
) -> io::Result<()> {
    let scratch = images.scratch();
    let directory = match seed {
        Some(files) => files.write(scratch.path())?,
        None => scratch.path().to_owned(),
    };
    if directory.is_file() {
        return Err(io::Error::other(
            "the source of a cache mount must be a directory",
        ));
    }
    fs::create_dir_all(&directory)?;
    chown(&directory, Some(mount.uid), Some(mount.gid))?;
    fs::set_permissions(
        &directory,
        fs::Permissions::from_mode(mount.mode.unwrap_or(MODE)),
    )?;
    match renameat_with(CWD, &directory, CWD, name, RenameFlags::NOREPLACE) {
        // Another step created it first.
        Err(Errno::EXIST) => Ok(()),
        named => Ok(named?),
    }
}
