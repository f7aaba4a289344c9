//! The access log: one JSON line for each request, written by a separate thread.

use std::io::{self, Write};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::client::request::Head;

/// The most lines that wait for the writer. Further lines are dropped.
const QUEUE: usize = 4096;
/// The longest logged method, host or path in bytes.
const MAX_FIELD: usize = 1024;

/// The fields of a line. The query and the headers are left out, because they carry credentials.
#[derive(Serialize)]
pub(crate) struct Line {
    time: jiff::Timestamp,
    id: String,
    client: IpAddr,
    method: String,
    host: String,
    path: String,
    /// 499 if the client left before the response, as in nginx.
    pub(crate) status: u16,
    pub(crate) bytes: usize,
    duration_ms: u128,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) backend: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
}

#[derive(Clone)]
pub(crate) struct AccessLog {
    lines: SyncSender<Vec<u8>>,
    dropped: Arc<AtomicU64>,
}

impl AccessLog {
    /// Starts the writer thread. It ends when the last clone of the log is dropped.
    pub(crate) fn start(mut output: Box<dyn Write + Send>) -> io::Result<Self> {
        let (lines, receiver) = sync_channel(QUEUE);
        let dropped = Arc::<AtomicU64>::default();
        let counter = dropped.clone();
        std::thread::Builder::new()
            .name("access-log".into())
            .spawn(move || write_lines(&receiver, &mut output, &counter))?;
        Ok(Self { lines, dropped })
    }

    pub(crate) fn entry(&self, head: &Head, host: &str) -> Box<Entry> {
        let field = |text: &str| text[..text.floor_char_boundary(MAX_FIELD)].to_owned();
        Box::new(Entry {
            log: self.clone(),
            start: Instant::now(),
            line: Line {
                time: jiff::Timestamp::now(),
                id: head.id.as_str().to_owned(),
                client: head.client,
                method: field(head.parts.method.as_str()),
                host: field(host),
                path: field(head.parts.uri.path()),
                status: 499,
                bytes: 0,
                duration_ms: 0,
                backend: None,
                error: None,
            },
        })
    }
}

fn write_lines(lines: &Receiver<Vec<u8>>, output: &mut dyn Write, dropped: &AtomicU64) {
    let mut reported = Instant::now();
    while let Ok(first) = lines.recv() {
        // While this thread sleeps, senders need no system call to wake it.
        std::thread::sleep(Duration::from_millis(10));
        for line in std::iter::once(first).chain(lines.try_iter().take(QUEUE)) {
            if output.write_all(&line).is_err() {
                dropped.fetch_add(1, Relaxed);
            }
        }
        let _ = output.flush();
        if dropped.load(Relaxed) > 0 && reported.elapsed() > Duration::from_secs(10) {
            let lines = dropped.swap(0, Relaxed);
            tracing::warn!(lines, "failed to write some lines of the access log");
            reported = Instant::now();
        }
    }
}

/// The line of an open request. It is logged when it is dropped.
pub(crate) struct Entry {
    log: AccessLog,
    start: Instant,
    pub(crate) line: Line,
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.line.duration_ms = self.start.elapsed().as_millis();
        let Ok(mut line) = serde_json::to_vec(&self.line) else {
            return;
        };
        line.push(b'\n');
        if self.log.lines.try_send(line).is_err() {
            self.log.dropped.fetch_add(1, Relaxed);
        }
    }
}
