//! Opens a container's tree with its mounts, whether or not it runs.

use std::{
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
};

use rustix::io::Errno;
use shoal_runtime::{IdMap, open_subpath};

use super::{
    Files, Opened,
    owner::{find, read},
    root::{Root, open},
};
use crate::{
    blueprint::{Blueprint, MountPoint, MountSource},
    container::sources::create_bind_source,
    error::EngineError,
    image_config::image_config,
    spawn::blocking,
    volumes::Volume,
};

impl Files {
    /// Opens the tree as the container sees it. A container that has not run yet first gets the files and directories that its start
    /// would create.
    pub(super) async fn open(&self) -> Result<Opened, EngineError> {
        let (tools, id) = (&self.engine.inner.tools, self.container.id());
        // A plugin's volume stops working when it is unmounted, even through an open descriptor.
        let used = self.container.desired.blueprint.volumes();
        let holds: Vec<_> = used
            .map(|volume| tools.mounted.hold(&volume.name))
            .collect();
        let entry = self.entry();
        let is_new = entry
            .as_ref()
            .is_some_and(|entry| entry.observed().run.started.is_none());
        let blueprint = entry.map(|entry| {
            let blueprint = &entry.desired().blueprint;
            tools
                .stand_ins
                .fill(blueprint)
                .unwrap_or_else(|| blueprint.clone())
        });
        let mut workdir = String::new();
        if let Some(blueprint) = blueprint.as_ref().filter(|_| is_new)
            && let Ok(image) = tools.images.get(&self.container.desired.image_id)
        {
            // Populate the volumes first: once a file is copied in, they never receive the image's files.
            self.engine.populate(id, &image, true).await?;
            let of_image = image_config(Some(&image)).working_dir().clone();
            let own = Some(blueprint.spec.dir.clone()).filter(|dir| !dir.is_empty());
            workdir = own.or(of_image).unwrap_or_default();
        }
        let (lock, _claim) = self.lock().await;
        let root = tools.runtime.root(id.as_str(), &self.rootfs()?).await;
        let mut root = Root::from(root.map_err(EngineError::failed)?);
        // The lock prevents a start. If the container is running, its own root already has all mounts.
        let runs = self.runs().await;
        let mut mounts = Vec::new();
        for mount in &self.container.desired.blueprint.mounts {
            let mounted = match mount.volume_name() {
                Some(name) if !runs => self.mount_volume(name).await?,
                _ => None,
            };
            mounts.push((mount.clone(), tools.volumes.source_of(mount), mounted));
        }
        let (defaults, volumes) = (tools.defaults(), tools.volumes.clone());
        let ids = defaults
            .remap_of(&self.container.desired.blueprint)
            .cloned();
        let covered = blocking(move || {
            // A volume that is missing here has no files to lose.
            let pins: Vec<_> = mounts
                .iter()
                .filter_map(|(mount, ..)| volumes.get(mount.volume_name()?).ok())
                .filter(|volume| !volume.has_file_system())
                .filter_map(|volume| volumes.pin(&volume).ok())
                .collect();

            // A directory that cannot be created fails only the operations that need it.
            for (mount, path, mounted) in mounts {
                let source = if runs {
                    None
                } else {
                    if let Some(parent) = mount.target.parent().filter(|_| is_new) {
                        let _ = root.create_directories(parent.as_os_str().as_bytes());
                    }
                    open_source(&mount, &path, mounted, blueprint.as_ref(), ids.as_ref())?
                };
                let target = mount.target.as_os_str().as_bytes();
                root.mount(target, source, !mount.is_writable())?;
                if let Some(ids) = ids.as_ref().filter(|_| volumes.has_host_ids(&mount)) {
                    root.remap_last_mount(ids);
                }
            }
            if runs {
                root.keep_mounts();
            }
            let _ = root.create_directories(workdir.as_bytes());
            Ok((root, pins))
        });
        let (root, pins) = covered.await.map_err(|error: io::Error| {
            EngineError::Failed(format!("failed to open the container's volumes: {error}"))
        })?;
        Ok(Opened {
            root,
            pins,
            _lock: lock.filter(|_| !runs),
            _volumes: holds,
        })
    }

    /// Mounts a volume that has its own file system, which is otherwise mounted only while a container uses it.
    async fn mount_volume(&self, name: &str) -> Result<Option<OwnedFd>, EngineError> {
        let tools = &self.engine.inner.tools;
        let volume = tools.volumes.get(name).ok();
        let Some(volume) =
            volume.filter(|volume: &Volume| volume.has_file_system() || volume.is_image)
        else {
            return Ok(None);
        };
        let target = volume.mountpoint.clone();
        let provided = tools.mounted.provide(volume).await;
        provided.map_err(EngineError::failed)?;
        let opened = tools.runtime.open_mounted(target).await;
        opened.map(Some).map_err(EngineError::failed)
    }
}

/// Opens a mount source of a stopped container, if it has one. `path` is empty for a tmpfs, and `mounted` is the volume's own
/// file system.
fn open_source(
    mount: &MountPoint,
    path: &Path,
    mounted: Option<OwnedFd>,
    blueprint: Option<&Blueprint>,
    ids: Option<&IdMap>,
) -> io::Result<Option<OwnedFd>> {
    let mut all = blueprint.iter().flat_map(|blueprint| &blueprint.mounts);
    let known = all.find(|known| known.target == mount.target);
    let known = known.map(|known| &known.source);
    let path = match known {
        Some(MountSource::Bind(bind)) => {
            if bind.create_mountpoint && !bind.source.exists() {
                create_bind_source(&bind.source, ids)?;
            }
            Some(bind.source.as_path())
        }
        _ => Some(path).filter(|path| !path.as_os_str().is_empty()),
    };
    let source = match mounted.map(Ok).or_else(|| path.map(open)) {
        None | Some(Err(Errno::NOENT)) => return Ok(None),
        Some(source) => source?,
    };
    match &mount.source {
        MountSource::Volume(volume) if !volume.subpath.is_empty() => {
            match open_subpath(source.as_fd(), &volume.subpath) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                found => found.map(Some),
            }
        }
        _ => Ok(Some(source)),
    }
}

impl Files {
    /// Checks that the names in `user[:group]` exist in the container.
    pub async fn check_user(&self, words: &str) -> Result<(), EngineError> {
        let (user, group) = words.split_once(':').unwrap_or((words, ""));
        let is_name = |word: &str| !word.bytes().all(|byte| byte.is_ascii_digit());
        if !is_name(user) && !is_name(group) {
            return Ok(());
        }
        let opened = self.open().await?;
        let names = [("user", user, "passwd"), ("group", group, "group")];
        let names = names.map(|(kind, name, file)| (kind, name.to_owned(), file));
        blocking(move || {
            for (kind, name, file) in names.iter().filter(|(_, name, _)| is_name(name)) {
                let list = read(&opened.root, format!("/etc/{file}").as_bytes());
                if find(&list.unwrap_or_default(), name).is_none() {
                    return Err(EngineError::Invalid(format!(
                        "unable to find {kind} {name}: no matching entries in {file} file"
                    )));
                }
            }
            Ok(())
        })
        .await
    }
}
