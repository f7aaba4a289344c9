//! The node's volumes: directories that outlive containers.
//!
//! `volumes/NAME` holds `_data`, which containers mount, and `volume.json`. A volume is created and removed by a single rename,
//! so it is never partly there. A crash leaves its remains in `.making` or `.removing`, which are emptied at the next start. A
//! volume with options has its own file system mounted on `_data` while containers use it; see `mounted`.

mod epochs;
mod fill;
mod import;
pub(crate) mod incoming;
pub(crate) mod mounted;

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_types::{
    ContainerId, Timestamp,
    spec::{VolumeMount, VolumeOptionError},
    text::error_chain,
};
use tokio::sync::watch;

use crate::{
    blueprint::{MountPoint, MountSource},
    clock,
    json_file::{self, RecordError, failed, sync_parent},
    names,
};

/// Docker's label for anonymous volumes.
pub const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";

/// The maximum length of a file name.
const NAME_LIMIT: usize = 255;

const MAKING: &str = ".making";
const REMOVING: &str = ".removing";
const INCOMING: &str = ".incoming";
/// Holds the epoch of each claimed volume that a user has removed, which distinguishes a removal from a lost disk.
const REMOVED: &str = ".removed";
/// An empty file next to `volume.json`, present if no container has used the volume since it was sent or received. Only such a copy
/// is known to hold no data of its own.
const UNTOUCHED: &str = "untouched";

#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error("volume name is too short, names should be at least two alphanumeric characters")]
    TooShort,
    #[error("volume name is too long: it has {length} characters, and the limit is {NAME_LIMIT}")]
    TooLong { length: usize },
    #[error(
        "{name:?} includes invalid characters for a local volume name, only \
         \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are allowed. If you intended to pass a host directory, use \
         absolute path"
    )]
    Name { name: String },
    #[error(transparent)]
    Options(#[from] VolumeOptionError),
    #[error("get {name}: no such volume")]
    NotFound { name: String },
    /// `users` holds container ids.
    #[error("remove {name}: volume is in use - [{}]", users.join(", "))]
    InUse { name: String, users: Vec<String> },
    #[error(
        "the metadata file of volume {name} is damaged; restore {path}, or remove the volume's directory"
    )]
    Damaged {
        name: String,
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
    #[error(
        "volume {name} is missing on this node; restore it and run \"shoal volume home {name} NODE\", or start without its data with \"shoal volume release {name}\""
    )]
    Lost { name: String },
    #[error(
        "volume {name} on this node is not the current copy (epoch {found}, expected {expected}); select the copy to use with \"shoal volume home {name} NODE\""
    )]
    Stale {
        name: String,
        found: u64,
        expected: u64,
    },
    #[error("another volume named {name} exists on this node; export or remove it first")]
    Occupied { name: String },
    #[error("volume {name} is in use on this node; stop the containers that mount it")]
    Busy { name: String },
    #[error(
        "a container has used this copy of volume {name} since it was moved; remove it with \"shoal volume rm {name}\""
    )]
    Touched { name: String },
    #[error("volume {name} has mount options, so it cannot be moved")]
    NotLocal { name: String },
    #[error(transparent)]
    Io(#[from] RecordError),
}

impl VolumeError {
    /// Whether the volume's name or options are invalid.
    pub(crate) fn is_invalid(&self) -> bool {
        matches!(
            self,
            Self::TooShort | Self::TooLong { .. } | Self::Name { .. } | Self::Options(_)
        )
    }
}

/// A volume of the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    pub name: String,
    pub created: Timestamp,
    pub labels: BTreeMap<String, String>,
    /// The options of the `local` driver, which is the only one.
    pub options: BTreeMap<String, String>,
    /// The directory that containers mount.
    pub mountpoint: PathBuf,
    /// The container that the volume was created for, and is removed with.
    pub owner: Option<ContainerId>,
    /// The epoch of this copy of a cluster's volume, or 0 if no task has claimed it.
    pub epoch: u64,
    /// [`Volumes::ensure`] has just created the volume.
    pub is_new: bool,
}

impl Volume {
    pub fn is_anonymous(&self) -> bool {
        self.labels.contains_key(ANONYMOUS_LABEL)
    }
}

/// The contents of `volume.json`.
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    version: u32,
    created: Timestamp,
    labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    options: BTreeMap<String, String>,
    owner: Option<ContainerId>,
    #[serde(default)]
    epoch: u64,
}

impl Record {
    fn new(labels: BTreeMap<String, String>) -> Self {
        Self {
            version: RECORD_VERSION,
            created: clock::now(),
            labels,
            options: BTreeMap::new(),
            owner: None,
            epoch: 0,
        }
    }
}

const RECORD_VERSION: u32 = 1;

/// The volumes in one directory. Only one process may use it at a time.
#[derive(Debug)]
pub struct Volumes {
    dir: PathBuf,
    /// Held while a volume is created or removed, including the checks before that.
    changing: Mutex<u64>,
    named_changed: watch::Sender<()>,
}

impl Volumes {
    /// Creates `dir` if needed, and cleans up after a crash.
    pub fn open(dir: PathBuf) -> Result<Self, VolumeError> {
        for name in [MAKING, REMOVING, INCOMING] {
            let path = dir.join(name);
            remove_tree(&path)?;
            make_dir(&path, 0o700).map_err(failed("create", &path))?;
        }
        Ok(Self {
            dir,
            changing: Mutex::new(0),
            named_changed: watch::Sender::new(()),
        })
    }

    /// Returns the parent directory of all volumes.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Whether the volume `name` has its own file system, which the engine mounts and unmounts.
    fn has_options(&self, name: &str) -> bool {
        self.get(name)
            .is_ok_and(|volume| !volume.options.is_empty())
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
        serde_json::from_slice(&bytes).map_err(|source| VolumeError::Damaged {
            name: name.to_owned(),
            path,
            source,
        })
    }

    pub fn get(&self, name: &str) -> Result<Volume, VolumeError> {
        let record = self.record(name)?;
        Ok(Volume {
            name: name.to_owned(),
            created: record.created,
            labels: record.labels,
            options: record.options,
            mountpoint: self.mountpoint(name),
            owner: record.owner,
            epoch: record.epoch,
            is_new: false,
        })
    }

    /// Returns the total size of the files in the volume `name`.
    pub fn size(&self, name: &str) -> Result<u64, VolumeError> {
        let mut open = vec![self.get(name)?.mountpoint];
        let mut bytes = 0;
        while let Some(directory) = open.pop() {
            let entries = match fs::read_dir(&directory) {
                // A container may remove files during the scan.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                other => other.map_err(failed("read", &directory))?,
            };
            for entry in entries.flatten() {
                // This does not follow symbolic links.
                match entry.metadata() {
                    Ok(metadata) if metadata.is_dir() => open.push(entry.path()),
                    Ok(metadata) => bytes += metadata.len(),
                    Err(_) => {}
                }
            }
        }
        Ok(bytes)
    }

    /// Returns the volume `name`, creating it if needed. An existing volume keeps its labels and options.
    pub fn ensure(
        &self,
        name: &str,
        labels: &BTreeMap<String, String>,
        options: &BTreeMap<String, String>,
        owner: Option<ContainerId>,
    ) -> Result<Volume, VolumeError> {
        check_name(name)?;
        VolumeMount::of(options)?;
        let _changing = self.changing.lock();
        match self.get(name) {
            Err(VolumeError::NotFound { .. }) => {}
            Ok(volume) if volume.epoch != 0 && self.is_untouched(name) => {
                let marker = self.dir.join(name).join(UNTOUCHED);
                json_file::remove(&marker)?;
                sync_parent(&marker)?;
                return Ok(volume);
            }
            other => return other,
        }
        let mut record = Record {
            options: options.clone(),
            owner,
            ..Record::new(labels.clone())
        };
        if owner.is_some() {
            record
                .labels
                .insert(ANONYMOUS_LABEL.to_owned(), String::new());
        }
        self.make(name, &record)?;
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
        let next = path.with_extension("new");
        write_record(&next, record).map_err(failed("write", &next))?;
        fs::rename(&next, &path).map_err(failed("write", &path))?;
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

    fn tombstone(&self, name: &str) -> PathBuf {
        self.dir.join(REMOVED).join(name)
    }

    fn make(&self, name: &str, record: &Record) -> Result<(), VolumeError> {
        let (creating, directory) = (self.dir.join(MAKING).join(name), self.dir.join(name));
        // A previous attempt may have failed halfway.
        remove_tree(&creating)?;
        // A container's user may traverse the directory, but only root may list it.
        make_dir(&creating, 0o701).map_err(failed("create", &creating))?;
        let data = creating.join("_data");
        make_dir(&data, 0o755).map_err(failed("create", &data))?;
        let path = creating.join("volume.json");
        write_record(&path, record).map_err(failed("write", &path))?;
        fs::rename(&creating, &directory).map_err(failed("create", &directory))?;
        self.notify(name);
        Ok(sync_parent(&directory)?)
    }

    /// Removes the volume `name`, unless `users` returns containers that use it. `users` is called under the lock that creation
    /// takes, so no new user can appear in between.
    pub fn remove(
        &self,
        name: &str,
        users: impl FnOnce() -> Vec<String>,
    ) -> Result<(), VolumeError> {
        self.remove_copy(name, None, users)
    }

    /// Like [`Self::remove`]. With `redundant`, removes the volume only if it has that epoch, and does not record a user's removal.
    pub(crate) fn remove_copy(
        &self,
        name: &str,
        redundant: Option<u64>,
        users: impl FnOnce() -> Vec<String>,
    ) -> Result<(), VolumeError> {
        let aside = {
            let mut number = self.changing.lock();
            let volume = self.get(name)?;
            if redundant.is_some_and(|epoch| epoch != volume.epoch) {
                return Ok(());
            }
            if redundant.is_some() && !self.is_untouched(name) {
                let name = name.to_owned();
                return Err(VolumeError::Touched { name });
            }
            let users = users();
            if !users.is_empty() {
                let name = name.to_owned();
                return Err(VolumeError::InUse { name, users });
            }
            if !volume.options.is_empty() {
                remove_mountpoint(&volume.mountpoint)?;
            }
            if volume.epoch != 0 && redundant.is_none() {
                let path = self.tombstone(name);
                let created = fs::create_dir_all(self.dir.join(REMOVED));
                let written = created.and_then(|()| fs::write(&path, volume.epoch.to_string()));
                // A full disk must not prevent the removal that would free it.
                if let Err(error) = written {
                    tracing::warn!(volume.name = name, %error, "failed to record the volume's removal");
                }
            }
            *number += 1;
            // A number is used because the name may already have the maximum length.
            let aside = self.dir.join(REMOVING).join(number.to_string());
            let directory = self.dir.join(name);
            fs::rename(&directory, &aside).map_err(failed("remove", &directory))?;
            self.notify(name);
            aside
        };
        Ok(remove_tree(&aside)?)
    }

    /// Removes the volumes of the selected owners, continuing after errors. Returns the removed names and the errors.
    pub fn remove_owned(
        &self,
        is_owner: impl Fn(&ContainerId) -> bool,
    ) -> (Vec<String>, Vec<VolumeError>) {
        let volumes = match self.list_named(is_anonymous_name) {
            Ok(volumes) => volumes,
            Err(error) => return (Vec::new(), vec![error]),
        };
        let (mut removed, mut errors) = (Vec::new(), Vec::new());
        for volume in volumes {
            if !volume.owner.as_ref().is_some_and(&is_owner) {
                continue;
            }
            match self.remove(&volume.name, Vec::new) {
                Ok(()) => removed.push(volume.name),
                Err(VolumeError::NotFound { .. }) => {}
                Err(error) => errors.push(error),
            }
        }
        (removed, errors)
    }
}

fn write_record(path: &Path, record: &Record) -> io::Result<()> {
    let bytes = serde_json::to_vec(record).expect("a record is plain data with string keys");
    let mut open = fs::File::options();
    // Options may hold a password.
    let open = open.write(true).create(true).truncate(true).mode(0o600);
    let mut file = open.open(path)?;
    file.write_all(&bytes)?;
    file.sync_all()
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

fn make_dir(path: &Path, mode: u32) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    fs::DirBuilder::new().mode(mode).create(path)
}

/// Removes a volume's mount point. Fails without touching any data while a file system is mounted there.
fn remove_mountpoint(path: &Path) -> Result<(), RecordError> {
    use io::ErrorKind::{DirectoryNotEmpty, NotFound};
    match fs::remove_dir(path) {
        Err(error) if matches!(error.kind(), NotFound | DirectoryNotEmpty) => Ok(()),
        result => result.map_err(failed("remove", path)),
    }
}

fn remove_tree(path: &Path) -> Result<(), RecordError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", path)(error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn store() -> (tempfile::TempDir, Volumes) {
        let directory = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(directory.path().join("volumes")).unwrap();
        (directory, volumes)
    }

    #[test]
    fn a_volume_is_made_once_and_found_again() {
        let (directory, volumes) = store();
        let labels = [("a".to_owned(), "b".to_owned())].into();
        let made = volumes
            .ensure("data", &labels, &BTreeMap::new(), None)
            .unwrap();
        assert!(made.is_new);
        let made = Volume {
            is_new: false,
            ..made
        };
        fs::write(made.mountpoint.join("x"), "kept").unwrap();
        assert_eq!(
            volumes
                .ensure("data", &BTreeMap::new(), &BTreeMap::new(), None)
                .unwrap(),
            made
        );
        drop(volumes);
        let again = Volumes::open(directory.path().join("volumes")).unwrap();
        assert_eq!(again.list().unwrap(), std::slice::from_ref(&made));
        assert_eq!(fs::read(made.mountpoint.join("x")).unwrap(), b"kept");
    }

    #[test]
    fn one_in_use_stays() {
        let (_directory, volumes) = store();
        volumes
            .ensure("data", &BTreeMap::new(), &BTreeMap::new(), None)
            .unwrap();
        let refused = volumes
            .remove("data", || vec!["c1".to_owned()])
            .unwrap_err();
        assert_eq!(refused.to_string(), "remove data: volume is in use - [c1]");
        volumes.remove("data", Vec::new).unwrap();
        let gone = volumes.remove("data", Vec::new).unwrap_err();
        assert_eq!(gone.to_string(), "get data: no such volume");
        assert!(volumes.list().unwrap().is_empty());
    }

    #[test]
    fn anonymous_ones_go_with_their_owner() {
        let (_directory, volumes) = store();
        let owner = ContainerId::from_random([1; 32]);
        let anonymous = ContainerId::from_random([2; 32]).to_string();
        volumes
            .ensure("named", &BTreeMap::new(), &BTreeMap::new(), None)
            .unwrap();
        volumes
            .ensure(&anonymous, &BTreeMap::new(), &BTreeMap::new(), Some(owner))
            .unwrap();
        assert!(volumes.get(&anonymous).unwrap().is_anonymous());
        let (removed, errors) = volumes.remove_owned(|id| *id == owner);
        assert_eq!((removed, errors.len()), (vec![anonymous], 0));
        let left: Vec<_> = volumes
            .list()
            .unwrap()
            .into_iter()
            .map(|v| v.name)
            .collect();
        assert_eq!(left, ["named"]);
    }

    #[test]
    fn what_a_crash_left_half_done_goes() {
        let (directory, volumes) = store();
        let dir = directory.path().join("volumes");
        fs::create_dir_all(dir.join(".making/half/_data")).unwrap();
        fs::create_dir_all(dir.join(".removing/old.1/_data")).unwrap();
        assert!(volumes.list().unwrap().is_empty());
        let volumes = Volumes::open(dir.clone()).unwrap();
        assert!(
            fs::read_dir(dir.join(".removing"))
                .unwrap()
                .next()
                .is_none()
        );
        volumes
            .ensure("half", &BTreeMap::new(), &BTreeMap::new(), None)
            .unwrap();
    }

    #[test]
    fn options_are_checked_kept_and_go_with_the_volume() {
        let (_directory, volumes) = store();
        let ensure = |options: &[(&str, &str)]| {
            let options = options.iter().map(|(k, v)| ((*k).into(), (*v).into()));
            volumes.ensure("nas", &BTreeMap::new(), &options.collect(), None)
        };
        let refused = ensure(&[("type", "nfs")]).unwrap_err().to_string();
        assert!(
            refused.starts_with("missing required option: \"device\""),
            "{refused}"
        );
        assert!(volumes.list().unwrap().is_empty());
        let made = ensure(&[("type", "nfs"), ("device", ":/x")]).unwrap();
        assert_eq!(made.options["device"], ":/x");
        let found = ensure(&[]).unwrap();
        assert!(made.is_new && !found.is_new);
        assert_eq!(
            found.options, made.options,
            "one that exists stays as it is"
        );
        volumes.remove("nas", Vec::new).unwrap();
        assert!(volumes.list().unwrap().is_empty());
    }

    #[test]
    fn names_are_dockers() {
        for good in ["ab", "a_1.b-c", "0a"] {
            assert!(check_name(good).is_ok(), "{good:?}");
        }
        for bad in ["", "a", ".a", "a/b", "../x", "a b", "-a"] {
            assert!(check_name(bad).is_err(), "{bad:?}");
        }
        assert!(check_name(&"a".repeat(255)).is_ok());
        let long = check_name(&"a".repeat(256)).unwrap_err().to_string();
        assert!(long.ends_with("the limit is 255"), "{long}");
    }

    proptest! {
        #[test]
        fn no_name_leads_out_of_the_store(name in ".{0,12}") {
            if check_name(&name).is_ok() {
                let path = Path::new("/v").join(&name);
                prop_assert_eq!(path.parent(), Some(Path::new("/v")));
                prop_assert!(path.components().count() == 3);
            }
        }
    }
}
