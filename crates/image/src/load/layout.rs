//! Selects the images to load from an OCI layout (OCI image-spec, image-layout.md).

use std::collections::BTreeMap;

use crate::{
    platform::Platform,
    registry::{IndexEntry, ManifestError},
};

/// The platform that an archive is read for.
#[derive(Debug, Clone)]
pub(super) struct PlatformFilter {
    pub(super) platform: Platform,
    /// The platform was requested explicitly. Otherwise a single image is accepted whatever its
    /// platform.
    pub(super) is_strict: bool,
}

/// Returns the images of a layout's index, one per name. Entries with the same name form one
/// multi-platform image.
pub(super) fn images(
    entries: Vec<IndexEntry>,
    wanted: &PlatformFilter,
) -> Result<Vec<IndexEntry>, ManifestError> {
    let mut groups: Vec<(Option<String>, Vec<IndexEntry>)> = Vec::new();
    for entry in entries.into_iter().filter(is_image) {
        let name = name(&entry.annotations);
        match groups.iter_mut().find(|(known, _)| *known == name) {
            Some((_, group)) => group.push(entry),
            None => groups.push((name, vec![entry])),
        }
    }
    let mut found = Vec::new();
    for (_, group) in groups {
        found.extend(best(group, wanted)?);
    }
    Ok(found)
}

/// Returns the best matching entries, or a single entry for another platform.
pub(super) fn best(
    entries: Vec<IndexEntry>,
    wanted: &PlatformFilter,
) -> Result<Vec<IndexEntry>, ManifestError> {
    let mut entries: Vec<IndexEntry> = entries.into_iter().filter(is_image).collect();
    let rank = |entry: &IndexEntry| match &entry.platform {
        Some(platform) => platform.rank(&wanted.platform),
        None => Some(0),
    };
    let best = entries.iter().filter_map(rank).max();
    if best.is_none() && !entries.is_empty() && (entries.len() > 1 || wanted.is_strict) {
        return Err(ManifestError::NoPlatform {
            platform: wanted.platform.to_string(),
        });
    }
    entries.retain(|entry| rank(entry) == best);
    Ok(entries)
}

/// BuildKit lists attestations next to an image, with the platform `unknown`.
fn is_image(entry: &IndexEntry) -> bool {
    let platform = entry.platform.as_ref();
    !entry.is_attestation() && platform.is_none_or(|platform| platform.os != "unknown")
}

/// Returns the name of an entry. containerd and Docker write the full name. The specification's own
/// annotation is often only a tag, which is not usable as a name.
pub(super) fn name(annotations: &BTreeMap<String, String>) -> Option<String> {
    let whole = annotations.get("io.containerd.image.name");
    let given = annotations.get("org.opencontainers.image.ref.name");
    whole
        .or_else(|| given.filter(|name| name.contains([':', '/'])))
        .cloned()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{digest::Digest, registry::Manifest};

    fn read(entries: &Value, platform: &str, is_strict: bool) -> Result<Vec<Digest>, String> {
        let raw = json!({"schemaVersion": 2, "manifests": entries}).to_string();
        let (Manifest::Index(entries), _) = Manifest::parse(None, raw.as_bytes()).unwrap() else {
            panic!("an index")
        };
        let wanted = PlatformFilter {
            platform: platform.parse().unwrap(),
            is_strict,
        };
        images(entries, &wanted)
            .map(|found| found.into_iter().map(|e| e.descriptor.digest).collect())
            .map_err(|error| error.to_string())
    }

    fn entry(marker: &str, name: &str, platform: Option<(&str, &str)>) -> Value {
        let mut entry =
            json!({"mediaType": "x", "digest": Digest::of(marker.as_bytes()), "size": 1});
        if !name.is_empty() {
            entry["annotations"] = json!({"io.containerd.image.name": name});
        }
        if let Some((os, architecture)) = platform {
            entry["platform"] = json!({"os": os, "architecture": architecture});
        }
        entry
    }

    #[test]
    fn loading_a_multi_platform_archive_selects_the_image_for_the_host_platform() {
        let amd64 = Some(("linux", "amd64"));
        let arm64 = Some(("linux", "arm64"));
        let list = json!([
            entry("a", "x:1", amd64),
            entry("b", "x:1", arm64),
            entry("c", "x:1", Some(("unknown", "unknown"))),
            entry("d", "y:1", arm64),
            entry("e", "", None),
            entry("f", "", None),
        ]);
        let digests = |markers: &[&str]| -> Vec<Digest> {
            markers.iter().map(|m| Digest::of(m.as_bytes())).collect()
        };
        assert_eq!(
            read(&list, "linux/amd64", false),
            Ok(digests(&["a", "d", "e", "f"]))
        );
        assert_eq!(
            read(&list, "linux/arm64", false),
            Ok(digests(&["b", "d", "e", "f"]))
        );
        let missing = "no matching manifest for linux/s390x in the manifest list entries";
        assert_eq!(read(&list, "linux/s390x", false), Err(missing.to_owned()));
        let one = json!([entry("d", "y:1", arm64)]);
        assert_eq!(read(&one, "linux/s390x", true), Err(missing.to_owned()));
    }
}
