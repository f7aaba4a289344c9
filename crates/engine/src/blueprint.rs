//! A container as it is to be made: plain data, in which nothing is left to look up.

use std::{collections::BTreeMap, net::IpAddr, path::PathBuf};

use serde::{Deserialize, Serialize};
use shoal_types::{
    ContainerId,
    spec::{Bind, ContainerSpec, LogDriver, Protocol, Resources, Tmpfs},
};

/// Everything that defines a container, for tasks and for users' containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blueprint {
    pub id: ContainerId,
    pub name: String,
    /// Its mounts, secrets and configs do not count: they are in `mounts`, and given when the container is made.
    pub spec: ContainerSpec,
    pub mounts: Vec<MountPoint>,
    #[serde(default)]
    pub host: HostOptions,
    pub limits: Resources,
    pub reservations: Resources,
    /// `None`: the node's own.
    pub log: Option<LogDriver>,
    pub network: NetworkMode,
    /// The writable layer is kept until the container is removed, over its ends and reboots.
    pub keeps_layer: bool,
}

/// What a container of a service cannot ask for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostOptions {
    /// All capabilities and devices, and nothing hidden.
    pub privileged: bool,
    pub devices: Vec<DeviceMapping>,
    pub device_rules: Vec<DeviceAccess>,
    /// Devices by their names in files of their vendors, `vendor.com/class=name`.
    pub cdi: Vec<String>,
    pub pid: Share,
    pub ipc: Share,
    /// The container that `ipc` names does not share its namespace, so every start fails.
    pub ipc_is_private: bool,
    /// The name of a container whose network is joined, if it did not exist at creation. Each start looks it up.
    pub network_owner: String,
    pub uts: Share,
    pub cgroup: Share,
    /// Of `/dev/shm`; 0: 64 MiB.
    pub shm_bytes: u64,
    pub without_shm: bool,
    /// Its cgroups are below this one, a path from the root of the trees; empty: with those of the others.
    pub cgroup_parent: String,
    /// It may change its cgroups.
    pub writable_cgroups: bool,
    /// Keeps the cgroups of a privileged container read-only.
    pub read_only_cgroups: bool,
    /// Targets of read-only binds whose submounts stay writable.
    pub writable_submounts: Vec<PathBuf>,
    /// The initial rows and columns of the terminal.
    pub console_size: Option<[u16; 2]>,
    /// An `AppArmor` profile by its name; empty: the usual one.
    pub apparmor: String,
    pub domainname: String,
    /// Another OCI runtime that makes the container, by its name; empty: the node's own choice.
    pub runtime: String,
    /// Notes for that one, by which it may be told more.
    pub annotations: BTreeMap<String, String>,
    /// Standard input ends with the first client that is attached to it.
    pub stdin_once: bool,
    /// Paths to hide and to protect instead of the usual ones.
    pub masked_paths: Option<Vec<String>>,
    pub readonly_paths: Option<Vec<String>>,
    pub limits: HostLimits,
    pub explicit: crate::defaults::Explicit,
}

/// Limits that services do not have. What is 0, empty or `None` stays the kernel's default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostLimits {
    /// Memory and swap together in bytes; -1: no limit of swap.
    pub memory_and_swap: i64,
    pub swappiness: Option<u64>,
    pub never_oom_killed: bool,
    pub cpu_shares: u64,
    pub cpu_period: u64,
    pub cpu_quota: i64,
    pub cpuset_cpus: String,
    pub cpuset_mems: String,
    pub blkio_weight: u16,
    pub device_weights: Vec<DeviceWeight>,
    pub throttles: Vec<Throttle>,
}

/// How much of a device's time a container gets beside others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceWeight {
    pub device: PathBuf,
    /// 10 to 1000.
    pub weight: u16,
}

/// How fast a container may read from or write to a device of the host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Throttle {
    pub device: PathBuf,
    pub kind: ThrottleKind,
    pub rate: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ThrottleKind {
    ReadBytes,
    WriteBytes,
    ReadOperations,
    WriteOperations,
}

/// Whose namespace of a kind the container is in.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Share {
    #[default]
    Own,
    Host,
    Of(ContainerId),
}

/// Which network namespace the container is in.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkMode {
    /// One of its own, with an interface for each of its networks.
    #[default]
    Own,
    Host,
    /// One of its own with nothing but loopback.
    None,
    Of(ContainerId),
    /// The namespace of [`HostOptions::network_owner`], which does not exist yet.
    Unresolved,
}

/// A device of the host, or all below a directory, that appears in the container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceMapping {
    pub on_host: PathBuf,
    pub in_container: PathBuf,
    /// Of `r`, `w` and `m`.
    pub access: String,
}

/// What the container may do with devices, whatever nodes it makes itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceAccess {
    /// `a`, `b` or `c`.
    pub kind: char,
    /// `None`: any.
    pub major: Option<i64>,
    pub minor: Option<i64>,
    pub access: String,
}

/// One mount of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountPoint {
    pub source: MountSource,
    pub target: PathBuf,
    pub read_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountSource {
    Bind(Bind),
    Tmpfs(Tmpfs),
    Volume(VolumeUse),
    /// Read-only in any case.
    Image(ImageUse),
}

/// Files of an image that one container has mounted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageUse {
    /// Name or id.
    pub image: String,
    /// Only what is below this relative path is mounted; empty: all.
    pub subpath: String,
    /// Directories of its layers, top first; looked up whenever the container is made.
    #[serde(skip)]
    pub lower: Vec<String>,
}

/// A volume as one container uses it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeUse {
    pub name: String,
    /// Created without a name, for this container or one that it borrows from. `rm --volumes` of its last user removes it.
    pub anonymous: bool,
    pub no_copy: bool,
    /// Of the volume, if it is made for this container.
    pub labels: BTreeMap<String, String>,
    /// The same, for its driver.
    pub options: BTreeMap<String, String>,
    /// Only what is below this relative path is mounted; empty: all.
    #[serde(default)]
    pub subpath: String,
}

/// A port of the host that leads to a container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortBinding {
    pub protocol: Protocol,
    /// In the container.
    pub target: u16,
    /// `None`: all addresses of the host.
    pub host_ip: Option<IpAddr>,
    /// 0: a free one, chosen at the start.
    pub published: u16,
    /// Larger than `published`: the first free one of these is chosen at the start.
    #[serde(default)]
    pub last: u16,
}

impl MountPoint {
    pub fn volume_name(&self) -> Option<&str> {
        match &self.source {
            MountSource::Volume(volume) => Some(&volume.name),
            _ => None,
        }
    }

    pub fn is_writable(&self) -> bool {
        !self.read_only && !matches!(self.source, MountSource::Image(_))
    }
}

impl Blueprint {
    /// Names of the volumes that the container mounts.
    pub fn volumes(&self) -> impl Iterator<Item = &VolumeUse> {
        self.mounts.iter().filter_map(|mount| match &mount.source {
            MountSource::Volume(volume) => Some(volume),
            MountSource::Bind(_) | MountSource::Tmpfs(_) | MountSource::Image(_) => None,
        })
    }

    /// Names or ids of the images of which the container mounts files.
    pub fn images(&self) -> impl Iterator<Item = &str> {
        self.mounts.iter().filter_map(|mount| match &mount.source {
            MountSource::Image(used) => Some(used.image.as_str()),
            MountSource::Bind(_) | MountSource::Tmpfs(_) | MountSource::Volume(_) => None,
        })
    }
}
