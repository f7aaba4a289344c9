//! The flags of `service create` and `service update`, which are the same as Docker's.

use std::path::PathBuf;

use clap::Args;
use shoal_api_types::wire::PlacementPreference;
use shoal_project::{model::spec::preference, text::number::uint};
use shoal_types::spec::VolumePolicy;

use super::{WaitFlags, schedule::ScheduleFlags};
use crate::opts::{
    BadValue, Bytes, FileReference, GoDuration, Mount, NanoCpus, NetworkAttachment, Ports,
    PositiveDuration, RouteOption, ShellWords, Ulimit, float32, generic, int, list,
};

/// The defaults that the help of `service create` shows. In `service update`, an omitted flag changes nothing.
pub(crate) const DEFAULTS: [(&str, &str); 16] = [
    ("endpoint-mode", "\"vip\""),
    ("restart-condition", "\"any\""),
    ("restart-delay", "5s"),
    ("rollback-delay", "0s"),
    ("rollback-failure-action", "\"pause\""),
    ("rollback-max-failure-ratio", "0"),
    ("rollback-monitor", "5s"),
    ("rollback-order", "\"stop-first\""),
    ("rollback-parallelism", "1"),
    ("stop-grace-period", "10s"),
    ("update-delay", "0s"),
    ("update-failure-action", "\"pause\""),
    ("update-max-failure-ratio", "0"),
    ("update-monitor", "5s"),
    ("update-order", "\"stop-first\""),
    ("update-parallelism", "1"),
];

/// The flags that both commands share.
#[derive(Debug, Args, Default)]
pub(crate) struct Common {
    /// Adjust the replicas to the load, as in min=2,max=10,cpu=70 or max=10,requests=100; "off" disables it
    #[arg(long, value_name = "options")]
    pub(crate) autoscale: Option<String>,
    /// Add Linux capabilities
    #[arg(long, value_name = "list")]
    pub(crate) cap_add: Vec<String>,
    /// Drop Linux capabilities
    #[arg(long, value_name = "list")]
    pub(crate) cap_drop: Vec<String>,
    /// Credential spec of a managed service account (Windows only)
    #[arg(long, value_name = "credential-spec")]
    pub(crate) credential_spec: Option<CredentialSpec>,
    #[command(flatten)]
    pub(crate) wait: WaitFlags,
    /// How clients reach the service: "vip" (one virtual IP address) or "dnsrr" (DNS round robin)
    #[arg(long, value_name = "string")]
    pub(crate) endpoint_mode: Option<String>,
    /// Override the image's ENTRYPOINT
    #[arg(long, value_name = "command")]
    pub(crate) entrypoint: Option<ShellWords>,
    /// Command that checks the health of a container
    #[arg(long, value_name = "string")]
    pub(crate) health_cmd: Option<String>,
    /// Time between health checks (ms|s|m|h)
    #[arg(long, value_name = "duration")]
    pub(crate) health_interval: Option<PositiveDuration>,
    /// Number of consecutive failed health checks after which a container is unhealthy
    #[arg(long, value_name = "int", value_parser = int)]
    pub(crate) health_retries: Option<i64>,
    /// Time between health checks during the start period (ms|s|m|h)
    #[arg(long, value_name = "duration")]
    pub(crate) health_start_interval: Option<PositiveDuration>,
    /// Time after a container starts during which failed health checks are not counted (ms|s|m|h)
    #[arg(long, value_name = "duration")]
    pub(crate) health_start_period: Option<PositiveDuration>,
    /// Timeout for one health check (ms|s|m|h)
    #[arg(long, value_name = "duration")]
    pub(crate) health_timeout: Option<PositiveDuration>,
    /// Container hostname
    #[arg(long, value_name = "string")]
    pub(crate) hostname: Option<String>,
    /// Run an init process in each container that forwards signals and reaps zombie processes
    #[arg(long, value_name = "bool")]
    pub(crate) init: Option<bool>,
    /// Isolation technology of the containers (Windows only)
    #[arg(long, value_name = "string")]
    pub(crate) isolation: Option<String>,
    /// Maximum number of CPUs that each task may use, such as 0.5
    #[arg(long, value_name = "decimal")]
    pub(crate) limit_cpu: Option<NanoCpus>,
    /// Maximum memory that each task may use, such as 512m
    #[arg(long, value_name = "bytes")]
    pub(crate) limit_memory: Option<Bytes>,
    /// Maximum number of processes in each task (default 0 = unlimited)
    #[arg(long, value_name = "int", value_parser = int)]
    pub(crate) limit_pids: Option<i64>,
    /// Logging driver of the service
    #[arg(long, value_name = "string")]
    pub(crate) log_driver: Option<String>,
    /// Set an option of the logging driver (KEY=VALUE)
    #[arg(long, value_name = "list", value_parser = list::env)]
    pub(crate) log_opt: Vec<String>,
    /// Maximum number of a job's tasks that run at the same time (default: the value of --replicas)
    #[arg(long, value_name = "uint", value_parser = uint)]
    pub(crate) max_concurrent: Option<u64>,
    /// Maximum swap space that each task may use (-1 for unlimited)
    #[arg(long, value_name = "bytes")]
    pub(crate) memory_swap: Option<Bytes>,
    /// How readily the kernel swaps out a task's memory (0 to 100, or -1 for the default)
    #[arg(long, value_name = "int", value_parser = int)]
    pub(crate) memory_swappiness: Option<i64>,
    /// Disable health checks, including the image's HEALTHCHECK
    #[arg(long)]
    pub(crate) no_healthcheck: bool,
    /// Do not look up the image's digest and platforms in its registry
    #[arg(long)]
    pub(crate) no_resolve_image: bool,
    /// Out-of-memory score adjustment (-1000 to 1000); tasks with higher values are killed first
    #[arg(long, value_name = "int", value_parser = int)]
    pub(crate) oom_score_adj: Option<i64>,
    /// Mount the container's root filesystem read-only
    #[arg(long, value_name = "bool")]
    pub(crate) read_only: Option<bool>,
    /// Number of tasks to run
    #[arg(long, value_name = "uint", value_parser = uint)]
    pub(crate) replicas: Option<u64>,
    /// Maximum number of tasks per node (default 0 = unlimited)
    #[arg(long, value_name = "uint", value_parser = uint)]
    pub(crate) replicas_max_per_node: Option<u64>,
    /// Number of CPUs to reserve for each task, such as 0.5
    #[arg(long, value_name = "decimal")]
    pub(crate) reserve_cpu: Option<NanoCpus>,
    /// Memory to reserve for each task, such as 512m
    #[arg(long, value_name = "bytes")]
    pub(crate) reserve_memory: Option<Bytes>,
    /// When to restart a task that exits: "none" (never), "on-failure" or "any" (always)
    #[arg(long, value_name = "string", value_parser = ["none", "on-failure", "any"], hide_possible_values = true)]
    pub(crate) restart_condition: Option<String>,
    /// Delay between restart attempts (ns|us|ms|s|m|h)
    #[arg(long, value_name = "duration")]
    pub(crate) restart_delay: Option<GoDuration>,
    /// Maximum number of times that a task is restarted
    #[arg(long, value_name = "uint", value_parser = uint)]
    pub(crate) restart_max_attempts: Option<u64>,
    /// Double the restart delay up to this limit while tasks keep failing; 0 keeps it constant (s|m|h)
    #[arg(long, value_name = "duration")]
    pub(crate) restart_max_delay: Option<GoDuration>,
    /// Period in which restarts count towards --restart-max-attempts (ns|us|ms|s|m|h)
    #[arg(long, value_name = "duration")]
    pub(crate) restart_window: Option<GoDuration>,
    #[command(flatten)]
    pub(crate) rollback_config: RollbackFlags,
    #[command(flatten)]
    pub(crate) schedule: ScheduleFlags,
    /// Time to wait for a container to stop before killing it (ns|us|ms|s|m|h)
    #[arg(long, value_name = "duration")]
    pub(crate) stop_grace_period: Option<GoDuration>,
    /// Signal that stops the container
    #[arg(long, value_name = "string")]
    pub(crate) stop_signal: Option<String>,
    /// Allocate a pseudo-TTY
    #[arg(short, long, value_name = "bool")]
    pub(crate) tty: Option<bool>,
    #[command(flatten)]
    pub(crate) update_config: UpdateFlags,
    /// Username or UID (format: <name|uid>[:<group|gid>])
    #[arg(short, long, value_name = "string")]
    pub(crate) user: Option<String>,
    /// Send your registry credentials to the nodes, so that they can pull private images
    #[arg(long)]
    pub(crate) with_registry_auth: bool,
    /// Working directory inside the container
    #[arg(short, long, value_name = "string")]
    pub(crate) workdir: Option<String>,
    /// Placement when the node with the volumes is drained or lost: "follow", "stay" or "any" (default: the cluster's)
    #[arg(long, value_name = "string")]
    pub(crate) volume_policy: Option<VolumePolicy>,
    /// With "one", a task starts only after its predecessor is known to have ended: "one" or "many" (default)
    #[arg(long, value_name = "string", value_parser = ["one", "many"], hide_possible_values = true)]
    pub(crate) writers: Option<String>,
}

/// The `--update-*` flags.
#[derive(Debug, Args, Default, PartialEq)]
#[expect(
    clippy::struct_field_names,
    reason = "fields are named as the flags are"
)]
pub(crate) struct UpdateFlags {
    /// Delay between batches of tasks during an update (ns|us|ms|s|m|h)
    #[arg(long, value_name = "duration")]
    pub(crate) update_delay: Option<GoDuration>,
    /// Action to take if an update fails: "pause", "continue" or "rollback"
    #[arg(long, value_name = "string", value_parser = ["pause", "continue", "rollback"], hide_possible_values = true)]
    pub(crate) update_failure_action: Option<String>,
    /// Fraction of tasks (0 to 1) that may fail before the update counts as failed
    #[arg(long, value_name = "float", value_parser = float32)]
    pub(crate) update_max_failure_ratio: Option<f32>,
    /// How long to watch each updated task for failure (ns|us|ms|s|m|h)
    #[arg(long, value_name = "duration")]
    pub(crate) update_monitor: Option<GoDuration>,
    /// Whether an update starts the new task first ("start-first") or stops the old task first ("stop-first")
    #[arg(long, value_name = "string", value_parser = ["start-first", "stop-first"], hide_possible_values = true)]
    pub(crate) update_order: Option<String>,
    /// Maximum number of tasks updated simultaneously (0 to update all at once)
    #[arg(long, value_name = "uint", value_parser = uint)]
    pub(crate) update_parallelism: Option<u64>,
}

/// The `--rollback-*` flags.
#[derive(Debug, Args, Default)]
#[expect(
    clippy::struct_field_names,
    reason = "fields are named as the flags are"
)]
pub(crate) struct RollbackFlags {
    /// Delay between batches of tasks during a rollback (ns|us|ms|s|m|h)
    #[arg(long, value_name = "duration")]
    pub(crate) rollback_delay: Option<GoDuration>,
    /// Action to take if a rollback fails: "pause" or "continue"
    #[arg(long, value_name = "string", value_parser = ["pause", "continue"], hide_possible_values = true)]
    pub(crate) rollback_failure_action: Option<String>,
    /// Fraction of tasks (0 to 1) that may fail before the rollback counts as failed
    #[arg(long, value_name = "float", value_parser = float32)]
    pub(crate) rollback_max_failure_ratio: Option<f32>,
    /// How long to watch each rolled-back task for failure (ns|us|ms|s|m|h)
    #[arg(long, value_name = "duration")]
    pub(crate) rollback_monitor: Option<GoDuration>,
    /// Whether a rollback starts the new task first ("start-first") or stops the old task first ("stop-first")
    #[arg(long, value_name = "string", value_parser = ["start-first", "stop-first"], hide_possible_values = true)]
    pub(crate) rollback_order: Option<String>,
    /// Maximum number of tasks rolled back simultaneously (0 to roll back all at once)
    #[arg(long, value_name = "uint", value_parser = uint)]
    pub(crate) rollback_parallelism: Option<u64>,
}

/// Create a new service
#[derive(Debug, Args)]
#[command(override_usage = "shoal service create [OPTIONS] IMAGE [COMMAND] [ARG...]")]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Mount a config as a file in each container
    #[arg(long, value_name = "config", value_parser = FileReference::config)]
    pub(crate) config: Vec<FileReference>,
    /// Run tasks only on nodes that match a constraint, such as node.role==worker
    #[arg(long, value_name = "list")]
    pub(crate) constraint: Vec<String>,
    /// Set a label on each container (KEY=VALUE)
    #[arg(long, value_name = "list", value_parser = list::label)]
    pub(crate) container_label: Vec<String>,
    /// Set custom DNS servers
    #[arg(long, value_name = "list", value_parser = list::ip)]
    pub(crate) dns: Vec<String>,
    /// Set DNS options
    #[arg(long, value_name = "list")]
    pub(crate) dns_option: Vec<String>,
    /// Set custom DNS search domains
    #[arg(long, value_name = "list", value_parser = list::domain)]
    pub(crate) dns_search: Vec<String>,
    /// Set environment variables
    #[arg(short, long, value_name = "list", value_parser = list::env)]
    pub(crate) env: Vec<String>,
    /// Read environment variables from a file
    #[arg(long, value_name = "list")]
    pub(crate) env_file: Vec<PathBuf>,
    /// Reserve a user-defined node resource for each task, by count (gpu=1) or by name (gpu=GPU-0)
    #[arg(long, value_name = "list", value_parser = generic::entry)]
    pub(crate) generic_resource: Vec<String>,
    /// Add a supplementary group for the container's user
    #[arg(long, value_name = "list")]
    pub(crate) group: Vec<String>,
    /// Add an entry to /etc/hosts (HOST:IP)
    #[arg(long, value_name = "list", value_parser = list::extra_host)]
    pub(crate) host: Vec<String>,
    /// Set a label on the service (KEY=VALUE)
    #[arg(short, long, value_name = "list", value_parser = list::label)]
    pub(crate) label: Vec<String>,
    /// Service mode ("replicated", "global", "replicated-job", "global-job")
    #[arg(long, value_name = "string", default_value = "replicated")]
    pub(crate) mode: String,
    /// Mount a volume, host path or tmpfs, such as type=volume,source=data,target=/data
    #[arg(long, value_name = "mount")]
    pub(crate) mount: Vec<Mount>,
    /// Service name
    #[arg(long, value_name = "string")]
    pub(crate) name: Option<String>,
    /// Connect the service to a network
    #[arg(long, value_name = "network")]
    pub(crate) network: Vec<NetworkAttachment>,
    /// Spread tasks evenly over the values of a node label, such as spread=node.labels.zone
    #[arg(long, value_name = "pref", value_parser = spread)]
    pub(crate) placement_pref: Vec<PlacementPreference>,
    /// Publish a container port on the nodes, such as 8080:80 (PUBLISHED:TARGET)
    #[arg(short, long, value_name = "port")]
    pub(crate) publish: Vec<Ports>,
    /// Route the HTTPS requests for a host and path to a container port, such as shop.example.com/api:8000
    #[arg(long, value_name = "route")]
    pub(crate) route: Vec<RouteOption>,
    /// Mount a secret as a file in each container
    #[arg(long, value_name = "secret", value_parser = FileReference::secret)]
    pub(crate) secret: Vec<FileReference>,
    /// Set a kernel parameter in each container (KEY=VALUE)
    #[arg(long, value_name = "list")]
    pub(crate) sysctl: Vec<String>,
    /// Set a resource limit, such as nofile=1024:4096 (NAME=SOFT:HARD)
    #[arg(long, value_name = "ulimit")]
    pub(crate) ulimit: Vec<Ulimit>,
    /// The image, then the command and its arguments. Flags after the image belong to the command.
    #[arg(required = true, value_name = "IMAGE", num_args = 1..)]
    pub(crate) words: Vec<String>,
}

/// Update a service
#[derive(Debug, Args, Default)]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Replace the command and arguments that the containers run
    #[arg(long, value_name = "command")]
    pub(crate) args: Option<ShellWords>,
    /// Mount a config as a file in each container
    #[arg(long, value_name = "config", value_parser = FileReference::config)]
    pub(crate) config_add: Vec<FileReference>,
    /// Remove a config by its name
    #[arg(long, value_name = "list")]
    pub(crate) config_rm: Vec<String>,
    /// Add a placement constraint, such as node.role==worker
    #[arg(long, value_name = "list")]
    pub(crate) constraint_add: Vec<String>,
    /// Remove a placement constraint
    #[arg(long, value_name = "list")]
    pub(crate) constraint_rm: Vec<String>,
    /// Add or update a container label
    #[arg(long, value_name = "list", value_parser = list::label)]
    pub(crate) container_label_add: Vec<String>,
    /// Remove a container label by its key
    #[arg(long, value_name = "list")]
    pub(crate) container_label_rm: Vec<String>,
    /// Add or update a custom DNS server
    #[arg(long, value_name = "list", value_parser = list::ip)]
    pub(crate) dns_add: Vec<String>,
    /// Add or update a DNS option
    #[arg(long, value_name = "list")]
    pub(crate) dns_option_add: Vec<String>,
    /// Remove a DNS option
    #[arg(long, value_name = "list")]
    pub(crate) dns_option_rm: Vec<String>,
    /// Remove a custom DNS server
    #[arg(long, value_name = "list")]
    pub(crate) dns_rm: Vec<String>,
    /// Add or update a custom DNS search domain
    #[arg(long, value_name = "list", value_parser = list::domain)]
    pub(crate) dns_search_add: Vec<String>,
    /// Remove a DNS search domain
    #[arg(long, value_name = "list")]
    pub(crate) dns_search_rm: Vec<String>,
    /// Add or update an environment variable
    #[arg(long, value_name = "list", value_parser = list::env)]
    pub(crate) env_add: Vec<String>,
    /// Remove an environment variable
    #[arg(long, value_name = "list")]
    pub(crate) env_rm: Vec<String>,
    /// Replace all tasks, even if nothing changed
    #[arg(long)]
    pub(crate) force: bool,
    /// Reserve a user-defined node resource for each task, by count (gpu=1) or by name (gpu=GPU-0)
    #[arg(long, value_name = "list", value_parser = generic::entry)]
    pub(crate) generic_resource_add: Vec<String>,
    /// Remove the reservation of a user-defined node resource
    #[arg(long, value_name = "list")]
    pub(crate) generic_resource_rm: Vec<String>,
    /// Add a supplementary group for the container's user
    #[arg(long, value_name = "list")]
    pub(crate) group_add: Vec<String>,
    /// Remove a supplementary group of the container's user
    #[arg(long, value_name = "list")]
    pub(crate) group_rm: Vec<String>,
    /// Add an entry to /etc/hosts (HOST:IP)
    #[arg(long, value_name = "list", value_parser = list::extra_host)]
    pub(crate) host_add: Vec<String>,
    /// Remove an entry from /etc/hosts (HOST or HOST:IP)
    #[arg(long, value_name = "list")]
    pub(crate) host_rm: Vec<String>,
    /// Change the image, such as nginx:1.27
    #[arg(long, value_name = "string")]
    pub(crate) image: Option<String>,
    /// Add or update a service label
    #[arg(long, value_name = "list", value_parser = list::label)]
    pub(crate) label_add: Vec<String>,
    /// Remove a service label by its key
    #[arg(long, value_name = "list")]
    pub(crate) label_rm: Vec<String>,
    /// Add a mount, or replace the mount with the same target path
    #[arg(long, value_name = "mount")]
    pub(crate) mount_add: Vec<Mount>,
    /// Remove a mount by its target path
    #[arg(long, value_name = "list")]
    pub(crate) mount_rm: Vec<String>,
    /// Connect the service to a network
    #[arg(long, value_name = "network")]
    pub(crate) network_add: Vec<NetworkAttachment>,
    /// Disconnect the service from a network
    #[arg(long, value_name = "list")]
    pub(crate) network_rm: Vec<String>,
    /// Spread tasks evenly over the values of a node label, such as spread=node.labels.zone
    #[arg(long, value_name = "pref", value_parser = spread)]
    pub(crate) placement_pref_add: Vec<PlacementPreference>,
    /// Remove a placement preference
    #[arg(long, value_name = "pref", value_parser = spread)]
    pub(crate) placement_pref_rm: Vec<PlacementPreference>,
    /// Add or update a published port
    #[arg(long, value_name = "port")]
    pub(crate) publish_add: Vec<Ports>,
    /// Remove a published port by its target port
    #[arg(long, value_name = "port")]
    pub(crate) publish_rm: Vec<Ports>,
    /// Roll back to the service's previous configuration
    #[arg(long)]
    pub(crate) rollback: bool,
    /// Add a route, or replace the route with the same host and path, such as shop.example.com/api:8000
    #[arg(long, value_name = "route")]
    pub(crate) route_add: Vec<RouteOption>,
    /// Remove a route by its host and path
    #[arg(long, value_name = "list")]
    pub(crate) route_rm: Vec<String>,
    /// Mount a secret as a file in each container
    #[arg(long, value_name = "secret", value_parser = FileReference::secret)]
    pub(crate) secret_add: Vec<FileReference>,
    /// Remove a secret by its name
    #[arg(long, value_name = "list")]
    pub(crate) secret_rm: Vec<String>,
    /// Add or update a kernel parameter (KEY=VALUE)
    #[arg(long, value_name = "list")]
    pub(crate) sysctl_add: Vec<String>,
    /// Remove a kernel parameter by its key
    #[arg(long, value_name = "list")]
    pub(crate) sysctl_rm: Vec<String>,
    /// Add or update a resource limit, such as nofile=1024:4096
    #[arg(long, value_name = "ulimit")]
    pub(crate) ulimit_add: Vec<Ulimit>,
    /// Remove a resource limit by its name
    #[arg(long, value_name = "list")]
    pub(crate) ulimit_rm: Vec<String>,
    #[arg(value_name = "SERVICE")]
    pub(crate) service: String,
}

fn spread(text: &str) -> Result<PlacementPreference, BadValue> {
    match text.split_once('=') {
        Some(("spread", label)) => Ok(preference(label)),
        Some((strategy, _)) if !strategy.is_empty() => Err(BadValue::new(format!(
            "unsupported placement preference {strategy} (only spread is supported)"
        ))),
        _ => Err(BadValue::new(
            "placement preference must be of the format \"<strategy>=<arg>\"",
        )),
    }
}

/// `config://NAME`, `file://NAME`, `registry://NAME`, or empty for none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CredentialSpec {
    None,
    Config(String),
    File(String),
    Registry(String),
}

impl std::str::FromStr for CredentialSpec {
    type Err = BadValue;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once("://") {
            _ if text.is_empty() => Ok(Self::None),
            Some(("config", name)) => Ok(Self::Config(name.to_owned())),
            Some(("file", name)) => Ok(Self::File(name.to_owned())),
            Some(("registry", name)) => Ok(Self::Registry(name.to_owned())),
            _ => Err(BadValue::new(
                "invalid credential spec: value must be prefixed with \"config://\", \"file://\", or \"registry://\"",
            )),
        }
    }
}
