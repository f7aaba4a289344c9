//! Pulling images from registries.

use std::{
    fs::File,
    io,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};

use crate::{
    catalog::Descriptor,
    digest::Digest,
    document::{DocumentError, ImageDocument},
    hello,
    image::Image,
    index::IndexError,
    layers::LayerError,
    platform::Platform,
    progress::ProgressSink,
    record::{Names, RecordError, record_image},
    reference::{ParseReferenceError, Reference},
    registry::{
        Found, Manifest, ManifestError, RegistryAuth, RegistryError, RepositoryRequest, Resolved,
        Session, choose, mirror_failed,
    },
    store::{ImageStore, Inner, Operation},
};

/// Bytes between two progress reports.
const PROGRESS_STEP: u64 = 1 << 20;

/// A pull failed. Names are unchanged, and unused content is deleted.
#[derive(Debug, thiserror::Error)]
pub enum PullError {
    #[error(transparent)]
    Reference(#[from] ParseReferenceError),
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error("failed to pull {reference}")]
    Failed {
        reference: String,
        source: PullProblem,
    },
}

/// The cause of a failed pull.
#[derive(Debug, thiserror::Error)]
pub enum PullProblem {
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error(transparent)]
    Document(#[from] DocumentError),
    #[error(transparent)]
    Layer(#[from] LayerError),
    #[error("cannot {0}")]
    Io(&'static str, #[source] io::Error),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error("failed to tag the image")]
    Tag(#[source] IndexError),
}

impl PullProblem {
    pub(crate) fn of(self, reference: &Reference) -> PullError {
        match self {
            Self::Registry(error) => error.into(),
            source => PullError::Failed {
                reference: reference.familiar(),
                source,
            },
        }
    }

    /// Whether the error is local to this node, so that another endpoint would not help.
    fn is_local(&self) -> bool {
        matches!(
            self,
            Self::Registry(RegistryError::Disk { .. })
                | Self::Io(..)
                | Self::Record(_)
                | Self::Tag(_)
                | Self::Layer(LayerError::Io { .. } | LayerError::Index(_))
        )
    }
}

/// The manifest of one image, fetched directly or through an index.
struct SelectedManifest {
    session: Session,
    /// The digest that the reference resolved to: that of an index or of the manifest itself.
    digest: Digest,
    config: Descriptor,
    layers: Vec<Descriptor>,
    manifests: Vec<Bytes>,
}

impl ImageStore {
    /// Pulls an image by tag or digest and records its name. Concurrent pulls of the same layer or
    /// image share the work. Dropping the future cancels the pull.
    pub fn pull<'a>(
        &'a self,
        reference: &'a str,
        auth: Option<RegistryAuth>,
        progress: ProgressSink,
    ) -> BoxFuture<'a, Result<Arc<Image>, PullError>> {
        self.pull_for(reference, Platform::host(), true, auth, progress)
    }

    /// Like [`ImageStore::pull`], for the given platform. Without `sets_tag`, the tag is not changed.
    pub fn pull_for<'a>(
        &'a self,
        reference: &'a str,
        platform: Platform,
        sets_tag: bool,
        auth: Option<RegistryAuth>,
        progress: ProgressSink,
    ) -> BoxFuture<'a, Result<Arc<Image>, PullError>> {
        let options = PullOptions {
            platform,
            sets_tag,
            for_task: false,
        };
        self.pull_with(reference, options, auth, progress)
    }

    /// Like [`ImageStore::pull`], but a new image is [evictable](ImageStore::evictable).
    pub fn pull_for_task<'a>(
        &'a self,
        reference: &'a str,
        auth: Option<RegistryAuth>,
        progress: ProgressSink,
    ) -> BoxFuture<'a, Result<Arc<Image>, PullError>> {
        let options = PullOptions {
            platform: Platform::host(),
            sets_tag: true,
            for_task: true,
        };
        self.pull_with(reference, options, auth, progress)
    }

    fn pull_with<'a>(
        &'a self,
        reference: &'a str,
        options: PullOptions,
        auth: Option<RegistryAuth>,
        progress: ProgressSink,
    ) -> BoxFuture<'a, Result<Arc<Image>, PullError>> {
        Box::pin(async move {
            let reference = Reference::parse(reference)?.with_default_tag();
            let pull = Pull {
                store: self.clone(),
                shown: reference.familiar(),
                operation: Arc::new(Operation::new(&self.inner)),
                reference,
                options,
                progress,
            };
            let pulled = pull.run(auth).await;
            pulled.map_err(|problem| problem.of(&pull.reference))
        })
    }
}

struct PullOptions {
    platform: Platform,
    sets_tag: bool,
    for_task: bool,
}

struct Pull {
    store: ImageStore,
    reference: Reference,
    options: PullOptions,
    shown: String,
    operation: Arc<Operation>,
    progress: ProgressSink,
}

impl Pull {
    async fn run(&self, auth: Option<RegistryAuth>) -> Result<Arc<Image>, PullProblem> {
        let digest = self.reference.digest().map(Digest::as_str);
        let named = digest.or_else(|| self.reference.tag()).unwrap_or_default();
        let pulling = format!("Pulling from {}", self.reference.path());
        if hello::serves(&self.reference) {
            let image = hello::pull(&self.store, &self.reference).await?;
            self.progress.item(named, &pulling);
            self.report_done(&image.id.0, "Image is up to date");
            return Ok(image);
        }
        let registry = &self.store.inner.registry;
        let request = RepositoryRequest {
            reference: &self.reference,
            auth,
            progress: self.progress.clone(),
        };
        let is_known = |digest: &Digest| self.stored(digest).is_some();
        let mut first_mirror = 0;
        loop {
            let found = registry
                .find(request.clone(), first_mirror, &is_known)
                .await?;
            if first_mirror == 0 {
                self.progress.item(named, &pulling);
            }
            let resolved = match found {
                Found::New(resolved) => *resolved,
                Found::Known(digest) => match self.known(&digest).await? {
                    Some(image) => return Ok(image),
                    // The image was removed concurrently, so the next attempt fetches it.
                    None => continue,
                },
            };
            // A mirror that has the manifest may still lack a blob, or serve a damaged one.
            let mirror = resolved.session.mirror();
            match (self.fetch(resolved).await, mirror) {
                (Err(error), Some(position)) if !error.is_local() => {
                    mirror_failed(&error);
                    first_mirror = position + 1;
                }
                (result, _) => return result,
            }
        }
    }

    /// Fetches the image from the endpoint that its manifest came from.
    async fn fetch(&self, resolved: Resolved) -> Result<Arc<Image>, PullProblem> {
        let digest = resolved.descriptor.digest.clone();
        if let Some(image) = self.known(&digest).await? {
            return Ok(image);
        }
        let found = self.image_manifest(resolved).await?;
        let raw = found.session.small_blob(&found.config).await?;
        let document = ImageDocument::parse(&raw)?;
        let (layers, diff_ids) = (found.layers.len(), document.diff_ids().len());
        if layers != diff_ids {
            return Err(ManifestError::LayerCount { layers, diff_ids }.into());
        }
        for layer in &found.layers {
            self.progress.item(layer.digest.short(), "Pulling fs layer");
        }
        let layers = found.layers.iter().zip(document.diff_ids());
        try_join_all(layers.map(|(blob, diff_id)| self.layer(&found.session, blob, diff_id)))
            .await?;

        let image = self.record(found, raw).await?;
        self.operation.skip_sweep();
        self.report_done(&digest, "Downloaded newer image");
        Ok(image)
    }

    fn report_done(&self, digest: &Digest, status: &str) {
        self.progress.line(format!("Digest: {digest}"));
        self.progress
            .line(format!("Status: {status} for {}", self.shown));
    }

    /// Returns the stored image for this manifest digest, if it matches the requested platform.
    fn stored(&self, digest: &Digest) -> Option<Arc<Image>> {
        let catalog = self.store.inner.catalog();
        let image = catalog.image(catalog.digest(&self.reference.digest_key(digest))?)?;
        Some(image).filter(|image| image.config.platform().fits(&self.options.platform))
    }

    /// Returns the image if its manifest is already known and all its content is present.
    async fn known(&self, digest: &Digest) -> Result<Option<Arc<Image>>, PullProblem> {
        let Some(mut image) = self.stored(digest) else {
            return Ok(None);
        };
        let (catalog, id) = (self.store.inner.catalog(), image.id.clone());
        let mut status = "Image is up to date";
        // A reference with a digest sets no tag, as in Docker.
        if let (None, Some(key)) = (self.reference.digest(), self.reference.tag_key())
            && self.options.sets_tag
            && catalog.tag(&key) != Some(&id)
        {
            status = "Downloaded newer image";
            let tagged = id.clone();
            let tag =
                move |inner: &Arc<Inner>| inner.apply(|catalog| catalog.tag_changes(&tagged, key));
            self.store.blocking(tag).await.map_err(PullProblem::Tag)?;
            image = self.store.inner.catalog().image(&id).unwrap_or(image);
        }
        if !self.options.for_task && catalog.is_evictable(&id) {
            let keep = move |inner: &Arc<Inner>| inner.apply(|catalog| catalog.keep_changes(&id));
            self.store.blocking(keep).await.map_err(PullProblem::Tag)?;
        }
        self.operation.skip_sweep();
        self.report_done(digest, status);
        Ok(Some(image))
    }

    async fn image_manifest(&self, resolved: Resolved) -> Result<SelectedManifest, PullProblem> {
        let (session, digest) = (resolved.session, resolved.descriptor.digest);
        let (mut current, mut manifests) = (resolved.manifest, vec![resolved.raw]);
        // An index may list other indexes. Two levels are enough in practice.
        for _ in 0..3 {
            match current {
                Manifest::Image { config, layers } => {
                    return Ok(SelectedManifest {
                        session,
                        digest,
                        config,
                        layers,
                        manifests,
                    });
                }
                Manifest::Index(entries) => {
                    let entry = choose(&entries, &self.options.platform)?;
                    let (_, next, raw) =
                        session.manifest_by_digest(&entry.descriptor.digest).await?;
                    manifests.push(raw);
                    current = next;
                }
            }
        }
        Err(ManifestError::Nested.into())
    }

    /// Downloads and unpacks a layer if needed.
    async fn layer(
        &self,
        session: &Session,
        blob: &Descriptor,
        diff_id: &Digest,
    ) -> Result<(), PullProblem> {
        let inner = &self.store.inner;
        let id = blob.digest.short();
        // Pin before the lookup, so that a sweep cannot delete the content that is found.
        self.operation.pins.add(diff_id);
        self.operation.pins.add(&blob.digest);
        if inner.catalog().layer(diff_id).is_some() {
            self.progress.item(id, "Already exists");
            return Ok(());
        }
        if !inner.layer_locks.is_free(diff_id) {
            self.progress.item(id, "Waiting");
        }
        let guard = inner.layer_locks.acquire(diff_id).await;
        if inner.catalog().layer(diff_id).is_some() {
            self.progress.item(id, "Pull complete");
            return Ok(());
        }
        if !inner.blobs.has(&blob.digest) {
            self.download(session, blob).await?;
        }
        let permit = Arc::clone(&inner.unpackers).acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        let (blob, diff_id) = (blob.clone(), diff_id.clone());
        let (operation, progress) = (Arc::clone(&self.operation), self.progress.clone());
        self.store
            .blocking(move |inner| {
                // Held until unpacking ends, even if the pull is cancelled: another pull must not
                // start on this layer, and a sweep must not delete it.
                let _held = (guard, permit, operation);
                let io_error = LayerError::io("read", blob.digest.as_str());
                let archive = inner.blobs.open_blob(&blob.digest).map_err(io_error)?;
                let report =
                    progress.counter(blob.digest.short(), "Extracting", blob.size, PROGRESS_STEP);
                let report = |unpacked| {
                    inner.pull_activity.fetch_add(1, Ordering::Relaxed);
                    report(unpacked);
                };
                let pending =
                    inner.unpack_layer(blob.digest.as_str(), archive, Some(&diff_id), &report)?;
                let id = blob.digest.clone();
                inner.record_layer(pending, blob)?;
                progress.item(id.short(), "Pull complete");
                Ok(())
            })
            .await
            .map_err(PullProblem::Layer)
    }

    async fn download(&self, session: &Session, blob: &Descriptor) -> Result<(), PullProblem> {
        let inner = &self.store.inner;
        let id = blob.digest.short();
        let _permit = inner
            .downloads
            .acquire()
            .await
            .expect("the semaphore is never closed");
        let temporary = inner.blobs.temporary_path("download");
        let file = crate::on_disk(|| File::create_new(temporary.path()))
            .map_err(|source| PullProblem::Io("create temporary file", source))?;
        let progress = |received| {
            inner.pull_activity.fetch_add(1, Ordering::Relaxed);
            self.progress.bytes(id, "Downloading", received, blob.size);
        };
        session
            .download(blob, file, &inner.limits, &progress)
            .await?;
        // The digest was verified during the download.
        self.progress.item(id, "Verifying Checksum");
        let digest = blob.digest.clone();
        self.store
            .blocking(move |inner| inner.blobs.keep(temporary, &digest))
            .await
            .map_err(|source| PullProblem::Io("store a layer", source))?;
        self.progress.item(id, "Download complete");
        Ok(())
    }

    async fn record(&self, found: SelectedManifest, raw: Bytes) -> Result<Arc<Image>, PullProblem> {
        let operation = Arc::clone(&self.operation);
        let tag = match self.reference.digest() {
            Some(_) => None,
            None => self.reference.tag_key().filter(|_| self.options.sets_tag),
        };
        // The digest of an index names one local image. A build's pull for another platform must not take it from the image
        // that this node can run, so that pull is recorded under the digest of its own manifest.
        let is_secondary = !self.options.sets_tag && !self.options.platform.fits(&Platform::host());
        let own = found.manifests.last().filter(|_| is_secondary);
        let digest = own.map_or_else(|| found.digest.clone(), |raw| Digest::of(raw));
        let digest = Some(self.reference.digest_key(&digest));
        let for_task = self.options.for_task;
        let id = self
            .store
            .blocking(move |inner| {
                let mut manifests = Vec::new();
                for manifest in found.manifests {
                    operation.pins.add(&Digest::of(&manifest));
                    manifests.push(inner.blobs.put(&manifest).map_err(RecordError::Blob)?);
                }
                let names = Names {
                    tag,
                    digest,
                    manifests,
                    parent: None,
                    for_task,
                    ..Names::default()
                };
                record_image(inner, &raw, &operation.pins, names)
            })
            .await?;
        let image = self.store.inner.catalog().image(&id);
        Ok(image.expect("its layers are pinned and recorded"))
    }
}
