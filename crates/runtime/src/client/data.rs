//! The files that containers leave on disk, and their removal.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use shoal_fs::{remove_tree, tree_size};
use tokio::task::spawn_blocking;

use super::discard::DISCARDED;
use super::error::{DeleteError, OperationError};
use super::executor::join;
use super::runtime::Runtime;
use crate::log_view::LogView;
use crate::plan::StorageDriver;
use crate::protocol::Request;
use crate::quota::{QuotaError, check_quota_support, set_quota};

/// The data that [`Runtime::delete_keeping`] keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Keep {
    /// The log files.
    pub log: bool,
    /// The writable layer. A later container with the same id reuses it.
    pub layer: bool,
}

/// The paths of a container's files on the node. The files need not exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataPaths {
    /// The current file of its output.
    pub log: PathBuf,
    /// Its own `/etc` files: `hostname`, `hosts`, `resolv.conf`.
    pub etc: PathBuf,
    /// Its writable layer, followed by the overlayfs work directory.
    pub upper: PathBuf,
    pub work: PathBuf,
}

impl Runtime {
    /// The directory that holds `ID/ID-json.log` for every container.
    pub fn containers_dir(&self) -> PathBuf {
        self.inner.paths.states()
    }

    pub fn log_view(&self) -> LogView {
        LogView::new(&self.inner.paths.states())
    }

    pub fn places(&self, id: &str) -> DataPaths {
        let paths = self.inner.paths.container(id);
        DataPaths {
            log: paths.log(),
            etc: paths.etc(),
            upper: paths.upper(),
            work: paths.work(),
        }
    }

    /// Kills and removes the container with all its data. An unknown id counts as already deleted.
    pub async fn delete(&self, id: &str) -> Result<(), DeleteError> {
        self.delete_keeping(id, Keep::default()).await
    }

    /// Kills and removes the container, except for the data that `keep` selects.
    pub fn delete_keeping<'a>(
        &'a self,
        id: &'a str,
        keep: Keep,
    ) -> BoxFuture<'a, Result<(), DeleteError>> {
        Box::pin(async move {
            check_id(id)?;
            self.done(id, |id| Request::Delete { id }).await?;
            self.inner.release(id);
            self.remove_data(id, keep).await
        })
    }

    /// Removes the data of a container that is already deleted, except for what `keep` selects.
    pub fn remove_data<'a>(
        &'a self,
        id: &'a str,
        keep: Keep,
    ) -> BoxFuture<'a, Result<(), DeleteError>> {
        Box::pin(async move {
            check_id(id)?;
            let own = self.inner.paths.container(id);
            let trash = self.inner.paths.trash();
            let number = self.inner.trash_number.fetch_add(1, Ordering::Relaxed);
            let aside = trash.join(format!("{id}.{}.{number}", std::process::id()));
            let (view, id) = (self.log_view(), id.to_owned());
            let work = move || {
                let removed = remove_state(&own.state, &own.log(), &aside, keep);
                if !keep.log {
                    // What another container has done to the view must not prevent a removal.
                    let _ = view.remove(id.as_ref());
                }
                removed
            };
            join(spawn_blocking(work)).await
        })
    }

    /// Fails unless the size of writable layers can be limited.
    pub fn check_layer_quota(&self) -> Result<(), QuotaError> {
        if self.storage_driver() == StorageDriver::Vfs {
            return Err(QuotaError::Vfs);
        }
        check_quota_support(&self.containers_dir())
    }

    /// Limits the size of the writable layer of a container that is created but not started. This call blocks.
    pub fn limit_layer(&self, id: &str, bytes: u64) -> Result<(), QuotaError> {
        let paths = self.inner.paths.container(id);
        if paths.copy().exists() {
            return Err(QuotaError::Vfs);
        }
        // overlayfs renames files from the work directory to the layer, which works only within one project.
        set_quota(&[paths.upper(), paths.work()], bytes)
    }

    /// Returns the size in bytes of the container's writable layer, counting each file once. The container may
    /// keep writing meanwhile. This call blocks.
    pub fn layer_size(&self, id: &str) -> io::Result<u64> {
        if self.check_layer(id).is_err() {
            return Ok(0);
        }
        tree_size(self.changes(id, false)?.path())
    }
}

/// An invalid id names no container, and must not become part of a path.
pub(super) fn check_id(id: &str) -> Result<(), OperationError> {
    crate::plan::check_id(id).map_err(|_| OperationError::NotFound(id.to_owned()))
}

/// Removes a container's data. It is renamed first, so that a crash leaves no partial state.
fn remove_state(state: &Path, log: &Path, aside: &Path, keep: Keep) -> Result<(), DeleteError> {
    let failed = |path: &Path| {
        let path = path.to_path_buf();
        move |source| DeleteError::Remove { path, source }
    };
    // A rename may fail on a full disk, where removal must still work.
    let put_aside =
        |from: &Path, to: &Path| std::fs::rename(from, to).or_else(|_| remove_tree(from));
    if keep == Keep::default() && std::fs::rename(state, aside).is_ok() {
        return remove_tree(aside).map_err(failed(aside));
    }
    if !keep.layer {
        // This also creates the trash directory if it does not exist yet.
        let _ = std::fs::create_dir_all(aside);
    }
    if keep == Keep::default() {
        put_aside(state, &aside.join("state")).map_err(failed(state))?;
    } else {
        for name in ["upper", "work", "copy", DISCARDED]
            .iter()
            .filter(|_| !keep.layer)
        {
            let path = state.join(name);
            put_aside(&path, &aside.join(name)).map_err(failed(&path))?;
        }
        // The next start replaces these files, so a crash may leave any of them behind.
        for name in ["etc"].iter().chain(&crate::child::ETC) {
            let path = state.join(name);
            remove_tree(&path).map_err(failed(&path))?;
        }
        if !keep.log {
            for n in 0.. {
                let path = crate::paths::rotated(log, n);
                if !path.exists() {
                    break;
                }
                std::fs::remove_file(&path).map_err(failed(&path))?;
            }
        }
    }
    remove_tree(aside).map_err(failed(aside))
}
