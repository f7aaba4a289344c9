//! The build cache: stores the layers that build steps produce, and assembles images from them.
//!
//! A cached step is stored as an image without a configuration, under a name that is not a valid reference. It is not listed as
//! an image, and is kept until [`ImageStore::forget_steps`] removes it.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use serde_json::json;

use crate::{
    blobs::TemporaryPath,
    catalog::{Catalog, Change, LayerRecord, STEP_PREFIX},
    commit::{CommitError, add_layer},
    digest::{Digest, ImageId},
    image::Image,
    image_index,
    index::IndexError,
    platform::{Platform, host_architecture},
    record::{Names, RecordError, record_image},
    reference::{ParseReferenceError, Reference},
    store::{ImageStore, Inner, Operation},
};

/// The subdirectory of the store that holds the mounts of `RUN --mount=type=cache`.
const CACHES: &str = "caches";

/// An image could not be assembled.
#[derive(Debug, thiserror::Error)]
pub enum AssembleError {
    #[error(transparent)]
    Reference(#[from] ParseReferenceError),
    #[error("refusing to create a tag with a digest reference")]
    Digest,
    #[error("failed to store the index of the platforms")]
    Platforms(#[source] io::Error),
    #[error("failed to record the image")]
    Record(#[from] RecordError),
}

/// A build's handle to the image store. Layers that the build uses are kept until the handle is dropped, even if their images
/// are removed.
pub struct BuildStore {
    pub(crate) images: ImageStore,
    pub(crate) operation: Arc<Operation>,
    last_pinned: Mutex<Vec<Digest>>,
    /// See [`Self::for_stack`].
    stack: String,
    is_deployment: bool,
}

/// A temporary path on the store's file system. Its content is deleted on drop, or at the next start.
pub struct Scratch(Option<TemporaryPath>);

impl Scratch {
    pub fn path(&self) -> &Path {
        self.0.as_ref().expect("a path until it is dropped").path()
    }
}

impl Drop for Scratch {
    /// Deletes in the background, because there may be many files.
    fn drop(&mut self) {
        let path = self.0.take();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || drop(path));
        }
    }
}

impl ImageStore {
    /// Returns a handle to the store for one build. This must be called inside a Tokio runtime.
    pub fn build_store(&self) -> BuildStore {
        BuildStore {
            images: self.clone(),
            operation: Arc::new(Operation::new(&self.inner)),
            last_pinned: Mutex::default(),
            stack: String::new(),
            is_deployment: false,
        }
    }

    /// Returns a new temporary path that does not exist yet.
    pub fn scratch(&self) -> Scratch {
        Scratch(Some(self.inner.blobs.temporary_path("build")))
    }

    /// Creates an unlinked temporary file on the store's file system.
    pub fn spool(&self) -> io::Result<File> {
        let path = self.inner.blobs.temporary_path("spool");
        let spool = File::create_new(path.path());
        std::fs::remove_file(path.path())?;
        spool
    }

    /// Returns the parent directory of the cache mounts.
    pub fn caches_dir(&self) -> PathBuf {
        let root = self.inner.layers_dir.parent();
        root.unwrap_or(&self.inner.layers_dir).join(CACHES)
    }

    /// Returns when a step or an evictable image was last used. This is the modification time of its configuration, which
    /// avoids a write to the index.
    pub fn last_used(&self, step: &Image) -> jiff::Timestamp {
        let modified =
            std::fs::metadata(self.inner.blobs.path(&step.id.0)).and_then(|file| file.modified());
        modified
            .ok()
            .and_then(|at| at.try_into().ok())
            .unwrap_or_default()
    }

    /// Lists the cached steps, least recently used first.
    pub fn steps(&self) -> Vec<Arc<Image>> {
        let mut steps = self.inner.catalog().images(true);
        steps.sort_by_cached_key(|step| (self.last_used(step), step.created));
        steps
    }

    /// Removes cached steps, and deletes their layers unless an image uses them.
    pub async fn forget_steps(&self, steps: Vec<ImageId>) -> Result<(), IndexError> {
        self.blocking(move |inner| {
            inner.apply(|catalog| {
                let known = steps.iter().filter(|id| catalog.is_step(id));
                known.flat_map(|id| forgotten(catalog, id)).collect()
            })?;
            inner.sweep();
            Ok(())
        })
        .await
    }
}

impl BuildStore {
    /// Keeps the layers of an image for this build, even if the image is removed. Returns `None` if
    /// it was already removed.
    pub fn hold(&self, id: &ImageId) -> Option<Arc<Image>> {
        let catalog = self.images.inner.catalog();
        let stored = catalog.stored(id)?;
        self.pin(stored.document.diff_ids());
        if let Some(cover) = &stored.record.cover {
            self.operation.pins.add(cover);
        }
        self.images.inner.catalog().image(id)
    }

    /// Like [`Self::hold`], for another platform of a multi-platform image that was built or loaded on this node.
    pub async fn hold_platform(
        &self,
        id: &ImageId,
        wanted: &Platform,
    ) -> io::Result<Option<Arc<Image>>> {
        let (operation, id, wanted) = (self.operation.clone(), id.clone(), wanted.clone());
        let unpack =
            move |inner: &Arc<Inner>| image_index::unpack_platform(inner, &operation, &id, &wanted);
        let unpacked = self.images.blocking(unpack).await?;
        Ok(unpacked.and_then(|id| self.hold(&id)))
    }

    /// Protects layers from deletion during this build. Leading layers that the previous call already protected are skipped.
    fn pin(&self, layers: &[Digest]) {
        let mut last = self.last_pinned.lock();
        let shared = last.iter().zip(layers).take_while(|(a, b)| a == b).count();
        last.truncate(shared);
        for layer in &layers[shared..] {
            self.operation.pins.add(layer);
            last.push(layer.clone());
        }
    }

    /// Returns the cached step with this key.
    pub fn step(&self, key: &str) -> Option<Arc<Image>> {
        let catalog = self.images.inner.catalog();
        let id = catalog.tag(&format!("{STEP_PREFIX}{key}"))?;
        self.images.inner.note_use(id);
        self.hold(id)
    }

    /// Locks the step with this key, waiting until no other stage or build is working on it.
    pub async fn claim(&self, key: &str) -> tokio::sync::OwnedMutexGuard<()> {
        let locks = &self.images.inner.layer_locks;
        locks.acquire(&Digest::of(key.as_bytes())).await
    }

    /// Adds a step to the cache. The step's layers are `below`, followed by the OCI layer archive that `write` produces, unless
    /// that archive is empty. Keys that are equal up to the slash name versions of the same step, and these versions share
    /// unchanged files.
    pub async fn keep(
        &self,
        key: &str,
        below: Vec<Digest>,
        write: impl FnOnce(&mut File) -> io::Result<()> + Send + 'static,
    ) -> Result<Arc<Image>, CommitError> {
        self.keep_as_of(key, below, jiff::Timestamp::now(), write)
            .await
    }

    /// Like [`Self::keep`], with a given creation time.
    pub async fn keep_as_of(
        &self,
        key: &str,
        below: Vec<Digest>,
        created: jiff::Timestamp,
        write: impl FnOnce(&mut File) -> io::Result<()> + Send + 'static,
    ) -> Result<Arc<Image>, CommitError> {
        let (operation, name) = (self.operation.clone(), format!("{STEP_PREFIX}{key}"));
        let similar = self.base_for(key);
        let id = self
            .images
            .blocking(move |inner| {
                let own = add_layer(inner, &operation, similar.as_deref(), write)?;
                let layers: Vec<Digest> = below.into_iter().chain(own).collect();
                let (architecture, _) = host_architecture();
                let document = json!({
                    "architecture": architecture,
                    "os": "linux",
                    "created": created.to_string(),
                    "comment": name,
                    "rootfs": {"type": "layers", "diff_ids": layers},
                });
                let raw = serde_json::to_vec(&document).expect("a JSON value is serializable");
                // Replace an earlier result of this step.
                inner.update(|catalog| {
                    let before = catalog.tag(&name).map(|before| forgotten(catalog, before));
                    Ok::<_, RecordError>((before.unwrap_or_default(), ()))
                })?;
                let id = record_image(inner, &raw, &operation.pins, Names::tag(Some(name)))?;
                Ok::<_, CommitError>(id)
            })
            .await?;
        Ok(self.images.get(id.as_str())?)
    }

    /// Returns the base layer that holds the shared files of a step's latest version, and protects that layer from deletion.
    fn base_for(&self, key: &str) -> Option<Arc<LayerRecord>> {
        let family = format!("{STEP_PREFIX}{}/", key.split_once('/')?.0);
        let catalog = self.images.inner.catalog();
        let tags = catalog.tags().filter(|tag| tag.starts_with(&family));
        let versions = tags.filter_map(|tag| catalog.stored(catalog.tag(tag)?));
        let latest = versions.max_by_key(|version| version.record.tagged_at)?;
        let top = catalog.layer(latest.document.diff_ids().last()?)?;
        let base = top.base.as_ref().unwrap_or(&top.diff_id);
        self.operation.pins.add(base);
        // Look the layer up again, because it may have been deleted or recreated before it was pinned.
        let base = self.images.inner.catalog().layer(base).cloned();
        base.filter(|base| base.base.is_none())
    }

    /// Marks the images that this build creates as those of `stack`, which are removed with it.
    /// Those of a deployment are also [evictable](ImageStore::evictable).
    #[must_use]
    pub fn for_stack(mut self, stack: &str, is_deployment: bool) -> Self {
        self.is_deployment = is_deployment;
        stack.clone_into(&mut self.stack);
        self
    }

    /// Records an image with this configuration, and tags it with `names`. For a multi-platform image, `index` has the
    /// configurations of all platforms, including this one. This build must have pinned all their layers.
    pub async fn assemble(
        &self,
        configuration: Vec<u8>,
        index: Vec<(Platform, Vec<u8>)>,
        names: &[String],
    ) -> Result<ImageId, AssembleError> {
        let tags = names.iter().map(|name| {
            let tag = Reference::parse(name)?.into_tag_key();
            tag.ok_or(AssembleError::Digest)
        });
        let tags: Vec<String> = tags.collect::<Result<_, _>>()?;
        let operation = self.operation.clone();
        let deployed_for = self.is_deployment.then(|| self.stack.clone());
        let mut stored = Names {
            deployed_for: deployed_for.clone(),
            built_for: self.stack.clone(),
            ..Names::default()
        };
        if !index.is_empty() {
            let operation = operation.clone();
            let work = move |inner: &Arc<Inner>| image_index::store(inner, &operation, &index);
            stored.manifests = self
                .images
                .blocking(work)
                .await
                .map_err(AssembleError::Platforms)?;
        }
        // Block removals until the image is tagged, because a prune would remove an untagged image.
        let no_removal = self.images.inner.leases.block_removals().await;
        self.images
            .blocking(move |inner| {
                let _no_removal = no_removal;
                let id = record_image(inner, &configuration, &operation.pins, stored)?;
                for tag in tags {
                    let names = Names {
                        deployed_for: deployed_for.clone(),
                        ..Names::tag(Some(tag))
                    };
                    record_image(inner, &configuration, &operation.pins, names)?;
                }
                Ok(id)
            })
            .await
    }
}

fn forgotten(catalog: &Catalog, id: &ImageId) -> Vec<Change> {
    let names = catalog
        .tags_of(id)
        .map(|tag| Change::DropTag(tag.to_owned()));
    names.chain([Change::DropImage(id.clone())]).collect()
}
