//! The global flags and the top-level commands.

use std::path::PathBuf;

use clap::{ArgAction, Parser, Subcommand};
use clap_complete::Shell;

use crate::{
    build::cache::BuilderCommand,
    container::{self, ContainerCommand},
    context::ContextCommand,
    image::{self, ImageCommand},
    login::LoginArgs,
    network::NetworkCommand,
    node::NodeCommand,
    object::{ConfigCommand, SecretCommand},
    opts::ObjectFormat,
    remote::TlsFlags,
    route::RouteCommand,
    router::RouterCommand,
    service::ServiceCommand,
    stack::StackCommand,
    swarm::SwarmCommand,
    system::{EventsArgs, SystemCommand},
};

/// A container engine and orchestrator in one binary
#[derive(Debug, Parser)]
#[command(
    name = "shoal",
    version = env!("SHOAL_BUILD_VERSION"),
    disable_version_flag = true,
    disable_help_subcommand = true,
    subcommand_required = true,
    arg_required_else_help = true,
    override_usage = "shoal [OPTIONS] COMMAND"
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: TopCommand,
}

/// Flags before the command.
#[derive(Debug, clap::Args)]
pub(crate) struct Global {
    /// Location of client config files (default "~/.docker")
    #[arg(long, value_name = "string")]
    pub(crate) config: Option<PathBuf>,
    /// Name of the context to use (default: $SHOAL_CONTEXT, or the one set with "shoal context use")
    #[arg(short, long, value_name = "string")]
    pub(crate) context: Option<String>,
    /// Enable debug mode
    #[arg(short = 'D', long)]
    pub(crate) debug: bool,
    /// Daemon to connect to: unix://PATH, tcp://HOST:PORT or ssh://USER@HOST (default: $SHOAL_HOST, $DOCKER_HOST, unix:///run/shoal/shoal.sock)
    #[arg(short = 'H', long, value_name = "list")]
    pub(crate) host: Option<String>,
    /// Set the logging level ("debug", "info", "warn", "error", "fatal") (default "info")
    #[arg(short, long, value_name = "string", value_parser = ["debug", "info", "warn", "error", "fatal"], hide_possible_values = true)]
    pub(crate) log_level: Option<String>,
    #[command(flatten)]
    pub(crate) tls: TlsFlags,
    /// Print version information and quit
    #[arg(short = 'v', long, action = ArgAction::Version)]
    version: (),
}

#[derive(Debug, Subcommand)]
pub(crate) enum TopCommand {
    /// Manage the webhooks that are notified of problems
    #[command(subcommand)]
    Alert(crate::alert::AlertCommand),
    /// Connect the cluster to GitHub, GitLab or Gitea
    #[command(subcommand)]
    Forge(crate::forge::ForgeCommand),
    /// Manage the backups of the volumes and of the cluster
    #[command(subcommand)]
    Backup(crate::backup::BackupCommand),
    /// Manage builds
    #[command(subcommand)]
    Builder(BuilderCommand),
    /// Manage the access of CI jobs
    #[command(subcommand)]
    Ci(crate::ci::CiCommand),
    /// Manage configs
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Manage containers
    #[command(subcommand)]
    Container(ContainerCommand),
    /// Manage contexts
    #[command(subcommand)]
    Context(ContextCommand),
    /// Manage images
    #[command(subcommand)]
    Image(ImageCommand),
    /// Inspect image manifests and manifest lists in a registry
    #[cfg(target_os = "linux")]
    #[command(subcommand)]
    Manifest(crate::manifest::ManifestCommand),
    /// Create, replace and delete servers at a provider
    #[command(subcommand)]
    Machine(crate::machine::MachineCommand),
    /// Manage networks
    #[command(subcommand)]
    Network(NetworkCommand),
    /// Manage the servers of the cluster
    #[command(subcommand)]
    Node(NodeCommand),
    /// Manage volume and log plugins
    #[command(subcommand)]
    Plugin(crate::plugin::PluginCommand),
    /// Work with a deployed project: ps, logs, exec, env, restore and more
    Project(crate::project::ProjectArgs),
    /// Show the routes from host names to services
    #[command(subcommand)]
    Route(RouteCommand),
    /// Manage the HTTP router and its certificates
    #[command(subcommand)]
    Router(RouterCommand),
    /// Manage secrets
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Manage services
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Deploy and manage projects by the rules of Docker Swarm
    #[command(subcommand)]
    Stack(StackCommand),
    /// Create, join and configure the cluster
    #[command(subcommand)]
    Swarm(SwarmCommand),
    /// Manage the daemon's data and show its status
    #[command(subcommand)]
    System(SystemCommand),
    /// Manage the web page's address and the people who sign in
    #[command(subcommand)]
    Team(crate::team::TeamCommand),
    /// Manage access tokens
    #[command(subcommand)]
    Token(crate::token::TokenCommand),
    /// Manage volumes
    #[command(subcommand)]
    Volume(crate::volume::VolumeCommand),
    /// Show who changed the cluster, and which requests were denied
    Audit(crate::audit::AuditArgs),
    /// Print the completion script for bash, elvish, fish, powershell or zsh
    Completion {
        #[arg(value_name = "SHELL")]
        shell: Shell,
    },
    /// Build and deploy the Compose project in the working directory
    Deploy(crate::deploy::DeployArgs),
    /// Move Compose projects and stacks, with their data, from a Docker host
    Migrate(crate::migrate::MigrateArgs),
    /// Check that this node's kernel configuration matches the cluster state
    Doctor {
        /// Instead, run containers on every node to test names, firewalls and networks
        #[arg(long)]
        containers: bool,
        #[command(flatten)]
        format: ObjectFormat,
    },
    /// Stream events from the daemon in real time
    Events(EventsArgs),
    /// List images
    Images(image::ImagesArgs),
    /// Display system-wide information
    Info(ObjectFormat),
    /// Return low-level information on Shoal objects
    Inspect(crate::inspect::InspectArgs),
    /// Authenticate to a registry
    Login(LoginArgs),
    /// Log out from a registry
    Logout {
        #[arg(value_name = "SERVER")]
        server: Option<String>,
    },
    /// List containers
    Ps(container::PsArgs),
    /// Generate the command reference as man pages or as Markdown
    #[command(hide = true)]
    Manual {
        /// Write man pages to this directory instead of printing Markdown
        #[arg(long, value_name = "directory")]
        man: Option<PathBuf>,
    },
    /// Rebuild a lost cluster from its backups, on empty or surviving servers
    Recover(crate::recover::RecoverArgs),
    /// Remove one or more containers
    Rm(container::RemoveArgs),
    /// Remove one or more images
    Rmi(image::RemoveArgs),
    /// Search Docker Hub for images
    Search(image::SearchArgs),
    /// List the problems of the cluster or of this node, and exit with status 1 if there are any
    Status(crate::status::StatusArgs),
    #[command(flatten)]
    ContainerShortcut(container::SharedCommand),
    #[command(flatten)]
    ImageShortcut(image::SharedCommand),
    /// Show the Shoal version information
    Version(ObjectFormat),
    /// Serve the web page of the cluster on this machine, and print a link to it
    Web(crate::web::WebArgs),
}
