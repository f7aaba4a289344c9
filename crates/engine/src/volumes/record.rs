//! The metadata file of a volume.

use std::{collections::BTreeMap, io, path::Path};

use serde::{Deserialize, Serialize};
use shoal_fs::Durability;
use shoal_types::{ContainerId, Timestamp};

use super::plugin_client::Driver;
use crate::clock;

/// Docker's label for anonymous volumes.
pub const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";

/// The contents of `volume.json`.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) version: u32,
    pub(super) created: Timestamp,
    pub(super) labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) options: BTreeMap<String, String>,
    pub(super) owner: Option<ContainerId>,
    #[serde(default)]
    pub(super) epoch: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) plugin: Option<PluginRecord>,
    /// Stored as an option, which an older release keeps when it rewrites the record.
    #[serde(skip)]
    pub(super) is_image: bool,
}

/// The part of the record that only a plugin's volume has.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct PluginRecord {
    pub(super) driver: String,
    pub(super) options: BTreeMap<String, String>,
    pub(super) is_global: bool,
    /// The ID in this node's `Mount` and `Unmount` calls.
    pub(super) mount_id: ContainerId,
}

impl Record {
    pub(super) fn new(labels: BTreeMap<String, String>) -> Self {
        Self {
            version: RECORD_VERSION,
            created: clock::now(),
            labels,
            options: BTreeMap::new(),
            owner: None,
            epoch: 0,
            plugin: None,
            is_image: false,
        }
    }

    /// Creates the record of a plugin's volume. Asks the plugin for its scope.
    pub(super) fn of_plugin(
        driver: &Driver,
        labels: BTreeMap<String, String>,
        options: BTreeMap<String, String>,
    ) -> Self {
        let plugin = PluginRecord {
            driver: driver.name.clone(),
            options,
            is_global: driver.is_global(),
            mount_id: ContainerId::from_random(rand::random()),
        };
        Self {
            // Releases without plugins reject this option, instead of mounting an empty directory.
            options: [("plugin".to_owned(), driver.name.clone())].into(),
            plugin: Some(plugin),
            ..Self::new(labels)
        }
    }

    /// Parses `volume.json`. The type `IMAGE_TYPE` alone is invalid as a user's options.
    pub(super) fn parse(bytes: &[u8]) -> serde_json::Result<Self> {
        let mut record: Self = serde_json::from_slice(bytes)?;
        let kind = record.options.get("type");
        if record.options.len() == 1 && kind.is_some_and(|kind| kind == IMAGE_TYPE) {
            record.is_image = true;
            record.options.clear();
        }
        Ok(record)
    }

    /// Sets the owner. A volume with an owner is anonymous.
    pub(super) fn owned_by(mut self, owner: Option<ContainerId>) -> Self {
        if owner.is_some() {
            self.labels
                .insert(ANONYMOUS_LABEL.to_owned(), String::new());
        }
        Self { owner, ..self }
    }
}

const RECORD_VERSION: u32 = 1;
const IMAGE_TYPE: &str = "shoal-image";

pub(super) fn write_record(path: &Path, record: &Record) -> io::Result<()> {
    let mut record = record.clone();
    if record.is_image {
        // Releases without images fail to mount this type, instead of using an empty directory.
        record.options = [("type".to_owned(), IMAGE_TYPE.to_owned())].into();
    }

    let bytes = serde_json::to_vec(&record).expect("a record is plain data with string keys");
    shoal_fs::replace(path, &bytes, Durability::Intact)
}
