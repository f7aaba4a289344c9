//! Container events, for clients that watch them. No decision depends on an event.
//!
//! Each event is emitted once, by the worker that caused or observed it. A worker that adopts a container assumes that the
//! previous daemon emitted its earlier events.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use parking_lot::Mutex;
use shoal_types::{ContainerId, Timestamp};
use tokio::{sync::mpsc, time::Instant};

use crate::{clock, container::health::HealthStatus};

/// The capacity of the event queue. Further events are dropped.
const CAPACITY: usize = 4096;

/// Something that happened to a container.
#[derive(Debug, Clone)]
pub struct Event {
    pub at: Timestamp,
    pub subject: Arc<Subject>,
    pub kind: EventKind,
}

/// The description of the container that accompanies each event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    pub id: ContainerId,
    pub name: String,
    /// The image reference that it was created from.
    pub image: String,
    /// The image's labels, merged with the container's.
    pub labels: BTreeMap<String, String>,
    /// The id and name of each network.
    pub networks: Vec<(String, String)>,
    pub volumes: Vec<VolumeMounted>,
}

/// A volume mount of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeMounted {
    pub name: String,
    pub target: PathBuf,
    pub read_only: bool,
}

/// The kinds of event, roughly in lifecycle order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventKind {
    /// The image was pulled. Emitted once even if several containers waited for it.
    Pulled {
        /// The image's labels.
        labels: BTreeMap<String, String>,
    },
    /// A volume was created for the container.
    VolumeCreated {
        volume: String,
    },
    Created,
    Connected {
        network: String,
        name: String,
    },
    Mounted(VolumeMounted),
    Started,
    Health(HealthStatus),
    /// The node sent the container's first process a signal.
    Signalled {
        signal: i32,
    },
    /// The kernel's OOM killer ended one of the container's processes.
    OutOfMemory,
    Disconnected {
        network: String,
        name: String,
    },
    Unmounted {
        volume: String,
    },
    Died {
        /// See [`shoal_runtime::ExitStatus::code`].
        code: i32,
        lived: Duration,
    },
    /// The container exited because the node stopped it.
    Stopped,
    Paused,
    Unpaused,
    Restarted,
    Renamed {
        from: String,
    },
    Updated,
    Attached,
    Detached,
    Resized {
        rows: u16,
        columns: u16,
    },
    ExecCreated {
        exec: String,
        command: String,
    },
    ExecStarted {
        exec: String,
        command: String,
    },
    ExecDetached {
        exec: String,
    },
    ExecDied {
        exec: String,
        code: i32,
    },
    Committed,
    Exported,
    Copied {
        /// `true` for a copy out of the container.
        out: bool,
        path: String,
    },
    /// An anonymous volume was removed with the container.
    VolumeRemoved {
        volume: String,
    },
    Removed,
}

pub struct Events {
    sender: mpsc::Sender<Event>,
    receiver: Mutex<Option<mpsc::Receiver<Event>>>,
    /// When the last reported pull of each image finished, by image name.
    pulls: Mutex<BTreeMap<String, Instant>>,
}

impl Default for Events {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(CAPACITY);
        Self {
            sender,
            receiver: Mutex::new(Some(receiver)),
            pulls: Mutex::default(),
        }
    }
}

impl Events {
    pub fn emit(&self, event: Event) {
        // Events are best effort: a full queue drops them.
        let _ = self.sender.try_send(event);
    }

    /// Emits an event with the current time.
    pub(crate) fn emit_now(&self, subject: impl Into<Arc<Subject>>, kind: EventKind) {
        let (at, subject) = (clock::now(), subject.into());
        self.emit(Event { at, subject, kind });
    }

    pub(crate) fn sender(&self) -> mpsc::Sender<Event> {
        self.sender.clone()
    }

    /// Returns the queue of all events since the daemon started. Only the first caller gets it.
    pub fn listen(&self) -> Option<mpsc::Receiver<Event>> {
        self.receiver.lock().take()
    }

    /// Whether to emit an event for a finished pull that started at `began`. Concurrent pulls of one image share their work, and
    /// only the first to finish is reported.
    pub(crate) fn is_new_pull(&self, image: &str, began: Instant) -> bool {
        let mut pulls = self.pulls.lock();
        if pulls.get(image).is_some_and(|ended| *ended >= began) {
            return false;
        }

        // Pulls that share their work finish together.
        pulls.retain(|_, ended| ended.elapsed().as_secs() < 60);
        pulls.insert(image.to_owned(), Instant::now());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pulls_at_the_same_time_are_one() {
        let events = Events::default();
        let first = Instant::now();
        tokio::time::advance(Duration::from_secs(1)).await;
        let second = Instant::now();
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(events.is_new_pull("app", second));
        assert!(!events.is_new_pull("app", first));
        assert!(events.is_new_pull("other", first));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(events.is_new_pull("app", Instant::now()));
    }
}
