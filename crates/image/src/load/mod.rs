//! Loads image archives in `docker save` format or OCI layout.

mod archive;
mod error;
mod layout;

use std::{collections::BTreeSet, sync::Arc};

use serde::Deserialize;
use tokio::io::AsyncRead;

pub(crate) use self::archive::receive_file;
pub use self::error::LoadError;
use self::{
    archive::Archive,
    layout::{PlatformFilter, best, images, name},
};
use crate::{
    blobs::TemporaryPath,
    blocking_reader::bridge,
    catalog::Descriptor,
    digest::{Digest, ImageId},
    document::ImageDocument,
    layers::{add_archive, hash_file},
    platform::Platform,
    progress::ProgressSink,
    record::{Names, record_image},
    reference::Reference,
    registry::{IndexEntry, Manifest, ManifestError, links},
    store::{ImageStore, Inner, Operation},
};

/// The nesting limit for indexes. Two levels are enough in practice.
const DEPTH_MAX: usize = 3;

/// A loaded image.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum Loaded {
    /// "Loaded image: NAME"
    Reference(String),
    /// "Loaded image ID: ID"
    Id(ImageId),
}

impl ImageStore {
    /// Loads all images of an archive in `docker save` format or OCI layout, optionally compressed.
    /// An archive that is both is read in Docker's format. If `platform` is given, only images for that
    /// platform are loaded.
    pub async fn load(
        &self,
        reader: impl AsyncRead + Send + Unpin + 'static,
        platform: Option<Platform>,
        progress: ProgressSink,
    ) -> Result<Vec<Loaded>, LoadError> {
        self.load_archive(reader, platform, true, progress).await
    }

    /// Loads an archive of one image and returns the image's ID. The names in the archive are ignored, so an untrusted
    /// archive cannot move a tag.
    pub async fn load_unnamed(
        &self,
        reader: impl AsyncRead + Send + Unpin + 'static,
    ) -> Result<ImageId, LoadError> {
        let loading = self.load_archive(reader, None, false, ProgressSink::default());
        match &loading.await?[..] {
            [Loaded::Id(id)] => Ok(id.clone()),
            _ => Err(LoadError::NotAnImage),
        }
    }

    async fn load_archive(
        &self,
        reader: impl AsyncRead + Send + Unpin + 'static,
        platform: Option<Platform>,
        sets_tags: bool,
        progress: ProgressSink,
    ) -> Result<Vec<Loaded>, LoadError> {
        let wanted = PlatformFilter {
            is_strict: platform.is_some(),
            platform: platform.unwrap_or_else(Platform::host),
        };
        let (mut input, pump) = bridge(reader);
        let work = self.blocking(move |inner| {
            let archive = Archive::receive(inner, &mut input)?;
            let loader = Loader {
                inner,
                archive,
                wanted,
                sets_tags,
                progress,
            };
            if loader.archive.has("manifest.json") {
                loader.docker()
            } else if loader.archive.has("index.json") {
                loader.oci()
            } else {
                Err(LoadError::NotAnImage)
            }
        });
        let (result, ()) = tokio::join!(work, pump);
        result
    }
}

/// An entry of `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerItem {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Option<Vec<String>>,
    parent: Option<String>,
}

/// An image in an archive that has not been stored yet.
struct Item<'a> {
    config: &'a str,
    layers: Vec<String>,
    names: Vec<String>,
    /// The image's other content in the archive: manifests, and everything that an index
    /// references.
    kept: BTreeSet<Digest>,
    parent: Option<ImageId>,
}

/// The image that an index entry resolves to.
struct Leaf {
    config: Descriptor,
    layers: Vec<Descriptor>,
    kept: BTreeSet<Digest>,
}

struct Loader<'a> {
    inner: &'a Arc<Inner>,
    archive: Archive,
    wanted: PlatformFilter,
    sets_tags: bool,
    progress: ProgressSink,
}

impl Loader<'_> {
    fn docker(&self) -> Result<Vec<Loaded>, LoadError> {
        let file = "manifest.json";
        let items: Vec<DockerItem> = shoal_go_json::from_slice(&self.archive.read(file)?)
            .map_err(|source| LoadError::Json(file.to_owned(), source))?;
        // Current archives are also OCI layouts, whose manifests preserve the image's digest.
        let leaves: Vec<Leaf> = if self.archive.has("index.json") {
            let entries = self.index("index.json").unwrap_or_default();
            entries.iter().filter_map(|e| self.leaf(e).ok()).collect()
        } else {
            Vec::new()
        };
        // `manifest.json` lists only one platform of a multi-platform image, which may not be the wanted one.
        let is_unlisted = |leaf: &Leaf| {
            let config = &leaf.config.digest;
            leaf.kept.contains(config)
                && !items.iter().any(|item| item.config.ends_with(config.hex()))
        };
        if leaves.iter().any(is_unlisted) {
            return self.oci();
        }
        let mut loaded = Vec::new();
        for item in self.of_platform(items)? {
            let leaf = leaves
                .iter()
                .find(|leaf: &&Leaf| item.config.ends_with(leaf.config.digest.hex()));
            loaded.extend(self.image(Item {
                config: &item.config,
                layers: item.layers.unwrap_or_default(),
                names: item.repo_tags.unwrap_or_default(),
                kept: leaf.map(|leaf| leaf.kept.clone()).unwrap_or_default(),
                parent: item.parent.and_then(|text| text.parse().ok()),
            })?);
        }
        Ok(loaded)
    }

    /// Filters `items` by the requested platform, if there is one.
    fn of_platform(&self, mut items: Vec<DockerItem>) -> Result<Vec<DockerItem>, LoadError> {
        if !self.wanted.is_strict {
            return Ok(items);
        }
        // An unreadable configuration is rejected later, when it is loaded.
        items.retain(|item| {
            let raw = self.archive.read(&item.config).ok();
            let document = raw.and_then(|raw| ImageDocument::parse(&raw).ok());
            document.is_none_or(|document| self.wanted.platform.fits(&document.platform()))
        });
        if items.is_empty() {
            return Err(LoadError::NoPlatform(self.wanted.platform.to_string()));
        }
        Ok(items)
    }

    fn oci(&self) -> Result<Vec<Loaded>, LoadError> {
        let file = "index.json";
        let entries = self.index(file)?;
        let entries =
            images(entries, &self.wanted).map_err(|source| manifest_error(file, source))?;
        let mut loaded = Vec::new();
        for entry in entries {
            let leaf = self.leaf(&entry)?;
            let config = blob_name(&leaf.config.digest);
            self.verified(&leaf.config.digest)?;
            let mut layers = Vec::new();
            for layer in &leaf.layers {
                self.check(&layer.digest)?;
                layers.push(blob_name(&layer.digest));
            }
            loaded.extend(self.image(Item {
                config: &config,
                layers,
                names: name(&entry.annotations).into_iter().collect(),
                kept: leaf.kept,
                parent: None,
            })?);
        }
        Ok(loaded)
    }

    /// Resolves an entry to the image for the requested platform.
    fn leaf(&self, entry: &IndexEntry) -> Result<Leaf, LoadError> {
        let mut digest = entry.descriptor.digest.clone();
        let mut kept = self.whole(&digest).unwrap_or_default();
        for _ in 0..=DEPTH_MAX {
            let file = blob_name(&digest);
            let raw = self.verified(&digest)?;
            let (manifest, _) =
                Manifest::parse(None, &raw).map_err(|source| manifest_error(&file, source))?;
            kept.insert(digest);
            match manifest {
                Manifest::Image { config, layers } => {
                    return Ok(Leaf {
                        config,
                        layers,
                        kept,
                    });
                }
                Manifest::Index(entries) => {
                    let next = best(entries, &self.wanted);
                    let next = next.map_err(|source| manifest_error(&file, source))?;
                    let next = next.into_iter().next().ok_or(LoadError::NotAnImage)?;
                    digest = next.descriptor.digest;
                }
            }
        }
        Err(manifest_error(&blob_name(&digest), ManifestError::Nested))
    }

    /// Returns all content that a multi-platform index references, if the archive has all of it.
    /// The index can then be pushed unchanged.
    fn whole(&self, index: &Digest) -> Option<BTreeSet<Digest>> {
        let mut found = BTreeSet::from([index.clone()]);
        let mut pending = vec![(index.clone(), 0)];
        let mut images = 0;
        while let Some((digest, depth)) = pending.pop() {
            let links = links(&self.verified(&digest).ok()?)?;
            images += usize::from(!links.blobs.is_empty());
            for blob in links.blobs {
                self.archive.find(&blob_name(&blob.digest))?;
                found.insert(blob.digest);
            }
            for manifest in links.manifests {
                if depth >= DEPTH_MAX {
                    return None;
                }
                if found.insert(manifest.digest.clone()) {
                    pending.push((manifest.digest, depth + 1));
                }
            }
        }
        (images > 1).then_some(found)
    }

    fn index(&self, file: &str) -> Result<Vec<IndexEntry>, LoadError> {
        match Manifest::parse(None, &self.archive.read(file)?) {
            Ok((Manifest::Index(entries), _)) => Ok(entries),
            Ok(_) => Err(LoadError::NotAnImage),
            Err(source) => Err(manifest_error(file, source)),
        }
    }

    /// Reads and verifies a blob of an OCI layout.
    fn verified(&self, digest: &Digest) -> Result<Vec<u8>, LoadError> {
        let raw = self.archive.read(&blob_name(digest))?;
        check_digest(digest, Digest::of(&raw))?;
        Ok(raw)
    }

    /// Verifies a blob without reading it into memory.
    fn check(&self, digest: &Digest) -> Result<(), LoadError> {
        let hashed = hash_file(&self.archive.open(&blob_name(digest))?);
        let (actual, _) = hashed.map_err(|source| LoadError::Io("read temporary file", source))?;
        check_digest(digest, actual)
    }

    fn image(&self, item: Item<'_>) -> Result<Vec<Loaded>, LoadError> {
        let raw = self.archive.read(item.config)?;
        let document = ImageDocument::parse(&raw)
            .map_err(|source| LoadError::Document(item.config.to_owned(), source))?;
        let diff_ids = document.diff_ids();
        if item.layers.len() != diff_ids.len() {
            let source = ManifestError::LayerCount {
                layers: item.layers.len(),
                diff_ids: diff_ids.len(),
            };
            return Err(manifest_error(item.config, source));
        }
        // All names are checked before anything is stored.
        let mut keys = Vec::new();
        for name in item.names.iter().filter(|_| self.sets_tags) {
            let reference = Reference::parse(name)
                .map_err(|source| LoadError::Reference(name.clone(), source))?
                .with_default_tag();
            keys.extend(reference.tag_key().map(|key| (key, reference.familiar())));
        }
        let operation = Operation::new(self.inner);
        for (file, diff_id) in item.layers.iter().zip(diff_ids) {
            self.layer(&operation, file, diff_id)?;
        }
        for digest in &item.kept {
            self.keep(&operation, digest)?;
        }
        let mut loaded = Vec::new();
        let first = Names {
            manifests: item.kept.into_iter().collect(),
            parent: item.parent,
            ..Names::default()
        };
        let id = record_image(self.inner, &raw, &operation.pins, first)?;
        for (key, familiar) in keys {
            record_image(self.inner, &raw, &operation.pins, Names::tag(Some(key)))?;
            loaded.push(Loaded::Reference(familiar));
        }
        if loaded.is_empty() {
            loaded.push(Loaded::Id(id));
        }
        Ok(loaded)
    }

    /// Stores a file of the archive unchanged.
    fn keep(&self, operation: &Operation, digest: &Digest) -> Result<(), LoadError> {
        operation.pins.add(digest);
        if self.inner.blobs.has(digest) {
            return Ok(());
        }
        self.check(digest)?;
        let copy = self.copy(&blob_name(digest))?;
        let kept = self.inner.blobs.keep(copy, digest);
        kept.map_err(|source| LoadError::Io("store a blob", source))
    }

    /// Creates a hard link to a file, because several images of the archive may share it.
    fn copy(&self, file: &str) -> Result<TemporaryPath, LoadError> {
        let source = self.archive.path(file)?;
        let copy = self.inner.blobs.temporary_path("loaded");
        let linked = std::fs::hard_link(source, copy.path());
        linked.map_err(|source| LoadError::Io("read temporary file", source))?;
        Ok(copy)
    }

    fn layer(&self, operation: &Operation, file: &str, diff_id: &Digest) -> Result<(), LoadError> {
        operation.pins.add(diff_id);
        let id = diff_id.short();
        if self.inner.catalog().has_intact_layer(diff_id) {
            self.progress.item(id, "Layer already exists");
            return Ok(());
        }
        let copy = self.copy(file)?;
        let total = std::fs::metadata(copy.path()).map_or(0, |file| file.len());
        let progress = self.progress.counter(id, "Loading layer", total, 1 << 20);
        let (name, pins) = (diff_id.as_str(), &operation.pins);
        add_archive(self.inner, name, copy, Some(diff_id), pins, &progress)?;
        Ok(())
    }
}

fn check_digest(expected: &Digest, actual: Digest) -> Result<(), LoadError> {
    if actual == *expected {
        return Ok(());
    }
    let file = blob_name(expected);
    Err(LoadError::WrongContent { file, actual })
}

fn blob_name(digest: &Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

fn manifest_error(file: &str, source: ManifestError) -> LoadError {
    LoadError::Manifest(file.to_owned(), source)
}
