//! Pushes an installed plugin, whose layers are packed again from their directories.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};

use super::PLUGIN_CONFIG;
use crate::{
    blobs::TemporaryPath,
    catalog::Descriptor,
    digest::Digest,
    progress::ProgressSink,
    push::{PushError, Pushed},
    reference::Reference,
    registry::{DOCKER_MANIFEST, MountResult, RegistryAuth, RepositoryRequest},
    store::{ImageStore, Inner},
    unpack::compress_gzip,
};

const LAYER: &str = "application/vnd.docker.image.rootfs.diff.tar.gzip";

/// Writes a layer's directory as an archive.
type Pack = fn(&Path, &mut File) -> io::Result<()>;

impl ImageStore {
    /// Pushes the plugin `name`. `layers` starts with the bottom one.
    pub fn push_plugin<'a>(
        &'a self,
        name: &'a str,
        config: Value,
        (layers, pack): (Vec<PathBuf>, Pack),
        auth: Option<RegistryAuth>,
        progress: ProgressSink,
    ) -> BoxFuture<'a, Result<Pushed, PushError>> {
        Box::pin(async move {
            let reference = Reference::parse(name)?.with_default_tag();
            let request = RepositoryRequest {
                reference: &reference,
                auth,
                progress: progress.clone(),
            };
            let session = self
                .inner
                .registry
                .push_session(request, Vec::new())
                .await?;
            progress.line(format!(
                "The push refers to repository [{}]",
                reference.name()
            ));

            let packed = self.blocking(move |inner| blobs(inner, config, &layers, pack));
            let (config, layers) = packed
                .await
                .map_err(|error| PushError::Io(name.to_owned(), error))?;
            let silent: Arc<dyn Fn(u64) + Send + Sync> = Arc::new(|_| {});
            for (blob, file) in layers.iter().chain([&config]) {
                if !session.has_blob(&blob.digest).await?
                    && let MountResult::Wanted(location) = session.offer(&blob.digest, None).await?
                {
                    let open = || File::open(file.path());
                    session.upload(blob, &open, location, &silent).await?;
                }
                progress.item(blob.digest.short(), "Pushed");
            }

            let layers: Vec<_> = layers.iter().map(|(blob, _)| blob).collect();
            let manifest = json!({"schemaVersion": 2, "mediaType": DOCKER_MANIFEST, "config": config.0, "layers": layers});
            let raw = Bytes::from(manifest.to_string());
            let pushed = Pushed {
                tag: reference.tag().unwrap_or_default().to_owned(),
                digest: Digest::of(&raw),
                size: raw.len() as u64,
            };
            session
                .put_manifest(&pushed.tag, DOCKER_MANIFEST, raw)
                .await?;
            progress.line(format!(
                "{}: digest: {} size: {}",
                pushed.tag, pushed.digest, pushed.size
            ));
            Ok(pushed)
        })
    }
}

type Blob = (Descriptor, TemporaryPath);

/// Returns the configuration and the layers.
fn blobs(
    inner: &Inner,
    mut config: Value,
    layers: &[PathBuf],
    pack: Pack,
) -> io::Result<(Blob, Vec<Blob>)> {
    let describe = |media_type: &str, digest, size| Descriptor {
        media_type: media_type.to_owned(),
        digest,
        size,
    };
    let mut packed = Vec::new();
    for layer in layers {
        let [plain, gzip] = ["plugin", "gzip"].map(|kind| inner.blobs.temporary_path(kind));
        pack(layer, &mut File::create_new(plain.path())?)?;
        let (digest, size) = compress_gzip(
            &mut File::open(plain.path())?,
            &File::create_new(gzip.path())?,
        )?;
        packed.push((describe(LAYER, digest, size), gzip));
    }

    // Unlike that of an image, this list has the digests of the compressed layers in Docker.
    let digests: Vec<_> = packed.iter().map(|(blob, _)| &blob.digest).collect();
    config["rootfs"] = json!({"type": "layers", "diff_ids": digests});
    let (raw, file) = (config.to_string(), inner.blobs.temporary_path("plugin"));
    fs::write(file.path(), &raw)?;
    let config = describe(PLUGIN_CONFIG, Digest::of(raw.as_bytes()), raw.len() as u64);
    Ok(((config, file), packed))
}
