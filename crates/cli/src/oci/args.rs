//! The arguments of `shoal oci`, as containerd, podman and users pass them to runc.
//!
//! Usage lines are spelled out, because `run_directly` parses these arguments without the rest of the command line.

use std::path::PathBuf;

use clap::{ArgAction, Args, Subcommand, ValueEnum};
use shoal_commands::opts::Bytes;

#[derive(Debug, Args)]
pub(crate) struct OciArgs {
    #[command(flatten)]
    pub(super) global: Global,
    #[command(subcommand)]
    pub(super) command: OciCommand,
}

/// Flags before the command.
#[derive(Clone, Debug, Args)]
pub(super) struct Global {
    /// Also write errors to this file
    #[arg(long, value_name = "file")]
    pub(super) log: Option<PathBuf>,
    /// Format of the log file ("text" or "json")
    #[arg(long, value_name = "format", default_value = "text")]
    pub(super) log_format: LogFormat,
    /// Ignored; accepted for compatibility with runc
    #[arg(long)]
    debug: bool,
    /// Directory for container state; it may be cleared at reboot
    #[arg(long, value_name = "directory", default_value = "/run/shoal-oci")]
    pub(super) root: PathBuf,
    /// Ignored: this runtime always needs root
    #[arg(long, value_name = "string", default_value = "auto", value_parser = ["auto", "false"])]
    rootless: String,
    /// Create cgroups through systemd; cgroupsPath must be "slice:prefix:name"
    #[arg(long)]
    pub(super) systemd_cgroup: bool,
    /// Print version information and quit
    #[arg(short = 'v', long, action = ArgAction::Version)]
    version: (),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum LogFormat {
    Json,
    Text,
}

#[derive(Debug, Subcommand)]
pub(crate) enum OciCommand {
    /// Create a container without starting it
    #[command(override_usage = "shoal oci create [OPTIONS] CONTAINER")]
    Create(CreateArgs),
    /// Remove a stopped container
    #[command(override_usage = "shoal oci delete [OPTIONS] CONTAINER")]
    Delete {
        /// Kill the container if it is running, and do not fail if it does not exist
        #[arg(short, long)]
        force: bool,
        #[arg(hide = true, value_name = "CONTAINER")]
        id: String,
    },
    /// Print a container's resource usage
    #[command(override_usage = "shoal oci events [OPTIONS] CONTAINER")]
    Events {
        /// Interval between reports
        #[arg(long, value_name = "duration", default_value = "5s")]
        interval: shoal_commands::opts::GoDuration,
        /// Print one report and exit
        #[arg(long)]
        stats: bool,
        #[arg(hide = true, value_name = "CONTAINER")]
        id: String,
    },
    /// Run a process in a container
    #[command(override_usage = "shoal oci exec [OPTIONS] CONTAINER [COMMAND] [ARG...]")]
    Exec(Box<ExecArgs>),
    /// Print the features that this runtime supports
    #[command(override_usage = "shoal oci features")]
    Features,
    /// Send a signal to a container
    #[command(override_usage = "shoal oci kill [OPTIONS] CONTAINER [SIGNAL]")]
    Kill {
        /// Send the signal to all processes of the container
        #[arg(short, long)]
        all: bool,
        #[arg(hide = true, value_name = "CONTAINER")]
        id: String,
        #[arg(hide = true, value_name = "SIGNAL", default_value = "SIGTERM")]
        signal: String,
    },
    /// List containers
    #[command(override_usage = "shoal oci list [OPTIONS]")]
    List {
        /// Output format ("table" or "json")
        #[arg(short, long, value_name = "format", default_value = "table")]
        format: ListFormat,
        /// Only display container IDs
        #[arg(short, long)]
        quiet: bool,
    },
    /// Pause all processes of a container
    #[command(override_usage = "shoal oci pause CONTAINER")]
    Pause(ContainerId),
    /// List the processes of a container
    #[command(override_usage = "shoal oci ps [OPTIONS] CONTAINER [ARG...]")]
    Ps {
        /// Output format ("table" or "json")
        #[arg(short, long, value_name = "format", default_value = "table")]
        format: ListFormat,
        #[arg(hide = true, value_name = "CONTAINER")]
        id: String,
        /// Options of ps(1)
        #[arg(
            hide = true,
            value_name = "ARG",
            trailing_var_arg = true,
            allow_hyphen_values = true
        )]
        args: Vec<String>,
    },
    /// Resume a paused container
    #[command(override_usage = "shoal oci resume CONTAINER")]
    Resume(ContainerId),
    /// Create and start a container, and remove it when it exits
    #[command(override_usage = "shoal oci run [OPTIONS] CONTAINER")]
    Run(RunArgs),
    /// Write a default config.json
    #[command(override_usage = "shoal oci spec [OPTIONS]")]
    Spec {
        /// Bundle directory (default: the current directory)
        #[arg(short, long, value_name = "directory")]
        bundle: Option<PathBuf>,
    },
    /// Start a created container
    #[command(override_usage = "shoal oci start CONTAINER")]
    Start(ContainerId),
    /// Print the state of a container
    #[command(override_usage = "shoal oci state CONTAINER")]
    State(ContainerId),
    /// Update the resource limits of a container
    #[command(override_usage = "shoal oci update [OPTIONS] CONTAINER")]
    Update(Box<UpdateArgs>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ListFormat {
    Json,
    Table,
}

#[derive(Debug, Args)]
pub(crate) struct ContainerId {
    #[arg(hide = true, value_name = "CONTAINER")]
    pub(super) id: String,
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Bundle directory (default: the current directory)
    #[arg(short, long, value_name = "directory")]
    pub(super) bundle: Option<PathBuf>,
    /// Unix socket that receives the master side of the container's terminal
    #[arg(long, value_name = "socket")]
    pub(super) console_socket: Option<PathBuf>,
    /// Inherit the caller's session keyring instead of creating a new one
    #[arg(long)]
    pub(super) no_new_keyring: bool,
    /// Do not use pivot_root; needed if the bundle is on a RAM disk
    #[arg(long)]
    pub(super) no_pivot: bool,
    /// Write the PID of the container's main process to this file
    #[arg(long, value_name = "file")]
    pub(super) pid_file: Option<PathBuf>,
    /// Number of additional file descriptors to pass to the container
    #[arg(long, value_name = "count", default_value_t = 0)]
    pub(super) preserve_fds: u32,
    #[arg(hide = true, value_name = "CONTAINER")]
    pub(super) id: String,
}

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(super) create: CreateArgs,
    /// Run the container in the background
    #[arg(short, long)]
    pub(super) detach: bool,
    /// Do not remove the container when it exits
    #[arg(long)]
    pub(super) keep: bool,
    /// Ignored: this runtime never uses a subreaper
    #[arg(long)]
    no_subreaper: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ExecArgs {
    /// Add a supplementary group ID
    #[arg(short = 'g', long, value_name = "gid")]
    pub(super) additional_gids: Vec<u32>,
    /// AppArmor profile of the process
    #[arg(long, value_name = "profile")]
    pub(super) apparmor: Option<String>,
    /// Add a capability
    #[arg(short, long, value_name = "capability")]
    pub(super) cap: Vec<String>,
    /// Unix socket that receives the master side of the process's terminal
    #[arg(long, value_name = "socket")]
    pub(super) console_socket: Option<PathBuf>,
    /// Working directory in the container
    #[arg(long, value_name = "directory")]
    pub(super) cwd: Option<String>,
    /// Run the process in the background
    #[arg(short, long)]
    pub(super) detach: bool,
    /// Set an environment variable
    #[arg(short, long, value_name = "name=value")]
    pub(super) env: Vec<String>,
    /// Allow a paused container; the process runs when the container resumes
    #[arg(long)]
    pub(super) ignore_paused: bool,
    /// Set no_new_privs for the process
    #[arg(long)]
    pub(super) no_new_privs: bool,
    /// Write the PID of the process to this file
    #[arg(long, value_name = "file")]
    pub(super) pid_file: Option<PathBuf>,
    /// Number of additional file descriptors to pass to the process
    #[arg(long, value_name = "count", default_value_t = 0)]
    pub(super) preserve_fds: u32,
    /// Read the process from a JSON file ("process" in config.json) instead of from the flags
    #[arg(short, long, value_name = "file")]
    pub(super) process: Option<PathBuf>,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    pub(super) tty: bool,
    /// Numeric user ID, and optionally group ID, of the process
    #[arg(short, long, value_name = "uid[:gid]")]
    pub(super) user: Option<String>,
    #[arg(hide = true, value_name = "CONTAINER")]
    pub(super) id: String,
    #[arg(
        hide = true,
        value_name = "COMMAND",
        trailing_var_arg = true,
        allow_hyphen_values = true
    )]
    pub(super) args: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct UpdateArgs {
    /// Block IO weight, 10 to 1000
    #[arg(long, value_name = "weight")]
    pub(super) blkio_weight: Option<u16>,
    /// CPU CFS period in microseconds
    #[arg(long, value_name = "us")]
    pub(super) cpu_period: Option<u64>,
    /// CPU time per period in microseconds (-1 for unlimited)
    #[arg(long, value_name = "us", allow_hyphen_values = true)]
    pub(super) cpu_quota: Option<i64>,
    /// CPU shares (relative weight)
    #[arg(long, value_name = "shares")]
    pub(super) cpu_share: Option<u64>,
    /// CPUs that the container may use
    #[arg(long, value_name = "list")]
    pub(super) cpuset_cpus: Option<String>,
    /// Memory (NUMA) nodes that the container may use
    #[arg(long, value_name = "list")]
    pub(super) cpuset_mems: Option<String>,
    /// Memory limit
    #[arg(long, value_name = "bytes", allow_hyphen_values = true)]
    pub(super) memory: Option<Bytes>,
    /// Memory soft limit
    #[arg(long, value_name = "bytes", allow_hyphen_values = true)]
    pub(super) memory_reservation: Option<Bytes>,
    /// Limit for memory plus swap (-1 for unlimited)
    #[arg(long, value_name = "bytes", allow_hyphen_values = true)]
    pub(super) memory_swap: Option<Bytes>,
    /// Maximum number of processes (-1 for unlimited)
    #[arg(long, value_name = "count", allow_hyphen_values = true)]
    pub(super) pids_limit: Option<i64>,
    /// Read the limits from a JSON file ("linux.resources" in config.json) instead of from the flags; "-" reads STDIN
    #[arg(short, long, value_name = "file")]
    pub(super) resources: Option<PathBuf>,
    #[arg(hide = true, value_name = "CONTAINER")]
    pub(super) id: String,
}
