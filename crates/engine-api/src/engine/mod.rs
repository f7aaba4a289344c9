//! What the API needs of the node it runs on, and of the cluster's managers.
//!
//! Both are traits of boxed futures, so that the server is one type whatever stands behind it. The
//! data here is plain: an implementation fills it in, the API turns it into Docker's JSON.

mod container;
mod control;
mod image;
mod manager;
mod progress;
mod swarm;
mod volume;

use std::{pin::Pin, sync::Arc};

use futures_util::{Stream, future::BoxFuture};
use shoal_types::{TaskId, Timestamp, object::UnlockKey};
use tokio::io::AsyncRead;

pub use self::{
    container::{
        ContainerAddress6, ContainerFiles, ContainerHealth, ContainerInfo, ContainerMount,
        ContainerNetwork, ContainerPort, ContainerSize, ContainerState, HealthResult, LogRecord,
        LogRequest, OutputStream, Selection, TaskCommand,
    },
    control::{
        Change, Changes, ClusterSettings, Control, ControlError, ControlResult, Labels, NewFile,
        Rotation,
    },
    image::{
        HistoryItem, ImageDescriptor, ImageDetails, ImageInfo, ImagePlatform, ImageSettings,
        ImportRequest, Removed,
    },
    progress::{Progress, ProgressReceiver, ProgressSink, progress},
    swarm::{
        ActiveSwarm, BoxDuplex, Duplex, Forward, InitRequest, JoinRequest, LocalNetwork,
        SwarmState, Tokens,
    },
    volume::VolumeInfo,
};

pub type BoxStream<'a, T> = Pin<Box<dyn Stream<Item = T> + Send + 'a>>;
pub type BoxReader = Pin<Box<dyn AsyncRead + Send>>;
pub type Result<T, E = EngineError> = std::result::Result<T, E>;

/// Why the node could not do what it was asked.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// In Docker's words: `No such image: x`, `No such container: x`.
    #[error("No such {kind}: {reference}")]
    NotFound {
        kind: &'static str,
        reference: String,
    },
    /// Not there, in the words of whoever was asked for it.
    #[error("{0}")]
    Missing(String),
    /// The request itself is wrong.
    #[error("{0}")]
    Invalid(String),
    /// Something that exists stands in the way.
    #[error("{0}")]
    Conflict(String),
    /// A registry refused the credentials.
    #[error("{0}")]
    Unauthorized(String),
    /// Not now: the node is not in the state it takes.
    #[error("{0}")]
    Unavailable(String),
    /// Shoal cannot do it yet.
    #[error("{0} is not supported by shoal yet")]
    NotSupported(String),
    #[error("{what}")]
    Failed {
        what: String,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// The node.
pub trait LocalEngine: Send + Sync + 'static {
    /// What does not change while the daemon runs, and what is cheap to look up.
    fn info(&self) -> BoxFuture<'_, Result<NodeInfo>>;

    /// What differs between the kernel's state and the wanted one.
    fn doctor(&self) -> BoxFuture<'_, Result<Diagnosis>>;

    /// The node's place in a swarm, now.
    fn swarm(&self) -> SwarmState;
    /// The managers, when this node is one of them. It is asked several times for each request about
    /// the cluster, so that what [`LocalEngine::swarm`] puts together besides should be left out.
    fn control(&self) -> Option<Arc<dyn Control>> {
        match self.swarm() {
            SwarmState::Active(swarm) => swarm.control,
            SwarmState::Inactive
            | SwarmState::Pending(_)
            | SwarmState::Error(_)
            | SwarmState::Locked => None,
        }
    }
    fn init(&self, request: InitRequest) -> BoxFuture<'_, Result<shoal_types::NodeId>>;
    /// Makes this node one of a swarm; done when it takes part. When that takes longer than a person
    /// waits, the answer is [`EngineError::Unavailable`] and the attempt goes on.
    ///
    /// A token or an address that cannot be right, or that the managers refuse, is
    /// [`EngineError::Invalid`].
    fn join(&self, _request: JoinRequest) -> BoxFuture<'_, Result<()>> {
        let error = EngineError::NotSupported("joining a swarm".to_owned());
        Box::pin(std::future::ready(Err(error)))
    }
    /// Goes on as a manager of a swarm that is [locked](SwarmState::Locked); another key than the swarm's is
    /// [`EngineError::Unauthorized`].
    fn unlock(&self, _key: UnlockKey) -> BoxFuture<'_, Result<()>> {
        let error = EngineError::NotSupported("unlocking a swarm".to_owned());
        Box::pin(std::future::ready(Err(error)))
    }
    /// Leaves the swarm and forgets it; a manager only with `force`.
    fn leave(&self, force: bool) -> BoxFuture<'_, Result<()>>;
    /// Who answers for the cluster now; asked of managers only, for each request. It is asked again
    /// after a short pause when it says [`EngineError::Unavailable`]: no leader is known, or the leader
    /// cannot be reached.
    fn forward(&self) -> BoxFuture<'_, Result<Forward>> {
        Box::pin(std::future::ready(Ok(Forward::Here)))
    }
    /// A connection to the API of another node, which answers requests about its containers as for another manager. Asked
    /// of the manager that leads.
    fn containers_of(&self, _node: shoal_types::NodeId) -> BoxFuture<'_, Result<BoxDuplex>> {
        let error = EngineError::NotSupported("reaching other nodes".to_owned());
        Box::pin(std::future::ready(Err(error)))
    }
    /// The cluster's networks that this node knows; asked of nodes that are no managers.
    fn local_networks(&self) -> BoxFuture<'_, Result<Vec<LocalNetwork>>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    fn images(&self) -> BoxFuture<'_, Result<Vec<ImageInfo>>>;
    /// By id, unique prefix of an id, or name.
    fn image<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<ImageDetails>>;
    /// `auth` is the encoded `X-Registry-Auth`; `platform` is `os/arch[/variant]`.
    fn pull_image<'a>(
        &'a self,
        reference: &'a str,
        auth: Option<&'a str>,
        platform: Option<&'a str>,
        progress: ProgressSink,
    ) -> BoxFuture<'a, Result<()>>;
    /// The tags that a repository has at its registry.
    fn repository_tags<'a>(
        &'a self,
        repository: &'a str,
        auth: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<String>>>;
    /// Takes a `docker save` archive; gives the names (or ids, of those without) of what it held.
    fn load_images(
        &self,
        archive: BoxReader,
        progress: ProgressSink,
    ) -> BoxFuture<'_, Result<Vec<String>>>;
    /// Makes an image of one layer; gives its id.
    fn import_image(
        &self,
        archive: BoxReader,
        request: ImportRequest,
        progress: ProgressSink,
    ) -> BoxFuture<'_, Result<String>>;
    /// Writes images as a `docker save` archive.
    fn save_images<'a>(&'a self, references: &'a [String]) -> BoxFuture<'a, Result<BoxReader>>;
    /// `target` has a tag.
    fn tag_image<'a>(&'a self, reference: &'a str, target: &'a str) -> BoxFuture<'a, Result<()>>;
    /// With `prune`, untagged parents that only the image kept go as well.
    fn remove_image<'a>(
        &'a self,
        reference: &'a str,
        force: bool,
        prune: bool,
    ) -> BoxFuture<'a, Result<Vec<Removed>>>;
    /// Asks the registry.
    fn distribution<'a>(
        &'a self,
        reference: &'a str,
        auth: Option<&'a str>,
    ) -> BoxFuture<'a, Result<ImageDescriptor>>;

    /// [`EngineError::Unauthorized`] when the registry refuses the credentials.
    fn login(&self, _auth: crate::wire::RegistryAuth) -> BoxFuture<'_, Result<()>> {
        let error = EngineError::NotSupported("checking credentials".to_owned());
        Box::pin(std::future::ready(Err(error)))
    }

    /// What makes users' containers; `None` on a node that has none.
    fn own(&self) -> Option<shoal_engine::Engine> {
        None
    }
    /// All of the node's, those of users too.
    fn containers(&self) -> BoxFuture<'_, Result<Vec<ContainerInfo>>>;
    /// Returns at least the selected containers.
    fn select_containers<'a>(
        &'a self,
        _selection: Selection<'a>,
    ) -> BoxFuture<'a, Result<Vec<ContainerInfo>>> {
        self.containers()
    }
    /// Returns the state of every container.
    fn container_states(&self) -> BoxFuture<'_, Result<Vec<ContainerState>>> {
        Box::pin(async { Ok(self.containers().await?.iter().map(|c| c.state).collect()) })
    }
    /// Runs a command on a task's container. It completes even if the future is dropped.
    fn command_task(
        &self,
        task: TaskId,
        _command: TaskCommand,
    ) -> BoxFuture<'_, Result<(), shoal_engine::EngineError>> {
        let error = shoal_engine::EngineError::NotFound(task.to_string());
        Box::pin(std::future::ready(Err(error)))
    }
    /// Starts waiting for a task's container at once. The future returns the exit code.
    fn wait_task(
        &self,
        task: TaskId,
        _condition: shoal_engine::WaitFor,
    ) -> Result<BoxFuture<'static, i32>, shoal_engine::EngineError> {
        Err(shoal_engine::EngineError::NotFound(task.to_string()))
    }
    /// Returns the mounts of a task's container.
    fn task_mounts(&self, _task: TaskId) -> Vec<shoal_engine::blueprint::MountPoint> {
        Vec::new()
    }
    /// Counts the files that a container wrote, which takes as long as they are many.
    fn container_size<'a>(
        &'a self,
        container: &'a shoal_types::ContainerId,
    ) -> BoxFuture<'a, Result<ContainerSize>>;
    /// `None`: they are not on this node's disk.
    fn container_files(&self, _container: &ContainerInfo) -> Option<ContainerFiles> {
        None
    }
    fn container_logs<'a>(
        &'a self,
        container: &'a shoal_types::ContainerId,
        request: LogRequest,
    ) -> BoxFuture<'a, Result<BoxStream<'static, Result<LogRecord>>>>;
    /// Output of a task, on whatever node it runs or ran.
    fn task_logs(
        &self,
        task: TaskId,
        request: LogRequest,
    ) -> BoxFuture<'_, Result<BoxStream<'static, Result<LogRecord>>>>;

    /// The node's volumes, by name.
    fn volumes(&self) -> BoxFuture<'_, Result<Vec<VolumeInfo>>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }
    fn volume<'a>(&'a self, _name: &'a str) -> BoxFuture<'a, Result<VolumeInfo>> {
        no_volumes()
    }
    /// One that exists is given as it is.
    fn create_volume<'a>(
        &'a self,
        _name: &'a str,
        _labels: std::collections::BTreeMap<String, String>,
        _options: std::collections::BTreeMap<String, String>,
    ) -> BoxFuture<'a, Result<VolumeInfo>> {
        no_volumes()
    }
    /// [`EngineError::Conflict`] when a container has it.
    fn remove_volume<'a>(&'a self, _name: &'a str) -> BoxFuture<'a, Result<()>> {
        no_volumes()
    }
    /// Bytes of its files.
    fn volume_size<'a>(&'a self, _name: &'a str) -> BoxFuture<'a, Result<u64>> {
        no_volumes()
    }

    /// What happens to the node's containers, with the networks, volumes and images that they need, once each; for the
    /// first who asks.
    fn events(&self) -> BoxStream<'static, LocalEvent> {
        Box::pin(futures_util::stream::empty())
    }
}

fn no_volumes<'a, T: Send + 'a>() -> BoxFuture<'a, Result<T>> {
    let error = EngineError::NotSupported("volumes".to_owned());
    Box::pin(std::future::ready(Err(error)))
}

/// Something that happened on the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalEvent {
    pub at: Timestamp,
    /// `container`, `image`, `network` or `volume`.
    pub kind: &'static str,
    /// Docker's word: `start`, `die`, `pull`…
    pub action: String,
    pub id: String,
    /// Docker's attributes: `name`, `image`, `exitCode`, and the labels of a container.
    pub attributes: std::collections::BTreeMap<String, String>,
}

/// What is wrong on the node, each thing in a sentence.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Diagnosis {
    /// Where the kernel is otherwise than the cluster wants it.
    pub findings: Vec<String>,
    /// What of the machine's own configuration is in the way.
    pub warnings: Vec<String>,
}

/// What of a container the kernel can limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Limits {
    pub memory: bool,
    pub swap: bool,
    /// And its period.
    pub cpu_quota: bool,
    pub cpu_shares: bool,
    pub cpuset: bool,
    pub pids: bool,
}

/// The machine and the engine on it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeInfo {
    /// Names this engine for as long as its data directory lives.
    pub id: String,
    pub hostname: String,
    pub kernel_version: String,
    /// For people: `Ubuntu 24.04.1 LTS`.
    pub operating_system: String,
    pub os_version: String,
    /// As `uname -m` has it: `x86_64`, `aarch64`.
    pub machine: String,
    pub cpus: u64,
    pub memory_bytes: u64,
    /// 1 or 2.
    pub cgroup_version: u8,
    /// `cgroupfs` or `systemd`.
    pub cgroup_driver: String,
    pub data_root: String,
    /// Version of Shoal.
    pub version: String,
    /// Commit it was built from, and when; empty when unknown.
    pub commit: String,
    pub build_time: String,
    pub rustc_version: String,
    /// Labels of the engine.
    pub labels: std::collections::BTreeMap<String, String>,
    pub debug: bool,
    pub ipv4_forwarding: bool,
    /// Where the output of containers goes that do not say otherwise.
    pub log_driver: String,
    /// Name of the default OCI runtime; empty for Shoal's own.
    pub default_runtime: String,
    /// Other OCI runtimes that containers may name, with their programs.
    pub runtimes: std::collections::BTreeMap<String, String>,
    /// Registries that need no certificate: hosts, and networks such as `10.0.0.0/8`. Loopback is one always.
    pub insecure_registries: Vec<String>,
    /// Base URLs that are asked before Docker Hub.
    pub registry_mirrors: Vec<String>,
    /// The HTTP proxy, the HTTPS proxy and the exceptions, without credentials.
    pub proxies: [String; 3],
    /// The configured pools for local networks.
    pub address_pools: Vec<shoal_engine::network::AddressPool>,
    /// The default profile: a path, `unconfined`, or `builtin` if empty.
    pub seccomp_profile: String,
    pub no_new_privileges: bool,
    /// Containers share the host's cgroup namespace by default.
    pub host_cgroupns: bool,
    pub cdi_dirs: Vec<std::path::PathBuf>,
    /// What the kernel can limit.
    pub limits: Limits,
    /// What people said that the machine has.
    pub generic_resources: Vec<shoal_types::spec::GenericResource>,
    /// What people should know: `WARNING: no swap limit support`.
    pub warnings: Vec<String>,
}
