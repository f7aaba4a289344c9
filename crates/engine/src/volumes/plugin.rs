//! Volumes of plugins. Such a volume has a record like any other, and the plugin's mount is bound to its `_data` directory.
//!
//! Plugins are not idempotent: they may refuse a second `Create`, `Mount` or `Unmount`. The node therefore mounts a volume once
//! for all containers, always with the same ID, and creates a marker in `.mounts` before the call. If it finds a marker without a
//! working mount, the outcome of an earlier call is unknown, and it sends `Unmount` first.

use std::{collections::BTreeMap, fs, io, path::PathBuf};

use serde_json::Value;
use shoal_types::{
    ContainerId,
    spec::{is_plugin, names_driver},
    text::error_chain,
};
use tracing::warn;

use super::{
    Volume, VolumeError, Volumes, check_name,
    plugin_client::{Address, Driver, PluginError, QUERY_TIMEOUT},
    record::{PluginRecord, Record},
};
use crate::{
    blueprint::VolumeUse,
    json_file::{self, failed, sync_parent},
};

const MOUNTS: &str = ".mounts";
/// An empty file next to `volume.json`, present if the node gave up on the last `Unmount`.
const UNMOUNT_REFUSED: &str = "unmount-refused";
/// How often an unused volume's `Unmount` may be refused. The agent sends it at least every 15 seconds.
pub(super) const UNMOUNT_ATTEMPTS: usize = 5;

/// The directory that a plugin has mounted a volume on.
pub(super) struct PluginMount {
    pub(super) path: PathBuf,
    /// The container that `path` is in, or `None` for the host.
    pub(super) container: Option<ContainerId>,
}

impl Volumes {
    /// Like [`Self::provide`], for a user's request. It waits for a plugin that is starting, and
    /// creates a volume again if it was deleted in the storage system.
    pub(crate) fn create(
        &self,
        wanted: &VolumeUse,
        owner: Option<ContainerId>,
    ) -> Result<Volume, VolumeError> {
        if !is_plugin(&wanted.driver) || check_name(&wanted.name).is_err() {
            return self.provide(wanted, owner);
        }
        if matches!(self.get(&wanted.name), Err(VolumeError::NotFound { .. })) {
            self.drivers.wait_for(&wanted.driver)?;
            return self.provide(wanted, owner);
        }

        let found = self.provide(wanted, owner)?;
        if wanted.anonymous {
            return Ok(found);
        }
        match self.create_again(wanted) {
            Ok(is_new) => Ok(Volume {
                is_new,
                ..self.get(&wanted.name)?
            }),
            // The node's record stays valid while the plugin is unavailable.
            Err(VolumeError::Plugin(error)) if !error.is_refusal() => Ok(found),
            Err(error) => Err(error),
        }
    }

    /// Creates a recorded volume if its plugin no longer has it, and returns whether it did so. The
    /// request's options and labels, if any, replace the recorded ones.
    fn create_again(&self, wanted: &VolumeUse) -> Result<bool, VolumeError> {
        let name = wanted.name.as_str();
        let _guard = self.locks.lock(name);
        let Some(mut plugin) = self.record(name)?.plugin else {
            return Ok(false);
        };
        if !wanted.options.is_empty() {
            plugin.options.clone_from(&wanted.options);
        }

        // A plugin also refuses `Get` while its storage is unreachable, so its list must agree.
        let driver = self.drivers.find(&plugin.driver)?;
        let is_deleted = !driver.has(name, QUERY_TIMEOUT)? && driver.lacks(name, QUERY_TIMEOUT);
        if !is_deleted || !driver.ensure(name, &plugin.options)? {
            return Ok(false);
        }

        let _changing = self.changing.lock();
        let mut record = self.record(name)?;
        record.plugin = Some(plugin);
        if !wanted.labels.is_empty() {
            record.labels.clone_from(&wanted.labels);
        }
        self.replace_record(name, &record)?;
        Ok(true)
    }

    /// Like [`Self::find`], with the path and the status that the volume's plugin reports. While
    /// the plugin is unavailable, it returns the node's record.
    pub(crate) fn describe(&self, name: &str) -> Result<(Volume, Option<Value>), VolumeError> {
        let mut volume = self.find(name)?;
        let Some(Ok(driver)) = volume
            .plugin
            .as_deref()
            .map(|plugin| self.drivers.find(plugin))
        else {
            return Ok((volume, None));
        };

        let mut described = match driver.get(name, QUERY_TIMEOUT) {
            Ok(Some(described)) => described,
            Err(error) if !error.is_refusal() || !driver.lacks(name, QUERY_TIMEOUT) => {
                return Ok((volume, None));
            }
            Ok(None) | Err(_) => {
                let name = name.to_owned();
                return Err(VolumeError::NotFound { name });
            }
        };

        // The paths of an installed plugin are valid only in its container.
        if !matches!(driver.address, Address::Managed(..)) {
            if described.mountpoint.is_empty() {
                described.mountpoint = driver.path(name);
            }
            if described.mountpoint.starts_with('/') {
                volume.mountpoint = described.mountpoint.into();
            }
        }

        // Docker's clients fail on a status that is not an object.
        Ok((volume, described.status.filter(Value::is_object)))
    }

    /// Like [`Self::ensure`], for a volume of any driver. If the request names no driver, an existing volume of a plugin takes
    /// precedence over a new local one.
    pub(crate) fn provide(
        &self,
        wanted: &VolumeUse,
        owner: Option<ContainerId>,
    ) -> Result<Volume, VolumeError> {
        let (name, requested) = (wanted.name.as_str(), wanted.driver.as_str());
        let _guard = self.locks.lock(name);
        let (driver, is_new) = match self.get(name) {
            Ok(found) if !requested.is_empty() && !names_driver(requested, found.driver()) => {
                let (name, driver) = (name.to_owned(), found.driver().to_owned());
                return Err(VolumeError::OtherDriver { name, driver });
            }
            Ok(found) if found.plugin.is_some() => return Ok(found),
            Err(VolumeError::NotFound { .. }) if is_plugin(requested) => {
                let driver = self.drivers.find(requested)?;
                check_name(name)?;
                let is_new = driver.ensure(name, &wanted.options)?;
                (Some(driver), is_new)
            }
            Err(VolumeError::NotFound { .. })
                if requested.is_empty() && wanted.options.is_empty() && !wanted.anonymous =>
            {
                (self.plugin_with(name), false)
            }
            _ => (None, false),
        };
        let Some(driver) = driver else {
            return self.ensure(name, &wanted.labels, &wanted.options, owner);
        };
        let record = Record::of_plugin(&driver, wanted.labels.clone(), wanted.options.clone());
        let _changing = self.changing.lock();
        self.make(name, &record.owned_by(owner))?;
        Ok(Volume {
            is_new,
            ..self.get(name)?
        })
    }

    /// Like [`Self::get`], but also finds a volume that only a plugin knows, such as one that another node created.
    pub(crate) fn find(&self, name: &str) -> Result<Volume, VolumeError> {
        let found = self.get(name);
        if matches!(found, Err(VolumeError::NotFound { .. }))
            && let Some(driver) = self.plugin_with(name)
        {
            let record = Record::of_plugin(&driver, BTreeMap::new(), BTreeMap::new());
            return Ok(self.volume(name, record));
        }
        found
    }

    /// Like [`Self::list`], with the volumes that only plugins know. Also returns a warning for each plugin that failed.
    pub(crate) fn list_with_plugins(&self) -> Result<(Vec<Volume>, Vec<String>), VolumeError> {
        let (mut volumes, mut warnings) = (self.list()?, Vec::new());
        let list = |driver: Driver| {
            let record = || Record::of_plugin(&driver, BTreeMap::new(), BTreeMap::new());
            driver.list(QUERY_TIMEOUT).map(|names| (names, record()))
        };
        for listed in self.drivers.for_each(list) {
            match listed {
                Ok((names, record)) => {
                    let names = names.iter().filter(|name| check_name(name).is_ok());
                    volumes.extend(names.map(|name| self.volume(name, record.clone())));
                }
                Err(error) => warnings.push(error_chain(&error)),
            }
        }
        // The sort is stable, so the volumes with a record are kept.
        volumes.sort_by(|a, b| a.name.cmp(&b.name));
        volumes.dedup_by(|a, b| a.name == b.name);
        Ok((volumes, warnings))
    }

    /// Returns the plugin that has the volume `name`.
    pub(super) fn plugin_with(&self, name: &str) -> Option<Driver> {
        check_name(name).ok()?;
        let ask = |driver: Driver| {
            let answer = driver.has(name, QUERY_TIMEOUT).inspect_err(|error| {
                let error = error_chain(error);
                warn!(
                    volume.name = name,
                    error,
                    "failed to ask a plugin for the volume; assuming that it lacks the volume"
                );
            });
            matches!(answer, Ok(true)).then_some(driver)
        };
        self.drivers.for_each(ask).into_iter().flatten().next()
    }

    /// Asks the plugin to mount the volume. The caller must have removed any earlier mount from the volume's directory.
    pub(super) fn mount_in_plugin(&self, name: &str) -> Result<PluginMount, VolumeError> {
        let _guard = self.locks.lock(name);
        let missing = || VolumeError::NotFound {
            name: name.to_owned(),
        };
        let plugin = self.record(name)?.plugin.ok_or_else(missing)?;
        let driver = self.drivers.wait_for_known(&plugin.driver)?;
        self.settle(name, &plugin)?;
        // The plugin may have been installed again, without its state.
        driver.ensure(name, &plugin.options)?;
        let (directory, marker) = (self.dir.join(MOUNTS), self.mount_marker(name));
        let created = fs::create_dir_all(directory).and_then(|()| fs::write(&marker, ""));
        created.map_err(failed("create", &marker))?;
        sync_parent(&marker)?;

        let mounted = driver.mount(name, &plugin.mount_id);
        // A refused call needs no `Unmount`, unless an earlier mount may have caused the refusal.
        if mounted.as_ref().is_err_and(PluginError::is_refusal)
            && !self.refusal_marker(name).exists()
        {
            json_file::remove(&marker)?;
        }
        let path = mounted?;

        let container = match driver.address {
            Address::Managed(_, id) => Some(id),
            Address::Unix(_) | Address::Tcp(_) => None,
        };
        Ok(PluginMount { path, container })
    }

    /// Asks the plugin to unmount the volume, if it may have mounted it. A refusal may be temporary, so it is an error until the
    /// volume has had [`UNMOUNT_ATTEMPTS`].
    pub(super) fn unmount_in_plugin(&self, name: &str) -> Result<(), VolumeError> {
        let _guard = self.locks.lock(name);
        let plugin = self.record(name).ok().and_then(|record| record.plugin);
        plugin.map_or(Ok(()), |plugin| {
            self.send_unmount(name, &plugin, UNMOUNT_ATTEMPTS)
        })
    }

    /// Sends `Unmount` if the volume has a marker, and accepts a refusal.
    pub(super) fn settle(&self, name: &str, plugin: &PluginRecord) -> Result<(), VolumeError> {
        self.send_unmount(name, plugin, 1)
    }

    /// The marker's length counts the refusals. It stays until the plugin has unmounted the volume or refused `attempts` times.
    fn send_unmount(
        &self,
        name: &str,
        plugin: &PluginRecord,
        attempts: usize,
    ) -> Result<(), VolumeError> {
        let marker = self.mount_marker(name);
        let mut refusals = match fs::read(&marker) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            other => other.map_err(failed("read", &marker))?,
        };
        let driver = self.drivers.find(&plugin.driver)?;
        match driver.unmount(name, &plugin.mount_id) {
            Err(error) if error.is_refusal() && refusals.len() + 1 < attempts => {
                refusals.push(b'.');
                fs::write(&marker, refusals).map_err(failed("write", &marker))?;
                return Err(error.into());
            }
            // The `Mount` may have failed, or the plugin may have restarted since.
            Err(error) if error.is_refusal() => {
                warn!(volume.name = name, %error, "failed to unmount the volume; assuming that it is not mounted");
                // A full disk must not prevent the volume's removal.
                let _ = fs::write(self.refusal_marker(name), "");
            }
            Err(error) => return Err(error.into()),
            Ok(()) => json_file::remove(&self.refusal_marker(name))?,
        }
        Ok(json_file::remove(&marker)?)
    }

    fn refusal_marker(&self, name: &str) -> PathBuf {
        self.dir.join(name).join(UNMOUNT_REFUSED)
    }

    pub(super) fn mount_marker(&self, name: &str) -> PathBuf {
        self.dir.join(MOUNTS).join(name)
    }

    /// Returns the volumes that a plugin may have mounted.
    pub(super) fn mounted_by_plugins(&self) -> Vec<String> {
        let entries = fs::read_dir(self.dir.join(MOUNTS))
            .into_iter()
            .flatten()
            .flatten();
        entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect()
    }
}
