//! The flags of `shoal daemon` and `shoal purge`. They match dockerd's wherever the meaning is the same.

use std::{
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
};

use clap::Args;
use shoal_commands::opts::list;
use shoal_types::spec::{Ipv4Net, Ulimit};

use super::values::{self, Pool};

/// The default configuration file. It differs from dockerd's, because a host may run both daemons.
pub(super) const DEFAULT_FILE: &str = "/etc/shoal/daemon.json";
pub(super) const DATA_ROOT: &str = "/var/lib/shoal";
pub(super) const EXEC_ROOT: &str = "/run/shoal";

/// Run the Shoal daemon
#[derive(Debug, Args)]
pub(super) struct DaemonArgs {
    /// Register an additional OCI runtime (format: NAME=PROGRAM)
    #[arg(long, value_name = "runtime")]
    pub(super) add_runtime: Vec<String>,
    /// Address and port at which a manager serves the API with TLS to clients that have a token
    #[arg(long, value_name = "string")]
    pub(super) api_addr: Option<String>,
    /// Gateway address and subnet of the default bridge network, such as 10.200.0.1/24
    #[arg(long, value_name = "string", value_parser = values::bip)]
    pub(super) bip: Option<(Ipv4Addr, Ipv4Net)>,
    /// Directory with CDI specifications (default /etc/cdi and /var/run/cdi)
    #[arg(long, value_name = "list")]
    pub(super) cdi_spec_dir: Vec<String>,
    /// Daemon configuration file, with the keys of dockerd's daemon.json
    #[arg(long, value_name = "string", default_value = DEFAULT_FILE)]
    pub(super) config_file: PathBuf,
    /// Root directory of persistent state
    #[arg(long, value_name = "string", default_value = DATA_ROOT)]
    pub(super) data_root: PathBuf,
    /// Enable debug mode
    #[arg(short = 'D', long)]
    pub(super) debug: bool,
    /// Address pool for local networks, as base=10.10.0.0/16,size=24
    #[arg(long, value_name = "pool", value_parser = values::pool)]
    pub(super) default_address_pool: Vec<Pool>,
    /// Default cgroup namespace of containers ("host"|"private")
    #[arg(long, value_name = "string", default_value = "private", value_parser = ["host", "private"], hide_possible_values = true)]
    pub(super) default_cgroupns_mode: String,
    /// Default IPC mode of containers ("private"|"shareable")
    #[arg(long, value_name = "string", default_value = "private", value_parser = ["private", "shareable"], hide_possible_values = true)]
    pub(super) default_ipc_mode: String,
    /// Default option for new networks, as DRIVER=KEY=VALUE
    #[arg(long, value_name = "list", value_parser = values::network_option)]
    pub(super) default_network_opt: Vec<[String; 3]>,
    /// Default OCI runtime for containers (default is Shoal itself)
    #[arg(long, value_name = "string", default_value = "")]
    pub(super) default_runtime: String,
    /// Default size of /dev/shm in containers (default 64MiB)
    #[arg(long, value_name = "bytes", value_parser = values::size)]
    pub(super) default_shm_size: Option<u64>,
    /// Default ulimit for containers, as NAME=SOFT:HARD
    #[arg(long, value_name = "ulimit", value_parser = values::ulimit)]
    pub(super) default_ulimit: Vec<Ulimit>,
    /// DNS server for containers, instead of the host's
    #[arg(long, value_name = "list", value_parser = list::ip)]
    pub(super) dns: Vec<String>,
    /// DNS option for containers
    #[arg(long, value_name = "list")]
    pub(super) dns_opt: Vec<String>,
    /// DNS search domain for containers, instead of the host's
    #[arg(long, value_name = "list", value_parser = list::domain)]
    pub(super) dns_search: Vec<String>,
    /// Root directory for execution state files
    #[arg(long, value_name = "string", default_value = EXEC_ROOT)]
    pub(super) exec_root: PathBuf,
    /// Address range for containers on the default bridge network
    #[arg(long, value_name = "string", value_parser = values::subnet)]
    pub(super) fixed_cidr: Option<Ipv4Net>,
    /// Group for the unix socket
    #[arg(short = 'G', long, value_name = "string", default_value = "docker")]
    pub(super) group: String,
    /// Daemon socket(s) to listen on (default unix:///run/shoal/shoal.sock)
    #[arg(short = 'H', long, value_name = "list")]
    pub(super) host: Vec<String>,
    /// Address that "host-gateway" in --add-host resolves to (default: the network's gateway)
    #[arg(long, value_name = "list")]
    pub(super) host_gateway_ip: Vec<IpAddr>,
    /// Proxy for the daemon's HTTP requests, instead of $HTTP_PROXY
    #[arg(long, value_name = "string", value_parser = values::variable)]
    pub(super) http_proxy: Option<String>,
    /// Proxy for the daemon's HTTPS requests, instead of $HTTPS_PROXY
    #[arg(long, value_name = "string", value_parser = values::variable)]
    pub(super) https_proxy: Option<String>,
    /// Allow traffic between containers on the default bridge network (default true)
    #[arg(long, value_name = "bool")]
    pub(super) icc: Option<bool>,
    /// Run an init process in containers by default, to forward signals and reap processes
    #[arg(long)]
    pub(super) init: bool,
    /// Allow plain HTTP or unverified TLS for this registry
    #[arg(long, value_name = "list")]
    pub(super) insecure_registry: Vec<String>,
    /// Default host address for ports published from the default bridge network
    #[arg(long, value_name = "ip")]
    pub(super) ip: Option<IpAddr>,
    /// Set a label on the daemon (format: "key=value")
    #[arg(long, value_name = "list", value_parser = list::whole_label)]
    pub(super) label: Vec<String>,
    /// Start a single-node swarm that opens no cluster port
    #[arg(long)]
    pub(super) local: bool,
    /// Default driver for container logs ("fluentd"|"gelf"|"journald"|"json-file"|"local"|"none"|"syslog")
    #[arg(long, value_name = "string", default_value = "json-file")]
    pub(super) log_driver: String,
    /// Default log driver option for containers (e.g. "max-size=10m")
    #[arg(long, value_name = "list")]
    pub(super) log_opt: Vec<String>,
    /// Set the logging format ("text"|"json")
    #[arg(long, value_name = "string", default_value = "text", value_parser = ["text", "json"], hide_possible_values = true)]
    pub(super) log_format: String,
    /// Set the logging level ("debug"|"info"|"warn"|"error"|"fatal")
    #[arg(short, long, value_name = "string", default_value = "info", value_parser = ["trace", "debug", "info", "warn", "warning", "error", "fatal", "panic"], ignore_case = true, hide_possible_values = true)]
    pub(super) log_level: String,
    /// Disk space that the logs of tasks leave free; 0 lets them fill the disk (default: 10% of the disk, at most 1GiB)
    #[arg(long, value_name = "bytes", value_parser = values::size)]
    pub(super) log_reserve: Option<u64>,
    /// How long the logs of removed tasks are kept after their last line (default 30d)
    #[arg(long, value_name = "duration", value_parser = values::interval)]
    pub(super) log_retention: Option<std::time::Duration>,
    /// Total size of the logs of removed tasks (default: 10% of the disk, at most 4GiB)
    #[arg(long, value_name = "bytes", value_parser = values::size)]
    pub(super) log_retention_size: Option<u64>,
    /// Address of a cloud metadata service, which projects cannot reach (default: those of the common clouds)
    #[arg(long, value_name = "list")]
    pub(super) metadata_address: Vec<std::net::IpAddr>,
    /// Address and port for /metrics and /health, which are served without authentication
    #[arg(long, value_name = "string")]
    pub(super) metrics_addr: Option<String>,
    /// Container label to add to the container metrics, in addition to com.docker.*
    #[arg(long, value_name = "list")]
    pub(super) metrics_label: Vec<String>,
    /// Percentage of free bytes or inodes below which the node removes all that it can spare; 0 disables the automatic cleanup
    #[arg(long, value_name = "percent", default_value_t = 15, value_parser = clap::value_parser!(u8).range(0..=50))]
    pub(super) min_free_disk: u8,
    /// MTU of the default bridge network (default: the MTU of the host's default route)
    #[arg(long, value_name = "int", value_parser = values::mtu)]
    pub(super) mtu: Option<u16>,
    /// Set no-new-privileges for containers by default
    #[arg(long)]
    pub(super) no_new_privileges: bool,
    /// Comma-separated hosts that are reached without the proxy, instead of $NO_PROXY
    #[arg(long, value_name = "string", value_parser = values::variable)]
    pub(super) no_proxy: Option<String>,
    /// Advertise a user-defined resource that services can reserve
    #[arg(long, value_name = "list")]
    pub(super) node_generic_resource: Vec<String>,
    /// Simulate tasks without creating images, containers or networks. Use many such workers to generate load
    /// on managers
    #[arg(long, hide = true, conflicts_with = "local")]
    pub(super) null_runtime: bool,
    /// Path to use for daemon PID file
    #[arg(short, long, value_name = "string", default_value = "/run/shoal.pid")]
    pub(super) pidfile: PathBuf,
    /// Preferred registry mirror
    #[arg(long, value_name = "list")]
    pub(super) registry_mirror: Vec<String>,
    /// Run a single node as an ordinary user, with data in ~/.local/share/shoal and the socket in $XDG_RUNTIME_DIR/shoal
    #[arg(long)]
    pub(super) rootless: bool,
    /// Default seccomp profile of containers: a file, "builtin" or "unconfined"
    #[arg(long, value_name = "string", default_value = "builtin")]
    pub(super) seccomp_profile: String,
    /// Storage driver ("overlay2"|"vfs"; default: overlay2 if the data root supports it)
    #[arg(long, value_name = "string")]
    pub(super) storage_driver: Option<String>,
    /// Use TLS on TCP sockets; implies --tlsverify
    #[arg(long)]
    pub(super) tls: bool,
    /// Trust client certificates signed only by this CA
    #[arg(long, value_name = "string")]
    pub(super) tlscacert: Option<String>,
    /// Path to TLS certificate file
    #[arg(long, value_name = "string")]
    pub(super) tlscert: Option<String>,
    /// Path to TLS key file
    #[arg(long, value_name = "string")]
    pub(super) tlskey: Option<String>,
    /// Use TLS on TCP sockets and require a client certificate
    #[arg(long, value_name = "bool")]
    pub(super) tlsverify: Option<bool>,
    /// Unused address range for the links between the host and its networks (default: a /20 in 169.254.0.0/16)
    #[arg(long, value_name = "string", value_parser = values::uplink_pool)]
    pub(super) uplink_pool: Option<Ipv4Net>,
    /// Seconds between samples of the containers' usage. Tests shorten it; all nodes should use the same value
    #[arg(long, hide = true, value_name = "seconds", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(super) usage_interval: u64,
    /// Run containers in user namespaces, with the subordinate IDs of "default", USER or USER:GROUP
    #[arg(long, value_name = "string")]
    pub(super) userns_remap: Option<String>,
    /// Proxy IPv6 clients of published ports to containers that have only IPv4 (default true)
    #[arg(long, value_name = "bool")]
    pub(super) userland_proxy: Option<bool>,
    /// Validate the flags and the configuration file, and exit
    #[arg(long)]
    pub(super) validate: bool,
    /// Drop VXLAN packets whose source address is not a node of the swarm
    #[arg(long)]
    pub(super) vxlan_nodes_only: bool,
}

/// The directories of the daemon to purge.
#[derive(Debug, Args)]
pub(crate) struct PurgeArgs {
    /// The daemon's root directory of persistent state (default "/var/lib/shoal")
    #[arg(long, value_name = "string")]
    pub(super) data_root: Option<PathBuf>,
    /// The daemon's root directory for execution state files (default "/run/shoal")
    #[arg(long, value_name = "string")]
    pub(super) exec_root: Option<PathBuf>,
    /// Purge this user's rootless daemon
    #[arg(long)]
    pub(super) rootless: bool,
}
