//! `--cache-from` and `--cache-to`: build caches in a registry or in a directory.
//!
//! A directory is an OCI image layout, as with buildx. The daemon reads and writes its blobs through the session, and the client
//! maintains the index.

use std::{
    collections::{BTreeMap, HashMap},
    fs, io,
    path::Path,
};

use serde::{Deserialize, Serialize};
use serde_json::json;
use shoal_buildkit::{client::CacheDirectory, messages::TypedAttributes};
use shoal_fs::Durability;

use super::BuildArgs;
use crate::{
    error::{CliError, Result, usage},
    output,
};

/// The annotation of an index entry that holds its tag.
const TAG: &str = "org.opencontainers.image.ref.name";
const INDEX: &str = "index.json";
/// The options of BuildKit that Shoal accepts. Those after `ignore-error` describe formats, and change nothing.
const EXPORT_OPTIONS: [&str; 7] = [
    "mode",
    "ignore-error",
    "image-manifest",
    "oci-mediatypes",
    "compression",
    "compression-level",
    "force-compression",
];

#[derive(Default, Deserialize)]
struct Index {
    #[serde(default)]
    manifests: Vec<Entry>,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    digest: String,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
    /// The media type and the size.
    #[serde(flatten)]
    rest: serde_json::Map<String, serde_json::Value>,
}

impl Entry {
    fn has_tag(&self, tag: &str) -> bool {
        self.annotations.get(TAG).is_some_and(|own| own == tag)
    }
}

/// The caches of a build.
#[derive(Default)]
pub(super) struct Caches {
    imports: Vec<TypedAttributes>,
    pub(super) exports: Vec<TypedAttributes>,
    pub(super) directories: HashMap<String, CacheDirectory>,
}

impl Caches {
    pub(super) fn of(args: &BuildArgs) -> Result<Self> {
        let mut caches = Self::default();
        for text in &args.cache_from {
            // A missing cache only slows a build down, so the Compose specification ignores it.
            if let Some(kind) = unsupported_kind(text) {
                output::note(format!(
                    "WARNING: the cache of type {kind} is ignored: use type=registry or type=local"
                ));
                continue;
            }
            for mut cache in parse(text, "--cache-from", "src")? {
                if let Some(path) = cache.attributes.get("src").cloned() {
                    // The directory does not exist yet when a pipeline first runs.
                    let entries = read_index(Path::new(&path)).unwrap_or_default().manifests;
                    let Some(entry) = entries.iter().find(|entry| entry.has_tag(tag(&cache)))
                    else {
                        continue;
                    };
                    cache
                        .attributes
                        .insert("digest".to_owned(), entry.digest.clone());
                    caches.allow(path, false);
                }
                caches.imports.push(cache);
            }
        }
        for text in &args.cache_to {
            for cache in parse(text, "--cache-to", "dest")? {
                if let Some(path) = cache.attributes.get("dest") {
                    fs::create_dir_all(path).map_err(CliError::path(Path::new(path)))?;
                    caches.allow(path.clone(), true);
                }
                caches.exports.push(cache);
            }
        }
        Ok(caches)
    }

    fn allow(&mut self, name: String, is_writable: bool) {
        let path = name.clone().into();
        self.directories
            .insert(name, CacheDirectory { path, is_writable });
    }

    /// Returns the value of the frontend's option `cache-imports`.
    pub(super) fn imports(&self) -> Option<String> {
        let all = self.imports.iter();
        let all: Vec<_> = all
            .map(|cache| json!({"Type": cache.kind, "Attrs": cache.attributes}))
            .collect();
        (!all.is_empty()).then(|| json!(all).to_string())
    }
}

/// Adds the cache that the daemon has written to the index of its directory. `manifest` is its descriptor, as JSON.
pub(super) fn record(exports: &[TypedAttributes], manifest: &str) -> Result {
    for cache in exports {
        if let Some(path) = cache.attributes.get("dest").map(Path::new) {
            write_index(path, tag(cache), manifest).map_err(CliError::path(path))?;
        }
    }
    Ok(())
}

fn tag(cache: &TypedAttributes) -> &str {
    cache.attributes.get("tag").map_or("latest", String::as_str)
}

fn read_index(directory: &Path) -> io::Result<Index> {
    match fs::read(directory.join(INDEX)) {
        Ok(raw) => Ok(serde_json::from_slice(&raw)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Index::default()),
        Err(error) => Err(error),
    }
}

fn write_index(directory: &Path, tag: &str, manifest: &str) -> io::Result<()> {
    let mut entry: Entry = serde_json::from_str(manifest)?;
    entry.annotations.insert(TAG.to_owned(), tag.to_owned());
    let mut entries = read_index(directory)?.manifests;
    entries.retain(|entry| !entry.has_tag(tag));
    entries.push(entry);
    let index = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.index.v1+json",
        "manifests": entries,
    });
    fs::write(
        directory.join("oci-layout"),
        r#"{"imageLayoutVersion":"1.0.0"}"#,
    )?;
    let partial = directory.join(format!("{INDEX}.{}.partial", rand::random::<u64>()));
    let (path, json) = (directory.join(INDEX), index.to_string().into_bytes());
    shoal_fs::replace_via(&path, &partial, 0o666, &json, Durability::Unflushed)
}

fn unsupported_kind(text: &str) -> Option<&str> {
    let value = |key: &str| {
        text.split(',')
            .find_map(|field| field.trim().strip_prefix(key))
    };
    value("type=").filter(|kind| !matches!(*kind, "registry" | "local") && value("ref=").is_none())
}

/// Parses a list of images, or `type=KIND,KEY=VALUE…`. `path_key` names the directory of `type=local`.
fn parse(text: &str, flag: &str, path_key: &str) -> Result<Vec<TypedAttributes>> {
    // The value is not quoted, because the options of other cache types can be credentials.
    let invalid = |problem: &str| usage(format!("invalid value for {flag}: {problem}"));
    let cache = |kind: &str, attributes: HashMap<String, String>| TypedAttributes {
        kind: kind.to_owned(),
        attributes,
    };
    if !text.contains('=') {
        let image = |name: &str| cache("registry", [("ref".to_owned(), name.to_owned())].into());
        return Ok(text.split(',').map(image).collect());
    }
    let fields = text
        .split(',')
        .map(|field| field.split_once('=').unwrap_or((field, "")));
    let mut fields: HashMap<String, String> = fields
        .map(|(key, value)| (key.trim().to_ascii_lowercase(), value.to_owned()))
        .collect();
    let is_export = path_key == "dest";
    let kind = fields
        .remove("type")
        .unwrap_or_else(|| "registry".to_owned());
    let keys = match kind.as_str() {
        "inline" if is_export => return Ok(Vec::new()),
        "local" => vec![path_key, "tag"],
        _ if fields.contains_key("ref") && (kind == "registry" || !is_export) => vec!["ref"],
        _ => {
            return Err(invalid(&format!(
                "expected an image, type=registry,ref=IMAGE or type=local,{path_key}=DIRECTORY"
            )));
        }
    };
    if fields.get(keys[0]).is_none_or(String::is_empty) {
        return Err(invalid(&format!("{} is missing", keys[0])));
    }
    let is_known = |key: &str| keys.contains(&key) || is_export && EXPORT_OPTIONS.contains(&key);
    if is_export && let Some(key) = fields.keys().find(|key| !is_known(key)) {
        return Err(invalid(&format!("unknown option {key}")));
    }
    fields.retain(|key, _| is_known(key));
    Ok(vec![cache(
        if kind == "local" { "local" } else { "registry" },
        fields,
    )])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caches(from: &str, to: &str) -> Result<Caches> {
        let list = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        Caches::of(&BuildArgs {
            cache_from: list(from),
            cache_to: list(to),
            ..BuildArgs::default()
        })
    }

    #[test]
    fn locations_are_parsed_as_in_buildx() {
        let found = caches(
            "a,b type=gha scope=x,type=s3 type=registry,ref=c type=local,src=/missing",
            "type=inline d",
        )
        .unwrap();
        let names = found
            .imports
            .iter()
            .map(|cache| cache.attributes["ref"].as_str());
        assert_eq!(names.collect::<Vec<_>>(), ["a", "b", "c"]);
        assert_eq!(found.exports.len(), 1);
        assert!(found.directories.is_empty());
        for (from, to, expected) in [
            ("type=registry", "", "for --cache-from: expected an image"),
            ("type=local,dest=a", "", "src is missing"),
            (
                "",
                "type=s3,ref=a,secret_access_key=hidden",
                "type=local,dest=DIRECTORY",
            ),
            ("", "type=registry,ref=a,mod=max", "unknown option mod"),
        ] {
            let error = caches(from, to).err().unwrap().to_string();
            assert!(
                error.contains(expected) && !error.contains("hidden"),
                "{error}"
            );
        }
    }

    #[test]
    fn a_directory_has_the_latest_cache_of_each_tag() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_str().unwrap();
        for (tag, digest) in [("latest", "1"), ("other", "2"), ("latest", "3")] {
            let found = caches("", &format!("type=local,dest={path},tag={tag}")).unwrap();
            assert!(found.directories[path].is_writable);
            record(
                &found.exports,
                &json!({"digest": digest, "size": 1}).to_string(),
            )
            .unwrap();
        }
        let from = format!("type=local,src={path} type=local,src={path},tag=other");
        let found = caches(&from, "").unwrap();
        let digests = found
            .imports
            .iter()
            .map(|cache| cache.attributes["digest"].as_str());
        assert_eq!(digests.collect::<Vec<_>>(), ["3", "2"]);
        assert!(!found.directories[path].is_writable);
    }
}
