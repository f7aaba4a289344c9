//! The flags of `run`, `create` and `update`, which are the same as Docker's.

use std::path::PathBuf;

use clap::Args;
use serde_json::Value;
use shoal_api_types::wire::{ThrottleDevice, WeightDevice};
use shoal_project::text::number::uint;

use crate::opts::{
    Bytes, GoDuration, Mount, NanoCpus, NetworkAttachment, Ulimit, device, int, list,
};

/// The flags of `run` and `create`.
#[derive(Debug, Args)]
pub(crate) struct ContainerFlags {
    /// Add an annotation to the container (passed through to the OCI runtime)
    #[arg(long, value_name = "map")]
    pub(super) annotation: Vec<String>,
    /// Attach to STDIN, STDOUT or STDERR
    #[arg(short, long, value_name = "list", value_parser = list::stream)]
    pub(super) attach: Vec<String>,
    /// Write the container ID to a file
    #[arg(long, value_name = "string")]
    pub(super) cidfile: Option<PathBuf>,
    /// Container NIS domain name
    #[arg(long, value_name = "string")]
    pub(super) domainname: Option<String>,
    /// Overwrite the default ENTRYPOINT of the image
    #[arg(long, value_name = "string")]
    pub(super) entrypoint: Option<String>,
    /// Set environment variables
    #[arg(short, long, value_name = "list", value_parser = list::env)]
    pub(super) env: Vec<String>,
    /// Read in a file of environment variables
    #[arg(long, value_name = "list")]
    pub(super) env_file: Vec<PathBuf>,
    /// Print usage
    #[arg(long, action = clap::ArgAction::Help)]
    help: (),
    /// Container host name
    #[arg(short = 'h', long, value_name = "string")]
    pub(super) hostname: Option<String>,
    /// Run an init process that forwards signals and reaps child processes
    #[arg(long, value_name = "bool")]
    pub(super) init: Option<bool>,
    /// Keep STDIN open even if not attached
    #[arg(short, long)]
    pub(super) interactive: bool,
    /// Set metadata on a container
    #[arg(short, long, value_name = "list", value_parser = list::label)]
    pub(super) label: Vec<String>,
    /// Read labels from a file, one per line
    #[arg(long, value_name = "list")]
    pub(super) label_file: Vec<PathBuf>,
    /// Logging driver for the container
    #[arg(long, value_name = "string")]
    pub(super) log_driver: Option<String>,
    /// Log driver options
    #[arg(long, value_name = "list")]
    pub(super) log_opt: Vec<String>,
    /// Assign a name to the container
    #[arg(long, value_name = "string")]
    pub(super) name: Option<String>,
    /// Platform of the image (format: "os[/arch[/variant]]")
    #[arg(long, value_name = "string")]
    pub(super) platform: Option<String>,
    /// Pull image before running ("always", "missing", "never")
    #[arg(long, value_name = "string", default_value = "missing")]
    pub(super) pull: String,
    /// Suppress the pull output
    #[arg(short, long)]
    pub(super) quiet: bool,
    /// Automatically remove the container and its associated anonymous volumes when it exits
    #[arg(long)]
    pub(super) rm: bool,
    /// Signal to stop the container
    #[arg(long, value_name = "string")]
    pub(super) stop_signal: Option<String>,
    /// Timeout (in seconds) to stop a container
    #[arg(long, value_name = "int", value_parser = int)]
    pub(super) stop_timeout: Option<i64>,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    pub(super) tty: bool,
    /// Username or UID (format: <name|uid>[:<group|gid>])
    #[arg(short, long, value_name = "string")]
    pub(super) user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "string")]
    pub(super) workdir: Option<String>,
    /// Restart policy to apply when a container exits
    #[arg(long, value_name = "string", default_value = "no")]
    pub(super) restart: String,
    #[command(flatten)]
    pub(super) devices: DeviceFlags,
    #[command(flatten)]
    pub(super) health: HealthFlags,
    #[command(flatten)]
    pub(super) isolation: IsolationFlags,
    #[command(flatten)]
    pub(super) limits: LimitFlags,
    #[command(flatten)]
    pub(super) fixed: FixedLimitFlags,
    #[command(flatten)]
    pub(super) network: NetworkFlags,
    #[command(flatten)]
    pub(super) storage: StorageFlags,
    /// The image, followed by the command and its arguments.
    #[arg(required = true, value_name = "IMAGE", num_args = 1..)]
    pub(super) words: Vec<String>,
}

/// Devices and their I/O limits.
#[derive(Debug, Args)]
pub(crate) struct DeviceFlags {
    /// Block IO weight (relative device weight)
    #[arg(long, value_name = "list", value_parser = device::weight)]
    pub(super) blkio_weight_device: Vec<WeightDevice>,
    /// Add a host device to the container
    #[arg(long, value_name = "list")]
    pub(super) device: Vec<String>,
    /// Allow access to devices with a cgroup rule (e.g. "c 1:3 rwm")
    #[arg(long, value_name = "list", value_parser = device::cgroup_rule)]
    pub(super) device_cgroup_rule: Vec<String>,
    /// Limit read rate (bytes per second) from a device
    #[arg(long, value_name = "list", value_parser = device::bytes_rate)]
    pub(super) device_read_bps: Vec<ThrottleDevice>,
    /// Limit read rate (IO per second) from a device
    #[arg(long, value_name = "list", value_parser = device::operations_rate)]
    pub(super) device_read_iops: Vec<ThrottleDevice>,
    /// Limit write rate (bytes per second) to a device
    #[arg(long, value_name = "list", value_parser = device::bytes_rate)]
    pub(super) device_write_bps: Vec<ThrottleDevice>,
    /// Limit write rate (IO per second) to a device
    #[arg(long, value_name = "list", value_parser = device::operations_rate)]
    pub(super) device_write_iops: Vec<ThrottleDevice>,
    /// GPU devices to add to the container ('all' to pass all GPUs)
    #[arg(long, value_name = "gpu-request", value_parser = device::gpus)]
    pub(super) gpus: Vec<Value>,
}

/// The health check.
#[derive(Debug, Args)]
pub(crate) struct HealthFlags {
    /// Command to run to check health
    #[arg(long, value_name = "string")]
    pub(super) health_cmd: Option<String>,
    /// Interval between health checks (ms|s|m|h) (default: from the image, or 30s)
    #[arg(long, value_name = "duration")]
    pub(super) health_interval: Option<GoDuration>,
    /// Consecutive failures needed to report unhealthy
    #[arg(long, value_name = "int", value_parser = int)]
    pub(super) health_retries: Option<i64>,
    /// Interval between health checks during the start period (ms|s|m|h) (default: from the image, or 5s)
    #[arg(long, value_name = "duration")]
    pub(super) health_start_interval: Option<GoDuration>,
    /// Time after the start during which failed health checks do not count (ms|s|m|h) (default: from the image, or 0s)
    #[arg(long, value_name = "duration")]
    pub(super) health_start_period: Option<GoDuration>,
    /// Maximum time to allow one check to run (ms|s|m|h) (default: from the image, or 30s)
    #[arg(long, value_name = "duration")]
    pub(super) health_timeout: Option<GoDuration>,
    /// Disable the image's HEALTHCHECK
    #[arg(long)]
    pub(super) no_healthcheck: bool,
}

/// The container's privileges, and the namespaces that it shares with the host.
#[derive(Debug, Args)]
pub(crate) struct IsolationFlags {
    /// Add Linux capabilities
    #[arg(long, value_name = "list")]
    pub(super) cap_add: Vec<String>,
    /// Drop Linux capabilities
    #[arg(long, value_name = "list")]
    pub(super) cap_drop: Vec<String>,
    /// Optional parent cgroup for the container
    #[arg(long, value_name = "string")]
    pub(super) cgroup_parent: Option<String>,
    /// Cgroup namespace to use (host|private)
    #[arg(long, value_name = "string")]
    pub(super) cgroupns: Option<String>,
    /// Add supplementary groups to the container's user
    #[arg(long, value_name = "list")]
    pub(super) group_add: Vec<String>,
    /// IPC mode to use
    #[arg(long, value_name = "string")]
    pub(super) ipc: Option<String>,
    /// Container isolation technology
    #[arg(long = "isolation", value_name = "string")]
    pub(super) technology: Option<String>,
    /// PID namespace to use
    #[arg(long, value_name = "string")]
    pub(super) pid: Option<String>,
    /// Give extended privileges to this container
    #[arg(long)]
    pub(super) privileged: bool,
    /// Mount the container's root filesystem as read only
    #[arg(long)]
    pub(super) read_only: bool,
    /// Runtime to use for this container
    #[arg(long, value_name = "string")]
    pub(super) runtime: Option<String>,
    /// Security options
    #[arg(long, value_name = "list")]
    pub(super) security_opt: Vec<String>,
    /// Sysctl options
    #[arg(long, value_name = "map", value_parser = list::sysctl)]
    pub(super) sysctl: Vec<String>,
    /// User namespace to use
    #[arg(long, value_name = "string")]
    pub(super) userns: Option<String>,
    /// UTS namespace to use
    #[arg(long, value_name = "string")]
    pub(super) uts: Option<String>,
}

/// Limits that can be changed while the container runs.
#[derive(Debug, Args, Default, PartialEq)]
pub(crate) struct LimitFlags {
    /// Block IO (relative weight), between 10 and 1000, or 0 to disable (default 0)
    #[arg(long, value_name = "uint")]
    pub(super) blkio_weight: Option<u16>,
    /// Limit CPU CFS (Completely Fair Scheduler) period
    #[arg(long, value_name = "int", value_parser = int)]
    pub(super) cpu_period: Option<i64>,
    /// Limit CPU CFS (Completely Fair Scheduler) quota
    #[arg(long, value_name = "int", value_parser = int)]
    pub(super) cpu_quota: Option<i64>,
    /// Limit CPU real-time period in microseconds
    #[arg(long, value_name = "int", value_parser = int)]
    pub(super) cpu_rt_period: Option<i64>,
    /// Limit CPU real-time runtime in microseconds
    #[arg(long, value_name = "int", value_parser = int)]
    pub(super) cpu_rt_runtime: Option<i64>,
    /// CPU shares (relative weight)
    #[arg(short, long, value_name = "int", value_parser = int)]
    pub(super) cpu_shares: Option<i64>,
    /// Number of CPUs
    #[arg(long, value_name = "decimal")]
    pub(super) cpus: Option<NanoCpus>,
    /// CPUs that the container may use (e.g. "0-3" or "0,1")
    #[arg(long, value_name = "string")]
    pub(super) cpuset_cpus: Option<String>,
    /// Memory (NUMA) nodes that the container may use (e.g. "0-3" or "0,1")
    #[arg(long, value_name = "string")]
    pub(super) cpuset_mems: Option<String>,
    /// Kernel memory limit (deprecated: it has no effect)
    #[arg(long, value_name = "bytes", hide = true)]
    kernel_memory: Option<Bytes>,
    /// Memory limit
    #[arg(short, long, value_name = "bytes")]
    pub(super) memory: Option<Bytes>,
    /// Memory soft limit
    #[arg(long, value_name = "bytes")]
    pub(super) memory_reservation: Option<Bytes>,
    /// Limit for memory plus swap (-1 for unlimited swap)
    #[arg(long, value_name = "bytes")]
    pub(super) memory_swap: Option<Bytes>,
    /// Maximum number of processes (-1 for unlimited)
    #[arg(long, value_name = "int", value_parser = int)]
    pub(super) pids_limit: Option<i64>,
}

impl LimitFlags {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Limits that cannot be changed after creation.
#[derive(Debug, Args)]
pub(crate) struct FixedLimitFlags {
    /// CPU count (Windows only)
    #[arg(long, value_name = "int", value_parser = int, hide = true)]
    pub(super) cpu_count: Option<i64>,
    /// CPU percent (Windows only)
    #[arg(long, value_name = "int", value_parser = int, hide = true)]
    pub(super) cpu_percent: Option<i64>,
    /// Maximum IO bandwidth limit for the system drive (Windows only)
    #[arg(long, value_name = "bytes", hide = true)]
    pub(super) io_maxbandwidth: Option<Bytes>,
    /// Maximum IOps limit for the system drive (Windows only)
    #[arg(long, value_name = "uint", value_parser = uint, hide = true)]
    pub(super) io_maxiops: Option<u64>,
    /// Tune container memory swappiness (0 to 100)
    #[arg(long, value_name = "int", value_parser = int, default_value = "-1")]
    pub(super) memory_swappiness: i64,
    /// Disable OOM Killer
    #[arg(long)]
    pub(super) oom_kill_disable: bool,
    /// Adjust the container's OOM killer score (-1000 to 1000)
    #[arg(long, value_name = "int", value_parser = int)]
    pub(super) oom_score_adj: Option<i64>,
    /// Size of /dev/shm
    #[arg(long, value_name = "bytes")]
    pub(super) shm_size: Option<Bytes>,
    /// Ulimit options
    #[arg(long, value_name = "ulimit")]
    pub(super) ulimit: Vec<Ulimit>,
}

/// Networks, names and ports.
#[derive(Debug, Args)]
pub(crate) struct NetworkFlags {
    /// Add a custom host-to-IP mapping (host:ip)
    #[arg(long, value_name = "list", value_parser = list::extra_host)]
    pub(super) add_host: Vec<String>,
    /// Set custom DNS servers
    #[arg(long, value_name = "list", value_parser = list::ip)]
    pub(super) dns: Vec<String>,
    /// Set DNS options
    #[arg(long, alias = "dns-opt", value_name = "list")]
    pub(super) dns_option: Vec<String>,
    /// Set custom DNS search domains
    #[arg(long, value_name = "list", value_parser = list::domain)]
    pub(super) dns_search: Vec<String>,
    /// Expose a port or a range of ports
    #[arg(long, value_name = "list")]
    pub(super) expose: Vec<String>,
    /// IPv4 address (e.g., 172.30.100.104)
    #[arg(long, value_name = "string")]
    pub(super) ip: Option<String>,
    /// IPv6 address (e.g., 2001:db8::33)
    #[arg(long, value_name = "string")]
    pub(super) ip6: Option<String>,
    /// Add link to another container
    #[arg(long, value_name = "list", value_parser = list::link)]
    pub(super) link: Vec<String>,
    /// Container IPv4/IPv6 link-local addresses
    #[arg(long, value_name = "list")]
    pub(super) link_local_ip: Vec<String>,
    /// Container MAC address (e.g., 92:d0:c6:0a:29:33)
    #[arg(long, value_name = "string")]
    pub(super) mac_address: Option<String>,
    /// Connect a container to a network
    #[arg(long, alias = "net", value_name = "network")]
    pub(super) network: Vec<NetworkAttachment>,
    /// Add network-scoped alias for the container
    #[arg(long, alias = "net-alias", value_name = "list")]
    pub(super) network_alias: Vec<String>,
    /// Publish a container's port(s) to the host
    #[arg(short, long, value_name = "list")]
    pub(super) publish: Vec<String>,
    /// Publish all exposed ports to random ports
    #[arg(short = 'P', long)]
    pub(super) publish_all: bool,
}

/// Volumes and other mounts.
#[derive(Debug, Args)]
pub(crate) struct StorageFlags {
    /// Attach a filesystem mount to the container
    #[arg(long, value_name = "mount")]
    pub(super) mount: Vec<Mount>,
    /// Storage driver options for the container
    #[arg(long, value_name = "list")]
    pub(super) storage_opt: Vec<String>,
    /// Mount a tmpfs directory
    #[arg(long, value_name = "list")]
    pub(super) tmpfs: Vec<String>,
    /// Bind mount a volume
    #[arg(short, long, value_name = "list")]
    pub(super) volume: Vec<String>,
    /// Optional volume driver for the container
    #[arg(long, value_name = "string")]
    pub(super) volume_driver: Option<String>,
    /// Mount volumes from the specified container(s)
    #[arg(long, value_name = "list")]
    pub(super) volumes_from: Vec<String>,
}
