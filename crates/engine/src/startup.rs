//! Opens the engine, and adopts the containers of the previous daemon.

use std::{path::PathBuf, sync::Arc, time::Duration};

use parking_lot::{Mutex, RwLock};
use shoal_image::ImageStore;
use shoal_network::Datapath;
use shoal_runtime::Runtime;
use shoal_types::{spec::LogDriver, text::error_chain};
use tokio::sync::Notify;
use tracing::warn;

use crate::{
    cleanup::Readers,
    container::{ports::Holders, stand_ins::StandIns},
    defaults::Defaults,
    driver,
    engine::{Engine, Inner},
    events::Events,
    exec::table::Execs,
    json_file::RecordError,
    log_drivers::Forwarding,
    log_limit::LogLimit,
    network::{NetworkDefaults, Networks, error::NetworkError},
    plugins::store::Plugins,
    row::Row,
    sampling::store::Samples,
    standalone::{
        Desired, GoalState, Run,
        entry::Entry,
        records::{Loaded, Records},
        restart,
        worker::Worker,
    },
    task_logs::TaskLogs,
    tools::Tools,
    volumes::{Volumes, drivers::PLUGIN_DIRECTORIES, mounted::Mounted},
};

pub struct EngineConfig {
    /// The directory for records that survive a reboot.
    pub dir: PathBuf,
    /// The directory for records that are discarded at a reboot.
    pub volatile: PathBuf,
    pub volumes: Volumes,
    pub images: ImageStore,
    pub runtime: Runtime,
    pub datapath: Datapath,
    pub hostname: String,
    pub search: Vec<String>,
    pub log: LogDriver,
    pub defaults: Defaults,
    pub networks: NetworkDefaults,
    /// The subnets that the host has routes to.
    pub host_subnets: Vec<shoal_types::spec::Ipv4Net>,
    /// The API socket, for containers that mount Docker's socket.
    pub socket: Option<PathBuf>,
    /// The time between samples of the containers' usage.
    pub usage_interval: Duration,
}

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error("failed to load the log forwarding state")]
    Forwarding(#[source] std::io::Error),
    #[error("invalid default log driver; install a plugin before you make it the default")]
    LogDriver(#[from] shoal_types::spec::LogDriverError),
}

impl Engine {
    /// The name of the API socket with the role `discover`, in [`EngineConfig::volatile`].
    pub const DISCOVER_SOCKET: &str = "discover.sock";

    /// Opens the engine and adopts the containers of the previous daemon. After a reboot, applies their restart policies.
    pub fn open(mut config: EngineConfig) -> Result<Self, OpenError> {
        if config.runtime.is_fake() {
            config.datapath = Datapath::inert(config.datapath.uplinks6());
        } else {
            let directories = PLUGIN_DIRECTORIES.map(PathBuf::from);
            config.volumes.search_plugins_in(directories.into());
        }
        let volumes = Arc::new(config.volumes);
        let stand_ins = StandIns {
            socket: config.socket,
            discover: config.volatile.join(Self::DISCOVER_SOCKET),
            volumes: volumes.dir().to_owned(),
            logs: config.runtime.log_view().root().to_owned(),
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
            log_limit: LogLimit::open(config.dir.join("log-limit")),
            forwarding: forwarding.map_err(OpenError::Forwarding)?,
            defaults: RwLock::new(Arc::new(config.defaults)),
            stand_ins,
            ports: Holders::default(),
        };
        let plugins = Plugins::open(config.dir.join("plugins"), config.volatile.clone());
        plugins.check_log_driver(&tools.log)?;
        let records = Records::open(config.dir.clone(), config.volatile)?;
        let networks = config.dir.join("networks");
        let networks = Networks::open(config.datapath, networks, config.networks)?;
        let Loaded { whole, damaged } = records.load()?;
        let boot = shoal_runtime::boot_id();
        let running = whole
            .iter()
            .filter(|(desired, run)| desired.goal.boot == boot && run.end.is_none());
        networks.configure_bridge(running.map(|(_, run)| run), &config.host_subnets)?;
        if !whole.is_empty() {
            networks.keep_default_bridge();
        }
        let view = tools.runtime.log_view();
        if view.exists()
            && let Err(error) = view.create()
        {
            warn!(%error, "failed to clean up {}", view.root().display());
        }
        let kept_logs = tools.runtime.containers_dir().with_file_name("logs");
        let inner = Arc::new(Inner {
            tools: Arc::new(tools),
            records,
            networks,
            plugins,
            boot,
            containers: Mutex::default(),
            reserved: Mutex::default(),
            creating: Mutex::default(),
            damaged,
            workers: Mutex::default(),
            execs: Execs::default(),
            exec_ended: Notify::new(),
            kept_images: Mutex::default(),
            layer_readers: Readers::default(),
            samples: Samples::new(config.usage_interval),
            task_logs: Arc::new(TaskLogs::new(kept_logs)),
            volume_request: Mutex::default(),
            volume_transfer: Mutex::default(),
        });
        let engine = Self {
            inner: inner.clone(),
        };
        // Containers that restart may need the plugins.
        engine.resume_plugins();
        // Reserve the addresses of all existing containers before any worker can allocate a new one.
        let adopt = |(desired, run)| inner.adopt(desired, run);
        let entries: Vec<_> = whole.into_iter().map(adopt).collect();
        for entry in entries {
            inner.clone().spawn_worker(entry, false);
        }
        let (resuming, held) = (inner.clone(), inner.records.held());
        let resume = async move { resuming.resume_all(held).await };
        inner.workers.lock().spawn(resume);
        let dropped_lines = inner.tools.runtime.clone().report_dropped_lines();
        inner.workers.lock().spawn(dropped_lines);
        if !engine.is_in_memory() {
            inner.workers.lock().spawn(engine.clone().sample_forever());
            inner
                .workers
                .lock()
                .spawn(engine.clone().prune_logs_forever());
            let volumes = engine.volumes();
            inner.workers.lock().spawn(volumes.clone().grow_forever());
            inner.workers.lock().spawn(volumes.clone().expire_forever());
        }
        Ok(engine)
    }

    /// Returns the path of the API socket with the role `discover`.
    pub fn discover_socket(&self) -> PathBuf {
        self.inner.tools.stand_ins.discover.clone()
    }

    /// Replaces the previous daemon's API sockets in the containers that mount them.
    pub async fn renew_socket(&self) {
        let tools = &self.inner.tools;
        let stand_ins = &tools.stand_ins;
        for socket in stand_ins.socket.iter().chain([&stand_ins.discover]) {
            if let Err(error) = tools.runtime.renew(socket).await {
                let error = error_chain(&error);
                warn!(
                    error,
                    "failed to remount the API socket in running containers; restart the containers that mount it"
                );
            }
        }
    }
}

impl Inner {
    /// Adopts a container of the previous daemon.
    fn adopt(&self, mut desired: Desired, run: Run) -> Arc<Entry> {
        let next = restart::goal_after_boot(desired.restart, &desired.goal, &run, &self.boot);
        let mut is_unsaved = false;
        if let Some(goal) = next {
            desired.goal = goal;
            if let Err(error) = self.records.store(&desired) {
                is_unsaved = true;
                warn!(
                    error = error_chain(&error),
                    "failed to save the container's desired state after a reboot; retrying"
                );
            }
        }
        // If the daemon was killed during a start, the run may have been saved with a newer start count than the record.
        desired.goal.starts = desired.goal.starts.max(run.start);
        if desired.auto_remove && desired.goal.starts == 0 {
            // This `--rm` container was never started, and its client has lost the connection. Remove the container, as Docker
            // does.
            desired.goal.state = GoalState::Gone { volumes: true };
        }
        // Release the container's anonymous volumes again, in case the daemon was killed before it did so during creation.
        if !desired.auto_remove {
            self.disown_volumes(&desired);
        }
        self.keep_addresses(&desired, &run);
        let mut entry = Entry::new(desired, run);
        *entry.is_unsaved.get_mut() = is_unsaved;
        Arc::new(entry)
    }

    /// Adds the container to the table and spawns its worker.
    pub(crate) fn spawn_worker(self: Arc<Self>, entry: Arc<Entry>, is_new: bool) {
        let (name, row) = (entry.name(), Row::Standalone(entry.clone()));
        self.containers().insert(entry.id, name, row);
        self.samples.added.notify_one();
        let mut worker = Worker::new(self.clone(), entry, is_new);
        let mut workers = self.workers.lock();
        // Frees the workers that have finished.
        while workers.try_join_next().is_some() {}
        workers.spawn(async move { driver::drive(&mut worker).await });
    }
}
