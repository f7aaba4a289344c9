//! The errors of a transfer.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::volumes::VolumeError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    #[error("the connection to the other node failed")]
    Connection(#[source] io::Error),
    #[error("the other node sent invalid data: {0}")]
    Protocol(&'static str),
    #[error("failed to copy {path}")]
    File {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{0} changed during the final copy; stop the process that writes to it")]
    Changed(PathBuf),
    #[error("a block of {0} does not match its digest")]
    Corrupt(PathBuf),
    #[error("not enough free disk space for the volume")]
    DiskFull,
    #[error("the volume exceeds the limit of {limit} {unit}")]
    Limit { limit: usize, unit: &'static str },
    #[error(transparent)]
    Volume(#[from] VolumeError),
}

/// Attaches `path` to a file system error.
pub(super) fn at<E: Into<io::Error>>(path: &Path) -> impl FnOnce(E) -> TransferError {
    move |error| {
        let source: io::Error = error.into();
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => TransferError::DiskFull,
            _ => TransferError::File {
                path: path.to_owned(),
                source,
            },
        }
    }
}
