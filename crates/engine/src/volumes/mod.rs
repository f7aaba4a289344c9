//! The node's volumes: directories that outlive containers.
//!
//! `volumes/NAME` holds `_data`, which containers mount, and `volume.json`. A volume is created and removed by a single rename,
//! so it is never partly there. A crash leaves its remains in `.making` or `.removing`, which are emptied at the next start. A
//! volume with options has its own file system mounted on `_data` while containers use it; see `mounted`. So does a volume
//! of a plugin; see `plugin`. A protected volume keeps its data in a btrfs image; see `protected`.

pub(crate) mod commands;
mod consistent;
pub(crate) mod drivers;
mod duplicate;
mod epochs;
mod error;
mod fill;
mod forks;
mod host_paths;
mod import;
pub(crate) mod incoming;
mod merged;
mod migration;
pub(crate) mod mounted;
pub(crate) mod moves;
mod name_locks;
mod parts;
mod pause;
pub(crate) mod pin;
mod plugin;
pub(crate) mod plugin_client;
#[cfg(test)]
mod plugin_tests;
mod protected;
mod purged;
mod record;
mod remove;
mod replaced;
mod scratch;
mod seed;
mod task_data;
#[cfg(test)]
mod tests;
mod transfer;
mod trial;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use shoal_types::{
    ContainerId, Timestamp,
    spec::{LOCAL_DRIVER, VolumeMount, size_quota},
    text::error_chain,
};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

pub use self::{
    consistent::{ConsistentCopies, FixedCopy, PreparedCopies},
    drivers::Drivers,
    error::VolumeError,
    host_paths::HostPaths,
    migration::{MigrationPass, send_migration},
    parts::{PROJECT_PART, Parts},
    pause::Pause,
    plugin_client::PluginError,
    protected::{Capture, Staging, unmount_images, write_frame},
    record::ANONYMOUS_LABEL,
    replaced::{find_replaced, is_replaced},
    scratch::Scratch,
    trial::Trial,
};
use self::{
    error::NAME_LIMIT,
    name_locks::NameLocks,
    record::{Record, write_record},
};
use crate::{
    blueprint::{MountPoint, MountSource},
    json_file::{self, RecordError, failed, sync_parent},
    names,
};

const MAKING: &str = ".making";
const REMOVING: &str = ".removing";
const INCOMING: &str = ".incoming";
/// Holds the epoch of each claimed volume that a user has removed, which distinguishes a removal from a lost disk.
const REMOVED: &str = ".removed";
/// An empty file next to `volume.json`, present if no container has used the volume since it was sent or received. Only such a copy
/// is known to hold no data of its own.
const UNTOUCHED: &str = "untouched";
/// An empty file next to `volume.json`, present if a task has mounted the volume.
const TASK_DATA: &str = "task-data";
/// An empty file next to `volume.json`, present while a merged or converted copy is verified. The
/// start of a container removes it.
const MERGING: &str = "merging";

/// A volume of the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    pub name: String,
    pub created: Timestamp,
    pub labels: BTreeMap<String, String>,
    /// The name of the volume's plugin, or `None` for the `local` driver.
    pub plugin: Option<String>,
    /// The plugin offers the same volume on every node.
    pub is_global: bool,
    /// The options of the driver.
    pub options: BTreeMap<String, String>,
    /// The directory that containers mount.
    pub mountpoint: PathBuf,
    /// The container that the volume was created for, and is removed with.
    pub owner: Option<ContainerId>,
    /// The epoch of this copy of a cluster's volume, or 0 if no task has claimed it.
    pub epoch: u64,
    /// The data is in a btrfs image, so the volume can have snapshots and replicas.
    pub is_image: bool,
    /// [`Volumes::ensure`] has just created the volume.
    pub is_new: bool,
}

impl Volume {
    pub fn is_anonymous(&self) -> bool {
        self.labels.contains_key(ANONYMOUS_LABEL)
    }

    pub fn driver(&self) -> &str {
        self.plugin.as_deref().unwrap_or(LOCAL_DRIVER)
    }

    /// Whether the volume has a plugin or driver options. Such a volume is never claimed or moved.
    pub fn has_options(&self) -> bool {
        self.plugin.is_some() || !self.options.is_empty()
    }

    /// Returns the directory with the volume's files. Unlike the mount point, it is missing while
    /// an image is not mounted, so it never appears to be empty.
    pub(crate) fn files(&self) -> PathBuf {
        match self.mountpoint.parent() {
            Some(directory) if self.is_image => shoal_storage::btrfs::Image::at(directory).live(),
            _ => self.host_path().unwrap_or(&self.mountpoint).to_owned(),
        }
    }

    /// Whether the volume is known to have no files.
    pub fn is_empty(&self) -> bool {
        !self.has_file_system()
            && fs::read_dir(self.files()).is_ok_and(|mut entries| entries.next().is_none())
    }

    /// Whether the volume has its own file system, which the engine mounts and unmounts.
    pub fn has_file_system(&self) -> bool {
        self.plugin.is_some()
            || self
                .options
                .get("type")
                .is_some_and(|kind| !kind.is_empty())
    }
}

/// The volumes in one directory. Only one process may use it at a time.
#[derive(Debug)]
pub struct Volumes {
    dir: PathBuf,
    /// Held while a volume is created or removed, including the checks before that.
    changing: Mutex<()>,
    named_changed: watch::Sender<()>,
    drivers: Drivers,
    /// Held while a plugin is called, and taken before `changing`.
    locks: NameLocks,
    /// Held during a step of a restore or a conversion, and taken before `changing`.
    operations: NameLocks,
    /// Held while a pause selects its containers.
    pausing: tokio::sync::Mutex<()>,
    /// The volumes whose writers are paused.
    paused: watch::Sender<BTreeSet<String>>,
    /// The volumes that an export reads in place.
    watched: Mutex<Vec<(String, std::sync::Weak<std::sync::atomic::AtomicBool>)>>,
    /// By the name of the volume that is being copied.
    drafts: Mutex<BTreeMap<String, std::sync::Arc<duplicate::Draft>>>,
    replica_jobs: protected::replication::ReplicaJobs,
    /// Notified when an image is mounted.
    has_images: Notify,
    /// The latest pass of `shoal migrate` to each directory.
    migrations: Mutex<BTreeMap<String, CancellationToken>>,
}

impl Volumes {
    /// Creates `dir` if needed, and cleans up after a crash.
    pub fn open(dir: PathBuf) -> Result<Self, VolumeError> {
        let volumes = Self {
            dir,
            changing: Mutex::new(()),
            named_changed: watch::Sender::new(()),
            drivers: Drivers::new(Vec::new()),
            locks: NameLocks::default(),
            operations: NameLocks::default(),
            pausing: tokio::sync::Mutex::new(()),
            paused: watch::Sender::default(),
            watched: Mutex::default(),
            drafts: Mutex::default(),
            replica_jobs: Default::default(),
            has_images: Notify::new(),
            migrations: Mutex::default(),
        };

        for name in [REMOVING, MAKING, INCOMING] {
            volumes.clear(name)?;
        }
        volumes.open_images();
        Ok(volumes)
    }

    /// Sets the directories that are searched for external plugins.
    pub(crate) fn search_plugins_in(&mut self, directories: Vec<PathBuf>) {
        self.drivers = Drivers::new(directories);
    }

    pub fn drivers(&self) -> &Drivers {
        &self.drivers
    }

    /// Returns the parent directory of all volumes.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    fn has_file_system(&self, name: &str) -> bool {
        self.get(name).is_ok_and(|volume| volume.has_file_system())
    }

    /// Returns the data directory of the volume `name`.
    pub fn mountpoint(&self, name: &str) -> PathBuf {
        self.dir.join(name).join("_data")
    }

    /// Returns the `Source` that Docker reports for a mount: a host path or an image, and nothing for a tmpfs.
    pub fn source_of(&self, mount: &MountPoint) -> PathBuf {
        match &mount.source {
            MountSource::Bind(bind) => bind.source.clone(),
            MountSource::Volume(volume) => self.mountpoint(&volume.name),
            MountSource::Image(used) => used.image.clone().into(),
            MountSource::Tmpfs(_) => PathBuf::new(),
        }
    }

    /// Whether a mount may have files that Shoal did not create: a host directory, a device, a server's export or a plugin's volume.
    /// Such a mount is never idmapped, because the root of a remapped container would own the files of the host's root.
    pub(crate) fn has_host_ids(&self, mount: &MountPoint) -> bool {
        match &mount.source {
            MountSource::Bind(_) => true,
            MountSource::Volume(used) => self.get(&used.name).map_or(true, |volume| {
                let options = volume.options.get("o").map_or("", String::as_str);
                let is_bind = |option| matches!(option, "bind" | "rbind");
                let is_tmpfs = volume
                    .options
                    .get("type")
                    .is_some_and(|kind| kind == "tmpfs");
                volume.plugin.is_some()
                    || volume.has_file_system() && !is_tmpfs
                    || options.split(',').any(is_bind)
            }),
            MountSource::Image(_) | MountSource::Tmpfs(_) => false,
        }
    }

    /// Returns all volumes, sorted by name. Skips those whose record cannot be read.
    pub fn list(&self) -> Result<Vec<Volume>, VolumeError> {
        self.list_named(|_| true)
    }

    fn list_named(&self, wanted: impl Fn(&str) -> bool) -> Result<Vec<Volume>, VolumeError> {
        let entries = fs::read_dir(&self.dir).map_err(failed("read", &self.dir))?;
        let mut volumes = Vec::new();
        for entry in entries {
            let entry = entry.map_err(failed("read", &self.dir))?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if check_name(&name).is_err() || !wanted(&name) {
                continue;
            }
            match self.get(&name) {
                Ok(volume) => volumes.push(volume),
                Err(VolumeError::NotFound { .. }) => {}
                Err(error) => {
                    tracing::warn!(
                        error = error_chain(&error),
                        "failed to load a volume; skipping it"
                    );
                }
            }
        }
        volumes.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(volumes)
    }

    fn record(&self, name: &str) -> Result<Record, VolumeError> {
        let not_found = || VolumeError::NotFound {
            name: name.to_owned(),
        };
        // An invalid name could point outside of the directory.
        check_name(name).map_err(|_| not_found())?;
        let path = self.dir.join(name).join("volume.json");
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(not_found()),
            Err(error) => return Err(failed("read", &path)(error).into()),
        };
        Record::parse(&bytes).map_err(|source| VolumeError::Damaged {
            name: name.to_owned(),
            path,
            source,
        })
    }

    pub fn get(&self, name: &str) -> Result<Volume, VolumeError> {
        Ok(self.volume(name, self.record(name)?))
    }

    fn volume(&self, name: &str, record: Record) -> Volume {
        let (plugin, is_global, options) = match record.plugin {
            Some(plugin) => (Some(plugin.driver), plugin.is_global, plugin.options),
            None => (None, false, record.options),
        };
        Volume {
            name: name.to_owned(),
            created: record.created,
            labels: record.labels,
            plugin,
            is_global,
            options,
            mountpoint: self.mountpoint(name),
            owner: record.owner,
            epoch: record.epoch,
            is_image: record.is_image,
            is_new: false,
        }
    }

    /// Returns the total size of the files in the volume `name`.
    pub fn size(&self, name: &str) -> Result<u64, VolumeError> {
        let directory = self.get(name)?.files();
        Ok(shoal_runtime::tree_size(&directory).map_err(failed("read", &directory))?)
    }

    /// Returns the volume `name`, creating it with the `local` driver if needed. An existing volume keeps its labels and options.
    pub fn ensure(
        &self,
        name: &str,
        labels: &BTreeMap<String, String>,
        options: &BTreeMap<String, String>,
        owner: Option<ContainerId>,
    ) -> Result<Volume, VolumeError> {
        check_name(name)?;
        refuse_reserved(name)?;
        VolumeMount::of(options)?;
        let _changing = self.changing.lock();
        self.cancel_merge(name)?;

        let found = self.get(name);
        if found.as_ref().is_ok_and(|volume| volume.is_image) {
            self.mount_locked(name)?;
        }
        match found {
            Err(VolumeError::NotFound { .. }) => {}
            Ok(volume) if volume.epoch != 0 && self.is_untouched(name) => {
                let marker = self.dir.join(name).join(UNTOUCHED);
                json_file::remove(&marker)?;
                self.notify(name);
                sync_parent(&marker)?;
                return Ok(volume);
            }
            other => return other,
        }
        let record = Record {
            options: options.clone(),
            ..Record::new(labels.clone())
        };
        self.make(name, &record.owned_by(owner))?;
        let made = self.get(name)?;
        Ok(Volume {
            is_new: true,
            ..made
        })
    }

    /// Lets a volume outlive its owner. Succeeds if the volume does not exist.
    pub fn disown(&self, name: &str) -> Result<(), VolumeError> {
        let _changing = self.changing.lock();
        let mut record = match self.record(name) {
            Ok(record) if record.owner.is_some() => record,
            Ok(_) | Err(VolumeError::NotFound { .. }) => return Ok(()),
            Err(error) => return Err(error),
        };
        record.owner = None;
        self.replace_record(name, &record)
    }

    fn replace_record(&self, name: &str, record: &Record) -> Result<(), VolumeError> {
        let path = self.dir.join(name).join("volume.json");
        write_record(&path, record).map_err(failed("write", &path))?;
        self.notify(name);
        if record.epoch != 0 {
            sync_parent(&path)?;
        }
        Ok(())
    }

    /// Reports a change of the volume `name` to [`Self::watch_named`].
    fn notify(&self, name: &str) {
        if !is_anonymous_name(name) {
            self.named_changed.send_replace(());
        }
    }

    /// Whether the volume was sent to or received from another node, and no container has used it since.
    pub fn is_untouched(&self, name: &str) -> bool {
        self.dir.join(name).join(UNTOUCHED).exists()
    }

    /// Records a write that no running container made, so that a move does not miss or discard it.
    pub(crate) fn mark_written(&self, name: &str) -> Result<(), VolumeError> {
        let _changing = self.changing.lock();
        if self.is_untouched(name) {
            self.mark_touched(name)?;
            self.notify(name);
        }
        Ok(())
    }

    /// Records that the copy has data of its own, so that no move replaces or deletes it.
    fn mark_touched(&self, name: &str) -> Result<(), RecordError> {
        let marker = self.dir.join(name).join(UNTOUCHED);
        json_file::remove(&marker)?;
        sync_parent(&marker)
    }

    fn tombstone(&self, name: &str) -> PathBuf {
        self.dir.join(REMOVED).join(name)
    }

    /// Creates a volume's directory without a record, and returns its empty `_data`. An image gets
    /// room for `bytes`.
    fn create_storage(
        &self,
        name: &str,
        directory: &Path,
        is_image: bool,
        bytes: u64,
    ) -> Result<PathBuf, VolumeError> {
        let data = directory.join("_data");
        if is_image {
            self.create_image(name, directory, bytes)?;
        } else {
            // A container's user may traverse the directory, but only root may list it.
            make_dir(directory, 0o701).map_err(failed("create", directory))?;
            make_dir(&data, 0o755).map_err(failed("create", &data))?;
        }
        Ok(data)
    }

    fn make(&self, name: &str, record: &Record) -> Result<(), VolumeError> {
        refuse_reserved(name)?;
        self.make_unchecked(name, record)
    }

    fn make_unchecked(&self, name: &str, record: &Record) -> Result<(), VolumeError> {
        let (creating, directory) = (self.dir.join(MAKING).join(name), self.dir.join(name));
        // A previous attempt may have failed halfway.
        self.discard(&creating);
        let data = self.create_storage(name, &creating, record.is_image, 0)?;
        if let Some(bytes) = size_quota(&record.options)? {
            shoal_runtime::set_quota(&[data], bytes)
                .inspect_err(|_| drop(remove_tree(&creating)))?;
        }
        let path = creating.join("volume.json");
        write_record(&path, record).map_err(failed("write", &path))?;
        if record.is_image {
            sync_parent(&path)?;
        }
        fs::rename(&creating, &directory).map_err(failed("create", &directory))?;
        self.notify(name);
        Ok(sync_parent(&directory)?)
    }
}

/// Whether `name` consists of 64 hexadecimal digits.
fn is_anonymous_name(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Validates a name by Docker's rule.
pub(crate) fn check_name(name: &str) -> Result<(), VolumeError> {
    if name.len() < 2 {
        return Err(VolumeError::TooShort);
    }
    if !names::is_valid(name) {
        return Err(VolumeError::Name {
            name: name.to_owned(),
        });
    }
    if name.len() > NAME_LIMIT {
        return Err(VolumeError::TooLong { length: name.len() });
    }
    Ok(())
}

/// Keeps users from creating, mounting or filling the volume of a host directory.
fn refuse_reserved(name: &str) -> Result<(), VolumeError> {
    if shoal_types::host_path::is_reserved(name) {
        let name = name.to_owned();
        return Err(VolumeError::Reserved { name });
    }
    Ok(())
}

fn make_dir(path: &Path, mode: u32) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    fs::DirBuilder::new().mode(mode).create(path)
}

fn remove_tree(path: &Path) -> Result<(), RecordError> {
    shoal_runtime::remove_tree(path).map_err(failed("remove", path))
}
