//! The inputs and options of a build.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::{StepNetwork, blueprint::HostOptions, image::pattern::Ignored};
use shoal_types::{
    metadata,
    spec::{Resources, Ulimit},
};

use crate::{cache_source::CacheSource, context::Contexts};

/// Build arguments that every step receives without an `ARG`. They are not part of the cache key.
pub(crate) const PROXIES: [&str; 10] = [
    "HTTP_PROXY",
    "http_proxy",
    "HTTPS_PROXY",
    "https_proxy",
    "FTP_PROXY",
    "ftp_proxy",
    "NO_PROXY",
    "no_proxy",
    "ALL_PROXY",
    "all_proxy",
];

/// The inputs and options of a build.
#[derive(Debug, Clone, Default)]
pub struct Request {
    /// The text of the Dockerfile.
    pub dockerfile: String,
    /// Lines of the `.dockerignore`.
    pub ignored: Ignored,
    /// The name or index of a stage. Empty selects the last.
    pub target: String,
    pub args: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    /// Named contexts, which take precedence over stages and images.
    pub contexts: Contexts,
    pub no_cache: NoCache,
    pub cache_from: Vec<CacheSource>,
    /// Pull base images even if the node has them.
    pub pull: bool,
    /// A comma-separated list of `os/arch[/variant]`. Empty selects the host's platform.
    pub platform: String,
    pub network: StepNetwork,
    /// Extra lines for `/etc/hosts`, in the form `IP name`.
    pub hosts: Vec<String>,
    pub ulimits: Vec<Ulimit>,
    pub limits: Resources,
    pub host: HostOptions,
    /// Whether the modification times of files that steps add are capped at `SOURCE_DATE_EPOCH`.
    pub rewrites_times: bool,
    /// The client permits `RUN --network=host`.
    pub allows_host_network: bool,
    /// Follows Docker's classic builder where it differs from BuildKit, and builds one stage at a time.
    pub is_classic: bool,
    /// Stores the files of a failed `RUN` as an image.
    pub keeps_failed_step: bool,
    /// Set if the client is limited to one stack.
    pub scope: Option<StackScope>,
    /// The stack that the image is for, or an empty string.
    pub stack: String,
    /// `shoal deploy` builds the image, so the node may remove it when no deployment needs it.
    pub is_deployment: bool,
}

/// The stack that a build is limited to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StackScope {
    pub stack: String,
    /// The repositories whose local images the stack may use.
    pub images: Vec<String>,
    /// The build may ask for the clouds' metadata services.
    pub allows_metadata: bool,
}

impl Request {
    /// Whether the steps are kept from the clouds' metadata services.
    pub(crate) fn blocks_metadata(&self) -> bool {
        (self.is_deployment || self.scope.is_some()) && !metadata::is_requested(&self.labels)
    }

    /// Whether the build arguments request that `.git` is kept when the context is a Git repository.
    pub fn keeps_git_dir(&self) -> bool {
        let value = self.args.get("BUILDKIT_CONTEXT_KEEP_GIT_DIR");
        value.is_some_and(|value| matches!(value.as_str(), "1" | "true"))
    }
}

/// Selects the steps that ignore the cache.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum NoCache {
    #[default]
    Never,
    All,
    /// The steps of the stages with these names.
    Stages(BTreeSet<String>),
}
