//! Containers of a node, and their output.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bytes::Bytes;
use shoal_types::{
    ContainerId, NodeId, ServiceId, TaskId, Timestamp,
    spec::{ContainerSpec, LogDriver, Protocol},
};

use super::ImageSettings;

/// A container as the node knows it.
#[derive(Debug, Clone, PartialEq)]
pub struct ContainerInfo {
    pub id: ContainerId,
    /// Without Docker's leading slash.
    pub name: String,
    /// Reference it was made from.
    pub image: String,
    /// `sha256:…`.
    pub image_id: String,
    /// Program and arguments, the image's defaults filled in.
    pub command: Vec<String>,
    pub created: Timestamp,
    pub labels: BTreeMap<String, String>,
    pub state: ContainerState,
    /// In the node's own pid namespace; 0 when it does not run.
    pub pid: u32,
    /// The epoch when it never was.
    pub started_at: Timestamp,
    pub finished_at: Timestamp,
    pub exit_code: i32,
    pub oom_killed: bool,
    /// Why it could not be started; empty when it could.
    pub error: String,
    /// Present on containers of tasks.
    pub task: Option<TaskId>,
    pub service: Option<ServiceId>,
    pub node: Option<NodeId>,
    pub hostname: String,
    pub env: Vec<String>,
    pub working_dir: String,
    pub user: String,
    /// As its service has it; what is empty there is in `defaults`.
    pub spec: ContainerSpec,
    /// Of its image.
    pub defaults: ImageSettings,
    pub networks: Vec<ContainerNetwork>,
    pub ports: Vec<ContainerPort>,
    pub mounts: Vec<ContainerMount>,
    /// 0: no limit.
    pub memory_bytes: u64,
    pub nano_cpus: u64,
    pub pids: u64,
    /// Where its output goes.
    pub log: LogDriver,
    /// `None` when nobody asks for it.
    pub health: Option<ContainerHealth>,
    /// How often it was started again by itself.
    pub restarts: u32,
    /// The create request. For a task's container it holds only the service's settings that have no field above.
    pub request: Option<serde_json::Value>,
}

impl ContainerInfo {
    /// `None`: it has no check. Where none is made any more, Docker says `unhealthy`, and tools that wait for a container's
    /// health rely on that.
    pub fn health_status(&self) -> Option<&'static str> {
        let asked = self.spec.health.as_ref();
        let asked = asked.filter(|check| !check.test.is_empty());
        let check = asked.or(self.defaults.health.as_ref())?;
        let is_made = check.test.first().is_some_and(|kind| kind != "NONE");
        is_made.then(|| match self.state {
            ContainerState::Created | ContainerState::Running => self
                .health
                .as_ref()
                .map_or("starting", |health| health.status),
            _ => "unhealthy",
        })
    }
}

/// The containers that a request needs. Converting a container is costly, and a node may have thousands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selection<'a> {
    All,
    /// Containers that are running, paused or restarting, and containers that have links.
    Active,
    /// Containers that this id, id prefix, name or `SERVICE.SLOT` may refer to.
    Named(&'a str),
}

impl Selection<'_> {
    pub fn includes(self, id: &ContainerId, name: &str, is_active: bool) -> bool {
        match self {
            Self::All => true,
            Self::Active => is_active,
            Self::Named(reference) => {
                let rest = name.strip_prefix(reference.strip_prefix('/').unwrap_or(reference));
                id.as_str().starts_with(reference)
                    || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
            }
        }
    }
}

/// A command for the container of a task. `timeout` is in seconds; `None` means the service's setting.
#[derive(Debug, Clone)]
pub enum TaskCommand {
    Start,
    Stop {
        signal: Option<String>,
        timeout: Option<i64>,
    },
    Restart {
        signal: Option<String>,
        timeout: Option<i64>,
    },
    Kill {
        signal: String,
    },
    Pause,
    Unpause,
    Remove {
        force: bool,
        volumes: bool,
    },
    Update(Box<shoal_engine::Update>),
}

/// Bytes of a container's files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ContainerSize {
    /// Of those that it wrote.
    pub own: u64,
    /// With those of its image.
    pub whole: u64,
}

/// Where a container's files are.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerFiles {
    pub places: shoal_engine::runtime::Places,
    /// The layers of its image, the topmost first.
    pub lower: Vec<std::path::PathBuf>,
}

/// What is known of a container's health.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerHealth {
    /// `starting`, `healthy` or `unhealthy`.
    pub status: &'static str,
    pub failing_streak: u32,
    /// The last results, oldest first.
    pub log: Vec<HealthResult>,
}

/// The result of one health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthResult {
    pub start: Timestamp,
    pub end: Timestamp,
    /// -1: it could not be run, or took too long.
    pub exit_code: i32,
    pub output: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerState {
    Created,
    Running,
    Paused,
    /// Ended, and about to be started again.
    Restarting,
    Removing,
    Exited,
    /// Could not be taken apart; the daemon keeps trying.
    Dead,
}

impl ContainerState {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Restarting => "restarting",
            Self::Removing => "removing",
            Self::Exited => "exited",
            Self::Dead => "dead",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerNetwork {
    pub name: String,
    /// Id of the network, as text since a node's own networks are not the cluster's.
    pub id: String,
    /// Unspecified in the host's own network.
    pub addr: Ipv4Addr,
    pub prefix: u8,
    pub gateway: Option<Ipv4Addr>,
    pub v6: Option<ContainerAddress6>,
    /// `02:42:…`; empty when the network has none.
    pub mac: String,
    pub aliases: Vec<String>,
}

/// A container's address of IPv6 in a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ContainerAddress6 {
    pub addr: Ipv6Addr,
    pub prefix: u8,
    pub gateway: Ipv6Addr,
}

/// A port of the container that is reachable on the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerPort {
    pub protocol: Protocol,
    pub container: u16,
    pub host: Option<(IpAddr, u16)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerMount {
    /// `bind`, `volume` or `tmpfs`.
    pub kind: &'static str,
    /// Name of a volume; empty for others.
    pub name: String,
    pub source: String,
    pub target: String,
    pub read_only: bool,
    pub propagation: String,
}

/// Which records are wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRequest {
    pub stdout: bool,
    pub stderr: bool,
    /// Go on with what is written from now on; the stream ends with the container.
    pub follow: bool,
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    /// This many of the newest lines; `None`: all.
    pub tail: Option<u64>,
}

/// A line of output, or a piece of one that was too long.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRecord {
    pub at: Timestamp,
    pub stream: OutputStream,
    /// With its line feed, when it had one.
    pub bytes: Bytes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputStream {
    Stdout,
    Stderr,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_selects_only_the_containers_it_may_mean() {
        let id = ContainerId::from_random([0xab; 32]);
        let selects = |reference| Selection::Named(reference).includes(&id, "web.1.task", false);
        for reference in [
            id.as_str(),
            id.short(),
            "web.1",
            "web.1.task",
            "/web.1.task",
        ] {
            assert!(selects(reference), "{reference}");
        }
        for reference in ["we", "web.11", "web.1.tas", "db"] {
            assert!(!selects(reference), "{reference}");
        }
        assert!(!Selection::Active.includes(&id, "web", false));
    }
}
