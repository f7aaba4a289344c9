//! Opens the store, and repairs it after an unclean shutdown.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::{Mutex, RwLock};
use shoal_fs::remove_tree;
use tokio::sync::{Semaphore, watch};

use crate::{
    blobs::Blobs,
    catalog::{Catalog, Change},
    digest::{Digest, ImageId},
    document::ImageDocument,
    hello,
    import::ImportError,
    index::{Index, IndexError},
    layers,
    lease::Leases,
    locks::KeyedLocks,
    registry::{Registry, RegistryConfig, RegistryConfigError},
    store::{ImageStore, Inner},
    unpack::{self, UnpackLimits},
};

/// The number of concurrent layer downloads in the store, Docker's `max-concurrent-downloads`.
const DOWNLOADS: usize = 3;

/// The settings of a store.
#[derive(Debug, Clone)]
pub struct ImageConfig {
    /// The store's root directory. It must be on a single filesystem that supports extended attributes.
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

impl ImageStore {
    /// Opens or creates the store in `config.root`. Deletes the leftovers of a crash, restores missing layers, and
    /// creates the built-in image.
    pub async fn open(config: ImageConfig) -> Result<Self, OpenError> {
        tokio::task::spawn_blocking(move || Self::open_blocking(config))
            .await
            .expect("opening does not panic")
    }

    fn open_blocking(config: ImageConfig) -> Result<Self, OpenError> {
        let root = config.root;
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
        // Open the index first, because its lock excludes a second daemon.
        let mut index = Index::open(&root.join("index.redb")).map_err(index_error)?;
        let contents = index.read().map_err(index_error)?;
        let blobs = Blobs::open(&root).map_err(|e| io_error("create", &root, e))?;
        empty_directory(blobs.temporary()).map_err(|e| io_error("empty", blobs.temporary(), e))?;

        let mut catalog = Catalog::default();
        let mut changes = vec![Change::SetNextLayer(contents.next_layer)];
        changes.extend(contents.layers.into_iter().map(|mut layer| {
            // Older releases did not store the opaque flag in the index, so also read it from the layer's directory.
            layer.opaque |= unpack::hides_all(&layers_dir.join(&layer.short));
            Change::PutLayer(layer)
        }));
        let mut lost = Vec::new();
        for record in contents.images {
            let document = blobs
                .read(&record.id.0)
                .ok()
                .filter(|raw| ImageId(Digest::of(raw)) == record.id);
            if let Some(Ok(document)) = document.map(|raw| ImageDocument::parse(&raw)) {
                changes.push(Change::PutImage(record, document));
            } else {
                // The image's names are removed later, together with those of other damaged images.
                tracing::warn!(image.id = %record.id, "removing an image because its configuration is missing");
                lost.push(Change::DropImage(record.id));
            }
        }
        for (key, id) in contents.tags {
            changes.push(Change::SetTag(key, id));
        }
        for (key, id) in contents.digests {
            changes.push(Change::SetDigest(key, id));
        }
        catalog.apply(changes);
        // The daemon must start even on a full disk, so after a failure the next write tries again.
        if let Err(error) = index.write(&catalog, lost) {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(error, "failed to update the image index");
        }

        let unpackers = std::thread::available_parallelism().map_or(2, usize::from);
        let inner = Arc::new(Inner {
            layers_dir,
            blobs,
            limits: config.limits,
            sync_layers: config.sync_layers,
            registry: Registry::new(config.registry)?,
            pins: Arc::default(),
            leases: Leases::default(),
            claims: Mutex::default(),
            layer_locks: KeyedLocks::default(),
            downloads: Semaphore::new(DOWNLOADS),
            pull_activity: 0.into(),
            unpackers: Arc::new(Semaphore::new(unpackers)),
            catalog: RwLock::new(Arc::new(catalog)),
            changed: watch::Sender::new(()),
            index: Mutex::new(index),
        });
        layers::repair(&inner).map_err(index_error)?;
        hello::ensure(&inner).map_err(OpenError::Hello)?;
        inner.sweep();
        Ok(Self { inner })
    }
}

/// Restricts the store to root, because layers contain set-id programs and untrusted names.
fn private(root: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    std::fs::set_permissions(root, std::fs::Permissions::from_mode(0o700))
}

fn empty_directory(path: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(path)? {
        let path = entry?.path();
        if let Err(error) = remove_tree(&path) {
            tracing::warn!(path = %path.display(), %error, "failed to remove temporary files");
        }
    }
    Ok(())
}
