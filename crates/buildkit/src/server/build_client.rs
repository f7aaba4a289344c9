//! Connections by which a client lends its files, secrets and logins to its builds.

use std::{collections::HashMap, future::ready, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use http::HeaderMap;
use hyper_util::rt::{TokioExecutor, TokioIo};
use shoal_build::{Client, Event, IGNORE_FILE, read_ignored};
use shoal_engine::{
    Tree,
    image::{ImageStore, RegistryAuth},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::UnixStream,
    sync::watch,
    time,
};

use super::{
    contexts::{Contexts, Known},
    files,
    grpc::{self, Call, Status},
    lent::{Lent, no_agent, put},
    progress::Progress,
};

/// A build may ask before its session is there.
const PATIENCE: Duration = Duration::from_secs(10);

type Connections = HashMap<String, Lent>;

/// The sessions of all clients, by their ids.
#[derive(Clone)]
pub(in crate::server::routes::build) struct Sessions(Arc<watch::Sender<Connections>>);

impl Default for Sessions {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(HashMap::new())))
    }
}

impl Sessions {
    /// Serves a session until the client ends it.
    pub(super) async fn hold(
        &self,
        id: String,
        directory: String,
        connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) {
        let mut builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
        builder
            .initial_connection_window_size(grpc::CONNECTION_WINDOW)
            .initial_stream_window_size(grpc::STREAM_WINDOW);
        let (sender, served) = match builder.handshake(TokioIo::new(connection)).await {
            Ok(both) => both,
            Err(error) => {
                tracing::debug!(%error, "build session not begun");
                return;
            }
        };
        self.0.send_modify(|all| {
            let lent = Lent {
                connection: sender,
                directory,
            };
            all.insert(id.clone(), lent);
        });
        if let Err(error) = served.await {
            tracing::debug!(%error, "build session cut off");
        }
        self.0.send_modify(|all| {
            all.remove(&id);
        });
    }

    pub(in crate::server::routes::build) async fn get(&self, id: &str) -> Result<Lent, Status> {
        if id.is_empty() {
            return Err(no_session());
        }
        let mut all = self.0.subscribe();
        let found = all.wait_for(|all| all.contains_key(id));
        let found = time::timeout(PATIENCE, found).await;
        let found = found.ok().and_then(Result::ok);
        let found = found.and_then(|all| all.get(id).cloned());
        found.ok_or_else(|| Status::new(Status::UNAVAILABLE, format!("no active session for {id}")))
    }
}

fn no_session() -> Status {
    let text = "the build names no session, and needs one to exchange files with the client: open one with POST /session";
    Status::new(Status::INVALID, text)
}

/// The client of one build.
pub(super) struct Lender {
    /// `None` for a build without a session, whose context is uploaded or remote.
    pub(super) lent: Option<Lent>,
    /// Where directories come from that several builds share.
    pub(super) shared: HashMap<String, Lent>,
    pub(super) images: ImageStore,
    pub(super) progress: Arc<Progress>,
    /// Directories by other names, with the names that the client has for them.
    pub(super) contexts: HashMap<String, String>,
    /// The context, when it is not the client's.
    pub(super) remote: Option<Arc<Tree>>,
    pub(super) lends_dockerfile: bool,
    /// What earlier builds were sent.
    pub(super) known: Contexts,
}

impl Lender {
    /// Fetches a directory, or some files of it.
    pub(super) async fn files(
        &self,
        directory: &str,
        follow: &[&str],
        ignored: &[String],
    ) -> Result<Arc<Tree>, Status> {
        let is_lent = directory == "dockerfile" && self.lends_dockerfile;
        if let Some(remote) = &self.remote
            && matches!(directory, "context" | "dockerfile")
            && !is_lent
        {
            return Ok(remote.clone());
        }
        let mut metadata = HeaderMap::new();
        put(&mut metadata, "dir-name", [directory]);
        put(&mut metadata, "followpaths", follow.iter().copied());
        put(
            &mut metadata,
            "exclude-patterns",
            ignored.iter().map(String::as_str),
        );
        let lent = self.shared.get(directory).or(self.lent.as_ref());
        let lent = lent.ok_or_else(no_session)?;
        let method = "/moby.filesync.v1.FileSync/DiffCopy";
        let call = Call::begin(lent.connection.clone(), method, metadata, None).await?;
        let spool = self.images.spool();
        let spool = spool.map_err(|error| Status::new(Status::UNKNOWN, error.to_string()))?;
        // Of a few files it does not matter.
        if lent.directory.is_empty() || directory == "dockerfile" || follow == [IGNORE_FILE] {
            return Ok(Arc::new(Tree::bundle(files::receive(call, spool).await?)));
        }
        let name = format!("{}\0{directory}\0{follow:?}", lent.directory);
        let earlier = self.known.get(&name);
        let (bundle, listed) = files::receive_changes(call, spool, earlier.clone()).await?;
        let tree = Arc::new(Tree::bundle(bundle));
        let known = Known::new(tree.clone(), listed, earlier.as_deref());
        drop(earlier);
        self.known.keep(name, Arc::new(known));
        Ok(tree)
    }

    /// A directory by another name than `context`, which has its own list of what stays out.
    async fn without_ignored(&self, directory: &str) -> Result<Arc<Tree>, String> {
        let list = self.files(directory, &[IGNORE_FILE], &[]).await;
        let list = list.map_err(|status| status.message)?;
        let ignored = read_ignored(&list, IGNORE_FILE)?.unwrap_or_default();
        let files = self.files(directory, &[], ignored.lines()).await;
        files.map_err(|status| status.message)
    }
}

impl Client for Lender {
    fn context<'a>(
        &'a self,
        paths: &'a [&'a str],
        ignored: &'a [String],
    ) -> BoxFuture<'a, Result<Arc<Tree>, String>> {
        async {
            let step = self.progress.internal("[internal] load build context");
            let files = self.files("context", paths, ignored).await;
            step.end(files.as_ref().err().map(|status| status.message.as_str()));
            files.map_err(|status| status.message)
        }
        .boxed()
    }

    fn named_context<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Arc<Tree>, String>> {
        async move {
            let Some(directory) = self.contexts.get(name) else {
                return Err(format!("the client lends no context {name}"));
            };
            let step = self
                .progress
                .internal(&format!("[context {name}] load from client"));
            let files = self.without_ignored(directory).await;
            step.end(files.as_ref().err().map(String::as_str));
            files
        }
        .boxed()
    }

    fn secret<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<Vec<u8>>, String>> {
        match &self.lent {
            Some(lent) => lent.secret(id).boxed(),
            None => ready(Ok(None)).boxed(),
        }
    }

    fn has_agent<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<(), String>> {
        match &self.lent {
            Some(lent) => lent.has_agent(id).boxed(),
            None => ready(Err(no_agent(id))).boxed(),
        }
    }

    fn agent(&self, id: String, program: UnixStream) -> BoxFuture<'static, ()> {
        match self.lent.clone() {
            Some(lent) => lent.agent(id, program).boxed(),
            None => ready(()).boxed(),
        }
    }

    fn login<'a>(&'a self, host: &'a str) -> BoxFuture<'a, Option<RegistryAuth>> {
        async { self.lent.as_ref()?.login(host).await }.boxed()
    }

    fn tell(&self, event: Event<'_>) {
        self.progress.tell(&event);
    }
}
