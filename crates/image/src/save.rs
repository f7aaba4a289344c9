//! Saving images as archives that `docker load` and OCI tools read.
//!
//! The archive is an OCI layout that also contains Docker's `manifest.json`. Layers are written as
//! stored, so saving needs no compression. Manifests are written unchanged, so an image keeps its
//! digest.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read, Write},
    path::PathBuf,
    sync::Arc,
};

use serde_json::{Value, json};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

use crate::{
    catalog::LookupError,
    digest::{Digest, ImageId},
    export::LocalContent,
    image::Image,
    locks::PinSet,
    push::recompress_as_gzip,
    reference::{Reference, familiar_key},
    registry::OCI_INDEX,
    store::{ImageStore, Inner, Operation},
};

/// A save failed, and the output is unusable.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error("failed to save the image")]
    Io(#[from] io::Error),
}

impl ImageStore {
    /// Writes images to one archive. An image is saved under the names by which it was requested,
    /// or without a name if it was requested by id.
    pub async fn save(
        &self,
        names: &[String],
        writer: impl AsyncWrite + Send + Unpin,
    ) -> Result<(), SaveError> {
        // Resolve all names first, so that an unknown name fails before any output.
        let mut wanted: BTreeMap<String, (Arc<Image>, BTreeSet<String>)> = BTreeMap::new();
        for name in names {
            let image = self.get(name)?;
            let (_, tags) = wanted
                .entry(image.id.to_string())
                .or_insert((image, BTreeSet::new()));
            let key = Reference::parse(name)
                .ok()
                .and_then(Reference::into_tag_key);
            tags.extend(key.filter(|key| self.inner.catalog().tag(key).is_some()));
        }
        self.write(wanted, Blobs::Inside, writer).await.map(drop)
    }

    /// Writes one image to an archive under `names`, which need not be its local names.
    pub async fn save_as(
        &self,
        id: &ImageId,
        names: &[String],
        writer: impl AsyncWrite + Send + Unpin,
    ) -> Result<(), SaveError> {
        let image = self.get(id.as_str())?;
        let references = names.iter().filter_map(|name| Reference::parse(name).ok());
        let tags = references.filter_map(|name| name.with_default_tag().tag_key());
        let wanted = BTreeMap::from([(id.to_string(), (image, tags.collect()))]);
        self.write(wanted, Blobs::Inside, writer).await.map(drop)
    }

    /// Writes an archive without the files of the layers and configs, and returns their paths. The
    /// caller must hold leases on the images for as long as it uses those paths.
    pub async fn save_without_blobs(
        &self,
        ids: &[String],
        writer: impl AsyncWrite + Send + Unpin,
    ) -> Result<Vec<PathBuf>, SaveError> {
        let mut wanted = BTreeMap::new();
        for id in ids {
            wanted.insert(id.clone(), (self.get(id)?, BTreeSet::new()));
        }
        self.write(wanted, Blobs::Outside, writer).await
    }

    async fn write(
        &self,
        wanted: BTreeMap<String, (Arc<Image>, BTreeSet<String>)>,
        blobs: Blobs,
        mut writer: impl AsyncWrite + Send + Unpin,
    ) -> Result<Vec<PathBuf>, SaveError> {
        let operation = Operation::new(&self.inner);
        operation.skip_sweep();
        for (image, _) in wanted.values() {
            let parts = image.diff_ids().iter().chain([&image.id.0]);
            parts.for_each(|part| operation.pins.add(part));
        }
        let (sender, receiver) = tokio::sync::mpsc::channel(8);
        let work = self.blocking(move |inner| {
            for (image, _) in wanted.values() {
                recompress_as_gzip(inner, &image.id, &operation)?;
            }
            let mut out = tar::Builder::new(io::BufWriter::with_capacity(
                128 * 1024,
                ChannelWriter(sender),
            ));
            let omitted = write_archive(
                inner,
                &operation.pins,
                wanted.into_values(),
                blobs,
                &mut out,
            )?;
            out.into_inner()?.flush().map(|()| omitted)
        });
        // Owns the receiver, so that the writer fails immediately when the client disconnects.
        let pump = async move {
            let mut receiver: tokio::sync::mpsc::Receiver<Vec<u8>> = receiver;
            while let Some(chunk) = receiver.recv().await {
                writer.write_all(&chunk).await?;
            }
            writer.flush().await
        };
        let (written, pumped) = tokio::join!(work, pump);
        pumped?;
        Ok(written?)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Blobs {
    Inside,
    Outside,
}

/// Returns the files of the blobs that stay outside.
fn write_archive(
    inner: &Inner,
    pins: &PinSet,
    images: impl Iterator<Item = (Arc<Image>, BTreeSet<String>)>,
    blobs: Blobs,
    out: &mut tar::Builder<impl Write>,
) -> io::Result<Vec<PathBuf>> {
    let mut omitted = Vec::new();
    let mut done = BTreeSet::new();
    let mut docker: Vec<Value> = Vec::new();
    let mut index: Vec<Value> = Vec::new();
    let path = |digest: &Digest| format!("blobs/sha256/{}", digest.hex());
    add(out, "oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#)?;
    for (image, tags) in images {
        let catalog = inner.catalog();
        let gone = || io::Error::other("the image was removed");
        let stored = catalog.stored(&image.id).ok_or_else(gone)?;
        let view = LocalContent::of(inner, &catalog, stored, pins)?;
        let own = view.single();
        let plan = view.whole().unwrap_or_else(|| own.clone());
        for blob in &plan.blobs {
            if !done.insert(blob.digest.clone()) {
                continue;
            }
            if blobs == Blobs::Outside {
                omitted.push(inner.blobs.path(&blob.digest));
            } else {
                let mut file = inner.blobs.open_blob(&blob.digest)?;
                let size = file.metadata()?.len();
                append(out, &path(&blob.digest), size, &mut file)?;
            }
        }
        for document in &plan.documents {
            if done.insert(document.digest.clone()) {
                add(out, &path(&document.digest), &document.raw)?;
            }
        }
        let top = plan.documents.last().expect("a plan ends with the image");
        let descriptor = |name: Option<&String>| {
            let mut entry = json!({
                "mediaType": top.media_type,
                "digest": top.digest,
                "size": top.raw.len(),
            });
            if let Some(name) = name {
                let tag = name.rsplit(':').next();
                entry["annotations"] = json!({
                    "io.containerd.image.name": name,
                    "org.opencontainers.image.ref.name": tag,
                });
            }
            entry
        };
        if tags.is_empty() {
            index.push(descriptor(None));
        }
        index.extend(tags.iter().map(|tag| descriptor(Some(tag))));
        let familiar: Vec<String> = tags.iter().map(|tag| familiar_key(tag)).collect();
        let layers = own.blobs.iter().skip(1).map(|layer| path(&layer.digest));
        docker.push(json!({
            "Config": path(&image.id.0),
            "RepoTags": if familiar.is_empty() { Value::Null } else { json!(familiar) },
            "Layers": layers.collect::<Vec<_>>(),
        }));
    }
    let index = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": index});
    add(out, "index.json", index.to_string().as_bytes())?;
    add(
        out,
        "manifest.json",
        Value::Array(docker).to_string().as_bytes(),
    )?;
    Ok(omitted)
}

fn add(out: &mut tar::Builder<impl Write>, path: &str, content: &[u8]) -> io::Result<()> {
    append(out, path, content.len() as u64, &mut &*content)
}

fn append(
    out: &mut tar::Builder<impl Write>,
    path: &str,
    size: u64,
    content: &mut dyn Read,
) -> io::Result<()> {
    let mut header = tar::Header::new_ustar();
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_size(size);
    out.append_data(&mut header, path, content)
}

/// Sends blocks to the asynchronous side.
struct ChannelWriter(tokio::sync::mpsc::Sender<Vec<u8>>);

impl Write for ChannelWriter {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.0
            .blocking_send(buf.to_vec())
            .map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(buf.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
