//! Errors from reading and unpacking archives, and the size limits that these errors mention.

use std::io;

use rustix::io::Errno;

use crate::digest::Digest;

/// The maximum total size of the directory names held in memory while unpacking. The largest public
/// layers need a tenth of that.
pub(super) const NAMES_MAX: usize = 64 << 20;
/// The maximum size of one extended header, as in Go's `maxSpecialFileSize`.
pub(super) const EXTENDED_MAX: u64 = 1 << 20;
/// The maximum number of bytes after the end marker. Writers pad to a full record of at most a few
/// MiB.
pub(super) const REST_MAX: u64 = 64 << 20;

/// A layer could not be unpacked.
#[derive(Debug, thiserror::Error)]
#[error("failed to unpack layer {layer}")]
pub struct UnpackError {
    pub(super) layer: String,
    pub(super) source: LayerProblem,
}

impl UnpackError {
    /// Returns whether the cause is a lack of disk space.
    pub(crate) fn is_disk_full(&self) -> bool {
        match &self.source {
            LayerProblem::Entry(_, EntryProblem::NoSpace { .. }) => true,
            LayerProblem::Entry(_, EntryProblem::Kernel(_, errno)) => *errno == Errno::NOSPC,
            LayerProblem::Entry(_, EntryProblem::Io(_, error)) | LayerProblem::Io(_, error) => {
                error.kind() == io::ErrorKind::StorageFull
            }
            _ => false,
        }
    }
}

/// The reason why a layer could not be unpacked.
#[derive(Debug, thiserror::Error)]
pub(super) enum LayerProblem {
    #[error("entry {0:?}")]
    Entry(String, #[source] EntryProblem),
    #[error(transparent)]
    Archive(#[from] TarError),
    #[error("more than {0} entries")]
    TooManyEntries(u64),
    #[error("it decompresses to more than {0} bytes")]
    TooLarge(u64),
    /// The message is Docker's.
    #[error("filesystem layer verification failed for digest {expected}: content is {actual}")]
    WrongContent { expected: Digest, actual: Digest },
    #[error("cannot {0}")]
    Io(&'static str, #[source] io::Error),
}

/// An error in one entry of a layer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EntryProblem {
    #[error("points outside the layer")]
    Outside,
    #[error("path or name is too long")]
    PathTooLong,
    #[error("path contains a NUL byte")]
    ZeroByte,
    #[error("the total length of the directory names exceeds {NAMES_MAX} bytes")]
    TooManyNames,
    #[error("is not a valid whiteout")]
    Whiteout,
    #[error("cannot open its parent directory")]
    Parent(#[source] Errno),
    #[error("hard link to {target:?}, which is not in this layer")]
    LinkTarget {
        target: String,
        #[source]
        source: Option<Errno>,
    },
    #[error("symbolic link target is empty or too long")]
    SymlinkTarget,
    #[error("file is larger than the layer size limit of {limit} bytes")]
    TooLarge { limit: u64 },
    #[error(
        "no space left: less than {keep_free} bytes would stay free; free disk space, for example by removing images"
    )]
    NoSpace { keep_free: u64 },
    #[error(
        "its owner {0}:{1} does not exist in the daemon's user namespace: change the owner, or enlarge the ranges in the host's /etc/subuid and /etc/subgid, then stop all containers and restart the daemon"
    )]
    UnmappedOwner(u32, u32),
    #[error("cannot {0}")]
    Kernel(&'static str, #[source] Errno),
    #[error("cannot {0}")]
    Io(&'static str, #[source] io::Error),
}

/// The stream is not a tar archive that this reader accepts.
#[derive(Debug, thiserror::Error)]
pub enum TarError {
    #[error("failed to read the archive")]
    Read(#[from] io::Error),
    #[error("archive ends in the middle of a member")]
    Truncated,
    #[error("malformed header: {0}")]
    Header(&'static str),
    #[error("an extended header has {0} bytes; the limit is {EXTENDED_MAX}")]
    ExtendedTooLarge(u64),
    #[error("malformed sparse map: {0}")]
    Sparse(&'static str),
    #[error("more than {} MiB of data follow the end of the archive", REST_MAX >> 20)]
    Endless,
}
