//! A build that the engine asks its caller to run.

use std::{
    collections::{BTreeSet, HashMap},
    path::PathBuf,
};

use shoal_image_name::digest::Digest;

/// The number of connections that a build uses: one for its session, and one to control it.
pub(crate) const CONNECTIONS: usize = 2;

/// The fields have the names and formats of the flags of `docker build`.
#[derive(Clone, Default)]
pub(crate) struct BuildSpec {
    pub(crate) add_host: Vec<String>,
    pub(crate) allow: Vec<String>,
    pub(crate) build_arg: Vec<String>,
    pub(crate) build_context: Vec<String>,
    pub(crate) cache_from: Vec<String>,
    pub(crate) file: Option<PathBuf>,
    pub(crate) label: Vec<String>,
    pub(crate) network: String,
    pub(crate) no_cache: bool,
    pub(crate) platform: Vec<String>,
    pub(crate) pull: bool,
    pub(crate) quiet: bool,
    pub(crate) ssh: Vec<String>,
    pub(crate) tag: Vec<String>,
    pub(crate) target: String,
    pub(crate) path: String,
    /// The text of an inline Dockerfile.
    pub(crate) dockerfile: Option<String>,
    /// The content of each secret, by ID.
    pub(crate) secrets: HashMap<String, Vec<u8>>,
}

/// The local files that a build has read.
pub(crate) trait BuildInputs {
    /// Returns the context, name and path of each file.
    fn files(&self) -> Option<BTreeSet<(String, Vec<u8>, PathBuf)>>;

    /// Returns `None` if a file has changed since `started`, so that the image may differ from it.
    fn digest(&self, started: (i64, i64)) -> Option<Digest>;
}
