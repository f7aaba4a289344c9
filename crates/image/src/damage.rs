//! Layers whose blob is damaged on disk.
//!
//! Such a layer is only marked, because containers use its unpacked directory. Fetching, loading or building the same layer
//! replaces the blob and clears the mark.

use std::io;

use rustix::io::Errno;

use crate::{
    catalog::{Change, LayerRecord},
    digest::Digest,
    image::Image,
    layers::hash_file,
    store::{ImageStore, Inner},
};

impl ImageStore {
    /// Returns whether a layer of the image is known to have a damaged blob.
    pub fn is_damaged(&self, image: &Image) -> bool {
        let catalog = self.inner.catalog();
        let mut layers = image.diff_ids().iter();
        !layers.all(|diff_id| catalog.has_intact_layer(diff_id))
    }

    /// Returns `None` if the image is missing. This is much cheaper than [`Self::get`].
    pub fn is_intact(&self, name_or_id: &str) -> Option<bool> {
        let catalog = self.inner.catalog();
        let layers = catalog
            .stored(catalog.find(name_or_id).ok()?)?
            .document
            .diff_ids();
        layers.iter().try_fold(true, |are_intact, id| {
            catalog
                .layer(id)
                .map(|_| are_intact && catalog.has_intact_layer(id))
        })
    }
}

impl Inner {
    /// Hashes the blob of a layer, and marks the layer if the blob is damaged. Blocks.
    pub(crate) fn check_layer(&self, diff_id: &Digest) {
        let catalog = self.catalog();
        let Some(layer) = catalog.layer(diff_id).filter(|layer| !layer.damaged) else {
            return;
        };
        let file = self.blobs.open_blob(&layer.blob.digest);
        let is_damaged = match file.and_then(|file| hash_file(&file)) {
            Ok((digest, _)) => digest != layer.blob.digest,
            Err(error) => {
                error.kind() == io::ErrorKind::NotFound
                    || Errno::from_io_error(&error) == Some(Errno::IO)
            }
        };
        if !is_damaged {
            return;
        }
        tracing::warn!(layer = %diff_id, blob = %layer.blob.digest, "the blob of a layer is missing or corrupt");
        let marked = self.apply(|catalog| {
            // The layer may have been removed or recompressed during the check.
            if catalog.layer(diff_id) != Some(layer) {
                return Vec::new();
            }
            vec![Change::PutLayer(LayerRecord {
                damaged: true,
                ..LayerRecord::clone(layer)
            })]
        });
        if let Err(error) = marked {
            tracing::warn!(layer = %diff_id, error = &error as &dyn std::error::Error, "failed to mark a layer as damaged");
        }
    }
}
