//! The error of loading an image archive.

use std::io;

use crate::{
    digest::Digest,
    document::DocumentError,
    layers::LayerError,
    record::RecordError,
    reference::{ParseReferenceError, Reference},
    registry::{Manifest, ManifestError},
    unpack::TarError,
};

/// The maximum number of files in an archive. A hundred images of a hundred layers have 30,000.
pub(super) const FILES_MAX: usize = 100_000;

/// The archive could not be loaded. Images before the faulty one stay loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("failed to read the image archive")]
    Archive(#[from] TarError),
    #[error("failed to load the image: cannot {action}")]
    Io {
        action: &'static str,
        #[source]
        source: io::Error,
    },
    #[error("the image archive is larger than {limit} bytes or has more than {FILES_MAX} files")]
    TooLarge { limit: u64 },
    #[error(
        "not an image archive: it has neither manifest.json nor index.json; to create an image from a root filesystem, import it"
    )]
    NotAnImage,
    #[error("the archive has no image for {0}")]
    NoPlatform(String),
    #[error("{file} is missing from the archive")]
    Missing { file: String },
    #[error("{file} in the archive is malformed")]
    Json {
        file: String,
        #[source]
        source: shoal_go_json::ReadError,
    },
    #[error("{file} in the archive does not match its digest: the content is {actual}")]
    WrongContent { file: String, actual: Digest },
    #[error("load: {file}")]
    Manifest {
        file: String,
        #[source]
        source: ManifestError,
    },
    #[error("failed to read the image configuration {file}")]
    Document {
        file: String,
        #[source]
        source: DocumentError,
    },
    #[error("invalid image name {name:?} in the archive")]
    Reference {
        name: String,
        #[source]
        source: ParseReferenceError,
    },
    #[error("failed to load the image")]
    Layer(#[from] LayerError),
    #[error("failed to load the image")]
    Record(#[from] RecordError),
}
