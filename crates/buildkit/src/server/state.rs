//! The state that all calls to the server share.

use std::sync::Arc;

use shoal_build::{BuildError, Request};
use shoal_engine::Engine;

use super::{builds::Builds, context_cache::ContextCache, session::Sessions, uploads::Uploads};

/// Rejects resource limits that would be invalid for a container.
pub type LimitCheck = fn(&Request) -> Result<(), BuildError>;

/// Receives the events that builds add to `docker events`.
pub trait Events: Send + Sync + 'static {
    /// Reports that a build has stored the image `id` with `tags`.
    fn image_stored(&self, id: &str, tags: &[String]);

    /// Reports that a build has pushed the image `tag`.
    fn image_pushed(&self, tag: &str);

    /// Reports that pruning the build cache has freed `bytes`.
    fn cache_pruned(&self, bytes: u64);
}

/// A BuildKit server. Cheap to clone.
#[derive(Clone)]
pub struct Server {
    pub(super) engine: Engine,
    pub(super) events: Arc<dyn Events>,
    pub(super) check_limits: LimitCheck,
    pub(super) sessions: Sessions,
    pub(super) builds: Builds,
    pub(super) contexts: ContextCache,
    pub(super) uploads: Uploads,
}

impl Server {
    pub fn new(engine: Engine, events: Arc<dyn Events>, check_limits: LimitCheck) -> Self {
        Self {
            engine,
            events,
            check_limits,
            sessions: Sessions::default(),
            builds: Builds::default(),
            contexts: ContextCache::default(),
            uploads: Uploads::default(),
        }
    }
}
