//! Errors and helpers shared by the log, the snapshots and the key files.

use std::{
    fs::{DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use shoal_transport::codec::DecodeError;

/// The recovery instructions that are appended to errors about damage.
pub(crate) const RECOVERY_HINT: &str = "nothing was changed; restore the \"swarm\" directory in the data root from a backup \
    (docs/recover.md, \"Restore the managers\"); if there are other managers, you can instead move that \
    directory away, start the daemon and join the swarm again";

/// A failure to read or write the log, a snapshot or a key.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error("failed to {action} {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{} is damaged at offset {offset}: {reason}; {}", path.display(), RECOVERY_HINT)]
    Damaged {
        path: PathBuf,
        offset: u64,
        reason: String,
    },
    #[error("failed to decode the record at offset {offset} of {}", path.display())]
    Record {
        path: PathBuf,
        offset: u64,
        #[source]
        source: DecodeError,
    },
    #[error("{} is missing, but later segments of the raft log exist; {}", path.display(), RECOVERY_HINT)]
    MissingSegment { path: PathBuf },
    #[error("the log of this manager is missing: {} has no log segments; {}", dir.display(), RECOVERY_HINT)]
    MissingLog { dir: PathBuf },
    #[error(
        "entries {from} to {to} are missing from the log in {}, because its oldest files are missing; {}",
        dir.display(), RECOVERY_HINT
    )]
    MissingEntries { dir: PathBuf, from: u64, to: u64 },
    #[error(
        "{} was written in format {found}, which this release does not read; upgrade it, or go back \
         to the release that wrote the data",
        path.display()
    )]
    Format { path: PathBuf, found: u32 },
    #[error(
        "{} is encrypted with another data key; use the key that this directory was written with; nothing was changed",
        path.display()
    )]
    OtherKey { path: PathBuf },
    #[error("{} is not a raft log segment; move it elsewhere", path.display())]
    Foreign { path: PathBuf },
    #[error(
        "the log in {} belongs to raft member {found}, not {expected}; use the directory that \
         belongs to this member",
        dir.display()
    )]
    OtherMember {
        dir: PathBuf,
        found: u64,
        expected: u64,
    },
    #[error(
        "missing snapshot in {}: the log no longer has the entries up to {index}, and no snapshot covers them; {}",
        dir.display(), RECOVERY_HINT
    )]
    MissingSnapshot { dir: PathBuf, index: u64 },
}

impl DiskError {
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::Io {
            action,
            path,
            source,
        }
    }
}

/// Creates `dir` and its parents with mode 0700.
pub(crate) fn create_dir(dir: &Path) -> Result<(), DiskError> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.map_err(DiskError::io("create", dir))
}

/// Makes creations, renames and removals in `dir` durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}
