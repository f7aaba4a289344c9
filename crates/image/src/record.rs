//! The final steps shared by pull, load and import: storing a layer archive and recording an image.

use std::{
    fs::File,
    io::{self, BufReader, Read, Write},
    sync::Arc,
};

use crate::{
    blobs::TemporaryPath,
    catalog::{Catalog, Change, Descriptor, ImageRecord, StoredImage},
    cover,
    digest::{Digest, HashingWriter, ImageId},
    document::{DocumentError, ImageDocument},
    index::IndexError,
    layers::{LayerError, PendingLayer},
    locks::PinSet,
    store::{Inner, now_nanos, tag_changes},
    unpack::{Compression, compress_zstd},
};

/// An image could not be recorded.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    #[error(transparent)]
    Document(#[from] DocumentError),
    #[error("failed to store the image configuration")]
    Blob(#[source] io::Error),
    #[error(transparent)]
    Layer(#[from] LayerError),
    #[error("failed to record the image")]
    Index(#[from] IndexError),
}

/// Stores an archive as a blob and as an unpacked layer. An archive that is not in a layer
/// compression format is compressed with zstd. This reduces it to a third, and does not change the
/// layer's digest, which is that of the uncompressed bytes.
pub(crate) fn add_archive(
    inner: &Inner,
    name: &str,
    archive: TemporaryPath,
    expected: Option<&Digest>,
    pins: &PinSet,
    progress: &(dyn Fn(u64) + Sync),
) -> Result<Digest, LayerError> {
    let unpack = |file| inner.unpack_layer(name, file, expected, progress);
    add_unpacked_by(inner, name, archive, pins, &unpack)
}

/// Like `add_archive`, with a custom `unpack` function.
pub(crate) fn add_unpacked_by(
    inner: &Inner,
    name: &str,
    archive: TemporaryPath,
    pins: &PinSet,
    unpack: &dyn Fn(File) -> Result<PendingLayer, LayerError>,
) -> Result<Digest, LayerError> {
    let io_error = |action, source| LayerError::Io {
        action,
        layer: name.to_owned(),
        source,
    };
    let open = || File::open(archive.path());
    let compression = open()
        .and_then(|mut file| Compression::sniff(&mut file))
        .map_err(|error| io_error("read", error))?;
    let packed = inner.blobs.temporary_path("packed");
    let (unpacked, stored) = std::thread::scope(|scope| {
        let store = scope.spawn(|| {
            if compression.is_for_layers() {
                return hash_file(&open()?);
            }
            let mut plain = compression.reader(BufReader::new(open()?))?;
            compress_zstd(&mut plain, File::create_new(packed.path())?)
        });
        let unpacked = open()
            .map_err(|error| io_error("read", error))
            .and_then(unpack);
        (unpacked, store.join().expect("packing does not panic"))
    });
    let pending = unpacked?;
    let (digest, size) = stored.map_err(|error| io_error("compress", error))?;
    let diff_id = pending.unpacked.diff_id.clone();
    pins.add(&diff_id);
    pins.add(&digest);
    let media_type = match compression {
        Compression::Gzip => "application/vnd.oci.image.layer.v1.tar+gzip",
        _ => "application/vnd.oci.image.layer.v1.tar+zstd",
    };
    let blob = if compression.is_for_layers() {
        archive
    } else {
        packed
    };
    inner
        .blobs
        .keep(blob, &digest)
        .map_err(|error| io_error("store", error))?;
    let descriptor = Descriptor {
        media_type: media_type.to_owned(),
        digest,
        size,
    };
    inner.record_layer(pending, descriptor)?;
    Ok(diff_id)
}

/// Names and manifests that come with an image.
#[derive(Default)]
pub(crate) struct Names {
    pub(crate) tag: Option<String>,
    pub(crate) digest: Option<String>,
    pub(crate) manifests: Vec<Digest>,
    pub(crate) parent: Option<ImageId>,
}

/// Records an image whose layers are all stored. Blocks.
pub(crate) fn record_image(
    inner: &Inner,
    raw: &[u8],
    pins: &PinSet,
    names: Names,
) -> Result<ImageId, RecordError> {
    let document = ImageDocument::parse(raw)?;
    let id = document.id();
    pins.add(&id.0);
    inner.blobs.put(raw).map_err(RecordError::Blob)?;
    let cover = cover::ensure(inner, document.diff_ids(), pins)?;
    inner.update(|catalog| {
        let changes = image_changes(catalog, &id, document, names, cover);
        Ok::<_, RecordError>((changes, id.clone()))
    })
}

fn image_changes(
    catalog: &Catalog,
    id: &ImageId,
    document: ImageDocument,
    names: Names,
    cover: Option<Digest>,
) -> Vec<Change> {
    let known: Option<&Arc<StoredImage>> = catalog.stored(id);
    let mut record = known.map_or_else(
        || ImageRecord {
            id: id.clone(),
            manifests: Vec::new(),
            parent: names.parent.clone(),
            tagged_at: now_nanos(),
            cover: None,
            removed: false,
        },
        |stored| stored.record.clone(),
    );
    record.cover = cover;
    record.removed = false;
    for manifest in names.manifests {
        if !record.manifests.contains(&manifest) {
            record.manifests.push(manifest);
        }
    }
    let mut changes = Vec::new();
    if let Some(tag) = names.tag
        && !tag_changes(catalog, id, tag.clone()).is_empty()
    {
        record.tagged_at = now_nanos();
        changes.push(Change::SetTag(tag, id.clone()));
    }
    if let Some(digest) = names.digest
        && catalog.digest(&digest) != Some(id)
    {
        changes.push(Change::SetDigest(digest, id.clone()));
    }
    if known.is_none_or(|stored| stored.record != record) {
        changes.push(Change::PutImage(record, document));
    }
    changes
}

/// Digest and length of a file.
pub(crate) fn hash_file(file: &File) -> io::Result<(Digest, u64)> {
    let mut writer = HashingWriter::new(io::sink());
    let mut reader = file;
    let mut buffer = vec![0; 256 * 1024];
    loop {
        let n = reader.read(&mut buffer)?;
        if n == 0 {
            break;
        }
        writer.write_all(&buffer[..n])?;
    }
    file.sync_data()?;
    let (_, digest, size) = writer.finish();
    Ok((digest, size))
}
