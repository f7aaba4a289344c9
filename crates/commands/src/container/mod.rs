//! The container commands: `run`, `ps`, `exec` and so on. Each one also exists under `shoal container`.

mod archive;
mod args;
mod attach;
mod attached;
mod copy;
mod create;
mod exec;
mod find;
mod life;
mod list;
mod logs;
mod networks;
mod relay;
mod request;
mod run;
mod show;
pub(crate) mod signals;
mod start;
mod stats;
pub(crate) mod terminal;
mod update;

use clap::Subcommand;

pub(crate) use self::{
    attached::follow_window,
    exec::{ExecArgs, exec},
    life::{RemoveArgs, prune},
    list::{COLUMNS, PsArgs, row},
    relay::Output,
    signals::{Signals, ended_by},
};
use crate::{
    error::Result, inspect, opts::ObjectFormat, output, prune::PruneFlags, session::Session,
};

/// Commands that exist both at the top level and under `container`. Their usage shows the top-level form.
#[derive(Debug, Subcommand)]
pub(crate) enum SharedCommand {
    /// Attach local standard input, output, and error streams to a running container
    Attach(attach::AttachArgs),
    /// Create a new image from a container's changes
    Commit(archive::CommitArgs),
    /// Copy files/folders between a container and the local filesystem
    #[command(
        override_usage = "shoal cp [OPTIONS] CONTAINER:SRC_PATH DEST_PATH|-\n\tshoal cp [OPTIONS] SRC_PATH|- CONTAINER:DEST_PATH",
        after_help = "Use '-' as the source to read a tar archive from stdin\nand extract it to a directory destination in a container.\nUse '-' as the destination to stream a tar archive of a\ncontainer source to stdout."
    )]
    Cp(copy::CopyArgs),
    /// Create a new container
    #[command(
        disable_help_flag = true,
        override_usage = "shoal create [OPTIONS] IMAGE [COMMAND] [ARG...]"
    )]
    Create(Box<args::ContainerFlags>),
    /// Inspect changes to files or directories on a container's filesystem
    Diff {
        #[arg(value_name = "CONTAINER")]
        container: String,
    },
    /// Execute a command in a running container
    #[command(override_usage = "shoal exec [OPTIONS] CONTAINER COMMAND [ARG...]")]
    Exec(ExecArgs),
    /// Export a container's filesystem as a tar archive
    Export(archive::ExportArgs),
    /// Kill one or more running containers
    Kill(life::KillArgs),
    /// Fetch the logs of a container
    Logs(logs::LogsArgs),
    /// Pause all processes within one or more containers
    Pause(life::Containers),
    /// List port mappings or a specific mapping for the container
    Port(show::PortArgs),
    /// Rename a container
    Rename(life::RenameArgs),
    /// Restart one or more containers
    Restart(life::StopArgs),
    /// Create and run a new container from an image
    #[command(
        disable_help_flag = true,
        override_usage = "shoal run [OPTIONS] IMAGE [COMMAND] [ARG...]"
    )]
    Run(Box<run::RunArgs>),
    /// Start one or more stopped containers
    Start(start::StartArgs),
    /// Display the live resource usage of containers
    Stats(stats::StatsArgs),
    /// Stop one or more running containers
    Stop(life::StopArgs),
    /// Display the processes of a container, or without one a live overview of the cluster
    #[command(override_usage = "shoal top [CONTAINER [ps OPTIONS]]")]
    Top(show::TopArgs),
    /// Unpause all processes within one or more containers
    Unpause(life::Containers),
    /// Update configuration of one or more containers
    Update(Box<update::UpdateArgs>),
    /// Block until one or more containers stop, then print their exit codes
    Wait(life::Containers),
}

#[derive(Debug, Subcommand)]
pub(crate) enum ContainerCommand {
    #[command(flatten)]
    Shared(SharedCommand),
    /// Display detailed information on one or more containers
    Inspect {
        #[command(flatten)]
        format: ObjectFormat,
        /// Display total file sizes
        #[arg(short, long)]
        size: bool,
        #[arg(required = true, value_name = "CONTAINER")]
        containers: Vec<String>,
    },
    /// List containers
    #[command(visible_aliases = ["list", "ps"])]
    Ls(PsArgs),
    /// Remove all stopped containers
    Prune(PruneFlags),
    /// Remove one or more containers
    #[command(visible_alias = "remove")]
    Rm(RemoveArgs),
}

pub(crate) async fn run(session: &Session, command: ContainerCommand) -> Result {
    match command {
        ContainerCommand::Shared(command) => run_shared(session, command).await,
        ContainerCommand::Inspect {
            format,
            size,
            containers,
        } => {
            inspect::print(&containers, &format, |container| {
                session.api.container(container).flag("size", size)
            })
            .await
        }
        ContainerCommand::Ls(args) => list::ls(session, &args).await,
        ContainerCommand::Prune(flags) => output::reclaimed(prune(session, &flags).await?),
        ContainerCommand::Rm(args) => life::rm(session, &args).await,
    }
}

pub(crate) async fn run_shared(session: &Session, command: SharedCommand) -> Result {
    match command {
        SharedCommand::Attach(args) => attach::attach(session, &args).await,
        SharedCommand::Commit(args) => archive::commit(session, &args).await,
        SharedCommand::Cp(args) => copy::cp(session, &args).await,
        SharedCommand::Create(flags) => create::create(session, &flags).await,
        SharedCommand::Diff { container } => show::diff(session, &container).await,
        SharedCommand::Exec(args) => exec(session, &args).await,
        SharedCommand::Export(args) => archive::export(session, &args).await,
        SharedCommand::Kill(args) => life::kill(session, &args).await,
        SharedCommand::Logs(args) => logs::logs(session, &args).await,
        SharedCommand::Pause(args) => life::each(session, &args, "pause").await,
        SharedCommand::Port(args) => show::port(session, &args).await,
        SharedCommand::Rename(args) => life::rename(session, &args).await,
        SharedCommand::Restart(args) => life::stop(session, &args, "restart").await,
        SharedCommand::Run(args) => run::run(session, &args).await,
        SharedCommand::Start(args) => start::start(session, &args).await,
        SharedCommand::Stats(args) => stats::stats(session, &args).await,
        SharedCommand::Stop(args) => life::stop(session, &args, "stop").await,
        SharedCommand::Top(args) => show::top(session, &args).await,
        SharedCommand::Unpause(args) => life::each(session, &args, "unpause").await,
        SharedCommand::Update(args) => update::update(session, &args).await,
        SharedCommand::Wait(args) => life::wait(session, &args).await,
    }
}
