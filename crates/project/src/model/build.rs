//! A build that the engine asks its caller to run.

use std::{
    collections::{BTreeSet, HashMap},
    path::PathBuf,
};

use shoal_compose::input_files;
use shoal_image_name::digest::Digest;

/// The number of connections that a build uses: one for its session, and one to control it.
pub(crate) const CONNECTIONS: usize = 2;

/// The fields have the names and formats of the flags of `docker build`.
#[derive(Clone, Default)]
pub struct BuildSpec {
    pub add_host: Vec<String>,
    pub allow: Vec<String>,
    pub build_arg: Vec<String>,
    pub build_context: Vec<String>,
    pub cache_from: Vec<String>,
    pub file: Option<PathBuf>,
    pub label: Vec<String>,
    pub network: String,
    pub no_cache: bool,
    pub platform: Vec<String>,
    pub pull: bool,
    pub quiet: bool,
    /// Precedes each line of the output, if other builds run at the same time.
    pub prefix: String,
    pub ssh: Vec<String>,
    pub tag: Vec<String>,
    pub target: String,
    pub path: String,
    /// The text of an inline Dockerfile.
    pub dockerfile: Option<String>,
    /// The content of each secret, by ID.
    pub secrets: HashMap<String, Vec<u8>>,
}

impl BuildSpec {
    /// Returns an empty text if the Dockerfile is remote or unreadable.
    pub(crate) fn dockerfile_text(&self) -> String {
        let read = || input_files::read_file(self.file.as_ref()?).ok();
        self.dockerfile.clone().or_else(read).unwrap_or_default()
    }
}

/// The local files that a build has read.
pub trait BuildInputs {
    /// Returns the context, name and path of each file.
    fn files(&self) -> Option<BTreeSet<(String, Vec<u8>, PathBuf)>>;

    /// Returns `None` if a file has changed since `started`, so that the image may differ from it.
    fn digest(&self, started: (i64, i64)) -> Option<Digest>;
}
