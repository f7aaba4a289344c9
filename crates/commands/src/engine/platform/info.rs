//! File metadata in the same form on every operating system.

/// The metadata that a build needs. Times are seconds and nanoseconds since the Unix epoch.
pub(crate) struct FileInfo {
    /// The file type and permissions, as in stat(2).
    pub(crate) mode: u32,
    /// Changes when the file is replaced.
    pub(crate) id: u64,
    pub(crate) modified: (i64, i64),
    /// The time of the last change to the content or the metadata.
    pub(crate) changed: (i64, i64),
}
