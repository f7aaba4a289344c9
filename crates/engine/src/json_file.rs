//! Reads and atomically replaces the versioned JSON files in which the engine keeps its state.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use shoal_fs::Durability;

/// The version of the record format. Earlier versions lack only fields that have defaults.
const VERSION: u32 = 3;

#[derive(Debug, thiserror::Error)]
#[error("{action} {path}")]
pub struct RecordError {
    action: &'static str,
    path: PathBuf,
    #[source]
    source: io::Error,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    #[serde(flatten)]
    content: T,
}

pub(crate) fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, RecordError> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other.map_err(failed("read", path))?,
    };
    let parsed = serde_json::from_slice::<Versioned<T>>(&bytes).map_err(io::Error::from);
    let record = parsed.map_err(failed("read", path))?;
    if record.version > VERSION {
        let later = io::Error::other(format!(
            "its format version {} is newer than this release supports",
            record.version
        ));
        return Err(failed("read", path)(later));
    }
    Ok(Some(record.content))
}

/// Replaces a file atomically, without flushing it.
pub(crate) fn write<T: Serialize>(path: &Path, content: &T) -> Result<(), RecordError> {
    write_as(path, content, Durability::Volatile)
}

/// Replaces a file atomically, and flushes both the file and its directory.
pub(crate) fn write_durably<T: Serialize>(path: &Path, content: &T) -> Result<(), RecordError> {
    write_as(path, content, Durability::Durable)
}

/// Removes a file if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), RecordError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.map_err(failed("remove", path)),
    }
}

pub(crate) fn write_as<T: Serialize>(
    path: &Path,
    content: &T,
    durability: Durability,
) -> Result<(), RecordError> {
    let version = VERSION;
    let bytes = serde_json::to_vec(&Versioned { version, content });
    let bytes = bytes.expect("records are plain data with string keys");
    shoal_fs::replace(path, &bytes, durability).map_err(failed("write", path))
}

pub(crate) fn sync_parent(path: &Path) -> Result<(), RecordError> {
    let parent = path.parent().unwrap_or(path);
    let synced = fs::File::open(parent).and_then(|directory| directory.sync_all());
    synced.map_err(failed("flush", parent))
}

pub(crate) fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> RecordError {
    let path = path.to_owned();
    move |source| RecordError {
        action,
        path,
        source,
    }
}
