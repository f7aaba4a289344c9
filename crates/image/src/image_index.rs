//! Creates the OCI index of a multi-platform build.
//!
//! The catalog has one image per name. The other platforms are stored as blobs of that image, as after loading a
//! multi-platform archive, so that a push or a save exports all of them.

use std::{collections::BTreeSet, io};

use serde::Serialize;

use crate::{
    catalog::Descriptor,
    digest::Digest,
    document::ImageDocument,
    export::oci_manifest,
    platform::Platform,
    push::recompress_layer,
    registry::{OCI_CONFIG, OCI_INDEX, OCI_MANIFEST},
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
