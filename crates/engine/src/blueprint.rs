//! The complete description of a container: plain data in which all references are resolved.

mod task;

use std::{collections::BTreeMap, net::IpAddr, path::PathBuf};

use serde::{Deserialize, Serialize};
use shoal_runtime::LimitSupport;
pub use shoal_runtime::ThrottleKind;
use shoal_types::{
    ContainerId,
    spec::{Bind, ContainerSpec, LogDriver, MountKind, Protocol, Resources, Tmpfs},
};

pub use self::task::{host_options, memory_and_swap};

/// Everything that defines a container, whether it is a task's or standalone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blueprint {
    pub id: ContainerId,
    pub name: String,
    /// Its mounts, secrets and configs are ignored: mounts are in `mounts`, and files are passed at creation.
    pub spec: ContainerSpec,
    pub mounts: Vec<MountPoint>,
    #[serde(default)]
    pub host: HostOptions,
    pub limits: Resources,
    pub reservations: Resources,
    /// `None` selects the node's default driver.
    pub log: Option<LogDriver>,
    pub network: NetworkMode,
    /// Keeps the writable layer across exits and reboots, until the container is removed.
    pub keeps_layer: bool,
}

/// Options that Docker's service spec lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostOptions {
    /// Grants all capabilities and devices, and masks no paths.
    pub privileged: bool,
    pub devices: Vec<DeviceMapping>,
    pub device_rules: Vec<DeviceAccess>,
    /// CDI device names, as `vendor.com/class=name`.
    pub cdi: Vec<String>,
    pub pid: Share,
    pub ipc: Share,
    /// The container that `ipc` names does not share its namespace, so every start fails.
    pub ipc_is_private: bool,
    /// The name of a container whose network is joined, if it did not exist at creation. Each start looks it up.
    pub network_owner: String,
    pub uts: Share,
    pub cgroup: Share,
    /// Runs in the host's user namespace, even if the daemon remaps users.
    pub host_userns: bool,
    /// The size of `/dev/shm`; 0 means 64 MiB.
    pub shm_bytes: u64,
    pub without_shm: bool,
    /// The maximum size of the writable layer in bytes.
    pub layer_quota: Option<u64>,
    /// The parent cgroup, as a path from the root of the hierarchy. Empty selects the daemon's default.
    pub cgroup_parent: String,
    /// Mounts the container's cgroups read-write.
    pub writable_cgroups: bool,
    /// Keeps the cgroups of a privileged container read-only.
    pub read_only_cgroups: bool,
    /// Targets of read-only binds whose submounts stay writable.
    pub writable_submounts: Vec<PathBuf>,
    /// The initial rows and columns of the terminal.
    pub console_size: Option<[u16; 2]>,
    /// The name of an `AppArmor` profile. Empty selects the default.
    pub apparmor: String,
    pub domainname: String,
    /// The name of the OCI runtime. Empty selects the node's default.
    pub runtime: String,
    /// Annotations that are passed to the OCI runtime.
    pub annotations: BTreeMap<String, String>,
    /// Closes standard input when the first attached client disconnects.
    pub stdin_once: bool,
    /// Replaces the default masked and read-only paths.
    pub masked_paths: Option<Vec<String>>,
    pub readonly_paths: Option<Vec<String>>,
    pub limits: HostLimits,
    pub explicit: Explicit,
}

/// Limits that Docker's service spec lacks. Zero, empty and `None` keep the kernel's default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostLimits {
    /// The limit of memory plus swap in bytes; -1 means unlimited swap.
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

impl HostLimits {
    /// Lets applications go first when CPUs or disks are busy, unless the user has set a weight.
    pub fn lower_priority(&mut self) {
        static SUPPORT: std::sync::LazyLock<LimitSupport> =
            std::sync::LazyLock::new(LimitSupport::of_kernel);
        if self.cpu_shares == 0 && SUPPORT.cpu_shares {
            self.cpu_shares = 256;
        }
        if self.blkio_weight == 0 && SUPPORT.block_throttle {
            self.blkio_weight = 12;
        }
    }

    /// Adds a zero, which removes a rule from a cgroup, for each per-device rule of `previous` that these limits lack.
    pub(crate) fn lift_rules_of(&mut self, previous: &Self) {
        for old in &previous.throttles {
            let is_same = |new: &Throttle| new.device == old.device && new.kind == old.kind;
            if !self.throttles.iter().any(is_same) && old.device.exists() {
                self.throttles.push(Throttle {
                    rate: 0,
                    ..old.clone()
                });
            }
        }
        for DeviceWeight { device, .. } in &previous.device_weights {
            if !self.device_weights.iter().any(|new| new.device == *device) && device.exists() {
                let device = device.clone();
                self.device_weights.push(DeviceWeight { device, weight: 0 });
            }
        }
    }
}

/// A container's relative share of a block device's IO time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceWeight {
    pub device: PathBuf,
    /// 10 to 1000.
    pub weight: u16,
}

/// A limit on the read or write rate of a block device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Throttle {
    pub device: PathBuf,
    pub kind: ThrottleKind,
    pub rate: u64,
}

/// The owner of one of the container's namespaces.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Share {
    #[default]
    Own,
    Host,
    Of(ContainerId),
}

/// The container's network namespace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkMode {
    /// A private namespace with an interface for each of the container's networks.
    #[default]
    Own,
    Host,
    /// A private namespace with only a loopback interface.
    None,
    Of(ContainerId),
    /// The namespace of [`HostOptions::network_owner`], which does not exist yet.
    Unresolved,
}

/// A host device, or a directory of devices, that is added to the container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceMapping {
    pub on_host: PathBuf,
    pub in_container: PathBuf,
    /// Any combination of `r`, `w` and `m`.
    pub access: String,
}

/// A device cgroup rule. It also applies to device nodes that the container creates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceAccess {
    /// `a`, `b` or `c`.
    pub kind: char,
    /// `None` matches any number.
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
    /// Always read-only.
    Image(ImageUse),
}

impl MountSource {
    /// Converts a mount as it is written. The caller resolves its paths and names.
    pub fn of(kind: &MountKind) -> Self {
        match kind {
            MountKind::Bind(bind) => Self::Bind(bind.clone()),
            MountKind::Tmpfs(tmpfs) => Self::Tmpfs(tmpfs.clone()),
            MountKind::Image { image, subpath } => Self::Image(ImageUse {
                image: image.clone(),
                subpath: subpath.clone(),
                lower: Vec::new(),
            }),
            MountKind::Volume {
                name,
                no_copy,
                labels,
                driver_options,
                subpath,
            }
            | MountKind::PluginVolume {
                name,
                no_copy,
                labels,
                driver_options,
                subpath,
                ..
            } => Self::Volume(VolumeUse {
                name: name.clone(),
                driver: kind.plugin().unwrap_or_default().to_owned(),
                no_copy: *no_copy,
                labels: labels.clone(),
                options: driver_options.clone(),
                subpath: subpath.clone(),
                ..VolumeUse::default()
            }),
        }
    }
}

/// An image mount.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageUse {
    /// Name or id.
    pub image: String,
    /// The relative path to mount. Empty mounts the whole image.
    pub subpath: String,
    /// The image's layer directories, topmost first. Resolved each time the container is created.
    #[serde(skip)]
    pub lower: Vec<String>,
}

/// A volume mount.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeUse {
    pub name: String,
    /// Created without a name, for this container or one named by `--volumes-from`. Removing its last user with `rm --volumes`
    /// removes it too.
    pub anonymous: bool,
    pub no_copy: bool,
    /// The volume's driver. Empty accepts an existing volume of any driver, and otherwise creates a local one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub driver: String,
    /// The volume's labels, if this mount creates it.
    pub labels: BTreeMap<String, String>,
    /// The volume's driver options, if this mount creates it.
    pub options: BTreeMap<String, String>,
    /// The relative path to mount. Empty mounts the whole volume.
    #[serde(default)]
    pub subpath: String,
}

/// A host port that is forwarded to a container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortBinding {
    pub protocol: Protocol,
    /// The container's port.
    pub target: u16,
    /// `None` binds all addresses of the host, 0.0.0.0 all IPv4 addresses, and :: all IPv6 addresses.
    pub host_ip: Option<IpAddr>,
    /// The host port; 0 picks a free one at each start.
    pub published: u16,
    /// The end of a range that begins at `published`. Each start picks the first free port in it.
    #[serde(default)]
    pub last: u16,
}

impl MountPoint {
    /// Returns the host path of a bind mount, or of a volume that is requested with `o=bind`.
    pub fn host_path(&self) -> Option<&std::path::Path> {
        match &self.source {
            MountSource::Bind(bind) => Some(&bind.source),
            MountSource::Volume(volume) => shoal_types::host_path::of_options(&volume.options),
            _ => None,
        }
    }

    /// Like [`Self::host_path`], with the subpath of a volume.
    pub fn mounted_host_path(&self) -> Option<std::path::PathBuf> {
        let path = self.host_path()?;
        Some(match &self.source {
            MountSource::Volume(volume) if !volume.subpath.is_empty() => path.join(&volume.subpath),
            _ => path.to_owned(),
        })
    }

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
    /// Returns the volumes that the container mounts.
    pub fn volumes(&self) -> impl Iterator<Item = &VolumeUse> {
        self.mounts.iter().filter_map(|mount| match &mount.source {
            MountSource::Volume(volume) => Some(volume),
            MountSource::Bind(_) | MountSource::Tmpfs(_) | MountSource::Image(_) => None,
        })
    }

    pub(crate) fn anonymous_volumes(&self) -> impl Iterator<Item = &VolumeUse> {
        self.volumes().filter(|volume| volume.anonymous)
    }

    /// Returns the names or ids of the images that the container mounts.
    pub fn images(&self) -> impl Iterator<Item = &str> {
        self.mounts.iter().filter_map(|mount| match &mount.source {
            MountSource::Image(used) => Some(used.image.as_str()),
            MountSource::Bind(_) | MountSource::Tmpfs(_) | MountSource::Volume(_) => None,
        })
    }
}

/// Security options that a container set explicitly. Their values cannot tell `seccomp=builtin` or
/// `no-new-privileges=false` from an absent option.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Explicit {
    pub seccomp: bool,
    pub no_new_privileges: bool,
}
