//! The metadata file of a volume.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use serde::{Deserialize, Serialize};
use shoal_types::{ContainerId, Timestamp};

use crate::clock;

/// The contents of `volume.json`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) version: u32,
    pub(super) created: Timestamp,
    pub(super) labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) options: BTreeMap<String, String>,
    pub(super) owner: Option<ContainerId>,
    #[serde(default)]
    pub(super) epoch: u64,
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
        }
    }
}

const RECORD_VERSION: u32 = 1;

pub(super) fn write_record(path: &Path, record: &Record) -> io::Result<()> {
    let bytes = serde_json::to_vec(record).expect("a record is plain data with string keys");
    let mut open = fs::File::options();
    // Options may hold a password.
    let open = open.write(true).create(true).truncate(true).mode(0o600);
    let mut file = open.open(path)?;
    file.write_all(&bytes)?;
    file.sync_all()
}
