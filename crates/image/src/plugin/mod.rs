//! Pulls Docker plugins. A plugin has an image's manifest with another kind of configuration. Its layers are unpacked into a
//! directory of the caller, and the store keeps nothing.

mod archive;
mod push;

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;

pub use self::archive::PluginArchiveError;
use crate::{
    catalog::Descriptor,
    digest::Digest,
    document::{DocumentError, MAX_LAYERS},
    layers::LayerError,
    platform::Platform,
    progress::ProgressSink,
    pull::{PullError, PullProblem},
    reference::Reference,
    registry::{Manifest, ManifestError, RegistryAuth, RepositoryRequest, Session, choose, links},
    store::{ImageStore, Inner},
    unpack::{Job, unpack},
};

const PLUGIN_CONFIG: &str = "application/vnd.docker.plugin.v1+json";

/// A plugin in a registry.
pub struct RemotePlugin {
    pub reference: Reference,
    /// The plugin's `config.json`.
    pub config: Bytes,
    store: ImageStore,
    session: Session,
    digest: Digest,
    layers: Vec<Descriptor>,
}

impl ImageStore {
    /// Fetches the manifest and the configuration of a plugin.
    pub fn find_plugin<'a>(
        &'a self,
        reference: &'a str,
        auth: Option<RegistryAuth>,
    ) -> BoxFuture<'a, Result<RemotePlugin, PullError>> {
        Box::pin(async move {
            let reference = Reference::parse(reference)?.with_default_tag();
            let found = self.fetch_plugin(&reference, auth).await;
            found.map_err(|problem| problem.of(&reference))
        })
    }

    async fn fetch_plugin(
        &self,
        reference: &Reference,
        auth: Option<RegistryAuth>,
    ) -> Result<RemotePlugin, PullProblem> {
        let request = RepositoryRequest::new(reference, auth);
        let fetch = |session: Session| async move {
            let found = session.any(reference).await;
            found.map(|(descriptor, raw)| (session, descriptor.digest, raw))
        };
        let (session, digest, mut raw) = self.inner.registry.try_endpoints(request, fetch).await?;
        if let Ok((Manifest::Index(entries), _)) = Manifest::parse(None, &raw) {
            let chosen = &choose(&entries, &Platform::host())?.descriptor.digest;
            let shown = reference.familiar();
            (_, raw) = session
                .document(chosen.as_str(), Some(chosen), &shown)
                .await?;
        }
        let mut blobs = links(&raw).unwrap_or_default().blobs.into_iter();
        let config = match blobs.next() {
            Some(config) if config.media_type == PLUGIN_CONFIG => config,
            other => {
                let kind = other.map(|config| config.media_type).unwrap_or_default();
                return Err(ManifestError::NotPlugin(kind).into());
            }
        };
        if blobs.len() > MAX_LAYERS {
            return Err(DocumentError::TooManyLayers { count: blobs.len() }.into());
        }
        Ok(RemotePlugin {
            reference: reference.clone(),
            config: session.small_blob(&config).await?,
            store: self.clone(),
            session,
            digest,
            layers: blobs.collect(),
        })
    }
}

impl RemotePlugin {
    /// Downloads and unpacks the layers below `directory`. Returns the names of their directories, top layer first, which start
    /// with `prefix`.
    pub fn unpack<'a>(
        &'a self,
        directory: &'a Path,
        prefix: &'a str,
        progress: &'a ProgressSink,
    ) -> BoxFuture<'a, Result<Vec<String>, PullError>> {
        Box::pin(async move {
            let tag = self.reference.tag().unwrap_or_default();
            progress.item(tag, format!("Pulling from {}", self.reference.path()));
            let mut lower = Vec::new();
            for (number, blob) in self.layers.iter().enumerate() {
                let name = format!("{prefix}{number}");
                let unpacked = self.layer(blob, directory.join(&name), progress).await;
                unpacked.map_err(|problem| problem.of(&self.reference))?;
                lower.insert(0, name);
            }
            progress.line(format!("Digest: {}", self.digest));
            Ok(lower)
        })
    }

    async fn layer(
        &self,
        blob: &Descriptor,
        target: PathBuf,
        progress: &ProgressSink,
    ) -> Result<(), PullProblem> {
        let (inner, id) = (&self.store.inner, blob.digest.short());
        let temporary = inner.blobs.temporary_path("download");
        let file = crate::on_disk(|| File::create_new(temporary.path()))
            .map_err(|source| PullProblem::Io("create temporary file", source))?;
        let report = |received| progress.bytes(id, "Downloading", received, blob.size);
        self.session
            .download(blob, file, &inner.limits, &report)
            .await?;
        progress.item(id, "Extracting");
        let digest = blob.digest.clone();
        self.store
            .blocking(move |inner| extract(inner, digest.as_str(), temporary.path(), &target))
            .await?;
        progress.item(id, "Pull complete");
        Ok(())
    }
}

/// Unpacks `archive` into the new directory `target`, and flushes it. `layer` names it in errors.
fn extract(inner: &Inner, layer: &str, archive: &Path, target: &Path) -> Result<(), LayerError> {
    let io_error = LayerError::io("unpack", layer);
    fs::create_dir(target).map_err(io_error)?;
    fs::set_permissions(target, Permissions::from_mode(0o755)).map_err(io_error)?;
    unpack(&Job {
        layer,
        archive: File::open(archive).map_err(io_error)?,
        target,
        expected: None,
        limits: &inner.limits,
        progress: &|_| {},
    })?;
    let flushed = File::open(target).and_then(|root| Ok(rustix::fs::syncfs(root)?));
    flushed.map_err(io_error)
}
