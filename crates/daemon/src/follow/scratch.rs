//! Temporary directories below a parent that only root can search.

use std::{
    fs::{self, DirBuilder, File, Permissions},
    io,
    os::{
        fd::AsRawFd as _,
        unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown},
    },
    path::{Path, PathBuf},
    time::Duration,
};

use shoal_process::{TOOL_GROUP, TOOL_USER};

/// A directory of the tools' user. Dropping it removes it in the background.
#[derive(Debug, derive_more::Deref)]
#[deref(forward)]
pub(super) struct Scratch(PathBuf);

impl Scratch {
    pub(super) fn new(parent: &Path) -> io::Result<Self> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(parent)?;
        let scratch = Self(parent.join(format!("{:016x}", rand::random::<u64>())));
        create_directory(&scratch, TOOL_USER)?;
        Ok(scratch)
    }

    pub(super) fn remove_all(parent: &Path) {
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            drop(Self(entry.path()));
        }
    }

    /// Writes a private file. No tool may have run here yet, since it could have left a link.
    pub(super) fn write(&self, name: &str, text: &str) -> io::Result<()> {
        let path = self.join(name);
        fs::write(&path, format!("{}\n", text.trim().replace('\r', "")))?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        chown(path, Some(TOOL_USER), None)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        let remove = move || {
            // A program that is being killed may still create files.
            let removed = shoal_fs::remove_tree(&path).or_else(|_| {
                std::thread::sleep(Duration::from_secs(2));
                shoal_fs::remove_tree(&path)
            });
            if let Err(error) = removed {
                tracing::warn!(%error, ?path, "failed to remove a temporary directory");
            }
        };

        // Without a runtime the daemon is exiting, and the next one removes the directory.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(remove);
        }
    }
}

pub(super) fn create_directory(path: &Path, owner: u32) -> io::Result<()> {
    fs::create_dir(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))?;
    // A deployment gives root the files that have the user and group of the project's directory.
    chown(
        path,
        Some(owner),
        (owner == TOOL_USER).then_some(TOOL_GROUP),
    )
}

/// Returns a path in an open directory that is short enough for a socket.
pub(super) fn socket_path(directory: &File, name: &str) -> String {
    format!("/proc/self/fd/{}/{name}", directory.as_raw_fd())
}
