//! The parts of the node that all containers use.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use parking_lot::RwLock;
use shoal_image::{Image, ImageStore};
use shoal_network::Datapath;
use shoal_runtime::{LogConfig, Rootfs, Runtime};
use shoal_types::spec::LogDriver;

use crate::{
    container::{ports::Holders, stand_ins::StandIns},
    defaults::Defaults,
    events::Events,
    log_drivers::Forwarding,
    volumes::{Volumes, mounted::Mounted},
};

/// The node's stores and services that container drivers use.
pub(crate) struct Tools {
    pub images: ImageStore,
    pub runtime: Runtime,
    pub datapath: Datapath,
    pub volumes: Arc<Volumes>,
    pub mounted: Arc<Mounted>,
    pub events: Events,
    pub hostname: String,
    /// The search domains from the node's `resolv.conf`.
    pub search: Vec<String>,
    /// The default log driver.
    pub log: LogDriver,
    /// The swarm's limit for logs without `max-size`, or 0.
    pub log_limit: AtomicU64,
    pub forwarding: Forwarding,
    pub defaults: RwLock<Arc<Defaults>>,
    pub stand_ins: StandIns,
    pub ports: Holders,
}

impl Tools {
    pub(crate) fn defaults(&self) -> Arc<Defaults> {
        self.defaults.read().clone()
    }

    /// Applies the swarm's limit to a log that has no other.
    pub(crate) fn limit_log(&self, log: &mut LogConfig) {
        const FILES: u32 = 3;

        let limit = self.log_limit.load(Ordering::Relaxed);
        if limit > 0 && log.max_size.is_none() {
            (log.max_size, log.max_files) = (Some(limit / u64::from(FILES)), FILES);
        }
    }

    pub(crate) fn rootfs(&self, image: &Image) -> Rootfs {
        Rootfs {
            layers_dir: self.images.layers_dir().to_owned(),
            lower: image.lower.clone(),
        }
    }
}

impl crate::Engine {
    /// Limits the logs of containers that start from now on without `max-size`. 0 removes the limit.
    pub fn set_log_limit(&self, bytes: u64) {
        self.inner.tools.log_limit.store(bytes, Ordering::Relaxed);
    }
}
