//! Files named by the digest of their content.
//!
//! A blob appears under its name only when it is complete and verified: it is written below `tmp/`,
//! synced, and renamed. Compressed layers are kept after unpacking. They take a third of the
//! unpacked size, and let push and save reproduce a layer exactly: archiving the directory again
//! would produce different bytes and a different digest.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use crate::digest::Digest;

pub(crate) struct Blobs {
    directory: PathBuf,
    temporary: PathBuf,
    counter: AtomicU64,
}

impl Blobs {
    /// Creates the directories. Files in `temporary` are leftovers of an unclean shutdown.
    pub(crate) fn open(root: &Path) -> io::Result<Self> {
        let directory = root.join("blobs/sha256");
        let temporary = root.join("tmp");
        std::fs::create_dir_all(&directory)?;
        std::fs::create_dir_all(&temporary)?;
        Ok(Self {
            directory,
            temporary,
            counter: AtomicU64::new(0),
        })
    }

    pub(crate) fn temporary(&self) -> &Path {
        &self.temporary
    }

    pub(crate) fn path(&self, digest: &Digest) -> PathBuf {
        self.directory.join(digest.hex())
    }

    pub(crate) fn has(&self, digest: &Digest) -> bool {
        self.path(digest).exists()
    }

    pub(crate) fn open_blob(&self, digest: &Digest) -> io::Result<File> {
        File::open(self.path(digest))
    }

    pub(crate) fn read(&self, digest: &Digest) -> io::Result<Vec<u8>> {
        std::fs::read(self.path(digest))
    }

    /// Returns a new path below `tmp/`, which is deleted when the guard is dropped.
    pub(crate) fn temporary_path(&self, access: &str) -> TemporaryPath {
        let number = self.counter.fetch_add(1, Ordering::Relaxed);
        TemporaryPath(Some(self.temporary.join(format!("{access}-{number}"))))
    }

    /// Stores `bytes` under their digest.
    pub(crate) fn put(&self, bytes: &[u8]) -> io::Result<Digest> {
        let digest = Digest::of(bytes);
        if self.has(&digest) {
            return Ok(digest);
        }
        let temporary = self.temporary_path("blob");
        let file = File::create_new(temporary.path())?;
        io::Write::write_all(&mut &file, bytes)?;
        file.sync_data()?;
        self.keep(temporary, &digest)?;
        Ok(digest)
    }

    /// Renames a complete, synced file to its digest. The caller has verified the digest.
    pub(crate) fn keep(&self, temporary: TemporaryPath, digest: &Digest) -> io::Result<()> {
        std::fs::rename(temporary.path(), self.path(digest))?;
        temporary.forget();
        File::open(&self.directory)?.sync_all()
    }

    pub(crate) fn delete(&self, digest: &Digest) -> io::Result<()> {
        match std::fs::remove_file(self.path(digest)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the digests of all blobs and, separately, the files with other names.
    pub(crate) fn list(&self) -> io::Result<(Vec<Digest>, Vec<PathBuf>)> {
        let (mut digests, mut unknown) = (Vec::new(), Vec::new());
        for entry in std::fs::read_dir(&self.directory)? {
            let entry = entry?;
            match format!("sha256:{}", entry.file_name().to_string_lossy()).parse() {
                Ok(digest) => digests.push(digest),
                Err(_) => unknown.push(entry.path()),
            }
        }
        Ok((digests, unknown))
    }
}

/// A file or directory below `tmp/` that is deleted on drop.
pub(crate) struct TemporaryPath(Option<PathBuf>);

impl TemporaryPath {
    pub(crate) fn path(&self) -> &Path {
        self.0.as_deref().expect("a path until it is forgotten")
    }

    /// Disables deletion on drop, for a path that was renamed or is deleted elsewhere.
    pub(crate) fn forget(mut self) {
        self.0 = None;
    }
}

impl Drop for TemporaryPath {
    fn drop(&mut self) {
        if let Some(path) = self.0.take()
            && let Err(error) = crate::on_disk(|| shoal_fs::remove_tree(&path))
        {
            tracing::warn!(path = %path.display(), %error, "failed to remove a temporary file; the next start removes it");
        }
    }
}
