//! Replaces a file so that readers see either its old or its new content.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
};

/// What a power failure may do to a replaced file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Durability {
    /// Anything. This also avoids the writeback that ext4 starts when a rename replaces a file.
    Volatile,
    /// Nothing is flushed, but most file systems keep either the old or the new content.
    Unflushed,
    /// The file has either its old or its new content.
    Intact,
    /// The file has its new content.
    Durable,
}

/// Replaces `path` with a file that only its owner can read. The temporary file has the extension
/// `new`, so writers of one path must take turns.
pub fn replace(path: &Path, content: &[u8], durability: Durability) -> io::Result<()> {
    replace_via(
        path,
        &path.with_extension("new"),
        0o600,
        content,
        durability,
    )
}

/// Like [`replace`], with a `temporary` file on the same file system. Windows ignores `mode`.
pub fn replace_via(
    path: &Path,
    temporary: &Path,
    mode: u32,
    content: &[u8],
    durability: Durability,
) -> io::Result<()> {
    let written = create(temporary, mode).and_then(|mut file| {
        file.write_all(content)?;
        if durability >= Durability::Intact {
            file.sync_data()?;
        }
        drop(file);

        #[cfg(target_os = "linux")]
        if durability == Durability::Volatile {
            use rustix::fs::{CWD, RenameFlags, renameat_with};

            if renameat_with(CWD, temporary, CWD, path, RenameFlags::EXCHANGE).is_ok() {
                return fs::remove_file(temporary);
            }
        }
        fs::rename(temporary, path)
    });
    written.inspect_err(|_| drop(fs::remove_file(temporary)))?;

    // Windows cannot flush a directory.
    if durability == Durability::Durable && cfg!(unix) {
        File::open(path.with_file_name("."))?.sync_all()?;
    }
    Ok(())
}

/// A leftover is not reused, because it may be a link or have another mode.
fn create(path: &Path, mode: u32) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
    #[cfg(not(unix))]
    let _ = mode;

    match options.open(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            fs::remove_file(path)?;
            options.open(path)
        }
        opened => opened,
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::{
        Durability::{Durable, Intact, Unflushed, Volatile},
        *,
    };

    #[test]
    fn only_the_private_new_file_remains_despite_a_leftover() {
        for durability in [Volatile, Unflushed, Intact, Durable] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("file");
            replace(&path, b"first", durability).unwrap();
            symlink("other", path.with_extension("new")).unwrap();
            replace(&path, b"next", durability).unwrap();

            assert_eq!(fs::read(&path).unwrap(), b"next");
            assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
            assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
        }
    }
}
