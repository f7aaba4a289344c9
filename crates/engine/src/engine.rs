//! The engine handle and its shared state. Most `Engine` methods are defined in other modules, grouped by topic.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use shoal_image::ImageStore;
use shoal_network::Datapath;
use shoal_runtime::Runtime;
use shoal_types::ContainerId;
use tokio::{sync::Notify, task::JoinSet};
use tokio_util::sync::CancellationToken;

use crate::{
    blueprint::NetworkMode,
    cleanup::Readers,
    container::make::SharedFile,
    defaults::Defaults,
    events::Events,
    exec::table::Execs,
    network::Networks,
    plugins::store::Plugins,
    row::Row,
    sampling::store::Samples,
    standalone::records::Records,
    table::Table,
    task_logs::TaskLogs,
    tools::Tools,
    volumes::{Volumes, mounted::Mounted},
};

/// A handle to the node's container engine. Clones refer to the same engine.
#[derive(Clone)]
pub struct Engine {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) tools: Arc<Tools>,
    pub(crate) records: Records,
    pub(crate) networks: Networks,
    pub(crate) plugins: Plugins,
    pub(crate) boot: String,
    pub(crate) containers: Mutex<Table<Row>>,
    /// The names of containers that are being created.
    pub(crate) reserved: Mutex<BTreeSet<String>>,
    /// Containers that have no record yet, and build steps.
    pub(crate) creating: Mutex<BTreeSet<ContainerId>>,
    /// The containers whose records cannot be read. Their data is never removed automatically.
    pub(crate) damaged: BTreeSet<ContainerId>,
    pub(crate) workers: Mutex<JoinSet<()>>,
    pub(crate) execs: Execs,
    /// Notified whenever an exec process exits.
    pub(crate) exec_ended: Notify,
    /// Cancels the leader's newest request about a volume.
    pub(crate) volume_request: Mutex<Option<CancellationToken>>,
    /// Held by the thread that serves such a request.
    pub(crate) volume_transfer: Mutex<crate::volumes::moves::LivePasses>,
    pub(crate) kept_images: Mutex<KeptImages>,
    pub(crate) layer_readers: Readers,
    pub(crate) samples: Samples,
    pub(crate) task_logs: Arc<TaskLogs>,
}

/// The images that services need on this node, whether or not a container uses them.
#[derive(Default)]
pub(crate) struct KeptImages {
    pub(crate) references: BTreeSet<String>,
    pub(crate) is_complete: bool,
}

impl Engine {
    /// Stops the workers. Containers and networks keep running.
    pub async fn shutdown(&self) {
        let mut workers = std::mem::take(&mut *self.inner.workers.lock());
        workers.shutdown().await;
    }

    /// Resumes the containers that are paused for a commit or an export. The daemon calls this just before it exits.
    pub async fn resume_held(&self) {
        self.inner.resume_all(self.inner.records.held()).await;
    }

    pub fn images(&self) -> &ImageStore {
        &self.inner.tools.images
    }

    pub fn volumes(&self) -> &Arc<Volumes> {
        &self.inner.tools.volumes
    }

    /// Returns the volumes on which a separate file system is currently mounted.
    pub fn mounted_volumes(&self) -> &Mounted {
        &self.inner.tools.mounted
    }

    /// Returns the name of the container that has bound a host port.
    pub fn port_holder(&self, port: shoal_network::HostPort) -> Option<String> {
        self.inner.tools.ports.of(port)
    }

    /// Returns the `/etc` files that a container with this network mode shares with another container.
    pub fn shared_files(&self, network: NetworkMode) -> Vec<SharedFile> {
        self.inner.shared_files(network)
    }

    pub fn runtime(&self) -> &Runtime {
        &self.inner.tools.runtime
    }

    pub fn datapath(&self) -> &Datapath {
        &self.inner.tools.datapath
    }

    pub fn events(&self) -> &Events {
        &self.inner.tools.events
    }

    /// Returns the daemon's current defaults for new containers.
    pub fn defaults(&self) -> Arc<Defaults> {
        self.inner.tools.defaults()
    }

    /// Replaces the defaults. Running containers are not affected.
    pub fn set_defaults(&self, defaults: Defaults) {
        *self.inner.tools.defaults.write() = Arc::new(defaults);
    }

    /// Stops sending container output to log servers, before the daemon exits.
    pub fn close_log_drivers(&self) {
        self.inner.tools.forwarding.close();
    }

    pub fn networks(&self) -> &Networks {
        &self.inner.networks
    }

    /// Returns whether the runtime is fake. A node with a fake runtime simulates tasks without running programs, and is used to
    /// load test managers.
    pub fn is_in_memory(&self) -> bool {
        self.inner.tools.runtime.is_fake()
    }

    /// Whether any standalone container, running or not, is connected to a local network.
    pub fn uses_network(&self, id: &str) -> bool {
        let containers = self.inner.containers();
        containers.values().any(|entry| {
            let desired = entry.desired();
            desired.networks.iter().any(|joined| joined.network == id)
        })
    }
}

impl Inner {
    pub(crate) fn containers(&self) -> MutexGuard<'_, Table<Row>> {
        self.containers.lock()
    }
}
