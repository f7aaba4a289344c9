//! Pushing images to registries.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufReader},
    sync::Arc,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::{
    catalog::{Catalog, Change, Descriptor, LayerRecord, LookupError},
    digest::{Digest, ImageId},
    export::{Document, LocalContent},
    index::IndexError,
    progress::ProgressSink,
    reference::{ParseReferenceError, Reference},
    registry::{MountResult, RegistryAuth, RegistryError, RepositoryRequest, Session, links},
    store::{ImageStore, Inner, Operation},
    unpack::{Compression, compress_gzip},
    uploader::Uploader,
};

/// The maximum number of repositories to mount blobs from. Each adds a scope to the token request.
const SOURCES_MAX: usize = 4;

/// A push failed, and the registry does not have the image under that name. Content that was
/// already uploaded may remain.
#[derive(Debug, thiserror::Error)]
pub enum PushError {
    #[error(transparent)]
    Reference(#[from] ParseReferenceError),
    /// The message is Docker's.
    #[error("cannot push a digest reference")]
    Digest,
    #[error("An image does not exist locally with the tag: {0}")]
    NoTag(String),
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error("failed to read {0} for the push")]
    Io(String, #[source] io::Error),
    #[error("failed to record the pushed digest of {0}")]
    Index(String, #[source] IndexError),
}

/// The result of a push.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pushed {
    pub tag: String,
    pub digest: Digest,
    /// The size of the manifest or index in bytes.
    pub size: u64,
}

/// How much of a multi-platform image is pushed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// The index with all platforms, if this node or the registry has them.
    Whole,
    /// Only the locally unpacked platform, without the index.
    OnePlatform,
}

impl ImageStore {
    /// Pushes an image under one of its tags. Content that the registry already has is skipped.
    /// Dropping the future cancels the push.
    pub fn push<'a>(
        &'a self,
        reference: &'a str,
        extent: Extent,
        auth: Option<RegistryAuth>,
        progress: ProgressSink,
    ) -> BoxFuture<'a, Result<Pushed, PushError>> {
        Box::pin(async move {
            let reference = Reference::parse(reference)?.with_default_tag();
            if reference.digest().is_some() {
                return Err(PushError::Digest);
            }
            let key = reference.tag_key().expect("a default tag was added");
            let id = self.inner.catalog().tag(&key).cloned();
            let id = id.ok_or_else(|| PushError::NoTag(reference.familiar_name()))?;
            progress.line(format!(
                "The push refers to repository [{}]",
                reference.name()
            ));
            let operation = Arc::new(Operation::new(&self.inner));
            operation.skip_sweep();
            let (image, working) = (id.clone(), operation.clone());
            let packed = self.blocking(move |inner| recompress_as_gzip(inner, &image, &working));
            packed
                .await
                .map_err(|source| PushError::Io(reference.familiar(), source))?;
            let catalog = self.inner.catalog();
            let push = Push {
                store: self,
                sources: sources(&catalog, &id, &reference),
                catalog,
                reference: &reference,
                id,
                operation,
                progress,
            };
            push.run(extent, auth).await
        })
    }

    /// Returns the local tags of a repository.
    pub fn local_tags(&self, repository: &str) -> Result<Vec<String>, ParseReferenceError> {
        let name = Reference::parse(repository)?.name();
        let catalog = self.inner.catalog();
        let tags = catalog.tags().filter_map(|key| {
            let (repository, tag) = key.rsplit_once(':')?;
            (repository == name).then(|| tag.to_owned())
        });
        Ok(tags.collect())
    }
}

/// Recompresses locally created layers with gzip. They are stored with zstd, which makes builds and
/// imports faster, but which engines before Docker 23 cannot read. An image from a registry is
/// pushed unchanged.
pub(crate) fn recompress_as_gzip(
    inner: &Inner,
    id: &ImageId,
    operation: &Operation,
) -> io::Result<()> {
    let catalog = inner.catalog();
    let Some(image) = catalog.stored(id) else {
        return Ok(());
    };
    let is_ours = |digest: &Digest| {
        let raw = inner.blobs.read(digest).ok()?;
        let config = links(&raw)?.blobs.into_iter().next()?;
        Some(config.digest == id.0)
    };
    let mut manifests = image.record.manifests.iter();
    if manifests.any(|digest| is_ours(digest) == Some(true)) {
        return Ok(());
    }
    let mut layers = image.document.diff_ids().iter();
    layers.try_for_each(|diff_id| recompress_layer(inner, diff_id, operation))
}

/// Recompresses one layer with gzip, if it is stored with zstd.
pub(crate) fn recompress_layer(
    inner: &Inner,
    diff_id: &Digest,
    operation: &Operation,
) -> io::Result<()> {
    let stored = inner.pin_layer_blob(diff_id, &operation.pins)?;
    if !stored.media_type.ends_with("zstd") {
        return Ok(());
    }
    let packed = BufReader::new(inner.blobs.open_blob(&stored.digest)?);
    let mut plain = Compression::Zstd.reader(packed)?;
    let file = inner.blobs.temporary_path("gzip");
    let (digest, size) = compress_gzip(&mut plain, &File::create_new(file.path())?)?;
    operation.pins.add(&digest);
    inner.blobs.keep(file, &digest)?;
    let blob = Descriptor {
        media_type: "application/vnd.oci.image.layer.v1.tar+gzip".to_owned(),
        digest,
        size,
    };
    let changed = inner.apply(|catalog| {
        let layer = catalog
            .layer(diff_id)
            .map(|layer| LayerRecord::clone(layer));
        let change = layer.map(|layer| Change::PutLayer(LayerRecord { blob, ..layer }));
        change.into_iter().collect()
    });
    changed.map_err(io::Error::other)
}

/// Returns other repositories of the registry that have a layer or an index of the image, by
/// digest.
fn sources(catalog: &Catalog, id: &ImageId, to: &Reference) -> BTreeMap<Digest, String> {
    let mut sources = BTreeMap::new();
    let mut repositories: Vec<String> = Vec::new();
    let wanted = catalog.stored(id).map(|image| image.document.diff_ids());
    let wanted = wanted.unwrap_or_default();
    for (key, other) in catalog.digests() {
        let Ok(known) = Reference::parse(key) else {
            continue;
        };
        if known.domain() != to.domain() {
            continue;
        }
        let path = known.path().to_owned();
        let is_named = path == to.path() || repositories.contains(&path);
        if !is_named && repositories.len() == SOURCES_MAX {
            continue;
        }
        let layers = catalog.stored(other).map(|image| image.document.diff_ids());
        let layers = layers.unwrap_or_default().iter();
        let shared = layers.filter(|diff_id| wanted.contains(diff_id));
        let shared = shared.filter_map(|diff_id| Some(catalog.layer(diff_id)?.blob.digest.clone()));
        let own = known.digest().filter(|_| other == id).cloned();
        for digest in shared.chain(own) {
            sources.entry(digest).or_insert_with(|| path.clone());
            if path != to.path() && !repositories.contains(&path) {
                repositories.push(path.clone());
            }
        }
    }
    sources
}

struct Push<'a> {
    store: &'a ImageStore,
    catalog: Arc<Catalog>,
    reference: &'a Reference,
    id: ImageId,
    sources: BTreeMap<Digest, String>,
    operation: Arc<Operation>,
    progress: ProgressSink,
}

impl Push<'_> {
    async fn run(&self, extent: Extent, auth: Option<RegistryAuth>) -> Result<Pushed, PushError> {
        let (view, names) = self.view().await?;
        let request = RepositoryRequest {
            reference: self.reference,
            auth,
            progress: self.progress.clone(),
        };
        let mut repositories: Vec<String> = self.sources.values().cloned().collect();
        repositories.sort();
        repositories.dedup();
        repositories.retain(|path| path != self.reference.path());
        let registry = &self.store.inner.registry;
        let session = registry.push_session(request.clone(), repositories).await?;

        let is_whole = extent == Extent::Whole;
        let plan = view.whole().filter(|_| is_whole);
        let plan = plan.unwrap_or_else(|| view.single());
        let uploader = Uploader {
            store: self.store,
            reference: self.reference,
            sources: &self.sources,
            progress: &self.progress,
        };
        uploader.blobs(&session, &plan.blobs, &names).await?;
        let mut documents = plan.documents;
        // The registry may already have the rest of a multi-platform image.
        for index in view.indexes().filter(|_| is_whole) {
            let is_sent = documents.iter().any(|document| document.digest == *index);
            if is_sent || !self.sources.contains_key(index) {
                continue;
            }
            let index = Document::new(view.documents[index].clone());
            if let Some(more) = self.rest(&session, &request, &index, &documents).await? {
                documents.extend(more);
                documents.push(index);
                break;
            }
        }
        self.documents(&session, documents).await
    }

    /// Returns the image's local content, and the display names of its layers.
    async fn view(&self) -> Result<(LocalContent, BTreeMap<Digest, String>), PushError> {
        let (catalog, operation) = (Arc::clone(&self.catalog), Arc::clone(&self.operation));
        let stored = self.catalog.stored(&self.id).cloned();
        let stored = stored.ok_or_else(|| LookupError::NotFound(self.reference.familiar()))?;
        let diff_ids = stored.document.diff_ids().iter();
        let names = diff_ids.filter_map(|diff_id| {
            let blob = &self.catalog.layer(diff_id)?.blob;
            Some((blob.digest.clone(), diff_id.short().to_owned()))
        });
        let names = names.collect();
        let view = self
            .store
            .blocking(move |inner| LocalContent::of(inner, &catalog, &stored, &operation.pins))
            .await;
        let view = view.map_err(|source| PushError::Io(self.reference.familiar(), source))?;
        Ok((view, names))
    }

    /// Returns the other manifests of `index`, if the registry has all their content or can mount
    /// it from the image's source repository.
    async fn rest(
        &self,
        session: &Session,
        request: &RepositoryRequest<'_>,
        index: &Document,
        sent: &[Document],
    ) -> Result<Option<Vec<Document>>, PushError> {
        let Some(source) = self.sources.get(&index.digest) else {
            return Ok(None);
        };
        let named = links(&index.raw).unwrap_or_default().manifests;
        let ours = |digest: &Digest| sent.iter().any(|document| document.digest == *digest);
        // A locally modified image no longer belongs to its original index.
        if !named.iter().any(|manifest| ours(&manifest.digest)) {
            return Ok(None);
        }
        let mut documents = Vec::new();
        for manifest in named {
            if ours(&manifest.digest)
                || session.digest_of(manifest.digest.as_str()).await?.is_some()
            {
                continue;
            }
            let registry = &self.store.inner.registry;
            let found = registry.document(request.clone(), source, &manifest.digest);
            let Ok(raw) = found.await else {
                return Ok(None);
            };
            let links = links(&raw).unwrap_or_default();
            if !links.manifests.is_empty() {
                return Ok(None);
            }
            for blob in links.blobs {
                let is_there = session.has_blob(&blob.digest).await?
                    || matches!(
                        session.offer(&blob.digest, Some(source)).await?,
                        MountResult::Mounted
                    );
                if !is_there {
                    self.progress.line(
                        "Not all multiplatform-content is present and only the available \
                         single-platform image was pushed",
                    );
                    return Ok(None);
                }
            }
            documents.push(Document::new(raw));
        }
        Ok(Some(documents))
    }

    /// Uploads the documents in order, and tags the last one.
    async fn documents(
        &self,
        session: &Session,
        mut documents: Vec<Document>,
    ) -> Result<Pushed, PushError> {
        let last = documents.pop().expect("a plan ends with the image");
        for document in documents {
            let digest = document.digest.as_str();
            session
                .put_manifest(digest, &document.media_type, document.raw)
                .await?;
        }
        let tag = self.reference.tag().expect("a default tag was added");
        let (digest, raw) = (last.digest, last.raw);
        session
            .put_manifest(tag, &last.media_type, raw.clone())
            .await?;
        self.record(&digest, &raw).await?;
        let size = raw.len() as u64;
        self.progress
            .line(format!("{tag}: digest: {digest} size: {size}"));
        Ok(Pushed {
            tag: tag.to_owned(),
            digest,
            size,
        })
    }

    /// Records the image's digest in the registry.
    async fn record(&self, digest: &Digest, raw: &Bytes) -> Result<(), PushError> {
        let reference = self.reference.familiar();
        let (key, id) = (self.reference.digest_key(digest), self.id.clone());
        let (digest, raw) = (digest.clone(), raw.clone());
        self.operation.pins.add(&digest);
        let recorded = self.store.blocking(move |inner| {
            if let Err(source) = inner.blobs.put(&raw) {
                return Err(PushError::Io(reference, source));
            }
            let update = inner.apply(|catalog| {
                let Some(stored) = catalog.stored(&id) else {
                    return Vec::new();
                };
                let mut record = stored.record.clone();
                let mut changes = Vec::new();
                if !record.manifests.contains(&digest) {
                    record.manifests.push(digest.clone());
                    changes.push(Change::PutImage(record, stored.document.clone()));
                }
                if catalog.digest(&key) != Some(&id) {
                    changes.push(Change::SetDigest(key, id.clone()));
                }
                changes
            });
            update.map_err(|source| PushError::Index(reference, source))
        });
        recorded.await
    }
}
