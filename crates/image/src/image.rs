//! The public description of an image.

use jiff::Timestamp;

use crate::{
    digest::{Digest, ImageId},
    document::ImageDocument,
};

/// An image whose layers are all unpacked.
#[derive(Debug, Clone)]
pub struct Image {
    pub id: ImageId,
    pub config: ImageDocument,
    /// Tagged names in short form (`busybox:latest`), sorted.
    pub repo_tags: Vec<String>,
    /// Names with manifest digests (`busybox@sha256:…`), sorted.
    pub repo_digests: Vec<String>,
    /// Total size of the files in all layers, in bytes.
    pub size: u64,
    /// The size of each layer, lowest first.
    pub layer_sizes: Vec<u64>,
    pub created: Option<Timestamp>,
    /// Directories for overlay's `lowerdir`, **top first**, relative to
    /// [`ImageStore::layers_dir`](crate::ImageStore::layers_dir). A few characters each, since
    /// all mount options share one page.
    pub lower: Vec<String>,
    /// Oldest first, as in the configuration.
    pub history: Vec<HistoryEntry>,
    pub parent: Option<ImageId>,
    /// When the image was last tagged.
    pub tagged_at: Option<Timestamp>,
    /// It was removed by force, and is kept for its stopped containers.
    pub is_removed: bool,
    /// It was stored only for tasks, so the node may remove it when its disk is nearly full.
    pub is_evictable: bool,
    /// The stack whose build has created it on this node, or an empty string if there is none.
    /// It is `None` if release 0.3.0 or an earlier one has stored the image.
    pub built_for: Option<String>,
}

impl Image {
    /// Digests of the uncompressed layers, lowest first (`RootFS.Layers`).
    pub fn diff_ids(&self) -> &[Digest] {
        self.config.diff_ids()
    }
}

/// One build step.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HistoryEntry {
    pub created: Option<Timestamp>,
    pub created_by: String,
    pub author: String,
    pub comment: String,
    /// The size in bytes of the layer that the step created, or 0 if it created none.
    pub size: u64,
    pub empty_layer: bool,
}

impl HistoryEntry {
    /// `sizes` are those of the layers, lowest first.
    pub(crate) fn of(document: &ImageDocument, sizes: &[u64]) -> Vec<Self> {
        let mut sizes = sizes.iter();
        let steps = document.history().as_deref().unwrap_or_default();
        steps
            .iter()
            .map(|step| {
                let empty_layer = step.empty_layer().unwrap_or(false);
                let text = |field: &Option<String>| field.clone().unwrap_or_default();
                Self {
                    created: step.created().as_ref().and_then(|text| text.parse().ok()),
                    created_by: text(step.created_by()),
                    author: text(step.author()),
                    comment: text(step.comment()),
                    size: if empty_layer {
                        0
                    } else {
                        sizes.next().copied().unwrap_or(0)
                    },
                    empty_layer,
                }
            })
            .collect()
    }
}
