//! The containers, local networks and volumes of one node.
//!
//! Tasks, standalone containers and build steps are all described by a [`Blueprint`](blueprint::Blueprint) and run by the same
//! [`driver`]. The crate knows nothing of services or managers. Its invariants:
//!
//! - A standalone container exists from the moment its record is written until it is removed, across any crash.
//! - Every step is idempotent, and every removal succeeds even if its object was never created.
//! - A container that has neither a record nor an assignment is removed, once both are known.

pub mod blueprint;
mod build_container;
pub mod clock;
mod connect;
pub mod container;
mod containers;
mod create;
pub mod defaults;
pub mod driver;
mod error;
pub mod events;
mod exec;
mod files;
#[doc(hidden)]
pub mod for_tests;
mod images;
mod links;
mod log_drivers;
mod logs;
mod names;
pub mod network;
mod owner;
mod row;
mod shutdown;
mod snapshot;
mod spawn;
pub mod standalone;
mod streams;
mod table;
mod top;
mod usage;
mod volume_commands;
pub mod volumes;

use std::{collections::BTreeSet, path::PathBuf, sync::Arc};

use parking_lot::{Mutex, MutexGuard, RwLock};
use shoal_image::ImageStore;
use shoal_network::Datapath;
use shoal_runtime::Runtime;
use shoal_types::{ContainerId, spec::LogDriver};
use tokio::{sync::Notify, task::JoinSet};
use tracing::warn;

use self::{
    container::{ports::Holders, stand_ins::StandIns},
    defaults::Defaults,
    events::Events,
    network::Networks,
    row::Row,
    standalone::{
        Desired, Run,
        entry::Entry,
        records::{Found, Records, boot_id},
        restart,
        worker::Worker,
    },
    table::Table,
    volumes::{Mounted, Volumes},
};

pub use self::log_drivers::{Forwarding, LogSource};
pub use self::{
    build_container::{Ran, Step, StepNetwork, StepOutput},
    containers::{Registration, Selection},
    create::{
        Entrypoint, NetworkChoice, NetworkRequest, NewContainer, NewMount, VolumesFrom, clean_path,
        exposed,
    },
    error::{EngineError, error_chain},
    exec::ExecState,
    files::{
        Archive, Bundle, Change, ChangeKind, ContentId, CopyRules, FileContent, FileStatus, Files,
        NewFile, NewImage, PathStat, Tree, unpack_archive,
    },
    logs::LogRecord,
    owner::{Command, Owner, Stage},
    shutdown::Ending,
    snapshot::{Snapshot, image_config, image_labels},
    standalone::commands::{Ended, Update, WaitFor},
    streams::{PendingStreams, StreamRequest, Streams},
    top::Top,
    usage::{Packets, Traffic, Usage},
};
// Other crates reach these through the engine.
pub use {shoal_image as image, shoal_network as datapath, shoal_runtime as runtime};

/// The node's stores and services that container drivers use.
pub(crate) struct Tools {
    pub images: ImageStore,
    pub runtime: Runtime,
    pub datapath: Datapath,
    pub volumes: Arc<Volumes>,
    pub mounted: Arc<Mounted>,
    pub events: Events,
    pub hostname: String,
    /// `search` line of the node's resolv.conf.
    pub search: Vec<String>,
    /// The default log driver.
    pub log: LogDriver,
    pub forwarding: Forwarding,
    defaults: RwLock<Arc<Defaults>>,
    pub stand_ins: StandIns,
    pub ports: Holders,
}

pub struct EngineConfig {
    /// The directory for records that survive a reboot.
    pub dir: PathBuf,
    /// The directory for records that do not.
    pub volatile: PathBuf,
    pub volumes: Volumes,
    pub images: ImageStore,
    pub runtime: Runtime,
    pub datapath: Datapath,
    pub hostname: String,
    pub search: Vec<String>,
    pub log: LogDriver,
    pub defaults: Defaults,
    pub networks: network::NetworkDefaults,
    /// The subnets that the host has routes to.
    pub host_subnets: Vec<shoal_types::spec::Ipv4Net>,
    /// The API socket, for containers that mount Docker's socket.
    pub socket: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Record(#[from] standalone::records::RecordError),
    #[error(transparent)]
    Network(#[from] network::NetworkError),
    #[error("failed to load the state of log forwarding")]
    Forwarding(#[source] std::io::Error),
}

/// The node's engine. Clones are handles to the same one.
#[derive(Clone)]
pub struct Engine {
    inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) tools: Arc<Tools>,
    pub(crate) records: Records,
    pub(crate) networks: Networks,
    boot: String,
    containers: Mutex<Table<Row>>,
    /// The names of containers that are being created.
    reserved: Mutex<BTreeSet<String>>,
    /// Containers that have no record yet, and build steps.
    making: Mutex<BTreeSet<ContainerId>>,
    /// Containers whose records cannot be read. They are kept.
    damaged: BTreeSet<ContainerId>,
    workers: Mutex<JoinSet<()>>,
    pub(crate) execs: exec::Execs,
    /// Notified whenever an exec process exits.
    pub(crate) exec_ended: Notify,
}

impl Engine {
    /// Opens the engine and adopts the containers of the previous daemon. After a reboot, applies their restart policies.
    pub fn open(mut config: EngineConfig) -> Result<Self, OpenError> {
        if config.runtime.is_fake() {
            config.datapath = Datapath::inert(config.datapath.uplinks6());
        }
        let volumes = Arc::new(config.volumes);
        let stand_ins = StandIns {
            socket: config.socket,
            volumes: volumes.dir().to_owned(),
            containers: config.runtime.containers_dir(),
        };
        let forwarding = Forwarding::open(
            config.dir.join("output"),
            config.runtime.clone(),
            config.hostname.clone(),
        );
        let tools = Tools {
            mounted: Arc::new(Mounted::new(config.runtime.clone(), volumes.clone())),
            volumes,
            images: config.images,
            runtime: config.runtime,
            datapath: config.datapath.clone(),
            events: Events::default(),
            hostname: config.hostname,
            search: config.search,
            log: config.log,
            forwarding: forwarding.map_err(OpenError::Forwarding)?,
            defaults: RwLock::new(Arc::new(config.defaults)),
            stand_ins,
            ports: Holders::default(),
        };
        let records = Records::open(config.dir.clone(), config.volatile)?;
        let networks = config.dir.join("networks");
        let networks = Networks::open(config.datapath, networks, config.networks)?;
        let found = records.load()?;
        let mut damaged = BTreeSet::new();
        let mut whole = Vec::new();
        for found in found {
            match found {
                Found::Whole(desired, run) => whole.push((*desired, run)),
                Found::Damaged(id) => {
                    damaged.insert(id);
                }
            }
        }
        let boot = boot_id();
        let running = whole
            .iter()
            .filter(|(desired, run)| desired.goal.boot == boot && run.end.is_none());
        networks.configure_bridge(running.map(|(_, run)| run), &config.host_subnets)?;
        let inner = Arc::new(Inner {
            tools: Arc::new(tools),
            records,
            networks,
            boot,
            containers: Mutex::default(),
            reserved: Mutex::default(),
            making: Mutex::default(),
            damaged,
            workers: Mutex::default(),
            execs: exec::Execs::default(),
            exec_ended: Notify::new(),
        });
        // All existing addresses are reserved before any worker allocates one.
        let take_over = |(desired, run)| inner.take_over(desired, run);
        let entries: Vec<_> = whole.into_iter().map(take_over).collect();
        for entry in entries {
            inner.clone().employ(entry, false);
        }
        for id in inner.records.held() {
            let inner = inner.clone();
            inner.clone().workers.lock().spawn(async move {
                if let Err(error) = inner.resume(id).await {
                    warn!(container.id = %id, error = error_chain(&error), "failed to resume a container that was paused for a commit");
                }
            });
        }
        let dropped_lines = inner.tools.runtime.clone().report_dropped_lines();
        inner.workers.lock().spawn(dropped_lines);
        Ok(Self { inner })
    }

    /// Stops the workers. Containers and networks keep running.
    pub async fn shutdown(&self) {
        let mut workers = std::mem::take(&mut *self.inner.workers.lock());
        workers.shutdown().await;
    }

    /// Replaces the previous daemon's API socket in the containers that mount it.
    pub async fn renew_socket(&self) {
        let tools = &self.inner.tools;
        let Some(socket) = tools.stand_ins.socket.as_ref() else {
            return;
        };
        if let Err(error) = tools.runtime.renew(socket).await {
            let error = error_chain(&error);
            warn!(
                error,
                "failed to replace the previous daemon's API socket in containers"
            );
        }
    }

    pub fn images(&self) -> &ImageStore {
        &self.inner.tools.images
    }

    pub fn volumes(&self) -> &Arc<Volumes> {
        &self.inner.tools.volumes
    }

    /// Returns the volumes that have a file system of their own mounted.
    pub fn mounted_volumes(&self) -> &Mounted {
        &self.inner.tools.mounted
    }

    /// Returns the name of the container that has bound a host port.
    pub fn port_holder(&self, port: shoal_network::HostPort) -> Option<String> {
        self.inner.tools.ports.of(port)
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

    /// Whether the runtime is fake. Such a node is a load generator for managers: it runs tasks, but no programs.
    pub fn is_in_memory(&self) -> bool {
        self.inner.tools.runtime.is_fake()
    }

    /// Whether any standalone container, running or not, is connected to a local network.
    pub fn uses_network(&self, id: &str) -> bool {
        let containers = self.inner.containers();
        containers.values().any(|entry| {
            let desired = entry.desired();
            desired.networks.iter().any(|place| place.network == id)
        })
    }

    /// Removes every container and anonymous volume that has no record and is not in `assigned`. Returns `false` if anything
    /// failed.
    pub async fn sweep(&self, assigned: &BTreeSet<ContainerId>) -> bool {
        // Evaluated just before each removal, because containers may be created concurrently.
        let is_wanted = {
            let (inner, assigned) = (self.inner.clone(), assigned.clone());
            move |id: &ContainerId| {
                assigned.contains(id)
                    || inner.damaged.contains(id)
                    || inner.making.lock().contains(id)
                    || inner.containers().get(id).is_some()
            }
        };
        let tools = &self.inner.tools;
        // After a reboot, only the layers and logs of containers remain.
        let found = async {
            let ids = tools.runtime.list().await?.into_iter().map(|c| c.id);
            let mut ids: Vec<String> = ids.collect();
            ids.extend(tools.runtime.remains().await?);
            Ok::<_, shoal_runtime::OperationError>(ids)
        };
        let ids = match found.await {
            Ok(ids) => ids,
            Err(error) => {
                warn!(error = error_chain(&error), "failed to list containers");
                return false;
            }
        };
        tools.forwarding.keep(&is_wanted);
        let mut clean = true;
        for id in ids {
            if id.parse().is_ok_and(|id| is_wanted(&id)) {
                continue;
            }
            if let Err(error) = tools.runtime.delete(&id).await {
                let error = error_chain(&error);
                warn!(container.id = id, error, "failed to remove container");
                clean = false;
            }
        }
        let volumes = tools.volumes.clone();
        let is_forgotten = move |owner: &ContainerId| !is_wanted(owner);
        if let Err(error) = tools.mounted.release_owned(&is_forgotten).await {
            warn!(error = error_chain(&error), "failed to unmount volumes");
            return false;
        }
        let removed = tokio::task::spawn_blocking(move || volumes.remove_owned(is_forgotten)).await;
        for error in removed.unwrap_or_default().1 {
            warn!(error = error_chain(&error), "failed to remove volume");
            clean = false;
        }
        clean
    }
}

impl Inner {
    /// Adopts a container of the previous daemon.
    fn take_over(&self, mut desired: Desired, run: Run) -> Arc<Entry> {
        let next = restart::goal_after_boot(desired.restart, &desired.goal, &run, &self.boot);
        let mut is_unsaved = false;
        if let Some(goal) = next {
            desired.goal = goal;
            if let Err(error) = self.records.store(&desired) {
                is_unsaved = true;
                warn!(
                    error = error_chain(&error),
                    "failed to save the container's goal"
                );
            }
        }
        // If the daemon died during a start, the record may not count the latest run.
        desired.goal.starts = desired.goal.starts.max(run.start);
        if desired.auto_remove && desired.goal.starts == 0 {
            // The client of `run --rm` lost its connection before the start. Docker removes such containers, too.
            desired.goal.state = standalone::GoalState::Gone { volumes: true };
        }
        // If the daemon died while creating the container, this may not have happened yet.
        if !desired.auto_remove {
            self.disown_volumes(&desired);
        }
        self.keep_addresses(&desired, &run);
        let mut entry = Entry::new(desired, run);
        *entry.is_unsaved.get_mut() = is_unsaved;
        Arc::new(entry)
    }

    /// Adds the container to the table and spawns its worker.
    pub(crate) fn employ(self: Arc<Self>, entry: Arc<Entry>, is_new: bool) {
        let (name, row) = (entry.name(), Row::Standalone(entry.clone()));
        self.containers().insert(entry.id, name, row);
        let mut worker = Worker::new(self.clone(), entry, is_new);
        let mut workers = self.workers.lock();
        // Frees the workers that have finished.
        while workers.try_join_next().is_some() {}
        workers.spawn(async move { driver::drive(&mut worker).await });
    }

    pub(crate) fn containers(&self) -> MutexGuard<'_, Table<Row>> {
        self.containers.lock()
    }

    pub(crate) fn reserved(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.reserved.lock()
    }

    pub(crate) fn boot(&self) -> &str {
        &self.boot
    }
}
