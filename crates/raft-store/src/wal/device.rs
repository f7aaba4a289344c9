//! The log's disk operations, collected in one place so that tests can inject failures.

use std::{fmt, fs::File, io, os::unix::fs::FileExt};

pub(crate) trait Device: fmt::Debug + Send + Sync {
    fn write(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// After an error nothing that was written since the last success may be relied on, whatever a later call says: the
    /// kernel marks pages that it could not write as written.
    fn flush(&self, file: &File) -> io::Result<()>;
}

#[derive(Debug)]
pub(crate) struct Kernel;

impl Device for Kernel {
    fn write(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        file.write_all_at(bytes, offset)
    }

    fn flush(&self, file: &File) -> io::Result<()> {
        file.sync_data()
    }
}
