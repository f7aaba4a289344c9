//! A container's files, for those who read and change them from outside.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;

use super::error::{HostMountError, OpenError, OperationError};
use super::runtime::{Runtime, unexpected};
use crate::Rootfs;
use crate::child::{copy_up, mount_detached};
use crate::protocol::{Failure, Reply, Request};
use crate::supervisor::with_layer;

impl Runtime {
    /// The root directory of a container, to read and write below with `openat2(2)` and `RESOLVE_IN_ROOT`: links in it are the
    /// container's, and lead anywhere otherwise.
    ///
    /// Of a container that runs, or waits to be started, it has all that is mounted there. Of one that has ended, or was never
    /// made, it is `rootfs` below the container's own layer, which is mounted until the descriptor is dropped: that must be
    /// before the next [`Self::create`] of the id, which waits for it, and before [`Self::delete`] and another call of this.
    pub async fn root(&self, id: &str, rootfs: &Rootfs) -> Result<OwnedFd, OperationError> {
        if crate::plan::check_id(id).is_err() {
            return Err(OperationError::NotFound(id.to_owned()));
        }
        match self.inner.ask(&Request::Root { id: id.to_owned() }).await? {
            (Reply::Descriptors, mut fds) => {
                return fds.pop().ok_or(OpenError::Protocol(None).into());
            }
            (Reply::Done, _) => {}
            (other, _) => return Err(unexpected(id, other)),
        }
        let (own, rootfs) = (self.inner.paths.container(id), rootfs.clone());
        self.inner.layers.unmounted(id).await;
        let mount = move || {
            let mount = || {
                let mounted = mount_detached(&rootfs, &own);
                mounted.map_err(|failure| Failure::Step(failure.message))
            };
            Ok(with_layer(&own, mount))
        };
        match self.among_mounts(mount).await {
            Ok(root) => root.map_err(|failure| OperationError::from_failure(id, failure)),
            Err(HostMountError::Kernel(error)) => Err(OperationError::Step(error.to_string())),
            Err(HostMountError::Supervisor(error)) => Err(error.into()),
        }
    }

    /// Copies directories of a container that has not run yet into empty directories of the node, as its start would.
    pub async fn fill(
        &self,
        id: &str,
        rootfs: &Rootfs,
        pairs: Vec<(String, PathBuf)>,
    ) -> Result<(), OperationError> {
        let root = self.root(id, rootfs).await?;
        // That thread has a umask of its own, which copying changes.
        let copied = self.among_mounts(move || {
            pairs.iter().try_for_each(|(from, to)| {
                let copied = copy_up(root.as_fd(), from, File::open(to)?.as_fd());
                copied.map_err(|failure| io::Error::other(failure.message))
            })
        });
        copied.await.map_err(|error| match error {
            HostMountError::Kernel(error) => OperationError::Step(error.to_string()),
            HostMountError::Supervisor(error) => error.into(),
        })
    }

    /// Where the writable layer of a container is: what it changed of its image, as overlayfs notes it. It need not exist.
    pub fn layer(&self, id: &str) -> PathBuf {
        self.inner.paths.container(id).upper()
    }
}
