//! Keeps the writes to a mounted file that an update has replaced.
//!
//! A container keeps the file that it mounted. Overwriting that file would break a running script
//! or a mapped file, so the new version is another file, which gets the writes afterwards.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _},
    os::fd::OwnedFd,
};

use rustix::fs::{self, AtFlags, FileType, OFlags, RenameFlags};
use shoal_image::HashingWriter;
use shoal_types::project_files::SINGLE_FILE;

use super::{
    MAX_LISTED_BYTES, REPLACED, Shipped, find,
    plan::{Entry, Format, is_same},
    read, remove,
};
use crate::files::root::{kind, reopen};

/// A replaced file whose writes the current one could not take. Updates leave it alone.
const UNMERGED: &str = ".shoal-unmerged";

impl Shipped {
    /// Keeps the current file as [`REPLACED`]. If the `earlier` one was shipped as `new`, that
    /// returns with its writes, because its task may still run. Returns whether it did.
    pub(super) fn set_aside(
        &mut self,
        parent: &OwnedFd,
        new: &Entry,
        earlier: Option<&Entry>,
    ) -> io::Result<bool> {
        self.manifest.replaced = self.describe(SINGLE_FILE)?;

        if let Some(earlier) = earlier
            && is_same(Some(earlier), Some(new))
            && find(&self.files, REPLACED)?.is_some()
        {
            fs::renameat_with(parent, REPLACED, parent, SINGLE_FILE, RenameFlags::EXCHANGE)?;
            self.manifest
                .files
                .insert(SINGLE_FILE.to_owned(), earlier.clone());
            return Ok(true);
        }

        remove(parent, REPLACED.as_bytes())?;
        fs::linkat(parent, SINGLE_FILE, parent, REPLACED, AtFlags::empty())?;
        Ok(false)
    }

    /// Repeats the writes to the replaced file on the current one, as if the tasks had shared it:
    /// appended text is appended, and otherwise the last writer wins. A binary file may be a
    /// database that the new task has open, so it is never overwritten.
    pub(in crate::files) fn carry_writes(&mut self) -> io::Result<()> {
        let Some(before) = &self.manifest.replaced else {
            return Ok(());
        };
        let written = self.describe(REPLACED)?;
        let Some(written) = written.filter(|now| !is_same(Some(now), Some(before))) else {
            return Ok(());
        };
        if written.size > MAX_LISTED_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        let mut from = self.open_file(REPLACED, OFlags::RDONLY)?;
        let mut start = HashingWriter::new(io::sink());
        io::copy(&mut (&from).take(before.size.min(written.size)), &mut start)?;
        let is_appended = before.format == Format::Text
            && (1..written.size).contains(&before.size)
            && start.finish().1.hex() == before.digest;
        let current = self.describe(SINGLE_FILE)?;
        let is_text = current
            .iter()
            .chain([&written])
            .all(|entry| entry.format == Format::Text);
        let is_last = is_same(current.as_ref(), self.manifest.files.get(SINGLE_FILE))
            || current.is_some_and(|current| current.modified <= written.modified);

        if is_appended {
            let mut to = self.open_file(SINGLE_FILE, OFlags::WRONLY | OFlags::APPEND)?;
            io::copy(&mut from.take(written.size - before.size), &mut to)?;
            to.sync_all()?;
        } else if is_text && is_last {
            tracing::warn!(
                "an old task has rewritten a mounted file, and its version replaces the deployed one"
            );
            let mut to = self.open_file(SINGLE_FILE, OFlags::WRONLY)?;
            from.rewind()?;
            let size = io::copy(&mut from.take(written.size), &mut to)?;
            to.set_len(size)?;
            to.sync_all()?;
        } else {
            let parent = self.files.find(b"")?;
            remove(&parent, UNMERGED.as_bytes())?;
            fs::linkat(&parent, REPLACED, &parent, UNMERGED, AtFlags::empty())?;
            tracing::warn!(
                "failed to merge an old task's mounted file; its volume has it as {UNMERGED}"
            );
        }

        self.manifest.replaced = Some(written);
        self.save()
    }

    fn describe(&self, name: &str) -> io::Result<Option<Entry>> {
        read(&self.files, name, |size| size <= MAX_LISTED_BYTES)
    }

    fn open_file(&self, name: &str, flags: OFlags) -> io::Result<File> {
        let found = self.files.find(name.as_bytes())?;
        if kind(&fs::fstat(&found)?) != FileType::RegularFile {
            return Err(io::Error::other(format!("{name} is not a regular file")));
        }
        Ok(reopen(&found, flags)?.into())
    }
}
