//! What happens to the node's containers, told as it happens: for people and tools that watch. Nothing decides by it.
//!
//! Each happening is told once, by the worker that brought it about or saw it, and a worker that takes a container over
//! from an earlier agent holds what came before for told.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use parking_lot::Mutex;
use shoal_types::{ContainerId, Timestamp};
use tokio::{sync::mpsc, time::Instant};

use crate::container::health::HealthStatus;

/// Events that wait for whoever listens; more are lost.
const WAITING: usize = 4096;

/// Something that happened to a container.
#[derive(Debug, Clone)]
pub struct Event {
    pub at: Timestamp,
    pub subject: Arc<Subject>,
    pub kind: EventKind,
}

/// What is told of a container with each event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    pub id: ContainerId,
    pub name: String,
    /// The reference that it was made from.
    pub image: String,
    /// The image's and its own.
    pub labels: BTreeMap<String, String>,
    /// Its networks, by id and name.
    pub networks: Vec<(String, String)>,
    pub volumes: Vec<VolumeMounted>,
}

/// A volume where a container has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeMounted {
    pub name: String,
    pub target: PathBuf,
    pub read_only: bool,
}

/// In the order in which they can happen to one container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventKind {
    /// Its image came from a registry. Told once when several containers waited for it.
    Pulled {
        /// Of the image.
        labels: BTreeMap<String, String>,
    },
    /// A volume was made for it.
    VolumeCreated {
        volume: String,
    },
    /// Its container was made.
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
    /// The kernel killed a process of it for want of memory.
    OutOfMemory,
    Disconnected {
        network: String,
        name: String,
    },
    Unmounted {
        volume: String,
    },
    Died {
        /// As [`shoal_runtime::ExitStatus::code`].
        code: i32,
        lived: Duration,
    },
    /// It has ended because the node stopped it.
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
    ExecDied {
        exec: String,
        code: i32,
    },
    Committed,
    Exported,
    Copied {
        /// Out of the container, or into it.
        out: bool,
        path: String,
    },
    /// The volume that was its own went with it.
    VolumeRemoved {
        volume: String,
    },
    /// Its container was taken away.
    Removed,
}

pub struct Events {
    sender: mpsc::Sender<Event>,
    receiver: Mutex<Option<mpsc::Receiver<Event>>>,
    /// When the last pull of an image that was told of had ended, by the image's name.
    pulls: Mutex<BTreeMap<String, Instant>>,
}

impl Default for Events {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(WAITING);
        Self {
            sender,
            receiver: Mutex::new(Some(receiver)),
            pulls: Mutex::default(),
        }
    }
}

impl Events {
    pub fn emit(&self, event: Event) {
        // Without a listener the first ones stay, and go with the agent.
        let _ = self.sender.try_send(event);
    }

    pub(crate) fn sender(&self) -> mpsc::Sender<Event> {
        self.sender.clone()
    }

    /// Everything since the agent started, for the first who asks.
    pub fn listen(&self) -> Option<mpsc::Receiver<Event>> {
        let mut receiver = self.receiver.lock();
        receiver.take()
    }

    /// Whether a pull that `began` then and has just ended is news. One that ended meanwhile was the same: pulls of one
    /// image share their work.
    pub(crate) fn is_new_pull(&self, image: &str, began: Instant) -> bool {
        let mut pulls = self.pulls.lock();
        if pulls.get(image).is_some_and(|ended| *ended >= began) {
            return false;
        }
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
