//! Parses manifests and indexes, and selects the image for a platform.

use std::{cmp::Reverse, collections::BTreeMap};

use serde::Deserialize;
use serde_json::Value;

use crate::{catalog::Descriptor, platform::Platform};

pub(crate) const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
pub(crate) const DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
pub(crate) const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
pub(crate) const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub(crate) const OCI_CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const DOCKER_CONFIG: &str = "application/vnd.docker.container.image.v1+json";
/// The media types of image configurations. The last ones come from registries and clients that
/// lost the type (moby#22378), and Docker accepts them too.
const CONFIGS: [&str; 6] = [
    OCI_CONFIG,
    DOCKER_CONFIG,
    "application/octet-stream",
    "application/json",
    "text/html",
    "",
];
/// The annotation with which BuildKit marks attestation manifests.
const REFERENCE_TYPE: &str = "vnd.docker.reference.type";

/// The size limit of a manifest or configuration. Registries reject larger manifests.
pub(crate) const MANIFEST_MAX: u64 = 4 << 20;

/// The bytes are not the manifest of a runnable image.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    #[error("malformed manifest")]
    Parse(#[from] shoal_go_json::ReadError),
    #[error(
        "Docker Image Format v1 and Docker Image manifest version 2, schema 1 support has been removed: push the image again with a current client"
    )]
    Schema1,
    /// A document that is both a manifest and an index would be read differently by different tools
    /// (CVE-2021-41190).
    #[error("manifest has both layers and manifests")]
    Ambiguous,
    #[error("unsupported media type {0}: not a container image")]
    MediaType(String),
    #[error("not a plugin: its configuration has the media type {0:?}")]
    NotPlugin(String),
    #[error("no matching manifest for {platform} in the manifest list entries")]
    NoPlatform { platform: String },
    #[error("manifest lists nest too deeply")]
    Nested,
    #[error("the manifest has {layers} layers, but the image configuration has {diff_ids}")]
    LayerCount { layers: usize, diff_ids: usize },
}

#[derive(Debug)]
pub(crate) enum Manifest {
    Image {
        config: Descriptor,
        layers: Vec<Descriptor>,
    },
    Index(Vec<IndexEntry>),
}

#[derive(Debug)]
pub(crate) struct IndexEntry {
    pub(crate) descriptor: Descriptor,
    pub(crate) platform: Option<Platform>,
    pub(crate) annotations: BTreeMap<String, String>,
}

impl IndexEntry {
    fn parse(entry: Value) -> Option<Self> {
        #[derive(Deserialize)]
        struct Rest {
            platform: Option<Platform>,
            annotations: BTreeMap<String, String>,
        }
        let rest: Rest = shoal_go_json::from_value(entry.clone()).ok()?;
        Some(Self {
            descriptor: shoal_go_json::from_value(entry).ok()?,
            platform: rest.platform,
            annotations: rest.annotations,
        })
    }

    /// Whether the entry is an attestation rather than an image.
    pub(crate) fn is_attestation(&self) -> bool {
        self.annotations.contains_key(REFERENCE_TYPE)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Wire {
    #[serde(default)]
    schema_version: u32,
    media_type: Option<String>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
    manifests: Option<Vec<Value>>,
    fs_layers: Option<Value>,
}

impl Manifest {
    /// `header` is the content type that the registry sent. The document's own media type takes
    /// precedence.
    pub(crate) fn parse(header: Option<&str>, raw: &[u8]) -> Result<(Self, String), ManifestError> {
        let wire: Wire = shoal_go_json::from_slice(raw)?;
        if wire.schema_version == 1 || wire.fs_layers.is_some() {
            return Err(ManifestError::Schema1);
        }
        let stated = wire
            .media_type
            .as_deref()
            .or(header)
            .unwrap_or("")
            .to_owned();
        match (wire.config, wire.layers, wire.manifests) {
            (_, Some(_), Some(_)) | (Some(_), _, Some(_)) => Err(ManifestError::Ambiguous),
            (Some(config), layers, None) => {
                let layers = layers.unwrap_or_default();
                if !CONFIGS.contains(&config.media_type.as_str()) {
                    return Err(ManifestError::MediaType(config.media_type));
                }
                let kind = if stated == DOCKER_MANIFEST {
                    DOCKER_MANIFEST
                } else {
                    OCI_MANIFEST
                };
                Ok((Self::Image { config, layers }, kind.to_owned()))
            }
            (None, None, Some(entries)) => {
                let kind = if stated == DOCKER_LIST {
                    DOCKER_LIST
                } else {
                    OCI_INDEX
                };
                // Unsupported entries are skipped, so that the others remain usable.
                let entries = entries.into_iter().filter_map(IndexEntry::parse);
                Ok((Self::Index(entries.collect()), kind.to_owned()))
            }
            _ => Err(ManifestError::MediaType(stated)),
        }
    }
}

/// The content that a document references: manifests for an index, blobs for a manifest.
#[derive(Debug, Default)]
pub(crate) struct Links {
    pub(crate) manifests: Vec<Descriptor>,
    pub(crate) blobs: Vec<Descriptor>,
}

/// Returns the references of a document of any kind, or `None` if one of them has no verifiable
/// digest.
pub(crate) fn links(raw: &[u8]) -> Option<Links> {
    #[derive(Deserialize)]
    struct Document {
        #[serde(default)]
        manifests: Vec<Descriptor>,
        config: Option<Descriptor>,
        #[serde(default)]
        layers: Vec<Descriptor>,
    }
    let document: Document = shoal_go_json::from_slice(raw).ok()?;
    Some(Links {
        manifests: document.manifests,
        blobs: document.config.into_iter().chain(document.layers).collect(),
    })
}

/// Returns the entry for `wanted`. An entry without a platform matches any, and ranks last, as in
/// Docker.
pub(crate) fn choose<'a>(
    entries: &'a [IndexEntry],
    wanted: &Platform,
) -> Result<&'a IndexEntry, ManifestError> {
    let rank = |entry: &IndexEntry| match &entry.platform {
        Some(platform) => platform.rank(wanted),
        None => Some(0).filter(|_| !entry.is_attestation()),
    };
    // The first of equally ranked entries wins, as the specification requires.
    let usable = entries.iter().filter(|entry| rank(entry).is_some());
    usable
        .min_by_key(|entry| Reverse(rank(entry)))
        .ok_or_else(|| ManifestError::NoPlatform {
            platform: wanted.to_string(),
        })
}

/// Builds a manifest for an image that has none.
pub(crate) fn build(config: &Descriptor, layers: &[Descriptor]) -> Vec<u8> {
    let manifest = serde_json::json!({
        "schemaVersion": 2,
        "mediaType": OCI_MANIFEST,
        "config": config,
        "layers": layers,
    });
    serde_json::to_vec(&manifest).expect("a JSON value is serializable")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::digest::Digest;

    fn entry(architecture: &str, os: &str, variant: Option<&str>, marker: &str) -> IndexEntry {
        let digest = Digest::of(marker.as_bytes());
        IndexEntry {
            descriptor: Descriptor {
                media_type: OCI_MANIFEST.to_owned(),
                digest,
                size: 1,
            },
            platform: Some(Platform {
                architecture: architecture.to_owned(),
                os: os.to_owned(),
                os_version: None,
                variant: variant.map(str::to_owned),
            }),
            annotations: BTreeMap::default(),
        }
    }

    #[test]
    fn a_platform_without_a_cpu_variant_gets_the_default_variant() {
        let entries = [
            entry("unknown", "unknown", None, "attestation"),
            entry("amd64", "windows", None, "windows"),
            entry("arm", "linux", Some("v6"), "v6"),
            entry("arm", "linux", Some("v7"), "v7"),
            entry("amd64", "linux", Some("v3"), "amd64v3"),
            entry("amd64", "linux", None, "amd64"),
        ];
        let chosen = |architecture: &str| {
            let wanted = architecture.parse().unwrap();
            choose(&entries, &wanted).map(|e| e.descriptor.digest.clone())
        };
        assert_eq!(chosen("amd64").unwrap(), Digest::of(b"amd64"));
        assert_eq!(chosen("arm").unwrap(), Digest::of(b"v7"));
        let error = chosen("riscv64").unwrap_err().to_string();
        assert_eq!(
            error,
            "no matching manifest for linux/riscv64 in the manifest list entries"
        );
    }

    #[test]
    fn unusable_entries_in_a_manifest_list_are_skipped() {
        let digest = Digest::of(b"image");
        let read = |entries: Value| {
            let raw = json!({"schemaVersion": 2, "manifests": entries}).to_string();
            let (Manifest::Index(entries), _) = Manifest::parse(None, raw.as_bytes()).unwrap()
            else {
                panic!("an index")
            };
            choose(&entries, &"linux/amd64".parse().unwrap())
                .map(|entry| entry.descriptor.digest.clone())
                .ok()
        };
        let entry = json!({"mediaType": OCI_MANIFEST, "digest": digest, "size": 1});
        let mut other = entry.clone();
        other["digest"] = json!(format!("sha512:{}", "0".repeat(128)));
        let mut attestation = entry.clone();
        attestation["annotations"] = json!({REFERENCE_TYPE: "attestation-manifest"});
        attestation["digest"] = json!(Digest::of(b"attestation"));
        let mut sister = entry.clone();
        sister["platform"] = json!({"os": "linux", "architecture": "386"});
        assert_eq!(
            read(json!([other, attestation, entry])),
            Some(digest.clone())
        );
        assert_eq!(read(json!([other, sister])), Some(digest));
        assert_eq!(read(json!([other, attestation])), None);
    }

    #[test]
    fn the_manifest_parser_rejects_ambiguous_or_unsupported_formats() {
        let descriptor = format!(
            r#"{{"mediaType":"{OCI_CONFIG}","digest":"{}","size":1}}"#,
            Digest::of(b"c")
        );
        let both =
            format!(r#"{{"schemaVersion":2,"config":{descriptor},"layers":[],"manifests":[]}}"#);
        assert!(matches!(
            Manifest::parse(None, both.as_bytes()),
            Err(ManifestError::Ambiguous)
        ));
        let old = br#"{"schemaVersion":1,"fsLayers":[]}"#;
        assert!(matches!(
            Manifest::parse(None, old),
            Err(ManifestError::Schema1)
        ));
        let chart = descriptor.replace(OCI_CONFIG, "application/vnd.cncf.helm.config.v1+json");
        let chart = format!(r#"{{"schemaVersion":2,"config":{chart},"layers":[]}}"#);
        assert!(matches!(
            Manifest::parse(None, chart.as_bytes()),
            Err(ManifestError::MediaType(_))
        ));
        let good = format!(r#"{{"schemaVersion":2,"config":{descriptor},"layers":[]}}"#);
        let (_, kind) = Manifest::parse(Some(DOCKER_MANIFEST), good.as_bytes()).unwrap();
        assert_eq!(kind, DOCKER_MANIFEST);
    }

    #[test]
    fn manifest_keys_are_case_insensitive() {
        let digest = Digest::of(b"c");
        let parse = |manifest: Value| Manifest::parse(None, manifest.to_string().as_bytes());
        let image = parse(json!({"Config": {"Digest": digest, "Size": 1}, "layers": null}));
        assert!(matches!(image, Ok((Manifest::Image { layers, .. }, _)) if layers.is_empty()));
        let entry = json!({"DIGEST": digest, "Platform": {"OS": "linux"}, "annotations": null});
        let Ok((Manifest::Index(entries), _)) = parse(json!({"Manifests": [entry]})) else {
            panic!("an index")
        };
        assert_eq!(entries[0].platform.as_ref().unwrap().os, "linux");
        let both = parse(json!({"LAYERS": [], "manifests": []}));
        assert!(matches!(both, Err(ManifestError::Ambiguous)));
    }
}
