//! Build caches outside the node: in a registry, or in a directory of the build's client.
//!
//! A cache is an OCI manifest. Its configuration maps the keys of steps to layers, and its layers are those of the steps. An
//! import reads only these two documents. A layer is fetched when a step needs it, and is verified while it is unpacked.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    sync::Arc,
};

use bytes::Bytes;
use futures_util::{future::BoxFuture, stream::BoxStream};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;
use tokio_util::io::StreamReader;

use crate::{
    blocking_reader::bridge,
    build_cache::BuildStore,
    catalog::Descriptor,
    digest::Digest,
    disk_space::SpaceGuard,
    export::oci_manifest,
    layers::{LayerError, add_archive},
    load::receive_file,
    progress::ProgressSink,
    reference::Reference,
    registry::{
        MANIFEST_MAX, OCI_MANIFEST, RegistryAuth, RegistryError, RepositoryRequest, Session, links,
    },
    store::Inner,
    uploader::Uploader,
};

/// The media type of a cache's configuration.
const CACHE_CONFIG: &str = "application/vnd.shoal.cache.config.v1+json";

/// The cache keys of build steps, each with its layer, if any, and its time. Keys are the same on every node.
pub type Steps = BTreeMap<String, (Option<Digest>, jiff::Timestamp)>;

/// A cache could not be imported or exported.
#[derive(Debug, thiserror::Error)]
pub enum CacheError {
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error(transparent)]
    Layer(#[from] LayerError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it is not a cache that Shoal has exported")]
    NotACache,
    #[error("the cache is damaged: {0}")]
    Damaged(&'static str),
}

/// Blobs that the client of a build provides.
pub trait BlobSource: Send + Sync + 'static {
    fn read(&self, digest: &Digest) -> BoxStream<'static, io::Result<Bytes>>;
}

#[derive(Serialize, Deserialize)]
struct Config {
    /// The digest of the uncompressed archive of each layer in the manifest.
    diff_ids: Vec<Digest>,
    steps: Steps,
}

/// A cache whose blobs are in the store until its build ends.
pub struct PackedCache {
    pub manifest: Descriptor,
    /// The layers and the configuration.
    pub blobs: Vec<Descriptor>,
    raw: Bytes,
}

enum Source {
    Registry(Box<Session>),
    Client(Arc<dyn BlobSource>),
}

/// An imported cache.
pub struct RemoteCache {
    pub steps: Steps,
    /// The blob of each layer.
    layers: BTreeMap<Digest, Descriptor>,
    source: Source,
}

impl RemoteCache {
    async fn open(source: Source, manifest: &[u8]) -> Result<Self, CacheError> {
        let mut blobs = links(manifest).unwrap_or_default().blobs.into_iter();
        let config = blobs.next().filter(|blob| blob.media_type == CACHE_CONFIG);
        let config = config.ok_or(CacheError::NotACache)?;
        let raw = match &source {
            Source::Registry(session) => session.small_blob(&config).await?,
            Source::Client(client) => read_document(&**client, &config.digest).await?,
        };
        let config: Config = serde_json::from_slice(&raw)
            .map_err(|_| CacheError::Damaged("its configuration is invalid"))?;
        Ok(Self {
            steps: config.steps,
            layers: config.diff_ids.into_iter().zip(blobs).collect(),
            source,
        })
    }
}

async fn read_document(client: &dyn BlobSource, digest: &Digest) -> Result<Bytes, CacheError> {
    let mut raw = Vec::new();
    let mut reader = StreamReader::new(client.read(digest)).take(MANIFEST_MAX);
    reader.read_to_end(&mut raw).await?;
    if Digest::of(&raw) != *digest {
        return Err(CacheError::Damaged("a document does not match its digest"));
    }
    Ok(raw.into())
}

impl BuildStore {
    /// Writes the documents of a cache of `steps`. This build must have pinned their layers.
    pub async fn pack_cache(&self, steps: Steps) -> io::Result<PackedCache> {
        let operation = self.operation.clone();
        let pack = move |inner: &Arc<Inner>| {
            let diff_ids = steps.values().filter_map(|(layer, _)| layer.clone());
            let diff_ids = Vec::from_iter(diff_ids.collect::<BTreeSet<_>>());
            let mut blobs = Vec::new();
            for diff_id in &diff_ids {
                blobs.push(inner.pin_layer_blob(diff_id, &operation.pins)?);
            }
            let config = serde_json::to_vec(&Config { diff_ids, steps })?;
            let config = operation.put_blob(CACHE_CONFIG, &config)?;
            let raw = oci_manifest(&config, &blobs);
            let manifest = operation.put_blob(OCI_MANIFEST, &raw)?;
            blobs.push(config);
            Ok::<_, io::Error>(PackedCache {
                manifest,
                blobs,
                raw,
            })
        };
        self.images.blocking(pack).await
    }

    /// Opens a blob or the manifest of a [`PackedCache`].
    pub fn open_blob(&self, digest: &Digest) -> io::Result<File> {
        self.images.inner.blobs.open_blob(digest)
    }

    /// Uploads a cache to a registry. Blobs that the registry already has are skipped.
    pub fn push_cache<'a>(
        &'a self,
        cache: &'a PackedCache,
        reference: &'a Reference,
        auth: Option<RegistryAuth>,
        progress: ProgressSink,
    ) -> BoxFuture<'a, Result<(), RegistryError>> {
        Box::pin(async move {
            let request = RepositoryRequest::new(reference, auth);
            let registry = &self.images.inner.registry;
            let session = registry.push_session(request, Vec::new()).await?;
            let mut names = BTreeMap::new();
            for blob in &cache.blobs {
                names.insert(blob.digest.clone(), blob.digest.short().to_owned());
            }
            let uploader = Uploader {
                store: &self.images,
                reference,
                sources: &BTreeMap::new(),
                progress: &progress,
            };
            uploader.blobs(&session, &cache.blobs, &names).await?;
            let tag = reference.tag().unwrap_or("latest");
            session
                .put_manifest(tag, OCI_MANIFEST, cache.raw.clone())
                .await?;
            Ok(())
        })
    }

    /// Opens a cache in a registry. Fails with [`CacheError::NotACache`] if the reference names an image.
    pub fn registry_cache<'a>(
        &'a self,
        reference: &'a Reference,
        auth: Option<RegistryAuth>,
    ) -> BoxFuture<'a, Result<RemoteCache, CacheError>> {
        Box::pin(async move {
            let request = RepositoryRequest::new(reference, auth);
            let read = |session: Session| async move {
                let (_, raw) = session.any(reference).await?;
                Ok::<_, RegistryError>((session, raw))
            };
            let registry = &self.images.inner.registry;
            let (session, raw) = registry.try_endpoints(request, read).await?;
            RemoteCache::open(Source::Registry(Box::new(session)), &raw).await
        })
    }

    /// Opens a cache that the client provides.
    pub fn client_cache(
        client: Arc<dyn BlobSource>,
        manifest: Digest,
    ) -> BoxFuture<'static, Result<RemoteCache, CacheError>> {
        Box::pin(async move {
            let raw = read_document(&*client, &manifest).await?;
            RemoteCache::open(Source::Client(client), &raw).await
        })
    }

    /// Fetches and unpacks a layer of `cache`, unless the node has it. The layer is kept for this build.
    pub fn fetch_layer<'a>(
        &'a self,
        cache: &'a RemoteCache,
        diff_id: &'a Digest,
    ) -> BoxFuture<'a, Result<(), CacheError>> {
        Box::pin(async move {
            let inner = &self.images.inner;
            let blob = cache.layers.get(diff_id);
            let blob = blob.ok_or(CacheError::Damaged("the layer of a step is missing"))?;
            self.operation.pins.add(diff_id);
            // The layer is not locked, because a suspended client would block every pull that needs it.
            if inner.catalog().layer(diff_id).is_some() {
                return Ok(());
            }
            let archive = inner.blobs.temporary_path("cache");
            let mut file = File::create_new(archive.path())?;
            match &cache.source {
                Source::Registry(session) => {
                    let _permit = inner.downloads.acquire().await;
                    session.download(blob, file, &inner.limits, &|_| {}).await?;
                }
                Source::Client(client) => {
                    let reader = StreamReader::new(client.read(&blob.digest));
                    let (mut input, pump) = bridge(reader.take(blob.size.min(inner.limits.bytes)));
                    let mut space = SpaceGuard::new(inner.limits.keep_free);
                    let write =
                        move |_: &Arc<Inner>| receive_file(&mut input, &mut file, &mut space);
                    tokio::join!(self.images.blocking(write), pump).0?;
                }
            }
            let (operation, diff_id) = (self.operation.clone(), diff_id.clone());
            let unpack = move |inner: &Arc<Inner>| {
                let name = diff_id.as_str();
                add_archive(
                    inner,
                    name,
                    archive,
                    Some(&diff_id),
                    &operation.pins,
                    &|_| {},
                )
            };
            self.images.blocking(unpack).await?;
            Ok(())
        })
    }
}
