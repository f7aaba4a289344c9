//! The state that all calls to the server share.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use shoal_build::{BuildError, Request, StackScope};
use shoal_engine::Engine;

use super::{builds::Builds, context_cache::ContextCache, session::Sessions, uploads::Uploads};
use crate::grpc::Status;

/// The state that the clients of one stack share.
type StackState = (Sessions, Builds, ContextCache, Uploads);

/// How long that state stays after the last request of a stack without connections.
const STACK_LIFETIME: Duration = Duration::from_mins(30);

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
    /// Set if the client is limited to one stack.
    pub(super) scope: Option<StackScope>,
    /// The stack that the client builds for, or an empty string.
    pub(super) stack: String,
    stacks: Arc<Mutex<HashMap<String, (StackState, Instant)>>>,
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
            scope: None,
            stack: String::new(),
            stacks: Arc::default(),
        }
    }

    /// Returns the server for a client that is limited to one stack. It does not see the sessions and builds of other clients.
    #[must_use]
    pub fn for_stack(&self, scope: StackScope) -> Self {
        let mut stacks = self.stacks.lock();
        stacks.retain(|_, ((_, builds, ..), used)| {
            builds.has_clones() || used.elapsed() < STACK_LIFETIME
        });

        let (state, used) = stacks
            .entry(scope.stack.clone())
            .or_insert_with(|| (StackState::default(), Instant::now()));
        *used = Instant::now();
        let (sessions, builds, contexts, uploads) = state.clone();
        Self {
            sessions,
            builds,
            contexts,
            uploads,
            stack: scope.stack.clone(),
            scope: Some(scope),
            ..self.clone()
        }
    }

    /// Returns the server for an administrator whose images belong to `stack`.
    #[must_use]
    pub fn building_for(&self, stack: &str) -> Self {
        Self {
            stack: stack.to_owned(),
            ..self.clone()
        }
    }

    /// Refuses `action` to a client that is limited to one stack.
    pub(super) fn require_admin(&self, action: &str) -> Result<(), Status> {
        if self.scope.is_none() {
            return Ok(());
        }
        let message = format!("access denied: a deploy token cannot {action}");
        Err(Status::invalid(message))
    }
}
