//! The state of running builds. The calls that belong to one build can arrive in any order.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use shoal_build::Built;
use shoal_engine::Tree;
use tokio::{
    sync::{Notify, watch},
    time,
};

use super::progress::Progress;
use crate::{
    grpc::Status,
    messages::{ReturnRequest, SolveRequest},
};

/// The maximum time between `Control/Solve` and another call for the same build, in either order.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// One build, from the first call that names it until `Control/Solve` returns.
#[derive(Default)]
pub(super) struct Build {
    pub(super) progress: Arc<Progress>,
    request: watch::Sender<Option<Arc<SolveRequest>>>,
    gateway_result: watch::Sender<Option<ReturnRequest>>,
    /// The images that the frontend has built, until they are exported.
    results: Mutex<Vec<Arc<Built>>>,
    /// The remote contexts that were fetched for the client to read.
    contexts: Mutex<Vec<Arc<Tree>>>,
    cancelled: Notify,
}

/// Finishes a build when `Control/Solve` returns or its client disconnects.
pub(super) struct FinishOnDrop(Arc<Build>);

impl Drop for FinishOnDrop {
    fn drop(&mut self) {
        let build = self.0.clone();
        build.contexts.lock().clear();
        build.results.lock().clear();
        build.progress.finish();
        // Keep the build for a while, because a client may request its progress after it has finished.
        tokio::spawn(async move {
            time::sleep(CALL_TIMEOUT).await;
            drop(build);
        });
    }
}

impl Build {
    /// Records the request of `Control/Solve`.
    pub(super) fn start(self: &Arc<Self>, request: Arc<SolveRequest>) -> FinishOnDrop {
        self.request.send_replace(Some(request));
        FinishOnDrop(self.clone())
    }

    /// Waits for the request of `Control/Solve`.
    pub(super) async fn request(&self) -> Result<Arc<SolveRequest>, Status> {
        let mut request = self.request.subscribe();
        let found = time::timeout(CALL_TIMEOUT, request.wait_for(Option::is_some)).await;
        let found = found.ok().and_then(|found| found.ok()?.clone());
        found.ok_or_else(|| Status::not_found("no such build"))
    }

    pub(super) async fn cancelled(&self) {
        self.cancelled.notified().await;
    }

    pub(super) fn add_result(&self, built: Built) {
        self.results.lock().push(Arc::new(built));
    }

    pub(super) fn result(&self, id: &str) -> Option<Arc<Built>> {
        let results = self.results.lock();
        results
            .iter()
            .find(|built| built.id.as_str() == id)
            .cloned()
    }

    /// Stores a fetched context, and returns the ID by which the client refers to it.
    pub(super) fn add_context(&self, files: Tree) -> String {
        let mut contexts = self.contexts.lock();
        contexts.push(Arc::new(files));
        (contexts.len() - 1).to_string()
    }

    pub(super) fn context(&self, id: &str) -> Option<Arc<Tree>> {
        self.contexts.lock().get(id.parse::<usize>().ok()?).cloned()
    }

    pub(super) fn set_gateway_result(&self, result: ReturnRequest) {
        self.gateway_result.send_replace(Some(result));
    }

    /// Waits for the result from a client that calls the frontend itself, through the gateway API.
    pub(super) async fn gateway_result(&self) -> ReturnRequest {
        let mut result = self.gateway_result.subscribe();
        let found = result.wait_for(Option::is_some).await;
        found
            .ok()
            .and_then(|found| found.clone())
            .unwrap_or_default()
    }
}

/// The builds, keyed by the reference that their client chose. A build exists as long as a call holds it.
#[derive(Clone, Default)]
pub(super) struct Builds(Arc<Mutex<HashMap<String, Weak<Build>>>>);

impl Builds {
    pub(super) fn has_clones(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// Finds a result among all running builds, because one build can use another's result as a context.
    pub(super) fn result(&self, id: &str) -> Option<Arc<Built>> {
        let all: Vec<_> = self.0.lock().values().filter_map(Weak::upgrade).collect();
        all.iter().find_map(|build| build.result(id))
    }

    pub(super) fn cancel(&self, reference: &str) {
        if let Some(build) = self.0.lock().get(reference).and_then(Weak::upgrade) {
            build.cancelled.notify_one();
        }
    }

    /// Returns the build, creating it if this is its first call.
    pub(super) fn get(&self, reference: &str) -> Arc<Build> {
        let mut all = self.0.lock();
        if let Some(build) = all.get(reference).and_then(Weak::upgrade) {
            return build;
        }
        all.retain(|_, build| build.strong_count() > 0);
        let build = Arc::new(Build {
            progress: Arc::new(Progress::new(reference)),
            ..Build::default()
        });
        all.insert(reference.to_owned(), Arc::downgrade(&build));
        build
    }
}
