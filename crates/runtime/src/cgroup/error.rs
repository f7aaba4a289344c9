//! The error of cgroup operations.

use std::io;
use std::path::{Path, PathBuf};

/// A control group operation that failed.
#[derive(Debug, thiserror::Error)]
#[error("failed to {operation} cgroup path {}", path.display())]
pub(crate) struct CgroupError {
    operation: &'static str,
    path: PathBuf,
    #[source]
    pub(super) source: io::Error,
}

impl CgroupError {
    pub(super) fn is_read_only(&self) -> bool {
        matches!(
            self.source.kind(),
            io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied
        )
    }
}

pub(super) fn failed(
    operation: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> CgroupError {
    move |source| CgroupError {
        operation,
        path: path.to_path_buf(),
        source,
    }
}
