//! Collects the manifests, configuration and layers of an image for a push or a save.
//!
//! The manifest that an image was pulled or loaded with is exported unchanged, so that the image keeps its digest. An
//! index is exported only if it is complete.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use bytes::Bytes;

use crate::{
    catalog::{Catalog, Descriptor, StoredImage},
    digest::Digest,
    locks::PinSet,
    registry::{MANIFEST_MAX, OCI_CONFIG, OCI_INDEX, OCI_MANIFEST, build, links},
    store::Inner,
};

/// A manifest or an index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Document {
    pub(crate) digest: Digest,
    pub(crate) media_type: String,
    pub(crate) raw: Bytes,
}

/// The content to export. Each manifest or index comes after the documents that it references.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) blobs: Vec<Descriptor>,
    pub(crate) documents: Vec<Document>,
}

/// The parts of an image that are stored on this node.
pub(crate) struct LocalContent {
    pub(crate) config: Descriptor,
    /// The stored layers, lowest first.
    pub(crate) layers: Vec<Descriptor>,
    /// The manifests and indexes that are stored with the image.
    pub(crate) documents: BTreeMap<Digest, Bytes>,
    /// The referenced blobs that this node has.
    pub(crate) present: BTreeSet<Digest>,
}

impl Document {
    pub(crate) fn new(raw: Bytes) -> Self {
        #[derive(serde::Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Typed {
            media_type: Option<String>,
            #[serde(default)]
            manifests: Option<serde::de::IgnoredAny>,
        }
        let typed: Option<Typed> = shoal_go_json::from_slice(&raw).ok();
        let is_index = typed
            .as_ref()
            .is_some_and(|typed| typed.manifests.is_some());
        let usual = if is_index { OCI_INDEX } else { OCI_MANIFEST };
        Self {
            digest: Digest::of(&raw),
            media_type: typed
                .and_then(|typed| typed.media_type)
                .unwrap_or_else(|| usual.to_owned()),
            raw,
        }
    }
}

impl LocalContent {
    /// Collects the content of an image and protects it from deletion. This function blocks.
    pub(crate) fn of(
        inner: &Inner,
        catalog: &Catalog,
        image: &StoredImage,
        pins: &PinSet,
    ) -> io::Result<Self> {
        let gone = || io::Error::other("a layer of the image was removed");
        let mut layers = Vec::new();
        for diff_id in image.document.diff_ids() {
            pins.add(diff_id);
            let layer = catalog.layer(diff_id).ok_or_else(gone)?;
            pins.add(&layer.blob.digest);
            layers.push(layer.blob.clone());
        }
        pins.add(&image.record.id.0);
        let mut documents = BTreeMap::new();
        for digest in &image.record.manifests {
            pins.add(digest);
            // The list of manifests also contains the layers of other platforms, so skip blobs that are too large to be a
            // manifest.
            let length = std::fs::metadata(inner.blobs.path(digest)).map(|file| file.len());
            if length.is_ok_and(|length| length <= MANIFEST_MAX) {
                let raw = Bytes::from(inner.blobs.read(digest)?);
                let links = links(&raw).unwrap_or_default();
                if !links.manifests.is_empty() || !links.blobs.is_empty() {
                    documents.insert(digest.clone(), raw);
                }
            }
        }
        let named = documents.values().filter_map(|raw| links(raw));
        let named = named.flat_map(|links| links.blobs).map(|blob| blob.digest);
        let present = named.filter(|digest| {
            pins.add(digest);
            inner.blobs.has(digest)
        });
        Ok(Self {
            config: Descriptor::of(OCI_CONFIG, image.document.raw()),
            layers,
            present: present.collect(),
            documents,
        })
    }

    /// Exports only this platform's image.
    pub(crate) fn single(&self) -> Plan {
        let is_ours = |raw: &&Bytes| {
            links(raw).is_some_and(|links| {
                links.blobs.first().map(|config| &config.digest) == Some(&self.config.digest)
                    && self.has(&links.blobs)
            })
        };
        let known = self.documents.values().find(is_ours);
        let raw = known.map_or_else(|| oci_manifest(&self.config, &self.layers), repaired);
        Plan {
            blobs: links(&raw).map(|links| links.blobs).unwrap_or_default(),
            documents: vec![Document::new(raw)],
        }
    }

    fn has(&self, blobs: &[Descriptor]) -> bool {
        blobs.iter().all(|blob| self.present.contains(&blob.digest))
    }

    /// Exports all platforms, if the node has all of their content.
    pub(crate) fn whole(&self) -> Option<Plan> {
        self.indexes().find_map(|index| self.below(index))
    }

    /// Returns the indexes that no other index references.
    pub(crate) fn indexes(&self) -> impl Iterator<Item = &Digest> {
        let named: Vec<Digest> = self
            .documents
            .values()
            .filter_map(|raw| links(raw))
            .flat_map(|links| links.manifests)
            .map(|manifest| manifest.digest)
            .collect();
        self.documents.iter().filter_map(move |(digest, raw)| {
            let is_index = links(raw).is_some_and(|links| !links.manifests.is_empty());
            (is_index && !named.contains(digest)).then_some(digest)
        })
    }

    fn below(&self, index: &Digest) -> Option<Plan> {
        let mut plan = Plan::default();
        let mut pending = vec![index.clone()];
        while let Some(digest) = pending.pop() {
            if plan.documents.iter().any(|known| known.digest == digest) {
                continue;
            }
            let raw = self.documents.get(&digest)?;
            let links = links(raw)?;
            if !self.has(&links.blobs) {
                return None;
            }
            plan.blobs.extend(links.blobs);
            pending.extend(links.manifests.into_iter().map(|manifest| manifest.digest));
            plan.documents.push(Document::new(raw.clone()));
        }
        plan.documents.reverse();
        plan.blobs.sort_by(|a, b| a.digest.cmp(&b.digest));
        plan.blobs.dedup_by(|a, b| a.digest == b.digest);
        Some(plan)
    }
}

/// Builds a manifest with OCI media types only: tools refuse to convert one that mixes them with Docker's.
pub(crate) fn oci_manifest(config: &Descriptor, layers: &[Descriptor]) -> Bytes {
    let convert = |layer: &Descriptor| {
        let format = layer.media_type.strip_prefix("application/vnd.docker.");
        let compression = match format.and_then(|format| format.rsplit('.').next()) {
            Some("tar") => "",
            Some("gzip") => "+gzip",
            Some("zstd") => "+zstd",
            _ => return layer.clone(),
        };
        Descriptor {
            media_type: format!("application/vnd.oci.image.layer.v1.tar{compression}"),
            ..layer.clone()
        }
    };
    build(config, &layers.iter().map(convert).collect::<Vec<_>>()).into()
}

/// Rebuilds a manifest that mixes OCI and Docker media types. Release 0.2.0 stored such manifests when it pushed an image. Any
/// other manifest is returned unchanged, so that the image keeps its digest.
fn repaired(raw: &Bytes) -> Bytes {
    match links(raw).unwrap_or_default().blobs.split_first() {
        Some((config, layers)) if build(config, layers) == *raw => oci_manifest(config, layers),
        _ => raw.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn blob(marker: &str) -> Descriptor {
        Descriptor {
            media_type: "x".to_owned(),
            digest: Digest::of(marker.as_bytes()),
            size: 1,
        }
    }

    fn manifest(config: &str, layer: &str) -> Bytes {
        build(&blob(config), &[blob(layer)]).into()
    }

    fn index(manifests: &[&Bytes]) -> Bytes {
        let entries = manifests.iter().map(
            |raw| json!({"mediaType": OCI_MANIFEST, "digest": Digest::of(raw), "size": raw.len()}),
        );
        let entries: Vec<_> = entries.collect();
        let index = json!({"schemaVersion": 2, "manifests": entries});
        index.to_string().into()
    }

    fn view(documents: &[&Bytes], lacks: &str) -> LocalContent {
        let named = documents.iter().flat_map(|raw| links(raw).unwrap().blobs);
        let present = named.map(|blob| blob.digest);
        let documents = documents.iter().map(|&raw| (Digest::of(raw), raw.clone()));
        LocalContent {
            config: blob("config"),
            layers: vec![blob("packed again")],
            documents: documents.collect(),
            present: present
                .filter(|digest| *digest != blob(lacks).digest)
                .collect(),
        }
    }

    #[test]
    fn an_exported_image_keeps_its_original_manifest_if_its_blobs_are_available() {
        let ours = manifest("config", "layer");
        let other = manifest("other", "layer");
        let plan = view(&[&other, &ours], "nothing").single();
        assert_eq!(plan.documents, [Document::new(ours.clone())]);
        assert_eq!(plan.blobs, [blob("config"), blob("layer")]);
        // Another image stored this layer first, with different compression.
        let plan = view(&[&ours], "layer").single();
        assert_eq!(plan.blobs, [blob("config"), blob("packed again")]);
        assert_ne!(plan.documents[0].digest, Digest::of(&ours));
    }

    #[test]
    fn exporting_a_multi_platform_index_requires_all_its_manifests_and_blobs() {
        let (ours, other) = (manifest("config", "layer"), manifest("other", "layer"));
        let inner = index(&[&other]);
        let outer = index(&[&ours, &inner]);
        let all = [&outer, &ours, &inner, &other];
        let plan = view(&all, "nothing").whole().unwrap();
        let place = |raw: &Bytes| {
            let digest = Digest::of(raw);
            plan.documents.iter().position(|d| d.digest == digest)
        };
        assert_eq!(plan.documents.len(), 4);
        assert_eq!(place(&outer), Some(3));
        assert!(place(&other) < place(&inner));
        assert_eq!(plan.documents[3].media_type, OCI_INDEX);
        let blobs: BTreeSet<_> = plan.blobs.iter().map(|blob| &blob.digest).collect();
        assert_eq!((blobs.len(), plan.blobs.len()), (3, 3));

        assert_eq!(view(&all, "other").whole(), None);
        assert_eq!(view(&[&outer, &ours], "nothing").whole(), None);
        assert_eq!(view(&[&ours], "nothing").whole(), None);
    }

    #[test]
    fn a_generated_manifest_uses_oci_media_types_for_docker_layers() {
        let typed = |media_type: &str| Descriptor {
            media_type: format!("application/vnd.{media_type}"),
            ..blob(media_type)
        };
        let layers = [
            "docker.image.rootfs.diff.tar.gzip",
            "docker.image.rootfs.foreign.diff.tar.gzip",
            "docker.image.rootfs.diff.tar",
            "oci.image.layer.v1.tar+zstd",
        ]
        .map(typed);
        let mut fresh = view(&[], "nothing");
        fresh.layers = layers.to_vec();
        let pushed_before = view(&[&build(&blob("config"), &layers).into()], "nothing");
        for view in [fresh, pushed_before] {
            let blobs = view.single().blobs;
            let suffixes = blobs[1..].iter().map(|layer| {
                let media_type = layer.media_type.as_str();
                media_type.strip_prefix("application/vnd.oci.image.layer.v1.tar")
            });
            let expected = ["+gzip", "+gzip", "", "+zstd"].map(Some);
            assert_eq!(suffixes.collect::<Vec<_>>(), expected);
        }
    }
}
