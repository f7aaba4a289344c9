//! Records an image in the catalog: the last step of a pull, load, import, commit or build.

use std::{io, sync::Arc};

use crate::{
    catalog::{Catalog, Change, ImageRecord, StoredImage, now_nanos},
    cover,
    digest::{Digest, ImageId},
    document::{DocumentError, ImageDocument},
    index::IndexError,
    layers::LayerError,
    locks::PinSet,
    store::Inner,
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

/// Names and manifests that come with an image.
#[derive(Default)]
pub(crate) struct Names {
    pub(crate) tag: Option<String>,
    pub(crate) digest: Option<String>,
    pub(crate) manifests: Vec<Digest>,
    pub(crate) parent: Option<ImageId>,
    /// The image is stored for a task, not at a user's request.
    pub(crate) for_task: bool,
    /// The stack that the image is built for, or an empty string.
    pub(crate) built_for: String,
    /// The stack whose deployment stores the image.
    pub(crate) deployed_for: Option<String>,
}

impl Names {
    pub(crate) fn tag(tag: Option<String>) -> Self {
        Self {
            tag,
            ..Self::default()
        }
    }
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
    if let Some(stack) = &names.deployed_for {
        inner.claim(&id, stack);
    }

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
            evictable: true,
            built_for: Some(names.built_for.clone()),
            deployed_for: Some(String::new()),
        },
        |stored| stored.record.clone(),
    );
    record.cover = cover;
    record.removed = false;
    if let Some(stack) = &names.deployed_for {
        // A deployment that reproduces a user's image does not take it over.
        if known.is_none() || catalog.is_evictable(id) {
            record.evictable = false;
            record.deployed_for = Some(catalog.deployed_for(id).unwrap_or(stack).to_owned());
        }
    } else if !names.for_task {
        record.keep();
    }

    for manifest in names.manifests {
        if !record.manifests.contains(&manifest) {
            record.manifests.push(manifest);
        }
    }
    let mut changes = Vec::new();
    if let Some(tag) = names.tag
        && catalog.tag(&tag) != Some(id)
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
