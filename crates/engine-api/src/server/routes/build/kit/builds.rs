//! Builds between the calls that belong to them, which come in any order.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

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
        lock(&self.built).push(built);
    }

    /// Returns the name by which the client asks for them.
    pub(super) fn keep_files(&self, files: Arc<Tree>) -> String {
        let mut all = lock(&self.files);
        all.push(files);
        (all.len() - 1).to_string()
    }

    pub(super) fn files(&self, name: &str) -> Option<Arc<Tree>> {
        lock(&self.files).get(name.parse::<usize>().ok()?).cloned()
    }

    pub(super) fn forget(&self) {
        lock(&self.files).clear();
        lock(&self.built).clear();
    }

    fn built(&self, id: &str) -> Option<Arc<Built>> {
        let built = lock(&self.built);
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

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // What is behind them is changed in one go.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Builds {
    /// What one of them has built: a build may begin with what another has come to.
    pub(super) fn built(&self, id: &str) -> Option<Arc<Built>> {
        let all: Vec<_> = lock(&self.0).values().filter_map(Weak::upgrade).collect();
        all.iter().find_map(|running| running.built(id))
    }

    pub(super) fn cancel(&self, reference: &str) {
        if let Some(running) = lock(&self.0).get(reference).and_then(Weak::upgrade) {
            running.cancelled.notify_one();
        }
    }

    pub(super) fn get(&self, reference: &str) -> Arc<Running> {
        let mut all = lock(&self.0);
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
