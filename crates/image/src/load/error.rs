//! The error of loading an image archive.

use std::io;

use crate::{
    digest::Digest, document::DocumentError, layers::LayerError, record::RecordError,
    reference::ParseReferenceError, registry::ManifestError, unpack::TarError,
};

/// The maximum number of files in an archive. For comparison, 100 images with 100 layers each need 30,000 files.
pub(super) const FILES_MAX: usize = 100_000;

/// The archive could not be loaded. Images before the faulty one stay loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("failed to read the image archive")]
    Archive(#[from] TarError),
    #[error("failed to load the image: cannot {0}")]
    Io(&'static str, #[source] io::Error),
    #[error("the image archive is larger than {limit} bytes or has more than {FILES_MAX} files")]
    TooLarge { limit: u64 },
    #[error(
        "not an image archive: it has neither manifest.json nor index.json; to create an image from a root filesystem, import it"
    )]
    NotAnImage,
    #[error("the archive has no image for {0}")]
    NoPlatform(String),
    #[error("{0} is missing from the archive")]
    Missing(String),
    #[error("{0} in the archive is malformed")]
    Json(String, #[source] shoal_go_json::ReadError),
    #[error("{file} in the archive does not match its digest: the content is {actual}")]
    WrongContent { file: String, actual: Digest },
    #[error("failed to load {0}")]
    Manifest(String, #[source] ManifestError),
    #[error("failed to read the image configuration {0}")]
    Document(String, #[source] DocumentError),
    #[error("invalid image name {0:?} in the archive")]
    Reference(String, #[source] ParseReferenceError),
    #[error("failed to load the image")]
    Layer(#[from] LayerError),
    #[error("failed to load the image")]
    Record(#[from] RecordError),
}
