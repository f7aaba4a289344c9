//! Volumes that have their own file system. It is mounted before the first container that uses it is created, and unmounted after
//! the last one exits.
//!
//! Containers are not counted: the kernel is asked what is mounted, and the caller whether a volume is in use. A new daemon
//! therefore has no state to recover.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, ToSocketAddrs},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use shoal_runtime::{HostMount, HostMountError, Phase, Runtime};
use shoal_types::{
    ContainerId,
    spec::{VolumeMount, VolumeOptionError},
    text::error_chain,
};
use tokio::{sync::watch, time::timeout};

use super::{Volume, VolumeError, Volumes, plugin::PluginMount};
use crate::spawn::{blocking, to_completion};

/// A failure to mount or unmount a volume. The message omits the options, which may contain a password.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    #[error("error while mounting volume '{name}'")]
    Options {
        name: String,
        #[source]
        source: VolumeOptionError,
    },
    #[error("error while mounting volume '{name}': failed to resolve {host}")]
    Resolve {
        name: String,
        host: String,
        #[source]
        source: io::Error,
    },
    #[error(
        "error while mounting volume '{name}': this node's kernel does not support the file system type {kind:?}"
    )]
    NoFileSystem { name: String, kind: String },
    #[error("error while mounting volume '{name}': mount {device}")]
    Mount {
        name: String,
        device: String,
        #[source]
        source: HostMountError,
    },
    #[error(transparent)]
    Host(#[from] HostMountError),
    #[error("error while mounting volume '{name}'")]
    PluginMount {
        name: String,
        #[source]
        source: VolumeError,
    },
    #[error("error while mounting volume '{name}': its plugin has exited")]
    PluginExited { name: String },
    #[error(transparent)]
    PluginUnmount(VolumeError),
    #[error(transparent)]
    Image(VolumeError),
}

/// A per-volume lock, held while the volume is mounted or unmounted.
type VolumeLock = Arc<tokio::sync::Mutex<()>>;

pub struct Mounted {
    runtime: Runtime,
    volumes: Arc<Volumes>,
    /// The volumes that may be mounted.
    known: Mutex<BTreeMap<String, VolumeLock>>,
    /// The volume of each [`Hold`].
    held: Mutex<Vec<String>>,
    unused: watch::Sender<()>,
}

/// Keeps a volume mounted for a user that is not a running container.
pub(crate) struct Hold {
    mounted: Arc<Mounted>,
    name: String,
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut held = self.mounted.held.lock();
        if let Some(index) = held.iter().position(|name| *name == self.name) {
            held.swap_remove(index);
        }
        drop(held);
        self.mounted.note_unused(&self.name);
    }
}

impl Mounted {
    pub fn new(runtime: Runtime, volumes: Arc<Volumes>) -> Self {
        Self {
            runtime,
            volumes,
            known: Mutex::default(),
            held: Mutex::default(),
            unused: watch::Sender::new(()),
        }
    }

    pub(crate) fn hold(self: &Arc<Self>, name: &str) -> Hold {
        self.held.lock().push(name.to_owned());
        Hold {
            mounted: self.clone(),
            name: name.to_owned(),
        }
    }

    /// Notifies the receiver when a mounted volume may have lost its last user.
    pub fn watch_unused(&self) -> watch::Receiver<()> {
        self.unused.subscribe()
    }

    /// Reports that a user of the volume has ended.
    pub(crate) fn note_unused(&self, name: &str) {
        if self.known.lock().contains_key(name) {
            self.unused.send_replace(());
        }
    }

    /// Mounts the volume if needed. The caller must already count as one of its users.
    pub async fn provide(self: &Arc<Self>, volume: Volume) -> Result<(), MountError> {
        if volume.is_image {
            return Box::pin(self.share_image(volume)).await;
        }
        if volume.plugin.is_some() {
            return to_completion(Box::pin(self.clone().mount_from_plugin(volume))).await;
        }
        let wanted = VolumeMount::of(&volume.options).map_err(|source| MountError::Options {
            name: volume.name.clone(),
            source,
        })?;
        let Some(wanted) = wanted else {
            return Ok(());
        };
        // Spawned so that cancelling the caller cannot leave an untracked mount.
        to_completion(self.clone().mount(volume, wanted)).await
    }

    /// Makes an image's mount visible to the supervisor, which may have another mount namespace.
    async fn share_image(&self, volume: Volume) -> Result<(), MountError> {
        let (volumes, name) = (self.volumes.clone(), volume.name.clone());
        blocking(move || volumes.mount(&name))
            .await
            .map_err(MountError::Image)?;

        // An outdated mount cannot remain there, because each new mount has a new mount point.
        let target = volume.mountpoint;
        if self.runtime.open_mounted(target.clone()).await.is_err() {
            self.runtime
                .bind(Some(std::process::id()), target.clone(), target)
                .await?;
        }
        Ok(())
    }

    async fn mount(self: Arc<Self>, volume: Volume, wanted: VolumeMount) -> Result<(), MountError> {
        let (name, target) = (volume.name, volume.mountpoint);
        let lock = self.lock_of(&name);
        let _guard = lock.lock().await;
        let (kind, device) = (wanted.kind.clone(), wanted.device.clone());
        let failed = |source| match &source {
            HostMountError::Kernel(error) if error.raw_os_error() == Some(nix::libc::ENODEV) => {
                MountError::NoFileSystem {
                    name: name.clone(),
                    kind: kind.clone(),
                }
            }
            _ => MountError::Mount {
                name: name.clone(),
                device: device.clone(),
                source,
            },
        };
        let directory = self.volumes.dir.join(&name);
        let found = self.runtime.mounts_below(&directory).await;
        if found.map_err(failed)?.contains(&target) {
            return Ok(());
        }
        create_mountpoint(&target).map_err(failed)?;
        // Host names are resolved with getaddrinfo(3), which blocks.
        let resolved = blocking(move || host_mount(wanted, target, resolve)).await;
        let wanted = resolved.map_err(|(host, source)| MountError::Resolve {
            name: name.clone(),
            host,
            source,
        })?;
        self.runtime.mount(wanted).await.map_err(failed)
    }

    /// Asks the volume's plugin to mount it, and binds the result to the volume's directory.
    async fn mount_from_plugin(self: Arc<Self>, volume: Volume) -> Result<(), MountError> {
        let (name, target) = (volume.name, volume.mountpoint);
        let lock = self.lock_of(&name);
        let _guard = lock.lock().await;
        let found = self
            .runtime
            .mounts_below(&self.volumes.dir.join(&name))
            .await?;
        if found.contains(&target) {
            match self.runtime.open_mounted(target.clone()).await {
                // The FUSE server has exited. Running containers keep the broken mount, and new ones get a working one.
                Err(HostMountError::Kernel(error))
                    if error.kind() == io::ErrorKind::NotConnected =>
                {
                    self.runtime.unmount(target.clone()).await?;
                }
                _ => return Ok(()),
            }
        }
        create_mountpoint(&target)?;
        let (volumes, owned) = (self.volumes.clone(), name.clone());
        let PluginMount { path, container } =
            match blocking(move || volumes.mount_in_plugin(&owned)).await {
                Ok(mount) => mount,
                Err(source) => return Err(MountError::PluginMount { name, source }),
            };
        let mut pid = None;
        if let Some(id) = container {
            let state = self.runtime.state(id.as_str()).await.ok().flatten();
            let Some(Phase::Running(process)) = state.map(|state| state.phase) else {
                return Err(MountError::PluginExited { name });
            };
            pid = Some(process.pid);
        }
        let device = path.display().to_string();
        let bound = self.runtime.bind(pid, path, target).await;
        bound.map_err(|source| MountError::Mount {
            name,
            device,
            source,
        })
    }

    /// Finds the volumes that a previous daemon mounted.
    pub async fn look(&self) -> Result<(), HostMountError> {
        for name in self.volumes.mounted_by_plugins() {
            self.lock_of(&name);
        }
        let dir = &self.volumes.dir;
        for target in self.runtime.mounts_below(dir).await? {
            let below = target.strip_prefix(dir).ok();
            let name = below.and_then(|path| path.components().next());
            let name = name.map(|name| name.as_os_str().to_string_lossy());
            // Mounts on other volumes were not created by the engine.
            if let Some(name) = name.filter(|name| self.volumes.has_file_system(name)) {
                self.lock_of(&name);
            }
        }
        Ok(())
    }

    /// Returns the volumes that may be mounted.
    pub fn names(&self) -> Vec<String> {
        self.known.lock().keys().cloned().collect()
    }

    /// Unmounts the anonymous volumes of the selected owners.
    pub async fn release_owned(
        &self,
        is_owner: impl Fn(&ContainerId) -> bool,
    ) -> Result<(), MountError> {
        for name in self.names() {
            let owner = self.volumes.get(&name).ok().and_then(|v| v.owner);
            if owner.is_some_and(|owner| is_owner(&owner)) {
                self.release(&name, || false).await?;
            }
        }
        Ok(())
    }

    /// Unmounts the volumes of plugins concurrently, after all containers have stopped. Otherwise a plugin's disk would stay
    /// attached to a host that is shut down.
    pub async fn release_plugin_volumes(&self) {
        const TIMEOUT: Duration = Duration::from_secs(30);
        let names = self.volumes.mounted_by_plugins();
        let releases = names
            .iter()
            .map(|name| timeout(TIMEOUT, self.release(name, || false)));
        for (name, result) in names.iter().zip(join_all(releases).await) {
            let error = match result {
                Ok(Ok(())) => continue,
                Ok(Err(error)) => error_chain(&error),
                Err(elapsed) => elapsed.to_string(),
            };
            tracing::warn!(volume.name = name, error, "failed to unmount the volume");
        }
    }

    /// Unmounts a volume unless it is in use. `is_used` is checked again under the volume's lock.
    pub async fn release(&self, name: &str, is_used: impl Fn() -> bool) -> Result<(), MountError> {
        let is_used = || is_used() || self.held.lock().iter().any(|held| held == name);
        // Checked before locking, because a mount in progress may take a long time.
        if !self.volumes.has_file_system(name) || is_used() {
            return Ok(());
        }
        let lock = self.lock_of(name);
        let _guard = lock.lock().await;
        if is_used() {
            return Ok(());
        }
        let target = self.volumes.mountpoint(name);
        // A plugin may detach the disk although another mount namespace still has the file system, so flush it first.
        if self.volumes.mount_marker(name).exists()
            && let Ok(root) = self.runtime.open_mounted(target.clone()).await
            && let Err(error) = blocking(move || rustix::fs::syncfs(root)).await
        {
            tracing::warn!(volume.name = name, %error, "failed to flush the volume");
        }
        self.runtime.unmount(target).await?;
        let (volumes, owned) = (self.volumes.clone(), name.to_owned());
        let unmounted = blocking(move || volumes.unmount_in_plugin(&owned)).await;
        unmounted.map_err(MountError::PluginUnmount)?;
        let mut known = self.known.lock();
        // A task that waits for the lock took it from the map, and needs the entry to stay.
        if Arc::strong_count(&lock) <= 2 {
            known.remove(name);
        }
        Ok(())
    }

    /// Whether the volume is being mounted or unmounted.
    pub fn is_changing(&self, name: &str) -> bool {
        let lock = self.known.lock().get(name).cloned();
        lock.is_some_and(|lock| lock.try_lock().is_err())
    }

    fn lock_of(&self, name: &str) -> VolumeLock {
        self.known
            .lock()
            .entry(name.to_owned())
            .or_default()
            .clone()
    }
}

/// Creates a volume's directory, which an interrupted removal may have deleted.
fn create_mountpoint(path: &Path) -> Result<(), HostMountError> {
    match std::fs::create_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            Err(HostMountError::Kernel(error))
        }
        _ => Ok(()),
    }
}

/// Builds the mount request. The kernel cannot resolve host names, so they are replaced by addresses, as Docker and mount.nfs(8)
/// do. An error includes the host name.
fn host_mount(
    wanted: VolumeMount,
    target: PathBuf,
    resolve: impl Fn(&str) -> io::Result<IpAddr>,
) -> Result<HostMount, (String, io::Error)> {
    let VolumeMount {
        kind,
        device: mut source,
        mut options,
    } = wanted;
    let address = |host: &str| match host.parse() {
        Ok(address) => Ok(address),
        Err(_) => resolve(host).map_err(|error| (host.to_owned(), error)),
    };
    let is_nfs = matches!(kind.as_str(), "nfs" | "nfs4");
    if is_nfs || kind == "cifs" {
        let mut words: Vec<String> = options.split(',').map(str::to_owned).collect();
        let given = words.iter_mut().find(|word| word.starts_with("addr="));
        if let Some(word) = given {
            *word = format!("addr={}", address(&word["addr=".len()..])?);
        } else if is_nfs
            && let Some((host, _path)) = source.split_once(":/")
            && !host.is_empty()
        {
            let host = host.trim_start_matches('[').trim_end_matches(']');
            words.push(format!("addr={}", address(host)?));
        } else if let Some(path) = source.strip_prefix("//") {
            let (host, share) = path.split_once('/').unwrap_or((path, ""));
            source = format!("//{}/{share}", address(host)?);
        }
        words.retain(|word| !word.is_empty());
        options = words.join(",");
    }
    Ok(HostMount {
        source,
        target,
        kind,
        options,
    })
}

/// Resolves a host name, preferring IPv4.
fn resolve(host: &str) -> io::Result<IpAddr> {
    let found: Vec<IpAddr> = (host, 0).to_socket_addrs()?.map(|addr| addr.ip()).collect();
    let of_ipv4 = found.iter().find(|addr| addr.is_ipv4());
    let first = of_ipv4.or_else(|| found.first()).copied();
    first.ok_or_else(|| io::Error::other("the name has no addresses"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the source and options of the resulting mount.
    fn given(kind: &str, device: &str, options: &str) -> (String, String) {
        let wanted = VolumeMount {
            kind: kind.to_owned(),
            device: device.to_owned(),
            options: options.to_owned(),
        };
        let resolve = |host: &str| match host {
            "nas.example" => Ok(IpAddr::from([192, 0, 2, 7])),
            _ => Err(io::Error::other("unknown")),
        };
        match host_mount(wanted, "/v".into(), resolve) {
            Ok(mount) => (mount.source, mount.options),
            Err((host, _)) => ("no address of".to_owned(), host),
        }
    }

    #[test]
    fn servers_are_given_to_the_kernel_by_address() {
        let cases = [
            // Docker's syntax.
            (
                ("nfs", ":/export", "addr=nas.example,rw,vers=4.1"),
                (":/export", "addr=192.0.2.7,rw,vers=4.1"),
            ),
            (
                ("nfs", ":/export", "rw,addr=10.0.0.1"),
                (":/export", "rw,addr=10.0.0.1"),
            ),
            (
                ("cifs", "//nas.example/a/b", "username=u,password=p"),
                ("//192.0.2.7/a/b", "username=u,password=p"),
            ),
            (
                ("cifs", "//nas/a", "addr=nas.example"),
                ("//nas/a", "addr=192.0.2.7"),
            ),
            // The syntax of mount.nfs(8).
            (
                ("nfs4", "nas.example:/", ""),
                ("nas.example:/", "addr=192.0.2.7"),
            ),
            (
                ("nfs", "[fd00::1]:/x", "ro"),
                ("[fd00::1]:/x", "ro,addr=fd00::1"),
            ),
            (
                ("nfs", ":/x", "addr=gone.example"),
                ("no address of", "gone.example"),
            ),
            // Other file systems have no server.
            (("none", "/srv:/x", "bind"), ("/srv:/x", "bind")),
            (
                ("tmpfs", "tmpfs", "size=1m,addr=nas.example"),
                ("tmpfs", "size=1m,addr=nas.example"),
            ),
        ];
        for ((kind, device, options), (source, data)) in cases {
            let expected = (source.to_owned(), data.to_owned());
            assert_eq!(
                given(kind, device, options),
                expected,
                "{kind} {device} {options}"
            );
        }
    }
}
