//! The inputs that are needed to create a container, in addition to its own settings (the blueprint).

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
    sync::Arc,
};

use shoal_image::Image;
use shoal_runtime::EtcFiles;
use shoal_types::spec::LogDriver;

use crate::{defaults::Defaults, image_config::image_config};

/// The settings that come from the image.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageDefaults {
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    pub env: Vec<String>,
    pub user: String,
    pub dir: String,
    pub layers_dir: PathBuf,
    pub lower: Vec<String>,
}

impl ImageDefaults {
    pub fn of(image: &Image, layers_dir: PathBuf) -> Self {
        let config = image_config(Some(image));
        Self {
            entrypoint: config.entrypoint().clone().unwrap_or_default(),
            cmd: config.cmd().clone().unwrap_or_default(),
            env: config.env().clone().unwrap_or_default(),
            user: config.user().clone().unwrap_or_default(),
            dir: config.working_dir().clone().unwrap_or_default(),
            layers_dir,
            lower: image.lower.clone(),
        }
    }
}

/// The settings that come from the node.
#[derive(Debug, Clone, Default)]
pub struct NodeContext {
    pub hostname: String,
    /// The search domains from the node's `resolv.conf`.
    pub search: Vec<String>,
    /// The default log driver.
    pub log: LogDriver,
    /// The node's name resolution files. They are loaded only for containers on the host network.
    pub files: NodeFiles,
    /// The mask of capabilities that the node can grant; `None` means all.
    pub capabilities: Option<u64>,
    /// The container's `AppArmor` profile, or `None` if the node has no `AppArmor`.
    pub apparmor: Option<String>,
    /// The OCI runtime to use instead of the built-in one.
    pub runtime: Option<PathBuf>,
    pub defaults: Arc<Defaults>,
}

/// The settings that are resolved for each run.
#[derive(Debug, Clone, Default)]
pub struct RunContext {
    /// The container's addresses, in the order of its networks.
    pub addresses: Vec<IpAddr>,
    /// The address that `host-gateway` resolves to.
    pub gateway: Option<Ipv4Addr>,
    pub joins: Joins,
    /// The `KEY=value` variables of linked containers. The container's own variables take precedence.
    pub variables: Vec<String>,
}

/// The namespaces that a container shares with other containers. Each is identified by the PID of its owner's first process.
#[derive(Debug, Clone, Default)]
pub struct Joins {
    pub pid: Option<u32>,
    pub ipc: Option<u32>,
    pub uts: Option<u32>,
    /// The PID that identifies the network namespace, and the `/etc` files of the container that owns it.
    pub network: Option<(u32, EtcFiles)>,
    /// The files of that container that are mounted instead of copied.
    pub files: Vec<SharedFile>,
}

/// A file in `/etc` that the containers of one network namespace share.
#[derive(Debug, Clone)]
pub struct SharedFile {
    pub name: &'static str,
    pub source: PathBuf,
    pub read_only: bool,
    /// Whether the runtime created the file. Otherwise the user mounted it from the host.
    pub is_generated: bool,
}

/// The node's own name resolution files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeFiles {
    pub hosts: String,
    pub resolv_conf: String,
}

impl NodeFiles {
    /// A missing file counts as empty (resolver(5)).
    pub fn read() -> io::Result<Self> {
        let read = |path: &str| match fs::read(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            text => Ok(String::from_utf8_lossy(&text.unwrap_or_default()).into_owned()),
        };
        Ok(Self {
            hosts: read("/etc/hosts")?,
            resolv_conf: read("/etc/resolv.conf")?,
        })
    }
}
