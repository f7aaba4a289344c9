//! The errors of reading and unpacking archives, and the limits that they report.

use crate::digest::Digest;
use rustix::io::Errno;
use std::io;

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
pub enum UnpackError {
    #[error("failed to unpack layer {layer}, entry {entry:?}")]
    Entry {
        layer: String,
        entry: String,
        #[source]
        problem: EntryProblem,
    },
    #[error("failed to unpack layer {layer}")]
    Archive {
        layer: String,
        #[source]
        problem: TarError,
    },
    #[error("failed to unpack layer {layer}: more than {limit} entries")]
    TooManyEntries { layer: String, limit: u64 },
    #[error("failed to unpack layer {layer}: it decompresses to more than {limit} bytes")]
    TooLarge { layer: String, limit: u64 },
    /// The message is Docker's.
    #[error(
        "layer {layer}: filesystem layer verification failed for digest {expected}: content is {actual}"
    )]
    WrongContent {
        layer: String,
        expected: Digest,
        actual: Digest,
    },
    #[error("failed to unpack layer {layer}: cannot {action}")]
    Io {
        layer: String,
        action: &'static str,
        #[source]
        source: io::Error,
    },
}

/// An error in one entry of a layer.
#[derive(Debug, thiserror::Error)]
pub enum EntryProblem {
    #[error("points outside the layer")]
    Outside,
    #[error("path or name is too long")]
    PathTooLong,
    #[error("path contains a NUL byte")]
    ZeroByte,
    #[error("the names of all directories are longer than {NAMES_MAX} bytes")]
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
    #[error("cannot {0}")]
    Kernel(&'static str, #[source] Errno),
    #[error("cannot {0}")]
    Io(&'static str, #[source] io::Error),
}

/// The stream is not a tar archive that this reader accepts.
#[derive(Debug, thiserror::Error)]
pub enum TarError {
    #[error("read archive")]
    Read(#[from] io::Error),
    #[error("archive ends in the middle of a member")]
    Truncated,
    #[error("malformed header: {0}")]
    Header(&'static str),
    #[error("extended header of {0} bytes; at most {EXTENDED_MAX} are accepted")]
    ExtendedTooLarge(u64),
    #[error("malformed sparse map: {0}")]
    Sparse(&'static str),
    #[error("more than {} MiB of data follow the end of the archive", REST_MAX >> 20)]
    Endless,
}
