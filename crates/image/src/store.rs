//! [`ImageStore`]: opens the store, applies catalog changes, and sweeps unused content.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use jiff::Timestamp;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;

use crate::{
    blobs::Blobs,
    build_cache,
    catalog::{Catalog, Change, LookupError},
    digest::ImageId,
    document::ImageDocument,
    hello,
    image::Image,
    import::ImportError,
    index::{Index, IndexError},
    layers,
    lease::{Lease, Leases},
    locks::{KeyedLocks, PinSet, Pins},
    reference::{ParseReferenceError, Reference},
    registry::{Registry, RegistryConfig, RegistryConfigError},
    unpack::{self, UnpackLimits, tree::remove_tree},
};

/// The number of concurrent layer downloads in the store, Docker's `max-concurrent-downloads`.
const DOWNLOADS: usize = 3;

/// The settings of a store.
#[derive(Debug, Clone)]
pub struct ImageConfig {
    /// Everything is below this directory, which must be on one filesystem that has xattrs.
    pub root: PathBuf,
    pub limits: UnpackLimits,
    pub registry: RegistryConfig,
    /// Flush a layer's files before its directory is renamed; see the crate's documentation.
    /// Disable this only for tests and temporary stores.
    pub sync_layers: bool,
}

impl ImageConfig {
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self {
            root: root.into(),
            limits: UnpackLimits::default(),
            registry: RegistryConfig::default(),
            sync_layers: true,
        }
    }
}

/// The store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("failed to {action} {path}")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("failed to open the image store in {root}")]
    Index {
        root: PathBuf,
        #[source]
        source: IndexError,
    },
    #[error("invalid registry settings")]
    Registry(#[from] RegistryConfigError),
    #[error("failed to create the built-in image")]
    Hello(#[source] ImportError),
}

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
    pub(crate) layer_locks: KeyedLocks,
    pub(crate) downloads: Semaphore,
    pub(crate) unpackers: Arc<Semaphore>,
    catalog: RwLock<Arc<Catalog>>,
    /// Held for a whole update, so that changes are always computed from the catalog that they are
    /// applied to.
    index: Mutex<Index>,
}

impl ImageStore {
    /// Opens or creates the store in `config.root`. Deletes the leftovers of a crash, restores missing layers, and
    /// creates the built-in image.
    pub async fn open(config: ImageConfig) -> Result<Self, OpenError> {
        tokio::task::spawn_blocking(move || Self::open_blocking(config))
            .await
            .expect("opening does not panic")
    }

    /// Returns the directory that [`Image::lower`] is relative to.
    pub fn layers_dir(&self) -> &Path {
        &self.inner.layers_dir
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
        self.inner.leases.acquire(container, find).await
    }

    /// All images, newest first.
    pub fn list(&self) -> Vec<Arc<Image>> {
        let catalog = self.inner.catalog();
        let kept = build_cache::step_ids(&catalog);
        let mut images: Vec<_> = catalog
            .stored_images()
            .filter(|image| !kept.contains(&image.record.id))
            .filter_map(|image| catalog.image(&image.record.id))
            .collect();
        // Reproducible builds share a creation time.
        images.sort_by_key(|image| std::cmp::Reverse((image.created, image.tagged_at)));
        images
    }

    /// Tags the image `source` as `target`, moving the tag if another image has it.
    pub async fn tag(&self, source: &str, target: &str) -> Result<(), TagError> {
        let target = Reference::parse_target(target)?;
        if target.digest().is_some() {
            return Err(TagError::Digest);
        }
        let key = target
            .with_default_tag()
            .tag_key()
            .expect("a default tag was added");
        let source = source.to_owned();
        self.blocking(move |inner| {
            inner.update(|catalog| {
                let id = catalog.find(&source)?.clone();
                Ok::<_, TagError>((tag_changes(catalog, &id, key), ()))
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

    fn open_blocking(config: ImageConfig) -> Result<Self, OpenError> {
        let ImageConfig {
            root,
            limits,
            registry,
            sync_layers,
        } = config;
        let io_error = |action, path: &Path, source| OpenError::Io {
            action,
            path: path.to_owned(),
            source,
        };
        let index_error = |source| OpenError::Index {
            root: root.clone(),
            source,
        };
        let layers_dir = root.join("layers");
        std::fs::create_dir_all(&layers_dir).map_err(|e| io_error("create", &layers_dir, e))?;
        private(&root).map_err(|e| io_error("restrict access to", &root, e))?;
        // First, because the index's lock keeps out a second daemon.
        let mut index = Index::open(&root.join("index.redb")).map_err(index_error)?;
        let contents = index.read().map_err(index_error)?;
        let blobs = Blobs::open(&root).map_err(|e| io_error("create", &root, e))?;
        empty_directory(blobs.temporary()).map_err(|e| io_error("empty", blobs.temporary(), e))?;

        let mut catalog = Catalog::default();
        let mut changes = vec![Change::SetNextLayer(contents.next_layer)];
        changes.extend(contents.layers.into_iter().map(|mut layer| {
            // Older releases stored the opaque flag only on the directory.
            layer.opaque |= unpack::hides_all(&layers_dir.join(&layer.short));
            Change::PutLayer(layer)
        }));
        let mut lost = Vec::new();
        for record in contents.images {
            let document = blobs
                .read(&record.id.0)
                .ok()
                .filter(|raw| ImageId(crate::Digest::of(raw)) == record.id);
            if let Some(Ok(document)) = document.map(|raw| ImageDocument::parse(&raw)) {
                changes.push(Change::PutImage(record, document));
            } else {
                // Its names are dropped later, with those of other damaged images.
                tracing::warn!(image.id = %record.id, "removing an image because its configuration is missing");
                lost.push(Change::DropImage(record.id));
            }
        }
        changes.extend(
            contents
                .tags
                .into_iter()
                .map(|(key, id)| Change::SetTag(key, id)),
        );
        changes.extend(
            contents
                .digests
                .into_iter()
                .map(|(key, id)| Change::SetDigest(key, id)),
        );
        catalog.apply(changes);
        // This also updates the format of an older store. The daemon must start on a full disk, so a failure is left
        // to the next write.
        if let Err(error) = index.write(&catalog, lost) {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(error, "failed to update the image index");
        }

        let unpackers = std::thread::available_parallelism().map_or(2, usize::from);
        let inner = Arc::new(Inner {
            layers_dir,
            blobs,
            limits,
            sync_layers,
            registry: Registry::new(registry)?,
            pins: Arc::default(),
            leases: Leases::default(),
            layer_locks: KeyedLocks::default(),
            downloads: Semaphore::new(DOWNLOADS),
            unpackers: Arc::new(Semaphore::new(unpackers)),
            catalog: RwLock::new(Arc::new(catalog)),
            index: Mutex::new(index),
        });
        layers::heal(&inner).map_err(index_error)?;
        hello::ensure(&inner).map_err(OpenError::Hello)?;
        inner.sweep();
        Ok(Self { inner })
    }
}

impl Inner {
    /// Returns the current catalog.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.read())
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
        }
        Ok(answer)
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

/// Returns the changes that tag `id` as `key` and record the time.
pub(crate) fn tag_changes(catalog: &Catalog, id: &ImageId, key: String) -> Vec<Change> {
    if catalog.tag(&key) == Some(id) {
        return Vec::new();
    }
    let mut changes = vec![Change::SetTag(key, id.clone())];
    if let Some(stored) = catalog.stored(id) {
        let mut record = stored.record.clone();
        record.tagged_at = now_nanos();
        record.removed = false;
        changes.push(Change::PutImage(record, stored.document.clone()));
    }
    changes
}

/// Nanoseconds since the epoch.
pub(crate) fn now_nanos() -> i64 {
    i64::try_from(Timestamp::now().as_nanosecond()).unwrap_or(i64::MAX)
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

    /// Skips the sweep, because the index references everything that the operation created.
    pub(crate) fn left_nothing(&self) {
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

/// Restricts the store to root, because layers contain set-id programs and untrusted names.
fn private(root: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    std::fs::set_permissions(root, std::fs::Permissions::from_mode(0o700))
}

fn empty_directory(path: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(path)? {
        remove_tree(&entry?.path())?;
    }
    Ok(())
}
