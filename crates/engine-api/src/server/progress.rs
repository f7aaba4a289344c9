//! A channel that carries the progress of an image operation to a client that may be slow.
//!
//! Sending never blocks. A new byte count for an item replaces the previous one if that is still unread, so memory use is
//! bounded.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;
use shoal_engine::image::{Progress, ProgressSink};
use tokio::sync::mpsc;

/// Above this number of unread lines, the oldest are dropped.
const MAX_UNREAD: usize = 4096;

pub(crate) struct ProgressReceiver {
    unread: Arc<Mutex<VecDeque<Progress>>>,
    /// Signals new lines, and closes when all sinks are dropped.
    wake: mpsc::Receiver<()>,
}

pub(crate) fn progress() -> (ProgressSink, ProgressReceiver) {
    let (send, receiver) = channel();
    (ProgressSink::new(send), receiver)
}

fn channel() -> (impl Fn(Progress) + Send + Sync, ProgressReceiver) {
    let (waker, wake) = mpsc::channel(1);
    let unread: Arc<Mutex<VecDeque<Progress>>> = Arc::default();
    let queue = unread.clone();
    let send = move |line: Progress| {
        let mut queue = queue.lock();
        let last = queue
            .iter_mut()
            .rev()
            .find(|old| line.id.is_some() && old.id == line.id);
        if let Some(old) = last.filter(|old| old.current.is_some() && line.current.is_some()) {
            *old = line;
        } else {
            if queue.len() >= MAX_UNREAD {
                queue.pop_front();
            }
            queue.push_back(line);
        }
        // If the channel is full, a wake-up is already pending.
        let _ = waker.try_send(());
    };
    (send, ProgressReceiver { unread, wake })
}

impl ProgressReceiver {
    /// Returns the next line, or `None` when all sinks are dropped and all lines are read. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<Progress> {
        loop {
            if let Some(line) = self.unread.lock().pop_front() {
                return Some(line);
            }
            self.wake.recv().await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(id: &str, status: &str, current: Option<u64>) -> Progress {
        Progress {
            status: status.into(),
            id: Some(id.into()),
            current,
            total: None,
            is_delay: false,
        }
    }

    #[tokio::test]
    async fn only_outdated_progress_messages_are_dropped() {
        let (sink, mut lines) = channel();
        sink(line("a", "Downloading", Some(1)));
        sink(line("b", "Downloading", Some(1)));
        sink(line("a", "Downloading", Some(2)));
        sink(line("a", "Download complete", None));
        sink(line("a", "Extracting", Some(1)));
        drop(sink);
        let mut read = Vec::new();
        while let Some(line) = lines.next().await {
            read.push((line.id.unwrap(), line.status, line.current));
        }
        let expected = [
            ("a", "Downloading", Some(2)),
            ("b", "Downloading", Some(1)),
            ("a", "Download complete", None),
            ("a", "Extracting", Some(1)),
        ];
        assert_eq!(
            read,
            expected.map(|(id, s, c)| (id.to_owned(), s.to_owned(), c))
        );
    }

    #[tokio::test]
    async fn the_progress_queue_stays_bounded_when_the_client_stops_reading() {
        let (sink, lines) = channel();
        for n in 0..3 * MAX_UNREAD {
            sink(line("x", "Downloading", Some(n as u64)));
            sink(Progress {
                status: n.to_string(),
                id: None,
                current: None,
                total: None,
                is_delay: false,
            });
        }
        assert!(lines.unread.lock().len() <= MAX_UNREAD);
    }
}
