//! Builds between the calls that belong to them, which come in any order.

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

use super::{
    grpc::Status,
    messages::{ReturnRequest, SolveRequest},
    progress::Progress,
};

/// A call may come before the one that begins its build.
const PATIENCE: Duration = Duration::from_secs(10);

/// One build, from the first call that names it to the end of `Control/Solve`.
pub(super) struct Running {
    pub(super) progress: Arc<Progress>,
    asked: watch::Sender<Option<Arc<SolveRequest>>>,
    returned: watch::Sender<Option<ReturnRequest>>,
    /// What its front end has built, until it was given to the client.
    built: Mutex<Vec<Arc<Built>>>,
    /// Contexts that were fetched for the client to read.
    files: Mutex<Vec<Arc<Tree>>>,
    cancelled: Notify,
}

impl Running {
    /// Clients may ask how a build goes after it has ended.
    pub(super) fn linger(self: Arc<Self>) {
        tokio::spawn(async move {
            time::sleep(PATIENCE).await;
            drop(self);
        });
    }

    /// Returns when the client wants no more of it.
    pub(super) async fn cancelled(&self) {
        self.cancelled.notified().await;
    }

    pub(super) fn keep(&self, built: Arc<Built>) {
        self.built.lock().push(built);
    }

    /// Returns the name by which the client asks for them.
    pub(super) fn keep_files(&self, files: Arc<Tree>) -> String {
        let mut all = self.files.lock();
        all.push(files);
        (all.len() - 1).to_string()
    }

    pub(super) fn files(&self, name: &str) -> Option<Arc<Tree>> {
        self.files.lock().get(name.parse::<usize>().ok()?).cloned()
    }

    pub(super) fn forget(&self) {
        self.files.lock().clear();
        self.built.lock().clear();
    }

    fn built(&self, id: &str) -> Option<Arc<Built>> {
        let built = self.built.lock();
        built.iter().find(|built| built.id.as_str() == id).cloned()
    }

    pub(super) fn begin(&self, request: Arc<SolveRequest>) {
        self.asked.send_replace(Some(request));
    }

    /// What the client wants of this build as a whole.
    pub(super) async fn asked(&self) -> Result<Arc<SolveRequest>, Status> {
        let mut asked = self.asked.subscribe();
        let found = time::timeout(PATIENCE, asked.wait_for(Option::is_some)).await;
        let found = found
            .ok()
            .and_then(Result::ok)
            .and_then(|asked| asked.clone());
        found.ok_or_else(|| Status::new(Status::NOT_FOUND, "no such build"))
    }

    pub(super) fn give_back(&self, result: ReturnRequest) {
        self.returned.send_replace(Some(result));
    }

    /// What the client makes of the results of its front end.
    pub(super) async fn returned(&self) -> ReturnRequest {
        let mut returned = self.returned.subscribe();
        let found = returned.wait_for(Option::is_some).await;
        let found = found.map(|found| found.clone());
        found.ok().flatten().unwrap_or_default()
    }
}

/// By the references that clients give them. A build is there for as long as a call holds it.
#[derive(Clone, Default)]
pub(super) struct Builds(Arc<Mutex<HashMap<String, Weak<Running>>>>);

impl Builds {
    /// What one of them has built: a build may begin with what another has come to.
    pub(super) fn built(&self, id: &str) -> Option<Arc<Built>> {
        let all: Vec<_> = self.0.lock().values().filter_map(Weak::upgrade).collect();
        all.iter().find_map(|running| running.built(id))
    }

    pub(super) fn cancel(&self, reference: &str) {
        if let Some(running) = self.0.lock().get(reference).and_then(Weak::upgrade) {
            running.cancelled.notify_one();
        }
    }

    pub(super) fn get(&self, reference: &str) -> Arc<Running> {
        let mut all = self.0.lock();
        if let Some(running) = all.get(reference).and_then(Weak::upgrade) {
            return running;
        }
        all.retain(|_, running| running.strong_count() > 0);
        let running = Arc::new(Running {
            progress: Arc::new(Progress::new(reference)),
            asked: watch::Sender::new(None),
            returned: watch::Sender::new(None),
            built: Mutex::default(),
            files: Mutex::default(),
            cancelled: Notify::new(),
        });
        all.insert(reference.to_owned(), Arc::downgrade(&running));
        running
    }
}
