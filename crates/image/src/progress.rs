//! Progress reports of long operations, in the format of Docker's progress stream.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

/// One line of progress. Docker's JSON is `{status, id, progressDetail: {current, total}}`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    pub status: String,
    /// The short digest of the layer, or the tag; absent on lines about the whole operation.
    pub id: Option<String>,
    /// Bytes completed.
    pub current: Option<u64>,
    /// Total bytes, if the sender reported them.
    pub total: Option<u64>,
    /// The line reports why the operation is waiting.
    pub is_delay: bool,
}

impl Progress {
    fn new(id: Option<&str>, status: impl Into<String>) -> Self {
        Self {
            status: status.into(),
            id: id.map(str::to_owned),
            ..Self::default()
        }
    }
}

/// Receives progress reports. Called from any thread, so it must not block: an HTTP stream should
/// drop or coalesce lines that its client is too slow to read.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("ProgressSink")]
pub struct ProgressSink(Option<Arc<dyn Fn(Progress) + Send + Sync>>);

impl ProgressSink {
    pub fn new(sink: impl Fn(Progress) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(sink)))
    }

    /// Returns a sink that discards all progress.
    pub fn none() -> Self {
        Self(None)
    }

    pub(crate) fn line(&self, status: impl Into<String>) {
        self.send(Progress::new(None, status));
    }

    /// Reports why the operation is waiting.
    pub fn delay(&self, status: String) {
        self.send(Progress {
            is_delay: true,
            ..Progress::new(None, status)
        });
    }

    pub(crate) fn item(&self, id: &str, status: impl Into<String>) {
        self.send(Progress::new(Some(id), status));
    }

    pub(crate) fn bytes(&self, id: &str, status: &str, current: u64, total: u64) {
        self.send(Progress {
            current: Some(current),
            total: (total > 0).then_some(total),
            ..Progress::new(Some(id), status)
        });
    }

    /// Returns a function that reports a byte count every `step` bytes, at the end, and after a restart.
    pub(crate) fn counter(
        &self,
        id: &str,
        status: &'static str,
        total: u64,
        step: u64,
    ) -> impl Fn(u64) + Send + Sync + use<> {
        let (sink, id, reported) = (self.clone(), id.to_owned(), AtomicU64::new(0));
        move |current| {
            let last = reported.load(Relaxed);
            if current < last || current >= last + step || current == total {
                reported.store(current, Relaxed);
                sink.bytes(&id, status, current, total);
            }
        }
    }

    pub fn send(&self, progress: Progress) {
        if let Some(sink) = &self.0 {
            sink(progress);
        }
    }
}
