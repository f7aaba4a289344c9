//! The histories of the node's containers.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use shoal_types::ContainerId;
use tokio::sync::{Notify, watch};

use super::history::{ContainerHistory, Tick};

pub(crate) struct Samples {
    /// In seconds, and at least 1.
    pub(super) interval: u32,
    pub(super) histories: Mutex<BTreeMap<ContainerId, ContainerHistory>>,
    /// The newest round of samples; `None` while the node has no containers.
    pub(super) tick: watch::Sender<Option<Tick>>,
    /// Notified when a container is added to the table.
    pub(crate) added: Notify,
}

impl Samples {
    /// `interval` is rounded down to whole seconds, from one second to one hour.
    pub(crate) fn new(interval: Duration) -> Self {
        let seconds = u32::try_from(interval.as_secs()).unwrap_or(u32::MAX);
        Self {
            interval: seconds.clamp(1, 3600),
            histories: Mutex::default(),
            tick: watch::Sender::new(None),
            added: Notify::new(),
        }
    }
}
