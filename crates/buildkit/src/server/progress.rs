//! Converts the events of a build to BuildKit's status messages, and queues them for the client.

use std::{
    collections::{HashMap, VecDeque},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use shoal_build::{Event, Lines};
use shoal_engine::image::{Digest, ProgressSink};
use shoal_types::text::without_error_numbers;
use tokio::sync::Notify;

use crate::{
    grpc::Status,
    messages::{
        Position, Range, SourceInfo, StatusResponse, Timestamp, Vertex, VertexLog, VertexStatus,
        VertexWarning,
    },
};

/// The maximum number of output bytes queued for a slow client. The oldest output is dropped first.
const UNREAD_MAX: usize = 16 << 20;
/// The largest Dockerfile that is quoted in an error or a warning.
pub(super) const QUOTED_MAX: usize = 256 << 10;

#[derive(Default)]
pub(super) struct Progress {
    unread: Mutex<Unread>,
    changed: Notify,
    /// The build's reference, which makes the digests of its steps unique.
    build: String,
    internal: AtomicU32,
    /// The digest of the step that loaded the Dockerfile, together with the Dockerfile's source.
    definition: OnceLock<(String, SourceInfo)>,
}

#[derive(Default)]
struct Unread {
    messages: VecDeque<StatusResponse>,
    bytes: usize,
    /// The running steps, by digest.
    running: HashMap<String, Vertex>,
    is_finished: bool,
}

impl Progress {
    pub(super) fn new(build: &str) -> Self {
        Self {
            build: build.to_owned(),
            ..Self::default()
        }
    }

    /// Returns the next message, or `None` once the build has finished. Cancel-safe.
    pub(super) async fn next(&self) -> Option<StatusResponse> {
        loop {
            // Register for notifications before the check, so that none is missed.
            let changed = self.changed.notified();
            {
                let mut unread = self.unread.lock();
                if let Some(message) = unread.messages.pop_front() {
                    unread.bytes -= log_size(&message);
                    return Some(message);
                }
                if unread.is_finished {
                    return None;
                }
            }
            changed.await;
        }
    }

    fn send(&self, message: StatusResponse) {
        let mut unread = self.unread.lock();
        unread.bytes += log_size(&message);
        unread.messages.push_back(message);
        while unread.bytes > UNREAD_MAX
            && let Some(oldest) = unread.messages.iter().position(|m| log_size(m) > 0)
        {
            if let Some(dropped) = unread.messages.remove(oldest) {
                unread.bytes -= log_size(&dropped);
            }
        }
        drop(unread);
        self.changed.notify_waiters();
    }

    /// Ends the progress, and reports the running steps as cancelled.
    pub(super) fn finish(&self) {
        let running: Vec<String> = self.unread.lock().running.keys().cloned().collect();
        for digest in running {
            self.end(digest, false, Some("context canceled"));
        }
        self.unread.lock().is_finished = true;
        self.changed.notify_waiters();
    }

    fn digest(&self, kind: &str, number: u32) -> String {
        Digest::of(format!("{} {kind} {number}", self.build).as_bytes()).to_string()
    }

    fn begin(&self, digest: String, name: String) {
        let vertex = Vertex {
            digest: digest.clone(),
            name,
            started: Some(Timestamp::now()),
            ..Vertex::default()
        };
        self.unread.lock().running.insert(digest, vertex.clone());
        self.send(StatusResponse {
            vertexes: vec![vertex],
            ..StatusResponse::default()
        });
    }

    fn end(&self, digest: String, cached: bool, error: Option<&str>) {
        let Some(vertex) = self.unread.lock().running.remove(&digest) else {
            return;
        };
        self.send(StatusResponse {
            vertexes: vec![Vertex {
                cached,
                completed: Some(Timestamp::now()),
                error: without_error_numbers(error.unwrap_or_default()),
                ..vertex
            }],
            ..StatusResponse::default()
        });
    }

    /// Starts a step that is not an instruction of the Dockerfile.
    pub(super) fn start(self: &Arc<Self>, name: &str) -> InternalStep {
        let digest = self.digest("internal", self.internal.fetch_add(1, Ordering::Relaxed));
        self.begin(digest.clone(), name.to_owned());
        InternalStep {
            progress: self.clone(),
            digest,
        }
    }

    pub(super) fn report(&self, event: &Event<'_>) {
        match *event {
            Event::Started {
                step,
                source,
                position,
                is_setting,
                ..
            } => {
                if !is_setting {
                    self.begin(self.digest("step", step), format!("[{position}] {source}"));
                }
            }
            Event::Finished {
                step,
                is_cached,
                error,
                ..
            } => self.end(self.digest("step", step), is_cached, error),
            Event::Output {
                step,
                stream,
                bytes,
            } => self.send(StatusResponse {
                logs: vec![VertexLog {
                    vertex: self.digest("step", step),
                    timestamp: Some(Timestamp::now()),
                    stream: stream.into(),
                    text: Bytes::copy_from_slice(bytes),
                }],
                ..StatusResponse::default()
            }),
            Event::Progress {
                step,
                what,
                id,
                current,
                total,
            } => self.send_transfer(self.digest("step", step), what, id, current, total),
            Event::StageBuilt { .. } => {}
            Event::Warning(warning) => self.send_warning(VertexWarning {
                short: warning.to_string().into(),
                detail: vec![warning.rule.about.into()],
                url: warning.rule.url(),
                ranges: vec![range(warning.lines)],
                ..VertexWarning::default()
            }),
        }
    }

    /// Reports the progress of a transfer below the step `vertex`.
    fn send_transfer(
        &self,
        vertex: String,
        what: &str,
        id: &str,
        current: Option<u64>,
        total: Option<u64>,
    ) {
        let number = |bytes: Option<u64>| i64::try_from(bytes.unwrap_or(0)).unwrap_or(0);
        let now = Timestamp::now();
        let is_complete = current == total;
        self.send(StatusResponse {
            statuses: vec![VertexStatus {
                id: format!("{id} {what}"),
                vertex,
                name: what.to_owned(),
                current: number(current),
                total: number(total),
                timestamp: Some(now),
                started: Some(now),
                completed: is_complete.then_some(now),
            }],
            ..StatusResponse::default()
        });
    }

    pub(super) fn warn(&self, text: &str) {
        self.send_warning(VertexWarning {
            short: Bytes::copy_from_slice(text.as_bytes()),
            ..VertexWarning::default()
        });
    }

    /// Sends a warning. It is attached to the step that loaded the Dockerfile, because clients only show the warnings of steps
    /// that have started.
    fn send_warning(&self, warning: VertexWarning) {
        let (vertex, source) = match self.definition.get() {
            Some((digest, source)) => (digest.clone(), Some(source.clone())),
            None => (self.digest("warning", 0), None),
        };
        self.send(StatusResponse {
            // Send an empty log entry. BuildKit's plain output reprints a finished step with its warnings only if the step has
            // new output.
            logs: vec![VertexLog {
                vertex: vertex.clone(),
                timestamp: Some(Timestamp::now()),
                stream: 2,
                text: Bytes::new(),
            }],
            warnings: vec![VertexWarning {
                vertex,
                level: 1,
                source: source
                    .filter(|source| !warning.ranges.is_empty() && source.data.len() <= QUOTED_MAX),
                ..warning
            }],
            ..StatusResponse::default()
        });
    }

    /// Records that `step` has loaded the Dockerfile.
    pub(super) fn set_dockerfile(&self, step: &InternalStep, filename: &str, text: &str) {
        let source = SourceInfo {
            filename: filename.to_owned(),
            data: Bytes::copy_from_slice(text.as_bytes()),
            language: "Dockerfile".to_owned(),
        };
        // A build has only one Dockerfile.
        let _ = self.definition.set((step.digest.clone(), source));
    }
}

fn range(lines: Lines) -> Range {
    let at = |line: u32| {
        let line = i32::try_from(line).unwrap_or(i32::MAX);
        Some(Position { line })
    };
    Range {
        start: at(lines.first),
        end: at(lines.last),
    }
}

fn log_size(message: &StatusResponse) -> usize {
    message.logs.iter().map(|log| log.text.len()).sum()
}

pub(super) struct InternalStep {
    progress: Arc<Progress>,
    digest: String,
}

impl InternalStep {
    /// Adds a completed status line below the step.
    pub(super) fn add_status(&self, text: &str) {
        let now = Some(Timestamp::now());
        self.progress.send(StatusResponse {
            statuses: vec![VertexStatus {
                id: text.to_owned(),
                vertex: self.digest.clone(),
                timestamp: now,
                started: now,
                completed: now,
                ..VertexStatus::default()
            }],
            ..StatusResponse::default()
        });
    }

    /// Returns a sink that shows the progress of a push below the step.
    pub(super) fn transfers(&self) -> ProgressSink {
        let (progress, vertex) = (self.progress.clone(), self.digest.clone());
        ProgressSink::new(move |line| {
            let id = line.id.as_deref().unwrap_or_default();
            progress.send_transfer(vertex.clone(), &line.status, id, line.current, line.total);
        })
    }

    /// Finishes the step with the error of `result`, if any, and returns `result`.
    pub(super) fn finish<T>(self, result: Result<T, Status>) -> Result<T, Status> {
        let error = result.as_ref().err().map(|status| status.message.as_str());
        self.progress.end(self.digest, false, error);
        result
    }

    /// Runs `work` and finishes the step with its result.
    pub(super) async fn run<T>(
        self,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        self.finish(work.await)
    }
}
