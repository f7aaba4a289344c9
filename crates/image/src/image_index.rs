//! Creates the OCI index of a multi-platform build, and unpacks other platforms of a stored index.
//!
//! The catalog has one image per name. The other platforms are stored as blobs of that image, as after loading a
//! multi-platform archive, so that a push or a save exports all of them.

use std::{collections::BTreeSet, io};

use serde::Serialize;

use crate::{
    catalog::Descriptor,
    digest::{Digest, ImageId},
    document::ImageDocument,
    export::{LocalContent, oci_manifest},
    platform::Platform,
    push::recompress_layer,
    record::{Names, record_image},
    registry::{Manifest, OCI_CONFIG, OCI_INDEX, OCI_MANIFEST, choose},
    store::{Inner, Operation},
};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Index<'a> {
    schema_version: u32,
    media_type: &'static str,
    manifests: Vec<Entry<'a>>,
}

#[derive(Serialize)]
struct Entry<'a> {
    #[serde(flatten)]
    manifest: Descriptor,
    platform: &'a Platform,
}

/// Stores an index of `images`, given as configuration documents. Returns the digests of the index and of all content that it
/// references, which `operation` has pinned. Blocks.
pub(crate) fn store(
    inner: &Inner,
    operation: &Operation,
    images: &[(Platform, Vec<u8>)],
) -> io::Result<Vec<Digest>> {
    let mut content = BTreeSet::new();
    let mut manifests = Vec::new();
    for (platform, configuration) in images {
        let document = ImageDocument::parse(configuration).map_err(io::Error::other)?;
        let mut layers = Vec::new();
        for diff_id in document.diff_ids() {
            recompress_layer(inner, diff_id, operation)?;
            layers.push(inner.pin_layer_blob(diff_id, &operation.pins)?);
        }
        let config = operation.put_blob(OCI_CONFIG, configuration)?;
        let manifest = operation.put_blob(OCI_MANIFEST, &oci_manifest(&config, &layers))?;
        let blobs = layers.iter().chain([&config, &manifest]);
        content.extend(blobs.map(|blob| blob.digest.clone()));
        manifests.push(Entry { manifest, platform });
    }
    let index = serde_json::to_vec(&Index {
        schema_version: 2,
        media_type: OCI_INDEX,
        manifests,
    })?;
    content.insert(operation.put_blob(OCI_INDEX, &index)?.digest);
    Ok(content.into_iter().collect())
}

/// Records another platform of a multi-platform image as an untagged image. Returns `None` if the node does not have the content
/// of that platform. Blocks.
pub(crate) fn unpack_platform(
    inner: &Inner,
    operation: &Operation,
    id: &ImageId,
    wanted: &Platform,
) -> io::Result<Option<ImageId>> {
    let catalog = inner.catalog();
    let Some(stored) = catalog.stored(id) else {
        return Ok(None);
    };
    let content = LocalContent::of(inner, &catalog, stored, &operation.pins)?;
    let parse = |digest: &Digest| {
        Some(
            Manifest::parse(None, content.documents.get(digest)?)
                .ok()?
                .0,
        )
    };
    let found = content.indexes().find_map(|index| {
        let Manifest::Index(entries) = parse(index)? else {
            return None;
        };
        let digest = choose(&entries, wanted).ok()?.descriptor.digest.clone();
        let Manifest::Image { config, layers } = parse(&digest)? else {
            return None;
        };
        let is_complete = layers
            .iter()
            .chain([&config])
            .all(|blob| content.present.contains(&blob.digest));
        is_complete.then_some((digest, config, layers))
    });
    let Some((manifest, config, layers)) = found else {
        return Ok(None);
    };
    let raw = inner.blobs.read(&config.digest)?;
    let document = ImageDocument::parse(&raw).map_err(io::Error::other)?;
    if document.diff_ids().len() != layers.len() {
        return Ok(None);
    }
    for (blob, diff_id) in layers.into_iter().zip(document.diff_ids()) {
        operation.pins.add(diff_id);
        if inner.catalog().layer(diff_id).is_none() {
            let archive = inner.blobs.open_blob(&blob.digest)?;
            let pending = inner.unpack_layer(diff_id.as_str(), archive, Some(diff_id), &|_| {});
            let recorded = pending.and_then(|pending| inner.record_layer(pending, blob));
            recorded.map_err(io::Error::other)?;
        }
    }
    let names = Names {
        manifests: vec![manifest],
        ..Names::default()
    };
    let recorded = record_image(inner, &raw, &operation.pins, names);
    recorded.map(Some).map_err(io::Error::other)
}
