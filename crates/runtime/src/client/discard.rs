//! Discards the writable layer of a container that will not run again. Its state and log stay.

use std::path::PathBuf;
use std::{fs, io};

use shoal_fs::remove_tree;

use super::runtime::Runtime;

/// The name of a discarded layer. The emptied directory stays as a marker, which needs no new inode.
pub(super) const DISCARDED: &str = "discarded";

impl Runtime {
    /// Makes the container's files unavailable. [`Self::free_layer`] then deletes them. This call
    /// blocks.
    pub fn discard_layer(&self, id: &str) -> io::Result<()> {
        fs::rename(self.layer(id), self.discarded(id))
    }

    /// Deletes the files of a layer, if it was discarded. This call blocks.
    pub fn free_layer(&self, id: &str) -> io::Result<()> {
        match fs::read_dir(self.discarded(id)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            entries => entries?.try_for_each(|entry| remove_tree(&entry?.path())),
        }
    }

    /// Fails for a discarded layer, whose readers would otherwise see only the image's files.
    pub(super) fn check_layer(&self, id: &str) -> io::Result<()> {
        if self.discarded(id).exists() {
            return Err(io::Error::other(
                "the task has ended, and its files were deleted to free disk space; write files that must stay to a volume",
            ));
        }
        Ok(())
    }

    fn discarded(&self, id: &str) -> PathBuf {
        self.inner.paths.container(id).state.join(DISCARDED)
    }
}
