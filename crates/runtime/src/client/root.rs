//! Access to a container's files from outside the container.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;

use nix::sched::{CloneFlags, unshare};
use rustix::fs::{Mode, OFlags};

use super::data::check_id;
use super::error::{OpenError, OperationError};
use super::runtime::{Runtime, unexpected};
use crate::child::{copy_up, mount_detached, open_subpath};
use crate::id_map::IdMap;
use crate::plan::Rootfs;
use crate::protocol::{Failure, Reply, Request};
use crate::supervisor::with_layer;

/// The root directory of a container.
#[derive(Debug)]
pub struct ContainerRoot {
    pub directory: OwnedFd,
    /// If set, the owners of its files are host IDs of this mapping. Otherwise they are the container's IDs.
    pub remap: Option<IdMap>,
}

impl AsFd for ContainerRoot {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.directory.as_fd()
    }
}

/// A volume to populate from the image.
#[derive(Clone, Debug)]
pub struct Population {
    /// The mount's path in the container.
    pub target: String,
    /// The volume's directory on the host.
    pub volume: PathBuf,
    /// The mounted part of the volume; empty for all of it.
    pub subpath: String,
}

impl Population {
    fn run(&self, root: &ContainerRoot) -> io::Result<()> {
        let mut volume = OwnedFd::from(File::open(&self.volume)?);
        if !self.subpath.is_empty() {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
            let found = open_subpath(volume.as_fd(), &self.subpath)
                .and_then(|found| Ok(rustix::fs::openat(found, c".", flags, Mode::empty())?));
            // A file is not populated, and the start reports a missing subpath.
            let Ok(found) = found else { return Ok(()) };
            volume = found;
        }
        let copied = copy_up(root.as_fd(), &self.target, volume.as_fd());
        copied.map_err(|failure| io::Error::other(failure.message))
    }
}

impl Runtime {
    /// Opens the root directory of a container. Access it with `openat2(2)` and `RESOLVE_IN_ROOT`, because the container
    /// controls its links and they could otherwise lead anywhere.
    ///
    /// For a created or running container, it includes all mounts. For one that has exited or was never created, it is the
    /// container's writable layer over `rootfs`, mounted until the descriptor is dropped. Drop it before the next
    /// [`Self::create`] of the id, which waits for it, before [`Self::delete`], and before calling this again.
    pub async fn root(&self, id: &str, rootfs: &Rootfs) -> Result<ContainerRoot, OperationError> {
        check_id(id)?;
        match self.inner.ask(&Request::Root { id: id.to_owned() }).await? {
            (Reply::Root { remap }, mut fds) => {
                let directory = fds.pop().ok_or(OpenError::Protocol)?;
                return Ok(ContainerRoot { directory, remap });
            }
            (Reply::Done, _) => {}
            (other, _) => return Err(unexpected(id, other)),
        }
        self.check_layer(id)
            .map_err(|error| OperationError::Step(error.to_string()))?;

        let (own, rootfs) = (self.inner.paths.container(id), rootfs.clone());
        let storage = self.storage_driver();
        self.inner.layers.unmounted(id).await;
        let mount = move || {
            let mount = || {
                let mounted = mount_detached(&rootfs, storage, &own);
                mounted.map_err(|failure| Failure::Step(failure.message))
            };
            Ok(with_layer(&own, mount))
        };
        let root = self.in_mount_namespace(mount).await?;
        Ok(ContainerRoot {
            directory: root.map_err(|failure| OperationError::from_failure(id, failure))?,
            remap: None,
        })
    }

    /// Populates empty volumes from a container that has not run yet, as its start would.
    pub async fn fill(
        &self,
        id: &str,
        rootfs: &Rootfs,
        volumes: Vec<Population>,
    ) -> Result<(), OperationError> {
        let root = self.root(id, rootfs).await?;
        if root.remap.is_some() {
            // The container's process exists, and has populated the volumes.
            return Ok(());
        }
        let copied = self.in_mount_namespace(move || {
            // Copying changes the umask, which this thread must not share.
            unshare(CloneFlags::CLONE_FS)?;
            volumes.iter().try_for_each(|volume| volume.run(&root))
        });
        Ok(copied.await?)
    }

    /// Returns the directory that stores the files that a container writes. It need not exist. See also [`Self::changes`].
    pub fn layer(&self, id: &str) -> PathBuf {
        let own = self.inner.paths.container(id);
        if own.copy().exists() {
            own.copy()
        } else {
            own.upper()
        }
    }
}
