//! [`ImageStore`]: looks up images, applies catalog changes, and sweeps unused content.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use parking_lot::{Mutex, RwLock};
use tokio::sync::{Semaphore, watch};

use crate::{
    blobs::Blobs,
    catalog::{Catalog, Change, Descriptor, LookupError},
    digest::ImageId,
    disk_space::DiskSpace,
    evict::Claims,
    image::Image,
    index::{Index, IndexError},
    lease::{Lease, Leases},
    locks::{KeyedLocks, PinSet, Pins},
    reference::{ParseReferenceError, Reference},
    registry::Registry,
    unpack::UnpackLimits,
};

/// Tagging failed. The messages are Docker's.
#[derive(Debug, thiserror::Error)]
pub enum TagError {
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error(transparent)]
    Reference(#[from] ParseReferenceError),
    #[error("refusing to create a tag with a digest reference")]
    Digest,
    #[error("failed to tag the image")]
    Index(#[from] IndexError),
}

/// The image store of a node. Clones share it.
#[derive(Clone)]
pub struct ImageStore {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) layers_dir: PathBuf,
    pub(crate) blobs: Blobs,
    pub(crate) limits: UnpackLimits,
    pub(crate) sync_layers: bool,
    pub(crate) registry: Registry,
    pub(crate) pins: Arc<Pins>,
    pub(crate) leases: Leases,
    pub(crate) claims: Mutex<Claims>,
    pub(crate) layer_locks: KeyedLocks,
    pub(crate) downloads: Semaphore,
    /// Incremented whenever a pull downloads or unpacks more of a layer.
    pub(crate) pull_activity: AtomicU64,
    pub(crate) unpackers: Arc<Semaphore>,
    pub(crate) catalog: RwLock<Arc<Catalog>>,
    /// Notified after the catalog has changed.
    pub(crate) changed: watch::Sender<()>,
    /// Held for a whole update, so that changes are always computed from the catalog that they are
    /// applied to.
    pub(crate) index: Mutex<Index>,
}

impl ImageStore {
    /// Returns the directory that [`Image::lower`] is relative to.
    pub fn layers_dir(&self) -> &Path {
        &self.inner.layers_dir
    }

    /// Measures the file system of the store.
    pub fn disk_space(&self) -> std::io::Result<DiskSpace> {
        DiskSpace::of(&self.inner.layers_dir)
    }

    /// Finds an image by reference, `name@digest`, full id or unique prefix of an id.
    pub fn get(&self, name_or_id: &str) -> Result<Arc<Image>, LookupError> {
        let catalog = self.inner.catalog();
        let id = catalog.find(name_or_id)?;
        catalog
            .image(id)
            .ok_or_else(|| LookupError::NotFound(name_or_id.to_owned()))
    }

    /// Finds an image as [`Self::get`] does, and leases it to a container that is being created.
    pub async fn lease(&self, name_or_id: &str, container: &str) -> Result<Lease, LookupError> {
        let find = || self.get(name_or_id);
        let lease = self.inner.leases.acquire(container, find).await?;
        if self.inner.catalog().is_evictable(&lease.id) {
            // The caller's thread must not wait for a stalled disk.
            let (inner, id) = (Arc::clone(&self.inner), lease.id.clone());
            tokio::task::spawn_blocking(move || inner.note_use(&id));
        }
        Ok(lease)
    }

    /// Notifies the receiver whenever images or their names change.
    pub fn watch(&self) -> watch::Receiver<()> {
        self.inner.changed.subscribe()
    }

    /// All images, newest first.
    pub fn list(&self) -> Vec<Arc<Image>> {
        let mut images = self.inner.catalog().images(false);
        // Reproducible builds share a creation time.
        images.sort_by_key(|image| std::cmp::Reverse((image.created, image.tagged_at)));
        images
    }

    /// Tags the image `source` as `target`, moving the tag if another image has it.
    pub async fn tag(&self, source: &str, target: &str) -> Result<(), TagError> {
        let key = Reference::parse_target(target)?
            .into_tag_key()
            .ok_or(TagError::Digest)?;
        let source = source.to_owned();
        self.blocking(move |inner| {
            inner.update(|catalog| {
                let id = catalog.find(&source)?.clone();
                Ok::<_, TagError>((catalog.tag_changes(&id, key), ()))
            })
        })
        .await
    }

    /// Runs `work` on a blocking thread.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<Inner>) -> T + Send + 'static,
    ) -> T {
        let inner = Arc::clone(&self.inner);
        tokio::task::spawn_blocking(move || work(&inner))
            .await
            .expect("store work does not panic")
    }
}

impl Inner {
    /// Returns the current catalog.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.read())
    }

    /// Records that an image or a cached step is used now. If this fails, it is only removed sooner.
    pub(crate) fn note_use(&self, id: &ImageId) {
        let file = self.blobs.open_blob(&id.0);
        let _ = file.and_then(|file| file.set_modified(jiff::Timestamp::now().into()));
    }

    /// Computes changes from the current catalog, writes them, then publishes them. Blocks on disk
    /// I/O.
    pub(crate) fn update<T, E: From<IndexError>>(
        &self,
        decide: impl FnOnce(&Catalog) -> Result<(Vec<Change>, T), E>,
    ) -> Result<T, E> {
        let mut index = self.index.lock();
        let current = self.catalog();
        let (changes, answer) = decide(&current)?;
        if !changes.is_empty() {
            let next = index.write(&current, changes)?;
            *self.catalog.write() = Arc::new(next);
            self.changed.send_replace(());
        }
        Ok(answer)
    }

    /// Like [`Self::update`], for changes that cannot be rejected and have no result.
    pub(crate) fn apply(
        &self,
        decide: impl FnOnce(&Catalog) -> Vec<Change>,
    ) -> Result<(), IndexError> {
        self.update(|catalog| Ok((decide(catalog), ())))
    }

    /// Deletes unused layers and blobs. Errors are logged, and the next sweep or start tries again.
    pub(crate) fn sweep(&self) {
        let mut trash = Vec::new();
        {
            let pins = self.pins.freeze();
            let swept = self.update(|catalog| {
                let unused = catalog.unused_layers(pins.keys());
                let changes = unused
                    .iter()
                    .map(|layer| Change::DropLayer(layer.diff_id.clone()))
                    .collect();
                Ok::<_, IndexError>((changes, unused))
            });
            match swept {
                Ok(unused) => {
                    for layer in unused {
                        let temporary = self.blobs.temporary_path("removed");
                        let directory = self.layers_dir.join(&layer.short);
                        match std::fs::rename(&directory, temporary.path()) {
                            Ok(()) => trash.push(temporary),
                            Err(error) => {
                                tracing::warn!(path = %directory.display(), %error, "failed to remove a layer");
                            }
                        }
                    }
                }
                Err(error) => tracing::warn!(%error, "failed to remove unused layers"),
            }
            let needed = self.catalog().needed_blobs();
            match self.blobs.list() {
                Ok((present, _)) => {
                    for digest in present {
                        if !needed.contains(&digest)
                            && !pins.contains_key(&digest)
                            && let Err(error) = self.blobs.delete(&digest)
                        {
                            tracing::warn!(%digest, %error, "failed to remove a blob");
                        }
                    }
                }
                Err(error) => tracing::warn!(%error, "failed to list blobs"),
            }
        }
        // Deleting many files is slow, so it happens outside the locks.
        drop(trash);
    }
}

/// A running operation and its pins. Dropping it starts a sweep, which deletes content left over by an error, a
/// duplicate or a cancellation.
pub(crate) struct Operation {
    inner: Arc<Inner>,
    pub(crate) pins: PinSet,
    needs_sweep: AtomicBool,
}

impl Operation {
    pub(crate) fn new(inner: &Arc<Inner>) -> Self {
        let pins = PinSet::new(&inner.pins);
        Self {
            inner: Arc::clone(inner),
            pins,
            needs_sweep: AtomicBool::new(true),
        }
    }

    /// Stores a document as a blob, and pins it. Blocks.
    pub(crate) fn put_blob(&self, media_type: &str, raw: &[u8]) -> std::io::Result<Descriptor> {
        let blob = Descriptor::of(media_type, raw);
        self.pins.add(&blob.digest);
        self.inner.blobs.put(raw)?;
        Ok(blob)
    }

    /// Skips the sweep, because the index references everything that the operation created.
    pub(crate) fn skip_sweep(&self) {
        self.needs_sweep.store(false, Ordering::Relaxed);
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        self.pins.release();
        if !self.needs_sweep.load(Ordering::Relaxed) {
            return;
        }
        let inner = Arc::clone(&self.inner);
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => {
                runtime.spawn_blocking(move || inner.sweep());
            }
            Err(_) => inner.sweep(),
        }
    }
}
