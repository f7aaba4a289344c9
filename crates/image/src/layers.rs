//! Layers on disk: unpacks and records them, and restores missing ones.

use std::{
    fs::{DirBuilder, File},
    io::{self, BufReader},
    os::unix::fs::DirBuilderExt as _,
    path::Path,
    sync::Arc,
};

use crate::{
    blobs::TemporaryPath,
    catalog::{Catalog, Change, Descriptor, LayerRecord},
    digest::{Digest, HashingWriter, ImageId},
    index::IndexError,
    locks::PinSet,
    store::Inner,
    unpack::{Compression, Job, UnpackError, Unpacked, compress_zstd, unpack},
};

/// A layer could not be added.
#[derive(Debug, thiserror::Error)]
pub enum LayerError {
    #[error(transparent)]
    Unpack(#[from] UnpackError),
    #[error("failed to {action} layer {layer}")]
    Io {
        action: &'static str,
        layer: String,
        #[source]
        source: io::Error,
    },
    #[error("failed to record the layer")]
    Index(#[from] IndexError),
}

impl LayerError {
    pub(crate) fn io(action: &'static str, layer: &str) -> impl Fn(io::Error) -> Self + Copy {
        move |source| Self::Io {
            action,
            layer: layer.to_owned(),
            source,
        }
    }
}

/// A fully unpacked layer that has not been recorded yet.
pub(crate) struct PendingLayer {
    directory: TemporaryPath,
    pub(crate) unpacked: Unpacked,
    /// The base layer, if this one is a patch.
    pub(crate) base: Option<Digest>,
}

impl Inner {
    /// Returns the compressed archive of a layer, and protects it from deletion.
    pub(crate) fn pin_layer_blob(&self, diff_id: &Digest, pins: &PinSet) -> io::Result<Descriptor> {
        let current = || {
            let blob = self
                .catalog()
                .layer(diff_id)
                .map(|layer| layer.blob.clone());
            blob.ok_or_else(|| io::Error::other(format!("layer {diff_id} was removed")))
        };
        loop {
            let blob = current()?;
            pins.add(&blob.digest);
            // A concurrent push may have replaced the blob before it was pinned.
            if current()? == blob {
                return Ok(blob);
            }
        }
    }

    /// Unpacks an archive below `tmp/`. Blocks.
    pub(crate) fn unpack_layer(
        &self,
        name: &str,
        archive: File,
        expected: Option<&Digest>,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<PendingLayer, LayerError> {
        let directory = self.blobs.temporary_path("layer");
        DirBuilder::new()
            .mode(0o755)
            .create(directory.path())
            .map_err(LayerError::io("create the directory of", name))?;
        // The umask must not affect the mode of a container's root directory.
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(directory.path(), mode)
            .map_err(LayerError::io("create the directory of", name))?;
        let unpacked = unpack(&Job {
            layer: name,
            archive,
            target: directory.path(),
            expected,
            limits: &self.limits,
            progress,
        })?;
        if self.sync_layers {
            sync_tree(directory.path()).map_err(LayerError::io("sync", name))?;
        }
        Ok(PendingLayer {
            directory,
            unpacked,
            base: None,
        })
    }

    /// Moves a layer into place and records it. If another operation recorded it first, that copy
    /// is kept, and `blob` replaces only a damaged blob. Blocks.
    pub(crate) fn record_layer(
        &self,
        pending: PendingLayer,
        blob: Descriptor,
    ) -> Result<(), LayerError> {
        let PendingLayer {
            directory,
            unpacked,
            base,
        } = pending;
        let (mut renamed, mut is_repair) = (None, false);
        let recorded = self.update(|catalog| {
            if let Some(known) = catalog.layer(&unpacked.diff_id) {
                is_repair = known.damaged;
                let repaired = Change::PutLayer(LayerRecord {
                    blob,
                    damaged: false,
                    ..LayerRecord::clone(known)
                });
                let changes = is_repair.then_some(repaired).into_iter().collect();
                return Ok::<_, LayerError>((changes, ()));
            }
            let mut number = catalog.next_layer();
            // A layer whose record could not be written may still have its directory.
            while self.layers_dir.join(base36(number)).exists() {
                number += 1;
            }
            let short = base36(number);
            let target = self.layers_dir.join(&short);
            let io_error = LayerError::io("rename", unpacked.diff_id.as_str());
            // A crash between the rename and the index write leaves a directory that the next start
            // deletes.
            std::fs::rename(directory.path(), &target).map_err(io_error)?;
            renamed = Some(target);
            File::open(&self.layers_dir)
                .and_then(|d| d.sync_all())
                .map_err(io_error)?;
            let layer = LayerRecord {
                diff_id: unpacked.diff_id.clone(),
                short,
                size: unpacked.size,
                opaque: unpacked.opaque,
                implied: unpacked.implied,
                base,
                blob,
                damaged: false,
            };
            Ok((
                vec![Change::PutLayer(layer), Change::SetNextLayer(number + 1)],
                (),
            ))
        });
        match renamed {
            Some(_) if recorded.is_ok() => directory.forget(),
            // Back at its temporary path, it is deleted with `directory`.
            Some(target) => drop(std::fs::rename(target, directory.path())),
            None if is_repair && recorded.is_ok() => {
                tracing::info!(layer = %unpacked.diff_id, "repaired the blob of a layer");
                // Deletes the damaged blob, which a stored manifest may still refer to.
                self.sweep();
            }
            None => {}
        }
        recorded
    }
}

/// Flushes a few files individually, or the whole filesystem if there are many. Links and devices
/// cannot be opened to be flushed.
fn sync_tree(root: &Path) -> io::Result<()> {
    const FEW: usize = 16;
    let mut found = vec![root.to_owned()];
    let mut directories = found.clone();
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory)? {
            let entry = entry?;
            let (kind, path) = (entry.file_type()?, entry.path());
            let is_long = path.as_os_str().len() >= 4096;
            if found.len() >= FEW || is_long || !(kind.is_dir() || kind.is_file()) {
                return Ok(rustix::fs::syncfs(File::open(root)?)?);
            }
            directories.extend(kind.is_dir().then(|| path.clone()));
            found.push(path);
        }
    }
    let mut inner_first = found.iter().rev();
    inner_first.try_for_each(|path| File::open(path)?.sync_all())
}

/// Reconciles the disk with the catalog after an unclean shutdown: deletes unreferenced directories
/// and blobs, restores missing layer directories from their blobs, and drops images that cannot be
/// restored. Runs before any other use of the store.
pub(crate) fn repair(inner: &Arc<Inner>) -> Result<(), IndexError> {
    let catalog = inner.catalog();
    remove_unknown_files(inner, &catalog);
    let mut lost = Vec::new();
    for layer in catalog.layers() {
        let directory = inner.layers_dir.join(&layer.short);
        if directory.is_dir() {
            continue;
        }
        match restore(inner, layer) {
            Ok(()) => tracing::warn!(layer = %layer.diff_id, "restored a missing layer"),
            Err(error) => {
                tracing::warn!(layer = %layer.diff_id, error = &error as &dyn std::error::Error, "failed to restore a missing layer");
                lost.push(layer.diff_id.clone());
            }
        }
    }
    for layer in catalog.layers() {
        if layer.base.as_ref().is_some_and(|base| lost.contains(base)) {
            lost.push(layer.diff_id.clone());
        }
    }
    inner.apply(|catalog| {
        let mut changes: Vec<_> = lost.iter().cloned().map(Change::DropLayer).collect();
        let intact = |id: &ImageId| {
            catalog.stored(id).is_some_and(|image| {
                let ids = image.document.diff_ids();
                ids.iter()
                    .all(|id| catalog.layer(id).is_some() && !lost.contains(id))
            })
        };
        for image in catalog.stored_images() {
            if !intact(&image.record.id) {
                tracing::warn!(image.id = %image.record.id, "removing an image because one of its layers is missing");
                changes.push(Change::DropImage(image.record.id.clone()));
            }
        }
        changes.extend(catalog.dangling_names(intact));
        changes
    })
}

fn restore(inner: &Inner, layer: &LayerRecord) -> Result<(), LayerError> {
    let name = layer.diff_id.as_str();
    let io_error = LayerError::io("restore", name);
    let archive = inner
        .blobs
        .open_blob(&layer.blob.digest)
        .map_err(io_error)?;
    let pending = inner.unpack_layer(name, archive, Some(&layer.diff_id), &|_| {})?;
    let target = inner.layers_dir.join(&layer.short);
    std::fs::rename(pending.directory.path(), target).map_err(io_error)?;
    pending.directory.forget();
    Ok(())
}

/// Removes directories without a record, and files in the blob directory whose names are not
/// digests.
fn remove_unknown_files(inner: &Inner, catalog: &Catalog) {
    let known: std::collections::BTreeSet<&str> =
        catalog.layers().map(|layer| layer.short.as_str()).collect();
    let entries = std::fs::read_dir(&inner.layers_dir)
        .into_iter()
        .flatten()
        .flatten();
    let directories =
        entries.filter(|entry| !known.contains(&*entry.file_name().to_string_lossy()));
    let (_, files) = inner.blobs.list().unwrap_or_default();
    for path in directories.map(|entry| entry.path()).chain(files) {
        if let Err(error) = shoal_fs::remove_tree(&path) {
            tracing::warn!(path = %path.display(), %error, "failed to remove an unused layer directory");
        }
    }
}

fn base36(number: u64) -> String {
    const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
    let digit = char::from(DIGITS[(number % 36) as usize]);
    match number / 36 {
        0 => digit.to_string(),
        rest => format!("{}{digit}", base36(rest)),
    }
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
    let open = || File::open(archive.path());
    let compression = open()
        .and_then(|mut file| Compression::sniff(&mut file))
        .map_err(LayerError::io("read", name))?;
    let packed = inner.blobs.temporary_path("packed");
    let (unpacked, stored) = std::thread::scope(|scope| {
        let store = scope.spawn(|| {
            if compression.is_for_layers() {
                return hash_file(&open()?);
            }
            let mut plain = compression.reader(BufReader::new(open()?))?;
            compress_zstd(&mut plain, &File::create_new(packed.path())?)
        });
        let unpacked = open()
            .map_err(LayerError::io("read", name))
            .and_then(unpack);
        (unpacked, store.join().expect("packing does not panic"))
    });
    let pending = unpacked?;
    let (digest, size) = stored.map_err(LayerError::io("compress", name))?;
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
        .map_err(LayerError::io("store", name))?;
    let descriptor = Descriptor {
        media_type: media_type.to_owned(),
        digest,
        size,
    };
    inner.record_layer(pending, descriptor)?;
    Ok(diff_id)
}

/// Digest and length of a file.
pub(crate) fn hash_file(file: &File) -> io::Result<(Digest, u64)> {
    let mut writer = HashingWriter::new(io::sink());
    io::copy(&mut BufReader::with_capacity(256 << 10, file), &mut writer)?;
    file.sync_data()?;
    let (_, digest, size) = writer.finish();
    Ok((digest, size))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layer_directory_numbers_are_formatted_in_base_36() {
        assert_eq!(base36(0), "0");
        assert_eq!(base36(35), "z");
        assert_eq!(base36(36), "10");
        assert_eq!(base36(46_655), "zzz");
    }
}
