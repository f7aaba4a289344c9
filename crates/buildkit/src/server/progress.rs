//! What a build tells, in the form in which BuildKit's clients show it.

use std::{
    collections::{HashMap, VecDeque},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use shoal_build::{Event, Lines};
use shoal_types::text::without_error_numbers;
use tokio::sync::Notify;

use super::messages::{
    Position, Range, SourceInfo, StatusResponse, Timestamp, Vertex, VertexLog, VertexStatus,
    VertexWarning,
};

/// Output that waits for a client who does not read; the oldest is dropped.
const UNREAD_MAX: usize = 16 << 20;
/// The largest Dockerfile that is sent along with an error or a warning.
pub(super) const QUOTED_MAX: usize = 256 << 10;

#[derive(Default)]
pub(super) struct Progress {
    unread: Mutex<Unread>,
    changed: Notify,
    /// Makes the steps of this build differ from those of others.
    build: String,
    internal: AtomicU32,
    /// The step that has read the Dockerfile, and what it has read.
    definition: OnceLock<(String, SourceInfo)>,
}

#[derive(Default)]
struct Unread {
    messages: VecDeque<StatusResponse>,
    bytes: usize,
    /// Steps that have begun and not ended.
    open: HashMap<String, Vertex>,
    is_over: bool,
}

impl Progress {
    pub(super) fn new(build: &str) -> Self {
        Self {
            build: build.to_owned(),
            ..Self::default()
        }
    }

    fn unread(&self) -> MutexGuard<'_, Unread> {
        // Messages are moved in and out as a whole.
        self.unread.lock()
    }

    /// The next thing to tell; `None`: the build is over. Cancel-safe.
    pub(super) async fn next(&self) -> Option<StatusResponse> {
        loop {
            // Told of what comes between the look and the wait.
            let changed = self.changed.notified();
            {
                let mut unread = self.unread();
                if let Some(message) = unread.messages.pop_front() {
                    unread.bytes -= bytes(&message);
                    return Some(message);
                }
                if unread.is_over {
                    return None;
                }
            }
            changed.await;
        }
    }

    fn send(&self, message: StatusResponse) {
        let mut unread = self.unread();
        unread.bytes += bytes(&message);
        unread.messages.push_back(message);
        while unread.bytes > UNREAD_MAX
            && let Some(oldest) = unread.messages.iter().position(|m| bytes(m) > 0)
        {
            if let Some(dropped) = unread.messages.remove(oldest) {
                unread.bytes -= bytes(&dropped);
            }
        }
        drop(unread);
        self.changed.notify_waiters();
    }

    /// Nothing follows. What has not ended was cut off.
    pub(super) fn finish(&self) {
        let open: Vec<String> = self.unread().open.keys().cloned().collect();
        for digest in open {
            self.end(digest, false, Some("context canceled"));
        }
        self.unread().is_over = true;
        self.changed.notify_waiters();
    }

    fn digest(&self, kind: &str, number: u32) -> String {
        use sha2::{Digest, Sha256};
        let digest = Sha256::digest(format!("{} {kind} {number}", self.build));
        format!("sha256:{}", hex::encode(digest))
    }

    fn begin(&self, digest: String, name: String) {
        let vertex = Vertex {
            digest: digest.clone(),
            name,
            started: Some(Timestamp::now()),
            ..Vertex::default()
        };
        self.unread().open.insert(digest, vertex.clone());
        self.send(StatusResponse {
            vertexes: vec![vertex],
            ..StatusResponse::default()
        });
    }

    fn end(&self, digest: String, cached: bool, error: Option<&str>) {
        let Some(vertex) = self.unread().open.remove(&digest) else {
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

    /// Something that no instruction asks for.
    pub(super) fn internal(self: &Arc<Self>, what: &str) -> Internal {
        let digest = self.digest("internal", self.internal.fetch_add(1, Ordering::Relaxed));
        self.begin(digest.clone(), what.to_owned());
        Internal {
            progress: self.clone(),
            digest,
        }
    }

    pub(super) fn tell(&self, event: &Event<'_>) {
        match *event {
            Event::Begun {
                step,
                source,
                place,
                is_setting,
                ..
            } => {
                if !is_setting {
                    self.begin(self.digest("step", step), format!("[{place}] {source}"));
                }
            }
            Event::Ended {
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
            } => {
                let number = |bytes: Option<u64>| i64::try_from(bytes.unwrap_or(0)).unwrap_or(0);
                let now = Timestamp::now();
                let is_over = current == total;
                self.send(StatusResponse {
                    statuses: vec![VertexStatus {
                        id: format!("{id} {what}"),
                        vertex: self.digest("step", step),
                        name: what.to_owned(),
                        current: number(current),
                        total: number(total),
                        timestamp: Some(now),
                        started: Some(now),
                        completed: is_over.then_some(now),
                    }],
                    ..StatusResponse::default()
                });
            }
            Event::StageBuilt { .. } => {}
            Event::Warning(warning) => self.warn_of(VertexWarning {
                short: warning.to_string().into(),
                detail: vec![warning.rule.about.into()],
                url: warning.rule.url(),
                ranges: vec![range(warning.lines)],
                ..VertexWarning::default()
            }),
        }
    }

    pub(super) fn warn(&self, text: &str) {
        self.warn_of(VertexWarning {
            short: Bytes::copy_from_slice(text.as_bytes()),
            ..VertexWarning::default()
        });
    }

    /// Clients show warnings with a step that they know, and there is one only after it has begun.
    fn warn_of(&self, warning: VertexWarning) {
        let (vertex, source) = match self.definition.get() {
            Some((digest, source)) => (digest.clone(), Some(source.clone())),
            None => (self.digest("warning", 0), None),
        };
        self.send(StatusResponse {
            // BuildKit's plain output prints a finished step again, with its warnings, only if the step has new output.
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

    /// `step` has read the Dockerfile.
    pub(super) fn define(&self, step: &Internal, filename: &str, text: &str) {
        let source = SourceInfo {
            filename: filename.to_owned(),
            data: Bytes::copy_from_slice(text.as_bytes()),
            language: "Dockerfile".to_owned(),
        };
        // One build reads one.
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

fn bytes(message: &StatusResponse) -> usize {
    message.logs.iter().map(|log| log.text.len()).sum()
}

pub(super) struct Internal {
    progress: Arc<Progress>,
    digest: String,
}

impl Internal {
    /// Adds a line below the step, of something that is done.
    pub(super) fn did(&self, what: &str) {
        let now = Some(Timestamp::now());
        self.progress.send(StatusResponse {
            statuses: vec![VertexStatus {
                id: what.to_owned(),
                vertex: self.digest.clone(),
                timestamp: now,
                started: now,
                completed: now,
                ..VertexStatus::default()
            }],
            ..StatusResponse::default()
        });
    }

    pub(super) fn end(self, error: Option<&str>) {
        let digest = self.digest;
        self.progress.end(digest, false, error);
    }
}
