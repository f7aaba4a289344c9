//! Limits the size of directories with project quotas.
//!
//! The file system is the only record of the projects: a new quota takes the first ID that no file has, so nothing needs to be
//! released when the directories are deleted.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::sys::quota;

/// Lower IDs are left to administrators and to dockerd.
const FIRST_PROJECT: u32 = 1 << 24;

/// Held from the choice of a project until its files are assigned.
static ASSIGNING: Mutex<()> = Mutex::new(());

#[derive(Debug, thiserror::Error)]
pub enum QuotaError {
    #[error(
        "quota size requested but no quota support; the data root must be on XFS or ext4, mounted with prjquota, on Linux 5.14 or later"
    )]
    Unsupported,
    /// Assigning the copy's files to a project would make all of them count as changed.
    #[error("the vfs storage driver cannot limit the size of a writable layer")]
    Vfs,
    #[error("failed to set the size quota")]
    Io(#[from] io::Error),
}

/// Fails unless the file system of `path` enforces project quotas.
pub(crate) fn check_quota_support(path: &Path) -> Result<(), QuotaError> {
    if quota::is_enforced(&open(path)?) {
        Ok(())
    } else {
        Err(QuotaError::Unsupported)
    }
}

/// Limits the total size of `directories`, including the files that they already have. Idempotent. Blocks.
pub fn set_quota(directories: &[PathBuf], bytes: u64) -> Result<(), QuotaError> {
    let Some(first) = directories.first() else {
        return Ok(());
    };
    check_quota_support(first)?;
    let handle = open(first)?;
    let _assigning = ASSIGNING.lock();
    let mut project = quota::project(&handle)?;
    if project < FIRST_PROJECT || project == quota::project(&open(&first.join(".."))?)? {
        project = FIRST_PROJECT;
        while quota::is_used(&handle, project)? {
            project += 1;
        }
    }
    for directory in directories {
        if quota::project(&open(directory)?)? != project {
            assign(directory, project)?;
        }
    }
    Ok(quota::set_limit(&handle, project, bytes)?)
}

/// Moves a tree into `project`. The root comes last, so its project shows that the tree is complete.
fn assign(root: &Path, project: u32) -> io::Result<()> {
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let (kind, path) = (entry.file_type()?, entry.path());
            // Other kinds of files cannot be opened, and have no data blocks.
            if kind.is_dir() || kind.is_file() {
                quota::set_project(&open(&path)?, project)?;
            }
            pending.extend(kind.is_dir().then_some(path));
        }
    }
    quota::set_project(&open(root)?, project)
}

fn open(path: &Path) -> io::Result<File> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    File::options().read(true).custom_flags(flags).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_a_disk_quota_fails_if_the_file_system_does_not_support_quotas() {
        let refused = set_quota(&["/proc".into()], 1 << 20);
        assert!(matches!(refused, Err(QuotaError::Unsupported)));
    }
}
