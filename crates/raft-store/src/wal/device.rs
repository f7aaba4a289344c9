//! The log's disk operations, collected in one place so that tests can inject failures.

use std::{fmt, fs::File, io, os::unix::fs::FileExt};

pub(crate) trait Device: fmt::Debug + Send + Sync {
    fn write(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// After an error, all writes since the last successful flush may be lost, even if a later flush succeeds. The
    /// kernel marks pages as clean when it fails to write them.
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
