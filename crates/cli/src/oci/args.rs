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
    /// Write errors to this file, too
    #[arg(long, value_name = "file")]
    pub(super) log: Option<PathBuf>,
    /// How errors are written to the log file
    #[arg(long, value_name = "format", default_value = "text")]
    pub(super) log_format: LogFormat,
    /// Taken for the sake of callers: there is nothing more to log
    #[arg(long)]
    debug: bool,
    /// Directory for the state of containers; it does not need to outlive the machine
    #[arg(long, value_name = "directory", default_value = "/run/shoal-oci")]
    pub(super) root: PathBuf,
    /// Taken for the sake of callers: what this runtime does needs root
    #[arg(long, value_name = "string", default_value = "auto", value_parser = ["auto", "false"])]
    rootless: String,
    /// Have systemd make the cgroups; cgroupsPath of the spec is slice:prefix:name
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
    /// Create a container, which waits for its start
    #[command(override_usage = "shoal oci create [OPTIONS] CONTAINER")]
    Create(CreateArgs),
    /// Remove a container that does not run
    #[command(override_usage = "shoal oci delete [OPTIONS] CONTAINER")]
    Delete {
        /// Kill the container first; no error if there is none
        #[arg(short, long)]
        force: bool,
        #[arg(hide = true, value_name = "CONTAINER")]
        id: String,
    },
    /// Print what a container uses
    #[command(override_usage = "shoal oci events [OPTIONS] CONTAINER")]
    Events {
        /// Seconds between two prints
        #[arg(long, value_name = "duration", default_value = "5s")]
        interval: shoal_commands::opts::GoDuration,
        /// Print once
        #[arg(long)]
        stats: bool,
        #[arg(hide = true, value_name = "CONTAINER")]
        id: String,
    },
    /// Run a process in a container
    #[command(override_usage = "shoal oci exec [OPTIONS] CONTAINER [COMMAND] [ARG...]")]
    Exec(Box<ExecArgs>),
    /// Print what this runtime can do
    #[command(override_usage = "shoal oci features")]
    Features,
    /// Send a signal to a container
    #[command(override_usage = "shoal oci kill [OPTIONS] CONTAINER [SIGNAL]")]
    Kill {
        /// To all processes of the container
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
        /// "table" or "json"
        #[arg(short, long, value_name = "format", default_value = "table")]
        format: ListFormat,
        /// Only print ids
        #[arg(short, long)]
        quiet: bool,
    },
    /// Stop all processes of a container for a while
    #[command(override_usage = "shoal oci pause CONTAINER")]
    Pause(ContainerId),
    /// List the processes of a container
    #[command(override_usage = "shoal oci ps [OPTIONS] CONTAINER [ARG...]")]
    Ps {
        /// "table" or "json"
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
    /// Let the processes of a paused container go on
    #[command(override_usage = "shoal oci resume CONTAINER")]
    Resume(ContainerId),
    /// Create a container, start it, and remove it when it has ended
    #[command(override_usage = "shoal oci run [OPTIONS] CONTAINER")]
    Run(RunArgs),
    /// Write a config.json to begin with
    #[command(override_usage = "shoal oci spec [OPTIONS]")]
    Spec {
        /// Directory of the bundle (default: the current one)
        #[arg(short, long, value_name = "directory")]
        bundle: Option<PathBuf>,
    },
    /// Start a created container
    #[command(override_usage = "shoal oci start CONTAINER")]
    Start(ContainerId),
    /// Print the state of a container
    #[command(override_usage = "shoal oci state CONTAINER")]
    State(ContainerId),
    /// Change the limits of a container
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
    /// Directory of the bundle (default: the current one)
    #[arg(short, long, value_name = "directory")]
    pub(super) bundle: Option<PathBuf>,
    /// Socket that gets the other end of the container's terminal
    #[arg(long, value_name = "socket")]
    pub(super) console_socket: Option<PathBuf>,
    /// Leave the container the session keyring of the caller
    #[arg(long)]
    pub(super) no_new_keyring: bool,
    /// Change the root without pivot_root, for a bundle on a RAM disk
    #[arg(long)]
    pub(super) no_pivot: bool,
    /// File that gets the number of the container's first process
    #[arg(long, value_name = "file")]
    pub(super) pid_file: Option<PathBuf>,
    /// How many descriptors after the standard ones the container keeps
    #[arg(long, value_name = "count", default_value_t = 0)]
    pub(super) preserve_fds: u32,
    #[arg(hide = true, value_name = "CONTAINER")]
    pub(super) id: String,
}

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(super) create: CreateArgs,
    /// End when the container runs
    #[arg(short, long)]
    pub(super) detach: bool,
    /// Do not remove the container when it has ended
    #[arg(long)]
    pub(super) keep: bool,
    /// Taken for the sake of callers: there is never one
    #[arg(long)]
    no_subreaper: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ExecArgs {
    /// Add a group, by its number
    #[arg(short = 'g', long, value_name = "gid")]
    pub(super) additional_gids: Vec<u32>,
    /// AppArmor profile of the process
    #[arg(long, value_name = "profile")]
    pub(super) apparmor: Option<String>,
    /// Add a capability
    #[arg(short, long, value_name = "capability")]
    pub(super) cap: Vec<String>,
    /// Socket that gets the other end of the process's terminal
    #[arg(long, value_name = "socket")]
    pub(super) console_socket: Option<PathBuf>,
    /// Working directory in the container
    #[arg(long, value_name = "directory")]
    pub(super) cwd: Option<String>,
    /// End when the process runs
    #[arg(short, long)]
    pub(super) detach: bool,
    /// Set an environment variable
    #[arg(short, long, value_name = "name=value")]
    pub(super) env: Vec<String>,
    /// Start the process in a paused container, too, where it waits
    #[arg(long)]
    pub(super) ignore_paused: bool,
    /// Set no_new_privs for the process
    #[arg(long)]
    pub(super) no_new_privs: bool,
    /// File that gets the number of the process
    #[arg(long, value_name = "file")]
    pub(super) pid_file: Option<PathBuf>,
    /// How many descriptors after the standard ones the process keeps
    #[arg(long, value_name = "count", default_value_t = 0)]
    pub(super) preserve_fds: u32,
    /// File with the process, as config.json has it; other flags that say what it is do not count
    #[arg(short, long, value_name = "file")]
    pub(super) process: Option<PathBuf>,
    /// Give the process a terminal
    #[arg(short, long)]
    pub(super) tty: bool,
    /// User of the process, by numbers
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
    /// Microseconds of a period in which processor time is counted
    #[arg(long, value_name = "us")]
    pub(super) cpu_period: Option<u64>,
    /// Microseconds of processor time in a period; -1: no limit
    #[arg(long, value_name = "us", allow_hyphen_values = true)]
    pub(super) cpu_quota: Option<i64>,
    /// Processor shares beside other containers
    #[arg(long, value_name = "shares")]
    pub(super) cpu_share: Option<u64>,
    /// Processors that may be used
    #[arg(long, value_name = "list")]
    pub(super) cpuset_cpus: Option<String>,
    /// Memory nodes that may be used
    #[arg(long, value_name = "list")]
    pub(super) cpuset_mems: Option<String>,
    /// Memory limit
    #[arg(long, value_name = "bytes", allow_hyphen_values = true)]
    pub(super) memory: Option<Bytes>,
    /// Memory that is kept for the container
    #[arg(long, value_name = "bytes", allow_hyphen_values = true)]
    pub(super) memory_reservation: Option<Bytes>,
    /// Limit of memory and swap together; -1: no limit
    #[arg(long, value_name = "bytes", allow_hyphen_values = true)]
    pub(super) memory_swap: Option<Bytes>,
    /// Most processes; -1: no limit
    #[arg(long, value_name = "count", allow_hyphen_values = true)]
    pub(super) pids_limit: Option<i64>,
    /// File with the limits, as config.json has them in linux.resources; "-": standard input. Other flags do not count
    #[arg(short, long, value_name = "file")]
    pub(super) resources: Option<PathBuf>,
    #[arg(hide = true, value_name = "CONTAINER")]
    pub(super) id: String,
}
