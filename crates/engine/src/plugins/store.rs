//! The records of the installed plugins.
//!
//! `plugins/ID` holds `plugin.json`, the layers, and the plugin's `propagated-mount` directory. A plugin exists from the moment
//! its record is written until the record is removed. A directory without a record is deleted at the next start.

use std::{fs, path::PathBuf, sync::Arc};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_image::Reference;
use shoal_types::{
    ContainerId,
    spec::{LogDriver, LogDriverError},
    text::error_chain,
};
use tokio::task::AbortHandle;
use tracing::warn;

use super::config::{Config, Settings};
use crate::{
    error::EngineError,
    json_file::{self, RecordError},
};

const RECORD: &str = "plugin.json";

/// An installed plugin, in the JSON form of Docker's API.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Plugin {
    pub config: Config,
    pub enabled: bool,
    /// Also the ID of the plugin's container.
    pub id: ContainerId,
    /// The name with its tag.
    pub name: String,
    /// The reference that the plugin was pulled from.
    #[serde(rename = "PluginReference")]
    pub reference: String,
    pub settings: Settings,
}

#[derive(Serialize, Deserialize)]
struct Record {
    plugin: Plugin,
    lower: Vec<String>,
}

pub(super) struct Installed {
    pub(super) id: ContainerId,
    pub(super) name: String,
    pub(super) directory: PathBuf,
    /// The host's side of the plugin's `/run/docker/plugins`.
    pub(super) sockets: PathBuf,
    /// The host's side of a log plugin's `/run/docker/logging`.
    pub(super) pipes: PathBuf,
    current: Mutex<Record>,
    /// Held while the plugin is changed, started or stopped. It holds the task that restarts the plugin.
    pub(super) control: Arc<tokio::sync::Mutex<Option<AbortHandle>>>,
}

impl Installed {
    pub(super) fn get(&self) -> Plugin {
        self.current.lock().plugin.clone()
    }

    /// Returns the layers in `directory`, top layer first.
    pub(super) fn lower(&self) -> Vec<String> {
        self.current.lock().lower.clone()
    }

    /// Replaces the record. Blocks.
    pub(super) fn save(&self, plugin: Plugin, lower: Vec<String>) -> Result<(), RecordError> {
        let record = Record { plugin, lower };
        json_file::write_durably(&self.directory.join(RECORD), &record)?;
        *self.current.lock() = record;
        Ok(())
    }

    /// Deletes the layers of other versions, whose names start with a digit. Blocks.
    pub(super) fn remove_unused_layers(&self) {
        let lower = self.lower();
        for entry in fs::read_dir(&self.directory)
            .into_iter()
            .flatten()
            .flatten()
        {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(|c: char| c.is_ascii_digit()) && !lower.contains(&name) {
                // If this fails, the next upgrade tries again.
                drop(shoal_runtime::remove_tree(&entry.path()));
            }
        }
    }
}

pub(crate) struct Plugins {
    directory: PathBuf,
    volatile: PathBuf,
    installed: Mutex<Vec<Arc<Installed>>>,
}

impl Plugins {
    /// Loads the records. A plugin whose record is damaged is skipped, and its files are kept.
    pub(crate) fn open(directory: PathBuf, volatile: PathBuf) -> Self {
        let plugins = Self {
            directory,
            volatile,
            installed: Mutex::default(),
        };
        for entry in fs::read_dir(&plugins.directory)
            .into_iter()
            .flatten()
            .flatten()
        {
            match json_file::read::<Record>(&entry.path().join(RECORD)) {
                Ok(Some(record)) => {
                    let installed = plugins.entry(record.plugin, record.lower);
                    plugins.installed.lock().push(installed);
                }
                // If this fails, the next start tries again.
                Ok(None) => drop(shoal_runtime::remove_tree(&entry.path())),
                Err(error) => warn!(
                    error = error_chain(&error),
                    "failed to load a plugin; skipping it"
                ),
            }
        }
        plugins
    }

    fn entry(&self, plugin: Plugin, lower: Vec<String>) -> Arc<Installed> {
        Arc::new(Installed {
            id: plugin.id,
            name: plugin.name.clone(),
            directory: self.directory_of(&plugin.id),
            sockets: self.volatile.join(format!("plugin-{}", plugin.id.short())),
            pipes: self
                .volatile
                .join(format!("plugin-{}-logs", plugin.id.short())),
            current: Mutex::new(Record { plugin, lower }),
            control: Arc::default(),
        })
    }

    pub(super) fn directory_of(&self, id: &ContainerId) -> PathBuf {
        self.directory.join(id.as_str())
    }

    pub(super) fn all(&self) -> Vec<Arc<Installed>> {
        self.installed.lock().clone()
    }

    /// Fails if `driver` is a plugin that is not installed.
    pub(crate) fn check_log_driver(&self, driver: &LogDriver) -> Result<(), LogDriverError> {
        driver.check_plugin(self.all().iter().map(|own| own.name.as_str()))
    }

    /// Whether `id` is the container of an installed plugin, even if the plugin's record is damaged.
    pub(crate) fn owns(&self, id: &ContainerId) -> bool {
        self.directory_of(id).exists()
    }

    /// Finds a plugin by name, ID or unique prefix of an ID.
    pub(super) fn find(&self, key: &str) -> Result<Arc<Installed>, EngineError> {
        let name = Reference::parse(key).map(|name| name.with_default_tag().familiar());
        let mut all = self.all();
        let is_named =
            |plugin: &&Arc<Installed>| name.as_ref().is_ok_and(|name| *name == plugin.name);
        if let Some(plugin) = all.iter().find(is_named) {
            return Ok(plugin.clone());
        }
        all.retain(|plugin| !key.is_empty() && plugin.id.as_str().starts_with(key));
        match all.as_slice() {
            [plugin] => Ok(plugin.clone()),
            [] => Err(EngineError::Missing(format!("plugin {key:?} not found"))),
            _ => Err(EngineError::Ambiguous(key.to_owned())),
        }
    }

    pub(super) fn check_unused(&self, name: &str) -> Result<(), EngineError> {
        check_unused(&self.installed.lock(), name)
    }

    /// Writes the record of a new plugin. Blocks.
    pub(super) fn add(&self, plugin: Plugin, lower: Vec<String>) -> Result<(), EngineError> {
        let mut all = self.installed.lock();
        check_unused(&all, &plugin.name)?;
        let installed = self.entry(plugin.clone(), lower.clone());
        let saved = json_file::sync_parent(&installed.directory)
            .and_then(|()| installed.save(plugin, lower));
        saved.map_err(EngineError::failed)?;
        all.push(installed);
        Ok(())
    }

    /// Removes a plugin's record, and then its files. Blocks.
    pub(super) fn remove(&self, plugin: &Installed) -> Result<(), RecordError> {
        let record = plugin.directory.join(RECORD);
        json_file::remove(&record)?;
        self.installed.lock().retain(|other| other.id != plugin.id);
        json_file::sync_parent(&record)?;
        // The directories exist only if the plugin has run since the host booted.
        let _ = shoal_runtime::remove_tree(&plugin.sockets);
        let _ = shoal_runtime::remove_tree(&plugin.pipes);
        shoal_runtime::remove_tree(&plugin.directory)
            .map_err(json_file::failed("remove", &plugin.directory))
    }
}

fn check_unused(all: &[Arc<Installed>], name: &str) -> Result<(), EngineError> {
    if all.iter().any(|plugin| plugin.name == name) {
        return Err(EngineError::Conflict(format!(
            "plugin {name} already exists"
        )));
    }
    Ok(())
}
