//! The catalog of images, names and unpacked layers. Plain values; no IO.
//!
//! A catalog is never changed in place: an operation decides on a list of [`Change`]s, the index
//! writes them in one transaction, and a new catalog replaces the old.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Arc,
};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{
    digest::{Digest, ImageId},
    document::ImageDocument,
    image::{HistoryEntry, Image},
    project_files::{UPLOADS, files_stack},
    reference::{Reference, familiar_key},
};

/// The prefix of the tags of cached build steps. No image reference matches it, because a tag cannot contain a slash.
pub(crate) const STEP_PREFIX: &str = "step:/";

/// An image lookup failed. The messages are Docker's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LookupError {
    #[error("No such image: {0}")]
    NotFound(String),
    #[error("multiple IDs found with provided prefix: {0}")]
    Ambiguous(String),
}

/// A layer's record in the index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LayerRecord {
    /// Digest of the uncompressed archive.
    pub(crate) diff_id: Digest,
    /// Name of its directory: a number in base 36, never used twice.
    pub(crate) short: String,
    /// Total size of its regular files, in bytes.
    pub(crate) size: u64,
    /// Whether the layer hides all lower layers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) opaque: bool,
    /// Parent directories that have no entry of their own in the archive (see `cover`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) implied: Vec<String>,
    /// The base layer, if the directory holds only the differences from it (see `patch`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) base: Option<Digest>,
    /// The stored archive, for push and save.
    pub(crate) blob: Descriptor,
    /// The blob is missing or does not match its digest (see `damage`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) damaged: bool,
}

/// A blob, as manifests describe it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    #[serde(default)]
    pub media_type: String,
    pub digest: Digest,
    /// The stored size in bytes.
    pub size: u64,
}

impl Descriptor {
    pub(crate) fn of(media_type: &str, content: &[u8]) -> Self {
        Self {
            media_type: media_type.to_owned(),
            digest: Digest::of(content),
            size: content.len() as u64,
        }
    }
}

/// An image's record in the index. Its configuration is the blob named by its id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ImageRecord {
    pub(crate) id: ImageId,
    /// The manifests it was pulled, loaded or pushed with, and any other stored content that an
    /// index references.
    pub(crate) manifests: Vec<Digest>,
    /// The image from which this one was created on this machine.
    pub(crate) parent: Option<ImageId>,
    /// When the image was last tagged, in nanoseconds since the epoch.
    pub(crate) tagged_at: i64,
    /// An extra top layer that corrects directory attributes, if needed (see `cover`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cover: Option<Digest>,
    /// It was removed by force, and is kept for its stopped containers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) removed: bool,
    /// It was stored only for tasks (see `evict`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) evictable: bool,
    /// See [`Image::built_for`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) built_for: Option<String>,
    /// The stack whose deployment has stored it, or an empty string if there is none or a user has
    /// asked for it too. It is `None` if release 0.4.0 or an earlier one has written the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) deployed_for: Option<String>,
}

impl ImageRecord {
    /// Makes the image a user's own, which is never evicted.
    pub(crate) fn keep(&mut self) {
        self.evictable = false;
        self.deployed_for = Some(String::new());
    }
}

#[derive(Debug, Clone)]
pub(crate) struct StoredImage {
    pub(crate) record: ImageRecord,
    pub(crate) document: ImageDocument,
}

/// A change to the catalog.
#[derive(Debug, Clone)]
#[expect(
    clippy::large_enum_variant,
    reason = "lists of changes are short and short-lived"
)]
pub(crate) enum Change {
    PutLayer(LayerRecord),
    DropLayer(Digest),
    PutImage(ImageRecord, ImageDocument),
    DropImage(ImageId),
    /// Points `domain/path:tag` at the image.
    SetTag(String, ImageId),
    DropTag(String),
    /// Records that `domain/path@digest` resolves to the image.
    SetDigest(String, ImageId),
    DropDigest(String),
    /// The number of the next layer directory.
    SetNextLayer(u64),
}

impl Change {
    pub(crate) fn is_removal(&self) -> bool {
        matches!(
            self,
            Self::DropLayer(_) | Self::DropImage(_) | Self::DropTag(_) | Self::DropDigest(_)
        )
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Catalog {
    layers: BTreeMap<Digest, Arc<LayerRecord>>,
    images: BTreeMap<ImageId, Arc<StoredImage>>,
    tags: BTreeMap<String, ImageId>,
    digests: BTreeMap<String, ImageId>,
    next_layer: u64,
}

impl Catalog {
    pub(crate) fn apply(&mut self, changes: Vec<Change>) {
        for change in changes {
            match change {
                Change::PutLayer(layer) => {
                    self.layers.insert(layer.diff_id.clone(), Arc::new(layer));
                }
                Change::DropLayer(diff_id) => {
                    self.layers.remove(&diff_id);
                }
                Change::PutImage(record, document) => {
                    let id = record.id.clone();
                    self.images
                        .insert(id, Arc::new(StoredImage { record, document }));
                }
                Change::DropImage(id) => {
                    self.images.remove(&id);
                }
                Change::SetTag(key, id) => {
                    self.tags.insert(key, id);
                }
                Change::DropTag(key) => {
                    self.tags.remove(&key);
                }
                Change::SetDigest(key, id) => {
                    self.digests.insert(key, id);
                }
                Change::DropDigest(key) => {
                    self.digests.remove(&key);
                }
                Change::SetNextLayer(next) => self.next_layer = next,
            }
        }
    }

    pub(crate) fn layer(&self, diff_id: &Digest) -> Option<&Arc<LayerRecord>> {
        self.layers.get(diff_id)
    }

    /// Returns whether the layer is stored, and its blob is not known to be damaged.
    pub(crate) fn has_intact_layer(&self, diff_id: &Digest) -> bool {
        self.layer(diff_id).is_some_and(|layer| !layer.damaged)
    }

    pub(crate) fn layers(&self) -> impl Iterator<Item = &Arc<LayerRecord>> {
        self.layers.values()
    }

    pub(crate) fn stored(&self, id: &ImageId) -> Option<&Arc<StoredImage>> {
        self.images.get(id)
    }

    pub(crate) fn stored_images(&self) -> impl Iterator<Item = &Arc<StoredImage>> {
        self.images.values()
    }

    pub(crate) fn next_layer(&self) -> u64 {
        self.next_layer
    }

    pub(crate) fn tag(&self, key: &str) -> Option<&ImageId> {
        self.tags.get(key)
    }

    pub(crate) fn digest(&self, key: &str) -> Option<&ImageId> {
        self.digests.get(key)
    }

    /// Keys of all tags.
    pub(crate) fn tags(&self) -> impl Iterator<Item = &str> {
        self.tags.keys().map(String::as_str)
    }

    /// Keys of all digests, and their images.
    pub(crate) fn digests(&self) -> impl Iterator<Item = (&str, &ImageId)> {
        self.digests.iter().map(|(key, id)| (key.as_str(), id))
    }

    /// Keys of all tags of an image.
    pub(crate) fn tags_of<'a>(&'a self, id: &'a ImageId) -> impl Iterator<Item = &'a str> {
        self.tags
            .iter()
            .filter(move |(_, named)| *named == id)
            .map(|(key, _)| key.as_str())
    }

    /// Keys of all digests of an image.
    pub(crate) fn digests_of<'a>(&'a self, id: &'a ImageId) -> impl Iterator<Item = &'a str> {
        self.digests
            .iter()
            .filter(move |(_, named)| *named == id)
            .map(|(key, _)| key.as_str())
    }

    pub(crate) fn children_of<'a>(&'a self, id: &'a ImageId) -> impl Iterator<Item = &'a ImageId> {
        self.images
            .values()
            .filter(move |image| image.record.parent.as_ref() == Some(id))
            .map(|image| &image.record.id)
    }

    /// Resolves a full id, a reference, or a unique prefix of an id, in Docker's order.
    pub(crate) fn find(&self, name: &str) -> Result<&ImageId, LookupError> {
        let hex = name.strip_prefix("sha256:").unwrap_or(name);
        let prefix = format!("sha256:{hex}");
        let by_id = |id: &ImageId| self.images.get_key_value(id).map(|(id, _)| id);
        if let Ok(id) = prefix.parse() {
            // After a push, buildx reports the digest of the manifest as the ID of the image.
            let by_manifest = || {
                let mut digests = self.digests.iter();
                digests.find_map(|(key, id)| key.ends_with(&prefix).then_some(id))
            };
            let found = by_id(&id).or_else(by_manifest);
            return found.ok_or_else(|| LookupError::NotFound(name.to_owned()));
        }
        let reference = Reference::parse(name).ok().map(Reference::with_default_tag);
        let by_name = |reference: &Reference| match reference.digest() {
            // Docker also accepts a repository name followed by the image's id.
            Some(digest) => self
                .digest(&reference.digest_key(digest))
                .or_else(|| by_id(&ImageId(digest.clone()))),
            None => self.tag(&reference.tag_key()?),
        };
        if let Some(id) = reference.as_ref().and_then(by_name) {
            return Ok(id);
        }
        let is_hex = !hex.is_empty() && hex.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        let mut matching = self
            .images
            .keys()
            .filter(|id| is_hex && id.as_str().starts_with(&prefix));
        match (matching.next(), matching.next()) {
            (Some(id), None) => Ok(id),
            (Some(_), Some(_)) => Err(LookupError::Ambiguous(name.to_owned())),
            (None, _) => {
                let is_id = is_hex && name.starts_with("sha256:");
                let shown = reference
                    .filter(|_| !is_id)
                    .map(|reference| reference.familiar());
                Err(LookupError::NotFound(
                    shown.unwrap_or_else(|| name.to_owned()),
                ))
            }
        }
    }

    /// Returns the visible layers, topmost first.
    pub(crate) fn stack(&self, diff_ids: &[Digest]) -> Vec<Arc<LayerRecord>> {
        let mut stack: Vec<Arc<LayerRecord>> = Vec::new();
        let mut seen = BTreeSet::new();
        let layers = diff_ids.iter().rev().filter_map(|id| self.layer(id));
        let base_of = |layer: &LayerRecord| self.layer(layer.base.as_ref()?);
        for layer in layers.flat_map(|layer| [layer].into_iter().chain(base_of(layer))) {
            // Overlay rejects a stack that contains a directory twice. The lower of two equal layers
            // has no effect, because the upper one shows and hides the same paths.
            if seen.insert(Arc::as_ptr(layer)) {
                stack.push(Arc::clone(layer));
            }
            // Overlay ignores the opaque attribute on a layer's root.
            if layer.opaque {
                break;
            }
        }
        stack
    }

    /// Returns the public description of an image, or `None` if the image or one of its layers is
    /// missing.
    pub(crate) fn image(&self, id: &ImageId) -> Option<Arc<Image>> {
        let stored = self.images.get(id)?;
        let layers: Vec<_> = stored
            .document
            .diff_ids()
            .iter()
            .map(|diff_id| self.layers.get(diff_id))
            .collect::<Option<_>>()?;
        let cover = stored.record.cover.as_ref();
        let cover = cover.and_then(|cover| self.layers.get(cover)).cloned();
        let stack = self.stack(stored.document.diff_ids());
        let lower = cover.into_iter().chain(stack);
        let lower = lower.map(|layer| layer.short.clone()).collect();
        let sizes: Vec<u64> = layers.iter().map(|layer| layer.size).collect();
        let document = stored.document.clone();
        Some(Arc::new(Image {
            id: id.clone(),
            repo_tags: self.tags_of(id).map(familiar_key).collect(),
            repo_digests: self.digests_of(id).map(familiar_key).collect(),
            size: sizes.iter().sum(),
            created: document
                .created()
                .as_ref()
                .and_then(|text| text.parse().ok()),
            lower,
            history: HistoryEntry::of(&document, &sizes),
            layer_sizes: sizes,
            parent: stored.record.parent.clone(),
            is_removed: stored.record.removed,
            is_evictable: stored.record.evictable,
            built_for: stored.record.built_for.clone(),
            tagged_at: Timestamp::from_nanosecond(stored.record.tagged_at.into()).ok(),
            config: document,
        }))
    }

    /// Returns either the cached build steps or all other images.
    pub(crate) fn images(&self, are_steps: bool) -> Vec<Arc<Image>> {
        let steps = self.step_ids();
        let ids = self
            .images
            .keys()
            .filter(|id| steps.contains(id) == are_steps);
        ids.filter_map(|id| self.image(id)).collect()
    }

    /// Returns the IDs of all cached steps.
    pub(crate) fn step_ids(&self) -> HashSet<ImageId> {
        let named = self.tags().filter(|tag| tag.starts_with(STEP_PREFIX));
        named.filter_map(|tag| self.tag(tag).cloned()).collect()
    }

    pub(crate) fn is_evictable(&self, id: &ImageId) -> bool {
        self.stored(id)
            .is_some_and(|stored| stored.record.evictable)
            || self.deployed_for(id).is_some()
    }

    /// Returns the stack of an image that only deployments have stored.
    pub(crate) fn deployed_for(&self, id: &ImageId) -> Option<&str> {
        let StoredImage { record, document } = &**self.stored(id)?;
        let stack = match record.deployed_for.as_deref() {
            Some(stack) => stack,
            // Release 0.4.0 did not record who gave an image its tag.
            None if record.evictable || self.tags_of(id).next().is_some() => return None,
            None if self.digests_of(id).any(|name| name.starts_with(UPLOADS)) => {
                files_stack(document)?
            }
            None => record.built_for.as_deref()?,
        };
        Some(stack).filter(|stack| !stack.is_empty())
    }

    /// Returns the change that keeps an image from being evicted, if it needs one.
    pub(crate) fn keep_changes(&self, id: &ImageId) -> Vec<Change> {
        let Some(stored) = self.stored(id).filter(|_| self.is_evictable(id)) else {
            return Vec::new();
        };
        let mut record = stored.record.clone();
        record.keep();
        vec![Change::PutImage(record, stored.document.clone())]
    }

    /// Whether an image is a cached step.
    pub(crate) fn is_step(&self, id: &ImageId) -> bool {
        self.tags_of(id).any(|tag| tag.starts_with(STEP_PREFIX))
    }

    /// Returns the changes that tag `id` as `key` and record the time.
    pub(crate) fn tag_changes(&self, id: &ImageId, key: String) -> Vec<Change> {
        if self.tag(&key) == Some(id) {
            return self.keep_changes(id);
        }
        let mut changes = vec![Change::SetTag(key, id.clone())];
        if let Some(stored) = self.stored(id) {
            let mut record = stored.record.clone();
            record.tagged_at = now_nanos();
            record.removed = false;
            record.keep();
            changes.push(Change::PutImage(record, stored.document.clone()));
        }
        changes
    }

    /// Drops every name whose image is not `intact`.
    pub(crate) fn dangling_names(&self, intact: impl Fn(&ImageId) -> bool) -> Vec<Change> {
        let tags = self.tags.iter().filter(|(_, id)| !intact(id));
        let digests = self.digests.iter().filter(|(_, id)| !intact(id));
        tags.map(|(key, _)| Change::DropTag(key.clone()))
            .chain(digests.map(|(key, _)| Change::DropDigest(key.clone())))
            .collect()
    }

    /// Returns the layers that are not in an image, not `pinned`, and not the base of a layer that
    /// is either.
    pub(crate) fn unused_layers<'a>(
        &'a self,
        pinned: impl Iterator<Item = &'a Digest>,
    ) -> Vec<Arc<LayerRecord>> {
        let base_of = |id| self.layer(id).and_then(|layer| layer.base.as_ref());
        let used: BTreeSet<&Digest> = self
            .images
            .values()
            .flat_map(|image| image.document.diff_ids().iter().chain(&image.record.cover))
            .chain(pinned)
            .flat_map(|id| base_of(id).into_iter().chain([id]))
            .collect();
        self.layers
            .values()
            .filter(|layer| !used.contains(&layer.diff_id))
            .cloned()
            .collect()
    }

    /// Returns every blob that the catalog references.
    pub(crate) fn needed_blobs(&self) -> BTreeSet<Digest> {
        let layers = self.layers.values().map(|layer| layer.blob.digest.clone());
        let records = self.images.values().map(|image| &image.record);
        let images = records.flat_map(|record| record.manifests.iter().chain([&record.id.0]));
        layers.chain(images.cloned()).collect()
    }
}

/// Nanoseconds since the epoch.
pub(crate) fn now_nanos() -> i64 {
    i64::try_from(Timestamp::now().as_nanosecond()).unwrap_or(i64::MAX)
}
