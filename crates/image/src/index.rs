//! The catalog on disk: one redb file, with one transaction per operation.
//!
//! Every value is a format byte followed by JSON. Configurations are stored as blobs instead.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use redb::{Database, ReadableDatabase as _, ReadableTable as _, TableDefinition};
use rustix::fs::{CWD, FallocateFlags, RenameFlags, fallocate, renameat_with};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    catalog::{Catalog, Change, ImageRecord, LayerRecord},
    digest::{Digest, ImageId},
};

type Table = TableDefinition<'static, &'static str, &'static [u8]>;

const LAYERS: Table = Table::new("layers");
const IMAGES: Table = Table::new("images");
const TAGS: Table = Table::new("tags");
const DIGESTS: Table = Table::new("digests");
const META: Table = Table::new("meta");
const NEXT_LAYER: &str = "next_layer";
/// The only format so far.
const FORMAT: u8 = 1;
/// The size of a file that is deleted when a removal finds the disk full, so that the removal can be recorded.
const RESERVE_BYTES: u64 = 1 << 20;
/// The key of a row in `LAYERS` that is not a layer. Releases up to 0.6.0 wrote it to make release
/// 0.1.0 refuse the store.
const FENCE: &str = "this image store needs Shoal 0.2.0 or later";

/// The index file cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum IndexError {
    #[error("failed to access the image index")]
    Database(#[source] Box<redb::Error>),
    #[error("image index: entry {0:?} was written by a newer release or is damaged")]
    Format(String),
}

/// All rows of the index.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    pub(crate) layers: Vec<LayerRecord>,
    pub(crate) images: Vec<ImageRecord>,
    pub(crate) tags: BTreeMap<String, ImageId>,
    pub(crate) digests: BTreeMap<String, ImageId>,
    pub(crate) next_layer: u64,
}

/// The key of a row.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Layer(Digest),
    Image(ImageId),
    Tag(String),
    Digest(String),
    NextLayer,
}

impl Key {
    fn of(change: &Change) -> Self {
        match change {
            Change::PutLayer(LayerRecord { diff_id, .. }) | Change::DropLayer(diff_id) => {
                Self::Layer(diff_id.clone())
            }
            Change::PutImage(ImageRecord { id, .. }, _) | Change::DropImage(id) => {
                Self::Image(id.clone())
            }
            Change::SetTag(key, _) | Change::DropTag(key) => Self::Tag(key.clone()),
            Change::SetDigest(key, _) | Change::DropDigest(key) => Self::Digest(key.clone()),
            Change::SetNextLayer(_) => Self::NextLayer,
        }
    }

    /// Returns the row's table, key and value for `catalog`. The value is `None` if the row must
    /// not exist.
    fn row(&self, catalog: &Catalog) -> (Table, &str, Option<Vec<u8>>) {
        match self {
            Self::Layer(id) => (
                LAYERS,
                id.as_str(),
                catalog.layer(id).map(|layer| encode(&**layer)),
            ),
            Self::Image(id) => (
                IMAGES,
                id.as_str(),
                catalog.stored(id).map(|image| encode(&image.record)),
            ),
            Self::Tag(key) => (TAGS, key, catalog.tag(key).map(encode)),
            Self::Digest(key) => (DIGESTS, key, catalog.digest(key).map(encode)),
            Self::NextLayer => (META, NEXT_LAYER, Some(encode(&catalog.next_layer()))),
        }
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![FORMAT];
    serde_json::to_writer(&mut bytes, value)
        .expect("records have string keys and no failing parts");
    bytes
}

/// The open index. Its file lock keeps a second daemon out.
pub(crate) struct Index {
    path: PathBuf,
    /// `None` after a failed write, until the file can be opened again.
    database: Option<Database>,
    /// Rows that may differ from the catalog. A failed commit may still have reached the disk, so its rows stay here.
    dirty: BTreeSet<Key>,
}

impl Index {
    pub(crate) fn open(path: &Path) -> Result<Self, IndexError> {
        if is_incomplete(path).map_err(wrap)? {
            std::fs::remove_file(path).map_err(wrap)?;
        }
        if !path.try_exists().map_err(wrap)? {
            create(path)?;
        }
        let database = Database::create(path).map_err(wrap)?;
        let transaction = database.begin_write().map_err(wrap)?;
        for table in [LAYERS, IMAGES, TAGS, DIGESTS, META] {
            transaction.open_table(table).map_err(wrap)?;
        }
        transaction.commit().map_err(wrap)?;
        Ok(Self {
            path: path.to_owned(),
            database: Some(database),
            dirty: BTreeSet::new(),
        })
    }

    pub(crate) fn read(&mut self) -> Result<Contents, IndexError> {
        let meta: BTreeMap<String, u64> = self.table(META)?;
        Ok(Contents {
            layers: self.table(LAYERS)?.into_values().collect(),
            images: self.table(IMAGES)?.into_values().collect(),
            tags: self.table(TAGS)?,
            digests: self.table(DIGESTS)?,
            next_layer: meta.get(NEXT_LAYER).copied().unwrap_or(0),
        })
    }

    /// Applies `changes` to a copy of `catalog`, writes all of them or none, and returns the copy. They are durable when
    /// this returns.
    pub(crate) fn write(
        &mut self,
        catalog: &Catalog,
        changes: Vec<Change>,
    ) -> Result<Catalog, IndexError> {
        self.dirty.extend(changes.iter().map(Key::of));
        let is_removal = changes.iter().any(Change::is_removal);
        let mut next = catalog.clone();
        next.apply(changes);
        let reserve = self.path.with_extension("reserve");
        let mut written = self.flush_or_reopen(&next);
        if written.is_err() && is_removal && std::fs::remove_file(&reserve).is_ok() {
            written = self.flush_or_reopen(&next);
        }
        written?;
        self.dirty.clear();
        restore_reserve(&reserve);
        Ok(next)
    }

    fn flush_or_reopen(&mut self, catalog: &Catalog) -> Result<(), IndexError> {
        let written = self.flush(catalog);
        if written.is_err() {
            // redb refuses all work after an I/O error until it is opened again. If that fails too, the next write retries.
            self.database = None;
            self.database = Database::open(&self.path).ok();
        }
        written
    }

    fn flush(&mut self, catalog: &Catalog) -> Result<(), IndexError> {
        let transaction = self.database()?.begin_write().map_err(wrap)?;
        for key in &self.dirty {
            let (table, key, value) = key.row(catalog);
            let mut table = transaction.open_table(table).map_err(wrap)?;
            let stored = table
                .get(key)
                .map_err(wrap)?
                .map(|row| row.value().to_vec());
            // An unchanged row must not need disk space.
            if stored == value {
                continue;
            }
            match value {
                Some(value) => table.insert(key, value.as_slice()).map_err(wrap)?,
                None => table.remove(key).map_err(wrap)?,
            };
        }
        transaction.commit().map_err(wrap)
    }

    fn database(&mut self) -> Result<&Database, IndexError> {
        let database = match self.database.take() {
            Some(database) => database,
            None => Database::open(&self.path).map_err(wrap)?,
        };
        Ok(self.database.insert(database))
    }

    fn table<T: DeserializeOwned>(
        &mut self,
        table: Table,
    ) -> Result<BTreeMap<String, T>, IndexError> {
        let transaction = self.database()?.begin_read().map_err(wrap)?;
        let table = transaction.open_table(table).map_err(wrap)?;
        let mut rows = BTreeMap::new();
        for row in table.iter().map_err(wrap)? {
            let (key, value) = row.map_err(wrap)?;
            let key = key.value().to_owned();
            if key == FENCE {
                continue;
            }
            let value = match value.value().split_first() {
                Some((&FORMAT, json)) => serde_json::from_slice(json).ok(),
                _ => None,
            };
            let value = value.ok_or_else(|| IndexError::Format(key.clone()))?;
            rows.insert(key, value);
        }
        Ok(rows)
    }
}

/// Creates the reserve if it is missing and there is space for it.
fn restore_reserve(path: &Path) {
    if let Ok(file) = File::create_new(path)
        && fallocate(file, FallocateFlags::empty(), 0, RESERVE_BYTES).is_err()
    {
        // The next write tries again.
        let _ = std::fs::remove_file(path);
    }
}

/// Creates an index under a temporary name and renames it when complete, because a crash during
/// creation leaves a file that cannot be opened.
fn create(path: &Path) -> Result<(), IndexError> {
    let root = path.parent().unwrap_or_else(|| Path::new("."));
    let temporary = root.join("tmp");
    std::fs::create_dir_all(&temporary).map_err(wrap)?;
    let new = temporary.join(format!("index-{}", std::process::id()));
    match std::fs::remove_file(&new) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(wrap(e)),
        _ => drop(Database::create(&new).map_err(wrap)?),
    }
    let named = renameat_with(CWD, &new, CWD, path, RenameFlags::NOREPLACE);
    // Another daemon may have created the index first. The file lock decides which one uses it.
    if !path.try_exists().map_err(wrap)? {
        named.map_err(|e| wrap(io::Error::from(e)))?;
    }
    File::open(root)
        .and_then(|root| root.sync_all())
        .map_err(wrap)
}

/// Whether `path` is an incomplete index from an older release that was killed during its first
/// start: the first bytes are written last. An index that lost them in another way has layers next
/// to it.
fn is_incomplete(path: &Path) -> io::Result<bool> {
    let mut first = [0; 9];
    match File::open(path).and_then(|mut file| file.read_exact(&mut first)) {
        Ok(()) if first == [0; 9] => {}
        Ok(()) => return Ok(false),
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => {}
        Err(e) => return Err(e),
    }
    match std::fs::read_dir(path.with_file_name("layers")) {
        Ok(mut layers) => Ok(layers.next().is_none()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(e) => Err(e),
    }
}

fn wrap(error: impl Into<redb::Error>) -> IndexError {
    IndexError::Database(Box::new(error.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blank_image_database_is_recreated_only_in_an_empty_store() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("index.redb");
        for left in [0, 5, 4096] {
            std::fs::write(&path, vec![0; left]).unwrap();
            drop(Index::open(&path).unwrap());
            assert_eq!(
                std::fs::read_dir(dir.path().join("tmp")).unwrap().count(),
                0
            );
        }
        std::fs::create_dir_all(dir.path().join("layers/1")).unwrap();
        drop(Index::open(&path).unwrap());
        std::fs::write(&path, [0; 4096]).unwrap();
        assert!(Index::open(&path).is_err());
        assert_eq!(std::fs::read(&path).unwrap(), [0; 4096]);
    }

    #[test]
    fn the_marker_row_of_an_earlier_release_is_not_read_as_a_layer() {
        let dir = tempfile::tempdir().unwrap();
        let mut index = Index::open(&dir.path().join("index.redb")).unwrap();
        let digest = Digest::of(FENCE.as_bytes());
        let blob = serde_json::json!({"digest": digest, "size": 0});
        let marker =
            serde_json::json!({"diff_id": digest, "short": "format-2", "size": 0, "blob": blob});
        let transaction = index.database().unwrap().begin_write().unwrap();
        transaction
            .open_table(LAYERS)
            .unwrap()
            .insert(FENCE, &*encode(&marker))
            .unwrap();
        transaction.commit().unwrap();

        assert_eq!(index.read().unwrap().layers, []);
    }
}
