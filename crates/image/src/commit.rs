//! Creates an image from a container's writable layer.

use std::{fs::File, io, sync::Arc};

use serde_json::{Map, Value, json};

use crate::{
    catalog::{LayerRecord, LookupError},
    changes::{self, ChangeError},
    digest::Digest,
    image::Image,
    layers::{LayerError, add_unpacked_by},
    patch,
    record::{Names, RecordError, record_image},
    reference::{ParseReferenceError, Reference},
    store::{ImageStore, Inner, Operation},
};

/// The size of an empty archive: two blocks of zeros.
const EMPTY_ARCHIVE: u64 = 1024;

/// The settings of the new image.
#[derive(Debug, Clone, Default)]
pub struct Commit {
    /// Id of the image that the container was created from.
    pub parent: String,
    /// The `config` of the image, with Docker's field names.
    pub config: Map<String, Value>,
    /// Dockerfile instructions to apply to `config`.
    pub changes: Vec<String>,
    /// The name of the image. `None` leaves it untagged.
    pub reference: Option<String>,
    pub author: String,
    pub comment: String,
    pub created_by: String,
}

/// A commit failed, and no image was created.
#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error(transparent)]
    Reference(#[from] ParseReferenceError),
    #[error("cannot commit to digest reference")]
    DigestReference,
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error("failed to pack the container's layer")]
    Pack(#[source] io::Error),
    #[error("failed to commit the image")]
    Layer(#[from] LayerError),
    #[error("failed to commit the image")]
    Record(#[from] RecordError),
}

impl ImageStore {
    /// Creates an image from `commit.parent` and one more layer, which `write` produces as an OCI
    /// layer archive. An empty layer is omitted.
    pub async fn commit(
        &self,
        mut commit: Commit,
        write: impl FnOnce(&mut File) -> io::Result<()> + Send + 'static,
    ) -> Result<Arc<Image>, CommitError> {
        let tag = match &commit.reference {
            Some(text) => Some(
                Reference::parse_target(text)?
                    .into_tag_key()
                    .ok_or(CommitError::DigestReference)?,
            ),
            None => None,
        };
        configure(&mut commit.config, &commit.changes)?;
        let parent = self.get(&commit.parent)?;
        let id = self
            .blocking(move |inner| {
                let operation = Operation::new(inner);
                // Pin the parent's layers, in case it is removed concurrently.
                parent
                    .diff_ids()
                    .iter()
                    .for_each(|id| operation.pins.add(id));
                let parent = inner.catalog().image(&parent.id);
                let parent = parent.ok_or_else(|| LookupError::NotFound(commit.parent.clone()))?;
                let diff_id = add_layer(inner, &operation, None, write)?;
                let raw = document(&parent, &commit, diff_id.as_ref());
                let names = Names {
                    tag,
                    parent: Some(parent.id.clone()),
                    ..Names::default()
                };
                Ok::<_, CommitError>(record_image(inner, &raw, &operation.pins, names)?)
            })
            .await?;
        Ok(self.get(&id.to_string())?)
    }
}

/// As in a Dockerfile, a new entrypoint clears the arguments of the old one.
fn configure(config: &mut Map<String, Value>, instructions: &[String]) -> Result<(), ChangeError> {
    let has = |word: &str| {
        let mut first = instructions
            .iter()
            .filter_map(|text| text.split_whitespace().next());
        first.any(|first| first.eq_ignore_ascii_case(word))
    };
    if has("ENTRYPOINT") && !has("CMD") {
        config.remove("Cmd");
    }
    changes::apply(config, instructions)
}

/// `similar` is a pinned layer that may contain most of the same files.
pub(crate) fn add_layer(
    inner: &Inner,
    operation: &Operation,
    similar: Option<&LayerRecord>,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> Result<Option<Digest>, CommitError> {
    let archive = inner.blobs.temporary_path("commit");
    let mut file = File::create_new(archive.path()).map_err(CommitError::Pack)?;
    write(&mut file).map_err(CommitError::Pack)?;
    if file.metadata().map_err(CommitError::Pack)?.len() <= EMPTY_ARCHIVE {
        return Ok(None);
    }
    let (name, path) = ("to commit", archive.path().to_owned());
    let as_patch = |base| {
        let patch = File::open(&path).and_then(|archive| patch::unpack(inner, archive, base));
        patch.unwrap_or_else(|error| {
            let error = &error as &dyn std::error::Error;
            tracing::debug!(error, "failed to compare layers; unpacking the whole layer");
            None
        })
    };
    let unpack = |archive| match similar.and_then(as_patch) {
        Some(patch) => Ok(patch),
        None => inner.unpack_layer(name, archive, None, &|_| {}),
    };
    let added = add_unpacked_by(inner, name, archive, &operation.pins, &unpack);
    Ok(Some(added?))
}

fn document(parent: &Image, commit: &Commit, diff_id: Option<&Digest>) -> Vec<u8> {
    let mut document = parent.config.to_value();
    let created = jiff::Timestamp::now().to_string();
    if let Some(fields) = document.as_object_mut() {
        // These describe the parent, and the container that it was committed from.
        for key in ["author", "comment", "container", "container_config"] {
            fields.remove(key);
        }
    }
    let mut step = json!({"created": created, "created_by": commit.created_by});
    for (key, text) in [("author", &commit.author), ("comment", &commit.comment)] {
        if !text.is_empty() {
            step[key] = json!(text);
            document[key] = json!(text);
        }
    }
    match diff_id {
        Some(id) => push(&mut document["rootfs"]["diff_ids"], json!(id)),
        None => step["empty_layer"] = json!(true),
    }
    push(&mut document["history"], step);
    document["created"] = json!(created);
    document["config"] = Value::Object(commit.config.clone());
    serde_json::to_vec(&document).expect("a JSON value is serializable")
}

/// Go writes an empty list as null.
fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        other => *other = json!([item]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_entrypoint_clears_the_inherited_cmd() {
        let after = |changes: &[&str]| {
            let mut config = Map::from_iter([("Cmd".to_owned(), json!(["old"]))]);
            let changes: Vec<_> = changes.iter().map(|text| (*text).to_owned()).collect();
            configure(&mut config, &changes).unwrap();
            config.remove("Cmd")
        };
        assert_eq!(after(&["entrypoint [\"a\"]"]), None);
        assert_eq!(after(&["ENV a=b"]), Some(json!(["old"])));
        let both = after(&["CMD [\"new\"]", "ENTRYPOINT [\"a\"]"]);
        assert_eq!(both, Some(json!(["new"])));
    }
}
