//! The sources of `--cache-from`.

use std::sync::Arc;

use shoal_engine::image::{BlobSource, Digest, RemoteCache, Steps};

/// A source of cached steps.
#[derive(Clone, derive_more::Debug)]
pub enum CacheSource {
    /// A local image, or an image or exported cache in a registry.
    Reference(String),
    /// An exported cache in a directory of the client.
    Directory {
        path: String,
        manifest: Digest,
        #[debug(skip)]
        blobs: Arc<dyn BlobSource>,
    },
}

impl CacheSource {
    /// Parses `IMAGE` or `type=registry,ref=IMAGE`.
    pub fn reference(text: &str) -> Self {
        let name = text.split(',').find_map(|part| part.strip_prefix("ref="));
        Self::Reference(name.unwrap_or(text).to_owned())
    }

    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Reference(name) | Self::Directory { path: name, .. } => name,
        }
    }
}

/// The steps of a source that was opened.
pub(crate) enum Imported {
    /// The steps of an image, whose layers are on the node.
    Image(Steps),
    /// A cache whose layers are fetched on demand.
    Remote(RemoteCache),
}

impl Imported {
    pub(crate) fn steps(&self) -> &Steps {
        match self {
            Self::Image(steps) => steps,
            Self::Remote(cache) => &cache.steps,
        }
    }
}
