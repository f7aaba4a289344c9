//! Connects a running build to its client: fetches contexts through the session, and reports progress.

use std::{collections::HashMap, sync::Arc};

use futures_util::{FutureExt, future::BoxFuture};
use shoal_build::{BuildError, Client, Event, IGNORE_FILE, read_ignored};
use shoal_engine::{Tree, image::ImageStore};

use super::{
    context_cache::{CachedContext, ContextCache},
    progress::Progress,
    receive::{inline_tree, receive},
    session::{Session, no_session},
};
use crate::{grpc::Status, messages::InlineDirectory};

pub(super) struct BuildClient {
    /// The client's session. It is `None` if the client opened no session because the context is uploaded or remote.
    pub(super) session: Option<Arc<Session>>,
    /// Other sessions that provide a directory to several builds, keyed by the directory's name.
    pub(super) shared_sessions: HashMap<String, Arc<Session>>,
    pub(super) images: ImageStore,
    pub(super) progress: Arc<Progress>,
    /// The client's directory name for each named context.
    pub(super) named_contexts: HashMap<String, String>,
    /// The files of the context, if it was uploaded or downloaded instead of being read from a client directory.
    pub(super) remote: Option<Arc<Tree>>,
    /// The client provides the Dockerfile even if the context is remote.
    pub(super) has_local_dockerfile: bool,
    /// The Dockerfile and the ignore files that came with the request.
    pub(super) inline_directories: HashMap<String, InlineDirectory>,
    pub(super) cache: ContextCache,
}

impl BuildClient {
    /// Fetches `paths` of a directory, or all of it if `paths` is empty.
    pub(super) async fn files(
        &self,
        directory: &str,
        paths: &[&str],
        ignored: &[String],
    ) -> Result<Arc<Tree>, Status> {
        if let Some(remote) = &self.remote
            && (directory == "context" || directory == "dockerfile" && !self.has_local_dockerfile)
        {
            return Ok(remote.clone());
        }

        let spool = self.images.spool()?;
        let is_small = directory == "dockerfile" || paths == [IGNORE_FILE];
        if let Some(inline) = self.inline_directories.get(directory).filter(|_| is_small) {
            return Ok(Arc::new(inline_tree(inline, paths, spool)?));
        }

        let session = self
            .shared_sessions
            .get(directory)
            .or(self.session.as_ref());
        let session = session.ok_or_else(no_session)?;
        let call = session.directory(directory, paths, ignored).await?;
        if is_small || session.shared_key.is_empty() {
            return Ok(Arc::new(receive(call, spool, None).await?.0));
        }
        let key = format!("{}\0{directory}\0{paths:?}", session.shared_key);
        let previous = self.cache.get(&key);
        let (tree, listing) = receive(call, spool, previous.clone()).await?;
        let tree = Arc::new(tree);
        let cached = CachedContext::new(tree.clone(), listing, previous.as_deref());
        drop(previous);
        self.cache.insert(key, Arc::new(cached));
        Ok(tree)
    }

    /// Fetches a named context, which has its own `.dockerignore`.
    async fn named_files(&self, name: &str) -> Result<Arc<Tree>, Status> {
        let missing = || Status::not_found(format!("the client has no context named {name}"));
        let directory = self.named_contexts.get(name).ok_or_else(missing)?;
        let ignore_file = self.files(directory, &[IGNORE_FILE], &[]).await?;
        let ignored = read_ignored(&ignore_file, IGNORE_FILE).map_err(Status::invalid)?;
        self.files(directory, &[], ignored.unwrap_or_default().lines())
            .await
    }
}

impl Client for BuildClient {
    fn context<'a>(
        &'a self,
        paths: &'a [&'a str],
        ignored: &'a [String],
    ) -> BoxFuture<'a, Result<Arc<Tree>, BuildError>> {
        let step = self.progress.start("[internal] load build context");
        let files = step.run(self.files("context", paths, ignored));
        files
            .map(|files| files.map_err(BuildError::request))
            .boxed()
    }

    fn named_context<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Arc<Tree>, BuildError>> {
        let step = self
            .progress
            .start(&format!("[context {name}] load from client"));
        let files = step.run(self.named_files(name));
        files
            .map(|files| files.map_err(BuildError::request))
            .boxed()
    }

    fn report(&self, event: Event<'_>) {
        self.progress.report(&event);
    }
}
