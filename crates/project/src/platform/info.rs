//! File metadata in the same form on every operating system.

/// The metadata that a build needs. Times are seconds and nanoseconds since the Unix epoch.
pub struct FileInfo {
    /// The file type and permissions, as in stat(2).
    pub mode: u32,
    /// Changes when the file is replaced.
    pub id: u64,
    pub modified: (i64, i64),
    /// The time of the last change to the content or the metadata.
    pub changed: (i64, i64),
}
