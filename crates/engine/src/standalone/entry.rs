//! A user's container, as API requests and other workers see it.

use std::sync::{Arc, atomic::AtomicBool};

use parking_lot::{Mutex, MutexGuard};
use shoal_runtime::InputWriter;
use shoal_types::ContainerId;
use tokio::sync::{Notify, oneshot, watch};

use crate::{
    EngineError,
    files::Access,
    standalone::{Run, Seen, Status, Wanted},
    streams::{Streams, Wish},
};

pub(crate) struct Entry {
    pub(crate) id: ContainerId,
    pub(crate) wanted: watch::Sender<Arc<Wanted>>,
    pub(crate) seen: watch::Sender<Arc<Seen>>,
    /// Clients that want its streams, and came before the container was made.
    pub(crate) waiting: Mutex<Vec<(Wish, oneshot::Sender<Streams>)>>,
    /// Keeps its standard input from ending before a client has come for it.
    pub(crate) input: Mutex<Option<InputWriter>>,
    /// Wakes the worker after a change that it does not notice itself, such as a pause.
    pub(crate) look: Notify,
    /// Held while the files of a stopped container are read or written, and while the container is made or removed.
    pub(crate) files: Access,
    /// Held while the record is changed, on disk and in memory.
    pub(crate) changing: Mutex<()>,
    /// `docker restart` is between its stop and its start.
    pub(crate) restarting: AtomicBool,
    /// The record on disk is older than `wanted`; the worker writes it again.
    pub(crate) is_unsaved: AtomicBool,
    /// The error of a step that keeps failing, sent after each further attempt.
    pub(crate) stuck: watch::Sender<String>,
}

impl Entry {
    pub(crate) fn new(wanted: Wanted, run: Run) -> Self {
        // Its worker finds out whether it still runs. Until then it must not count as ended.
        let status = match &run.end {
            _ if run.start == 0 => Status::Created,
            Some(end) if end.again.is_some() => Status::Restarting,
            Some(_) => Status::Exited,
            None => Status::Running,
        };
        let seen = Seen {
            status,
            run,
            ..Seen::default()
        };
        Self {
            id: wanted.blueprint.id,
            wanted: watch::Sender::new(Arc::new(wanted)),
            seen: watch::Sender::new(Arc::new(seen)),
            waiting: Mutex::default(),
            input: Mutex::default(),
            look: Notify::new(),
            files: Access::default(),
            changing: Mutex::default(),
            restarting: AtomicBool::new(false),
            is_unsaved: AtomicBool::new(false),
            stuck: watch::Sender::default(),
        }
    }

    pub(crate) fn wanted(&self) -> Arc<Wanted> {
        self.wanted.borrow().clone()
    }

    pub(crate) fn seen(&self) -> Arc<Seen> {
        self.seen.borrow().clone()
    }

    /// Waits until the worker shows a state, or reports that it cannot get there. The worker keeps trying.
    pub(crate) async fn until(&self, is_so: impl Fn(&Seen) -> bool) -> Result<(), EngineError> {
        let (mut seen, mut stuck) = (self.seen.subscribe(), self.stuck.subscribe());
        tokio::select! {
            biased;
            _ = seen.wait_for(|seen| seen.is_gone || is_so(seen)) => Ok(()),
            _ = stuck.changed() => Err(EngineError::Failed(self.stuck.borrow().clone())),
        }
    }

    pub(crate) fn name(&self) -> String {
        self.wanted.borrow().blueprint.name.clone()
    }

    pub(crate) fn waiting(&self) -> MutexGuard<'_, Vec<(Wish, oneshot::Sender<Streams>)>> {
        self.waiting.lock()
    }

    pub(crate) fn input(&self) -> MutexGuard<'_, Option<InputWriter>> {
        self.input.lock()
    }
}
