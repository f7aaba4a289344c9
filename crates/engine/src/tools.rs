//! The parts of the node that all containers use.

use std::sync::Arc;

use parking_lot::RwLock;
use shoal_image::{Image, ImageStore};
use shoal_network::Datapath;
use shoal_runtime::{Rootfs, Runtime};
use shoal_types::spec::LogDriver;

use crate::{
    container::{ports::Holders, stand_ins::StandIns},
    defaults::Defaults,
    events::Events,
    log_drivers::Forwarding,
    log_limit::LogLimit,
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
    pub log_limit: LogLimit,
    pub forwarding: Forwarding,
    pub defaults: RwLock<Arc<Defaults>>,
    pub stand_ins: StandIns,
    pub ports: Holders,
}

impl Tools {
    pub(crate) fn defaults(&self) -> Arc<Defaults> {
        self.defaults.read().clone()
    }

    pub(crate) fn rootfs(&self, image: &Image) -> Rootfs {
        Rootfs {
            layers_dir: self.images.layers_dir().to_owned(),
            lower: image.lower.clone(),
        }
    }
}
